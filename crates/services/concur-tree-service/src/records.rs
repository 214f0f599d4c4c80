//! Describes a tree's operations, callers and expiries in [request records](RequestRecord), for both frontends.

use concur_node::requests::{RequestLog, RequestRecord};
use concur_tree::{Identity, JournalEvent, JournalPosition, Operation, Read, Tree, Write};

/// Lists an operation's paths.
pub fn describe_operation(record: &mut RequestRecord, operation: &Operation) {
    record.is_write = !matches!(operation, Operation::Read(_) | Operation::Sync);
    match operation {
        Operation::Write(write) => describe_write(record, write),
        Operation::Multi(writes) => writes.iter().for_each(|write| describe_write(record, write)),
        Operation::Read(read) => describe_read(record, read),
        Operation::CloseSession => record.has_unnamed_keys = true,
        Operation::Sync => {}
    }
}

/// The name of a caller, or empty. A digest comes last, because any client can choose its name. The rest of it is a password's hash.
pub fn user_name(identities: &[Identity]) -> &str {
    let find = |scheme: &str| identities.iter().find(|identity| identity.scheme == scheme).map(|identity| identity.id.as_str());
    // A credential without a colon is all password.
    let digest_user = || find("digest")?.split(':').next().filter(|user| !identities.contains(&Identity::digest(user)));
    find("sasl").or_else(|| find("x509")).or_else(digest_user).unwrap_or_default()
}

/// Publishes a record for each session, container and TTL node that has expired after a position of the journal.
pub(crate) fn report_expiries(log: &RequestLog, tree: &Tree, position: JournalPosition) {
    let entries = tree.journal_since(position).into_iter().flatten().map(|(_, entry)| entry);
    let expiries = Vec::from_iter(entries.filter(|entry| entry.is_expiry));
    for entries in expiries.chunk_by(|first, second| first.zxid == second.zxid) {
        let mut record = RequestRecord { revision: entries[0].zxid.0, ..RequestRecord::expiry("node_expiry", 0) };
        for entry in entries {
            match &entry.event {
                JournalEvent::SessionEnded { session } => (record.call.name, record.lease) = ("session_expiry", session.0),
                JournalEvent::Deleted { path, .. } => record.add_operation("delete", path.as_bytes(), b""),
                _ => {}
            }
        }
        log.publish(record);
    }
}

fn describe_write(record: &mut RequestRecord, write: &Write) {
    let (kind, path) = match write {
        Write::Create { path, .. } => ("create", path),
        Write::Delete { path, .. } => ("delete", path),
        Write::SetData { path, .. } => ("set_data", path),
        Write::SetAcl { path, .. } => ("set_acl", path),
        Write::Check { path, .. } => ("check", path),
        Write::Invalid(_) => return,
    };
    record.add_operation(kind, path.as_bytes(), b"");
}

fn describe_read(record: &mut RequestRecord, read: &Read) {
    let (kind, path) = match read {
        Read::Exists { path } => ("exists", path),
        Read::GetData { path } => ("get_data", path),
        Read::GetAcl { path } => ("get_acl", path),
        Read::GetChildren { path } | Read::List { path, .. } => ("get_children", path),
        Read::CountDescendants { path } => ("get_all_children_number", path),
        Read::GetEphemerals { prefix } => ("get_ephemerals", prefix),
        Read::Multi(reads) => return reads.iter().for_each(|read| describe_read(record, read)),
    };
    record.add_operation(kind, path.as_bytes(), b"");
}
