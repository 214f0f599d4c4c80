//! A backup's snapshots and state as text.

use crate::terminal::output::escape_bytes;
use concur_backup::{Manifest, ManifestEntry};

pub(super) const ENTRY_HEADERS: [&str; 6] = ["NAMESPACE", "STRATEGY", "ORDER", "REVISION", "BYTES", "STATE"];

pub(super) const KEPT_VERSIONS_WARNING: &str = "the bucket has versioning or Object Lock, so it keeps the data of hidden backups, and \
    receipts list them. Once its noncurrent versions have expired, run `concur backup remove --gone` with the ids in the receipts";

/// The line that reports a removal.
pub(super) fn removal_line(location: impl std::fmt::Display, versions_remain: bool) -> String {
    if versions_remain { format!("hid {location}, whose versions remain in the bucket\n") } else { format!("removed {location}\n") }
}

pub(super) fn entry_cells(ManifestEntry { name, strategy, order, revision, bytes, stale, disputed, .. }: &ManifestEntry) -> [String; 6] {
    let state = stale.map_or("unknown", |is_stale| if is_stale { "stale" } else { "current" });
    let state = if *disputed { "disputed" } else { state };
    [name.as_str(), strategy, order, &revision.to_string(), &bytes.to_string(), state].map(|cell| escape_bytes(cell.as_bytes()))
}

pub(super) fn describe_state(manifest: &Manifest) -> String {
    let names = concur_directory::shard_names::join_namespaces(manifest.failed.keys().chain(manifest.skipped.keys()).map(String::as_str));
    let state = match (manifest.is_complete(), manifest.skipped.is_empty()) {
        (true, true) => "complete".into(),
        (true, false) => format!("complete, except for {names}"),
        (false, _) => format!("incomplete: it lacks {names}"),
    };
    let state = manifest.keyspace.iter().fold(state, |state, name| format!("{state} (only the keyspace {name})"));
    let state = if manifest.namespaces.iter().any(|entry| entry.disputed) { format!("{state} (disputed)") } else { state };
    let lacks_cut = manifest.namespaces.iter().any(|entry| entry.txn_scope.is_some() && entry.cut.is_none());
    let state = if lacks_cut { format!("{state} (without a cut)") } else { state };
    let state = if manifest.is_from_future() { format!("{state} (dated in the future)") } else { state };
    let state = match manifest.overlapping_copy() {
        Some((source, target)) => format!("{state} ({source} and its copy {target} are both writable)"),
        None => state,
    };
    if manifest.is_stale() { format!("{state} (possibly stale)") } else { state }
}
