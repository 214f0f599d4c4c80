//! The history that a series of backups holds. Each snapshot of a store has its old versions, so the series covers every change as long
//! as no store discards a revision before a backup has it.

use super::listing::ListingDepth;
use super::manifest::{Manifest, ManifestEntry};
use super::series::BackupSeries;
use std::io::Result;

impl Manifest {
    /// The time from which the backup has every change of its stores, or of the one that is named, in milliseconds since 1970; `None` if
    /// none of them records the times of its changes.
    pub fn history_since_ms(&self, namespace: Option<&str>) -> Option<u64> {
        let entries = self.namespaces.iter().filter(|entry| namespace.is_none_or(|name| entry.name == name));
        let histories = entries.filter_map(|entry| entry.saved_history);

        // A young store that has all its history does not shorten the period.
        let incomplete = histories.clone().filter(|history| history.compacted_revision > 0);
        let latest_start_ms = incomplete.map(|history| history.since_ms).max();
        latest_start_ms.or_else(|| histories.map(|history| history.since_ms).min())
    }

    /// The stores with a `history` setting that have discarded changes which none of the earlier backups has. Revisions decide, because
    /// the clocks may be wrong.
    fn history_gaps(&self, backups: &[&Self]) -> Vec<String> {
        let mut names = Vec::new();
        for entry in &self.namespaces {
            let Some(compacted_revision) = entry.intended_history_start() else { continue };
            let earlier = backups.iter().flat_map(|backup| &backup.namespaces).filter(|earlier| earlier.is_same_namespace(entry));
            let saved_revision = earlier.map(|earlier| earlier.revision).max();
            if saved_revision.is_some_and(|revision| revision < compacted_revision) {
                names.push(entry.name.clone());
            }
        }
        names
    }
}

impl ManifestEntry {
    /// The revision up to which a store has discarded its history, if it has a `history` setting and has discarded any.
    fn intended_history_start(&self) -> Option<i64> {
        self.settings.history_period_ms()?;
        Some(self.saved_history?.compacted_revision).filter(|revision| *revision > 0)
    }
}

impl BackupSeries {
    /// The stores whose history has a gap between the series' other backups and the new one, `name`. It considers only those with a
    /// `history` setting, and lists the series only if one of them has discarded any history.
    ///
    /// # Errors
    ///
    /// As for [`list`](Self::list).
    pub fn history_gaps(&self, name: &str, manifest: &Manifest) -> Result<Vec<String>> {
        if manifest.namespaces.iter().all(|entry| entry.intended_history_start().is_none()) {
            return Ok(Vec::new());
        }

        let listing = self.list_to(ListingDepth::Index)?;
        let others = listing.backups.iter().filter(|backup| backup.name != name);
        Ok(manifest.history_gaps(&Vec::from_iter(others.map(|backup| backup.summary()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn backup(namespaces: &[Value]) -> Manifest {
        serde_json::from_value(json!({ "version": 1, "namespaces": namespaces })).unwrap()
    }

    fn store(name: &str, compacted_revision: i64, revision: i64, since_ms: u64) -> Value {
        let saved_history = json!({ "since_ms": since_ms, "compacted_revision": compacted_revision });
        json!({ "name": name, "revision": revision, "saved_history": saved_history, "settings": { "history_ms": 60_000 } })
    }

    #[test]
    fn gap_is_a_revision_that_no_backup_has() {
        let monday = backup(&[store("a", 0, 10, 1), store("b", 0, 10, 1)]);
        let tuesday = backup(&[store("a", 10, 30, 5), store("b", 11, 30, 5), store("new", 20, 30, 5)]);
        assert_eq!(tuesday.history_gaps(&[&monday]), ["b"]);

        let monday_night = backup(&[store("b", 5, 15, 3)]);
        assert!(tuesday.history_gaps(&[&monday, &monday_night]).is_empty());
    }

    #[test]
    fn store_without_a_setting_has_no_gap() {
        let mut compacted = store("a", 20, 30, 5);
        compacted["settings"] = json!({});
        assert!(backup(&[compacted]).history_gaps(&[&backup(&[store("a", 0, 10, 1)])]).is_empty());
    }

    #[test]
    fn period_is_that_of_the_shortest_incomplete_history() {
        let manifest = backup(&[store("long", 5, 9, 100), store("short", 5, 9, 200), store("young", 0, 9, 300), json!({ "name": "tree" })]);
        assert_eq!(manifest.history_since_ms(None), Some(200));
        assert_eq!(manifest.history_since_ms(Some("young")), Some(300));
        assert_eq!(manifest.history_since_ms(Some("tree")), None);
    }
}
