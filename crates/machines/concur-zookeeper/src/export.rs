//! Encodes a tree as a snapshot of ZooKeeper, in the format that [`import`](crate::import) reads. The optional digest is left out.

use crate::codec::FRAME_BYTES_MAX;
use crate::codec::jute::Writer;
use crate::import::{CONTAINER_OWNER, TTL_OWNER};
use adler2::Adler32;
use concur_tree::{CONFIG_PATH, ImportedNode, NodeKind, Tree, Zxid};
use std::collections::BTreeMap;
use std::io;

/// An upper bound on the fixed fields of a request, a reply or a transaction.
const RECORD_OVERHEAD_BYTES: usize = 1024;

/// The zxid in the snapshot's name, from which ZooKeeper continues. It starts a new epoch, because ZooKeeper turns away clients that have
/// seen a later zxid than its own, and the tree may have issued more after this state.
pub fn snapshot_zxid(tree: &Tree) -> Zxid {
    Zxid(((tree.zxid().0 >> 32) + 1) << 32)
}

/// The Java options with which ZooKeeper serves the tree as Concur did, and can read its own log afterwards.
pub fn required_properties(tree: &Tree) -> Vec<String> {
    let (mut has_ttl_nodes, mut has_sasl_acls, mut node_bytes_max) = (false, false, 0);
    for (path, node) in tree.export_nodes() {
        has_ttl_nodes |= matches!(node.kind, NodeKind::Ttl { .. });
        has_sasl_acls |= node.acl.iter().any(|entry| entry.identity.scheme == "sasl");
        node_bytes_max = node_bytes_max.max(path.len() + node.data.map_or(0, <[u8]>::len));
    }
    let buffer_bytes = node_bytes_max + RECORD_OVERHEAD_BYTES;

    // ZooKeeper logs a session's end with all of its paths, even if that record is too large to read back.
    let path_list_bytes = |id| tree.ephemerals(id).map(|path| size_of::<i32>() + path.len()).sum::<usize>();
    let has_large_session = tree.sessions().any(|(id, _)| path_list_bytes(id) + RECORD_OVERHEAD_BYTES > FRAME_BYTES_MAX);

    let properties = [
        (has_ttl_nodes, "-Dzookeeper.extendedTypesEnabled=true"),
        (buffer_bytes > FRAME_BYTES_MAX, &format!("-Djute.maxbuffer={buffer_bytes}")),
        (has_large_session, "-Dzookeeper.closeSessionTxn.enabled=false"),
        (has_sasl_acls, "-Dzookeeper.authProvider.sasl=org.apache.zookeeper.server.auth.SASLAuthenticationProvider"),
        (tree.settings().enforces_quotas, "-Dzookeeper.enforceQuota=true"),
        (tree.settings().skips_acl, "-Dzookeeper.skipACL=yes"),
    ];
    properties.into_iter().filter(|(is_needed, _)| *is_needed).map(|(_, property)| property.to_owned()).collect()
}

/// Writes the uncompressed snapshot. It has only the sessions that own nodes, and `/zookeeper/config` lists no servers.
///
/// # Errors
///
/// Fails if `out` does.
pub fn write_snapshot(tree: &Tree, out: &mut dyn io::Write) -> io::Result<()> {
    let mut checksum = Adler32::new();
    let mut append = |record: &mut Writer| {
        let frame = record.finish();
        // A file has no length prefixes.
        checksum.write_slice(&frame[4..]);
        out.write_all(&frame[4..]).map(|()| checksum.checksum())
    };
    let record = || Writer::with_capacity(256);
    let owners = || tree.sessions().filter(|(id, _)| tree.ephemerals(*id).next().is_some());
    append(record().int(i32::from_be_bytes(*b"ZKSN")).int(2).long(-1).int(owners().count() as i32))?;
    for (id, session) in owners() {
        append(record().unsigned_long(id.0).int(session.timeout_ms as i32))?;
    }
    let mut acl_ids = BTreeMap::new();
    for (_, node) in tree.export_nodes() {
        let next_id = acl_ids.len() as i64 + 1;
        acl_ids.entry(node.acl).or_insert(next_id);
    }
    append(record().int(acl_ids.len() as i32))?;
    for (acl, id) in &acl_ids {
        append(record().long(*id).acl(acl))?;
    }
    for (path, node) in tree.export_nodes() {
        let data = if path == CONFIG_PATH { Some(&[][..]) } else { node.data };
        // The root's path is empty, and `/` ends the list.
        append(write_stat(record().string(path.trim_end_matches('/')).buffer(data).long(acl_ids[node.acl]), &node))?;
    }
    let seal = append(record().string("/"))?;
    append(record().unsigned_long(seal.into()).string("/")).map(drop)
}

fn write_stat<'w>(record: &'w mut Writer, ImportedNode { kind, owner, metadata, .. }: &ImportedNode<'_>) -> &'w mut Writer {
    let owner = match kind {
        NodeKind::Persistent => 0,
        NodeKind::Ephemeral => owner.0,
        NodeKind::Container => CONTAINER_OWNER,
        NodeKind::Ttl { ttl_ms } => TTL_OWNER | ttl_ms,
    };
    record
        .unsigned_long(metadata.czxid.0)
        .unsigned_long(metadata.mzxid.0)
        .unsigned_long(metadata.ctime_ms)
        .unsigned_long(metadata.mtime_ms);
    record.int(metadata.version).int(metadata.created_count).int(metadata.aversion).unsigned_long(owner).unsigned_long(metadata.pzxid.0)
}
