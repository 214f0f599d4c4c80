//! The checks that the snapshots of several namespaces fit together.

use super::merge::MergedBackup;
use super::{Manifest, ManifestEntry, SavedBackup, invalid};
use concur_directory::{RestoreGap, RestoreGapKind, RouteOrigin, keyspace_of_shard};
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
        // Within one backup, a source with another origin is usually a new keyspace with the old one's name.
        let copy_gaps = self.writable_copy_sources(|(source_backup, source), (target_backup, target)| {
            !std::ptr::eq(source_backup, target_backup) || source.effective_origin() == target.origin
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
        let mut writable_routes = BTreeMap::<_, BTreeMap<&str, Snapshot<'_>>>::new();
        for (backup, entry) in self.snapshots().filter(|(_, entry)| !entry.read_only) {
            let Some((keyspace, (prefix, _))) = keyspace_of_shard(&entry.name).zip(entry.route.as_ref()) else { continue };
            writable_routes.entry(prefix).or_default().insert(keyspace, (backup, entry));
        }

        let mut gaps = BTreeMap::new();
        for routes in writable_routes.values() {
            for (&source, &(backup, entry)) in routes {
                let origin = entry.effective_origin();
                let copy = routes.iter().find(|&(&target, &snapshot @ (_, other))| {
                    // Each pair is reported once.
                    let is_reverse = entry.copied_from.as_deref() == Some(target) || gaps.contains_key(target);
                    let is_copy = other.copied_from.as_deref() == Some(source) || (other.origin == origin && !is_reverse);
                    target != source && is_copy && is_relevant((backup, entry), snapshot)
                });
                if let Some((target, (_, other))) = copy {
                    let relation = if other.copied_from.as_deref() == Some(source) { "was copied to" } else { "has the same origin as" };
                    let message = format!("{source} {relation} {target}, but both return writable, and clients must use only one");
                    gaps.insert(source, RestoreGap::new(&entry.name, RestoreGapKind::Manual, &message));
                }
            }
        }
        gaps.into_values().collect()
    }
}

impl Manifest {
    /// The source and the target of a keyspace's copy that finished between their snapshots, so that both would accept writes.
    pub fn overlapping_copy(&self) -> Option<(&str, &str)> {
        let targets = self
            .namespaces
            .iter()
            .filter_map(|entry| Some(((entry.copied_from.as_deref()?, &entry.route.as_ref()?.0, entry.origin.clone()?), entry)));
        let targets: BTreeMap<_, &ManifestEntry> = targets.collect();

        self.namespaces.iter().filter(|entry| !entry.read_only).find_map(|entry| {
            let source = keyspace_of_shard(&entry.name)?;
            let target = targets.get(&(source, &entry.route.as_ref()?.0, entry.effective_origin()?))?;
            Some((source, keyspace_of_shard(&target.name)?))
        })
    }
}

impl ManifestEntry {
    fn effective_origin(&self) -> Option<String> {
        self.origin.clone().or_else(|| Some(RouteOrigin::of_original(&self.name)?.to_string()))
    }
}
