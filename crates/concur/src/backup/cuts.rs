//! The check that a restore brings back every transaction whole.

use super::invalid;
use super::merge::MergedBackup;
use std::collections::BTreeMap;

impl MergedBackup<'_> {
    /// Checks that the snapshots of each transaction scope belong to one cut.
    ///
    /// # Errors
    ///
    /// Names two snapshots between which a transaction may be partly applied.
    pub fn check_cuts(&self) -> std::io::Result<()> {
        let mut previous_by_scope = BTreeMap::new();
        for (_, entry) in self.snapshots() {
            if let Some(scope) = &entry.txn_scope
                && let Some(previous) = previous_by_scope.insert(scope, entry)
                && (entry.cut.is_none() || entry.cut != previous.cut)
            {
                return Err(invalid(format!(
                    "{} and {} are not from one cut of the scope {scope}, so a transaction may be in only one of them; restoring both needs \
                     --allow-mixed-cuts",
                    previous.name, entry.name
                )));
            }
        }
        Ok(())
    }
}
