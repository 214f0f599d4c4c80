//! The checks that the snapshots of several namespaces fit together.

use super::merge::MergedBackup;
use super::{Manifest, ManifestEntry, SavedBackup};
use concur_base::Remedy;
use concur_directory::{RestoreGap, RestoreGapKind, RouteOrigin, keyspace_of_shard};
use std::collections::{BTreeMap, BTreeSet};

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
        let refusal = |text| std::io::Error::new(std::io::ErrorKind::InvalidData, Remedy::AllowMixedCuts.with(text));
        if let Some(gap) = self.mixed_cuts().first() {
            let advice = "name backups of one cut, such as those of an earlier run, or accept that with --allow-mixed-cuts";
            return Err(refusal(format!("{}; {advice}", gap.message)));
        }
        copy_gaps.first().map_or(Ok(()), |gap| Err(refusal(format!("{}; restoring both needs --allow-mixed-cuts", gap.message))))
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
        let mut gaps = BTreeMap::new();
        for routes in &self.writable_routes() {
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

    /// One warning for each set of keyspaces that share a prefix, if their origins do not show whether they are copies.
    pub(super) fn possible_copies(&self) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        for routes in self.writable_routes().iter().filter(|routes| routes.len() > 1) {
            let lacks_fences = routes.values().any(|(_, entry)| entry.read_only.is_none());
            // The routes of a single backup were already writable together.
            let backups = BTreeSet::from_iter(routes.values().map(|&(backup, _)| std::ptr::from_ref(backup)));

            if lacks_fences || (backups.len() > 1 && routes.values().any(|(_, entry)| entry.has_unknown_origin())) {
                let names = Vec::from_iter(routes.keys().copied()).join(", ");
                warnings.insert(format!(
                    "the keyspaces {names} may include copies of the same keys; if two copies return writable, clients must use only one"
                ));
            }
        }
        warnings
    }

    /// For each prefix, the keyspaces that have a writable shard with it, and one such shard's snapshot.
    fn writable_routes(&self) -> Vec<BTreeMap<&str, Snapshot<'_>>> {
        let mut writable_routes = BTreeMap::<_, BTreeMap<&str, Snapshot<'_>>>::new();
        for (backup, entry) in self.snapshots().filter(|(_, entry)| entry.read_only != Some(true)) {
            let Some((keyspace, (prefix, _))) = keyspace_of_shard(&entry.name).zip(entry.route.as_ref()) else { continue };
            writable_routes.entry(prefix).or_default().insert(keyspace, (backup, entry));
        }
        writable_routes.into_values().collect()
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

        self.namespaces.iter().filter(|entry| entry.read_only != Some(true)).find_map(|entry| {
            let source = keyspace_of_shard(&entry.name)?;
            let target = targets.get(&(source, &entry.route.as_ref()?.0, entry.effective_origin()?))?;
            Some((source, keyspace_of_shard(&target.name)?))
        })
    }
}

impl ManifestEntry {
    fn has_unknown_origin(&self) -> bool {
        self.origin.as_deref().is_some_and(|origin| !RouteOrigin::parse(origin).is_some_and(RouteOrigin::is_known))
    }

    fn effective_origin(&self) -> Option<String> {
        self.origin.clone().or_else(|| Some(RouteOrigin::of_original(&self.name)?.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// A backup with one shard for each keyspace, which has these further fields.
    fn backup(keyspaces: &[(&str, Value)]) -> SavedBackup {
        let entries = keyspaces.iter().map(|(keyspace, fields)| {
            let mut entry = json!({ "name": format!("{keyspace}.00000001.000"), "file": keyspace, "hash": "1", "route": [[], 1] });
            entry.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            entry
        });

        let (directory, manifest) = (tempfile::tempdir().unwrap(), json!({ "version": 1, "namespaces": Vec::from_iter(entries) }));
        std::fs::write(directory.path().join("manifest.json"), manifest.to_string()).unwrap();
        SavedBackup::open(directory.path()).unwrap()
    }

    fn warns(backups: &[SavedBackup]) -> bool {
        MergedBackup::new(backups).unwrap().warnings(None).unwrap().concat().contains("a, b may include copies")
    }

    #[test]
    fn keyspaces_with_one_prefix_warn_unless_the_backups_tell_them_apart() {
        for (fields, in_one_backup, in_two_backups) in [
            (json!({ "read_only": false }), false, false),
            (json!({ "read_only": true }), false, false),
            (json!({ "read_only": false, "origin": "c000000001" }), false, false),
            (json!({ "read_only": false, "origin": "1700000001" }), false, true),
            (json!({}), true, true),
            (json!({ "route": [[1], 1] }), false, false),
        ] {
            let keyspaces = [("a", json!({ "read_only": false })), ("b", fields)];
            assert_eq!(warns(&[backup(&keyspaces)]), in_one_backup, "{keyspaces:?}");
            assert_eq!(warns(&[backup(&keyspaces[..1]), backup(&keyspaces[1..])]), in_two_backups, "{keyspaces:?}");
        }
    }
}
