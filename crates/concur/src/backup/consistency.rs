//! The checks that the snapshots of several namespaces fit together.

use super::merge::MergedBackup;
use super::{Manifest, ManifestEntry, SavedBackup, invalid};
use concur_directory::{RestoreGap, RestoreGapKind, keyspace_of_shard, route_fingerprint};
use std::collections::BTreeMap;

type Snapshot<'a> = (&'a SavedBackup, &'a ManifestEntry);

impl MergedBackup<'_> {
    /// Checks that the snapshots of each transaction scope belong to one cut, and that no keyspace is from before its copy ended while
    /// the target is from after it.
    ///
    /// # Errors
    ///
    /// Names two snapshots between which a transaction may be partly applied, or two keyspaces that would both accept writes.
    pub fn check_cuts(&self) -> std::io::Result<()> {
        // Within one backup, a source with another fingerprint is usually a new keyspace with the old one's name.
        let copy_gaps = self.writable_copy_sources(|(source_backup, source), (target_backup, target)| {
            !std::ptr::eq(source_backup, target_backup) || source.fingerprint() == target.source_fingerprint
        });
        let first_gap = self.mixed_cuts().into_iter().chain(copy_gaps).next();
        first_gap.map_or(Ok(()), |gap| Err(invalid(format!("{}; restoring both needs --allow-mixed-cuts", gap.message))))
    }

    /// One gap for each scope whose snapshots are from different cuts.
    pub(super) fn mixed_cuts(&self) -> Vec<RestoreGap> {
        let (mut previous_by_scope, mut gaps) = (BTreeMap::new(), BTreeMap::new());
        for (_, entry) in self.snapshots() {
            if let Some(scope) = &entry.txn_scope
                && let Some(previous) = previous_by_scope.insert(scope, entry)
                && (entry.cut.is_none() || entry.cut != previous.cut)
            {
                let message = format!(
                    "{} and {} are not from one cut of the scope {scope}, so a transaction may be in only one of them",
                    previous.name, entry.name
                );
                gaps.entry(scope).or_insert_with(|| RestoreGap::new(&entry.name, RestoreGapKind::Manual, &message));
            }
        }
        gaps.into_values().collect()
    }

    /// One gap for each keyspace that was saved before the end of its copy, while the target was saved after it. `is_relevant` gets the
    /// snapshots of the source and of the target.
    pub(super) fn writable_copy_sources(&self, is_relevant: fn(Snapshot<'_>, Snapshot<'_>) -> bool) -> Vec<RestoreGap> {
        let (mut sources, mut targets, mut by_fingerprint) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for (backup, entry) in self.snapshots() {
            let Some((keyspace, (prefix, _))) = keyspace_of_shard(&entry.name).zip(entry.route.as_ref()) else { continue };
            targets.extend(entry.copied_from.as_deref().map(|source| ((source, prefix), ((backup, entry), keyspace))));
            by_fingerprint.extend(entry.source_fingerprint.as_ref().map(|source| (source, ((backup, entry), keyspace))));
            sources.extend((!entry.read_only).then_some((backup, entry, keyspace, prefix)));
        }

        let mut gaps = BTreeMap::new();
        for (backup, entry, source, prefix) in sources {
            let exact_match = entry.fingerprint().and_then(|fingerprint| by_fingerprint.get(&fingerprint).copied());
            if let Some((target_snapshot, target)) = exact_match.or_else(|| targets.get(&(source, prefix)).copied())
                && is_relevant((backup, entry), target_snapshot)
            {
                let message = format!("{source} was copied to {target}, but both return writable, and clients must use only one");
                gaps.insert(source, RestoreGap::new(&entry.name, RestoreGapKind::Manual, &message));
            }
        }
        gaps.into_values().collect()
    }
}

impl Manifest {
    /// The source and the target of a keyspace's copy that finished between their snapshots, so that both would accept writes.
    pub fn overlapping_copy(&self) -> Option<(&str, &str)> {
        let targets = self.namespaces.iter().filter_map(|entry| Some((entry.source_fingerprint.as_ref()?, entry)));
        let targets: BTreeMap<&String, &ManifestEntry> = targets.collect();

        self.namespaces.iter().filter(|entry| !entry.read_only).find_map(|source| {
            let target = targets.get(&source.fingerprint()?)?;
            keyspace_of_shard(&source.name).zip(keyspace_of_shard(&target.name))
        })
    }
}

impl ManifestEntry {
    fn fingerprint(&self) -> Option<String> {
        route_fingerprint(&self.name).map(|fingerprint| format!("{fingerprint:016x}"))
    }
}
