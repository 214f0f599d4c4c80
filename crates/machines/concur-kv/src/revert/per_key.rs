//! [`PerKeyPlanner`] plans a revert that treats each key by itself.

use super::key_run::{ChangeSelector, KeyRun};
use super::part::RevertPart;
use super::summary::RevertSummary;
use crate::HistoryPage;
use bytes::Bytes;

/// Plans one batch of writes for the first keys of a range in one store. It may split transactions.
///
/// Each batch has its own read, so that its guard covers only a short time.
#[derive(Debug)]
pub struct PerKeyPlanner {
    selector: ChangeSelector,
    /// The key that the next page may continue.
    open_run: Option<KeyRun>,
}

/// The plan for the first keys of a range.
#[derive(Debug, Clone, Default)]
pub struct PerKeyBatch {
    /// The writes.
    pub part: RevertPart,
    /// What happens to its keys.
    pub summary: RevertSummary,
    /// The key at which the next batch starts; `None` after the last one.
    pub next_key: Option<Bytes>,
}

impl PerKeyPlanner {
    /// Starts a batch.
    pub fn new(selector: ChangeSelector) -> Self {
        Self { selector, open_run: None }
    }

    /// Adds the next page of a query for the changed keys, up to the latest revision. Returns the batch once a key is complete, and
    /// always for the last page.
    pub fn add_page(&mut self, page: &HistoryPage) -> Option<PerKeyBatch> {
        let mut runs = Vec::new();
        for history in &page.keys {
            runs.extend(self.open_run.take_if(|run| run.key != history.key));
            let run = self.open_run.get_or_insert_with(|| KeyRun::new(history));
            run.extend(history, page, &self.selector);
            run.drop_intermediate_changes();
        }
        if page.cursor.is_empty() {
            runs.extend(self.open_run.take());
        } else if runs.is_empty() {
            return None;
        }

        let next_key = self.open_run.take().map(|run| run.key);
        let mut batch = PerKeyBatch { part: RevertPart::new(page.to), summary: RevertSummary::default(), next_key };
        for run in runs.into_iter().filter(KeyRun::has_selection) {
            if let Some(reason) = run.reason_to_keep() {
                batch.summary.add(reason, &run.key);
            } else if let Some(write) = run.undo(0) {
                if !batch.part.has_room_for(&write) {
                    batch.next_key = Some(run.key);
                    break;
                }
                batch.summary.add(write.action(), &run.key);
                batch.part.push(write);
            }
        }
        Some(batch)
    }
}
