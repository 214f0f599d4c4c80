//! `concur audit receipt`: lists the known copies that an erasure has not reached yet.

use super::evidence::{date, join, timestamp};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, Table};
use concur_client::directory::{CopyKind, ErasureTrace, History, KnownCopy, UNLISTED_BACKUPS_ID, format_backup_id};
use concur_core::internal::pluralise;
use serde_json::{Value, json};

/// Prints where the keys of a receipt may still be, and fails if there is such a place.
pub(crate) fn print_receipt(history: &History, id: u64, output: &OutputArgs) -> CliResult {
    let trace = history.trace_erasure(id).ok_or_else(|| unknown_receipt(history, id))?;
    let is_complete = trace.remaining.is_empty();
    let limits = describe_limits(history, &trace);

    let to_json = |copy: &KnownCopy| json!({ "kind": copy.kind.as_str(), "namespace": copy.namespace, "name": copy.name, "text": describe_copy(history, copy) });
    let value = json!({
        "id": format!("{id:x}"),
        "namespaces": trace.namespaces,
        "time": timestamp(trace.time_ms),
        "complete": is_complete,
        "completed": timestamp(trace.last_removal_ms).filter(|_| is_complete),
        "remaining": trace.remaining.iter().map(to_json).collect::<Value>(),
        "limits": limits,
    });
    output.print(&value, |_| {
        let notes: String = limits.iter().map(|limit| format!("note: {limit}\n")).collect();
        format!("{}{notes}", render(history, id, &trace))
    })?;
    if is_complete { Ok(()) } else { Err(Failure::without_message(ExitStatus::Unhealthy)) }
}

/// Parses a receipt's id as commands print it.
pub(crate) fn parse_receipt_id(text: &str) -> Result<u64, String> {
    let id = u64::from_str_radix(text.trim(), 16).ok().filter(|id| *id != 0);
    id.ok_or_else(|| "expected the id of a receipt, which has up to 16 hexadecimal digits".into())
}

fn render(history: &History, id: u64, trace: &ErasureTrace) -> String {
    let origin = if trace.namespaces.is_empty() {
        "from before the cluster was restored".into()
    } else {
        format!(
            "ordered on {} in {}",
            date(trace.time_ms),
            concur::shard_names::join_namespaces(trace.namespaces.iter().map(String::as_str))
        )
    };
    if trace.remaining.is_empty() {
        return format!("receipt {id:x}, {origin}: no known copy remains\nthe last one was removed on {}\n", date(trace.last_removal_ms));
    }

    // A node or a backup appears once, however many shards it has.
    let places = Vec::from_iter(trace.remaining.iter());
    let places = Vec::from_iter(places.chunk_by(|a, b| (a.kind, &a.name) == (b.kind, &b.name)));
    let mut table = Table::new(&["COPY", "NAME", "STATE"]);
    for copies in &places {
        let copy = copies[0];
        table.add_row([copy.kind.as_str().replace('_', " "), copy.name.clone(), describe_copy(history, copy)]);
    }
    format!("receipt {id:x}, {origin}: the keys may still be in {}\n\n{}\n", pluralise(places.len(), "place"), table.render())
}

fn describe_copy(history: &History, copy: &KnownCopy) -> String {
    match copy.kind {
        CopyKind::History => "readable at past revisions until the purge".into(),
        CopyKind::Node => "has not scrubbed its files yet".into(),
        CopyKind::FormerCopy => "has a copy of a replaced or removed namespace; see `concur namespace release`".into(),
        CopyKind::LostDisk => "its disk left the cluster without a scrub".into(),
        CopyKind::RestoredCopy if history.revivals.contains_key(&copy.name) => {
            "restored or recovered from an earlier state, so the keys may be live; see `concur erase --from`".into()
        }
        CopyKind::RestoredCopy => "restored or recovered from an earlier state; remove that namespace".into(),
        CopyKind::UncheckedRestore => "restored without a check for this receipt; save a backup of it, and restore that".into(),
        CopyKind::KeyspaceCopy => "the source or the target of a `concur keyspace copy`; remove it once it is unused".into(),
        CopyKind::UnknownSource => "restored from an unrecorded namespace's backup; name that with `concur audit source`".into(),
        CopyKind::Omitted => "other shards, restores or copies may have its keys; follow the receipt as an operator".into(),
        CopyKind::Backup => describe_backup(history, copy),
        _ => String::new(),
    }
}

fn describe_backup(history: &History, copy: &KnownCopy) -> String {
    let id = concur_client::directory::parse_backup_id(&copy.name);
    if id == Some(UNLISTED_BACKUPS_ID) {
        return "the backups from before the restore; delete them, and run `concur backup remove --gone unlisted`".into();
    }

    let namespaces = history.namespaces.values().filter(|namespace| namespace.name == copy.namespace);
    let mut snapshots = namespaces.flat_map(|namespace| &namespace.backups).filter(|backup| Some(backup.id) == id);
    let Some(backup) = snapshots.next_back() else { return String::new() };

    let verb = if backup.is_saved { "saved" } else { "begun" };
    let region = if backup.region.is_empty() { String::new() } else { format!(" in {}", backup.region) };
    let hint = if backup.is_saved { "" } else { "; if that run has failed and left no files, see `concur backup remove --gone`" };
    format!("{verb} on {}{region} by {}{hint}", date(backup.time_ms), backup.operator)
}

/// What the audit log cannot vouch for.
fn describe_limits(history: &History, trace: &ErasureTrace) -> Vec<String> {
    let mut limits = Vec::new();
    if !trace.stated_removals.is_empty() {
        let ids = Vec::from_iter(trace.stated_removals.iter().copied().map(format_backup_id));
        limits.push(format!("an operator has stated that these backups are gone: {}", ids.join(", ")));
    }
    if !trace.stated_absent_in.is_empty() {
        limits.push(format!(
            "an operator has stated that a restore or a recovery has left none of its keys in {}",
            join(&trace.stated_absent_in)
        ));
    }
    if !trace.stated_sources.is_empty() {
        limits.push(format!("an operator has stated from which backups these namespaces were restored: {}", join(&trace.stated_sources)));
    }
    if let Some(time_ms) = trace.unknown_before_ms {
        limits.push(format!("the log does not know the holders and backups from before {}", date(time_ms)));
    }
    if let Some(time_ms) = history.gaps_ms.last() {
        limits.push(format!("the directory was recovered on {}, so the log may lack entries", date(*time_ms)));
    }
    limits.push("a bucket's earlier versions, and private copies of backups or disks, are unknown".into());
    limits
}

fn unknown_receipt(history: &History, id: u64) -> Failure {
    let hint = match history.gaps_ms.last() {
        Some(time_ms) => format!("its entry may have been lost when the directory was recovered on {}", date(*time_ms)),
        None => "for one from before the cluster was restored, pass the old log with --from".into(),
    };
    Failure::new(ExitStatus::InvalidInput, format!("the audit log has no receipt {id:x}; {hint}"))
}
