//! [`KeyRun`] applies the rules of a revert that concern a single key.

use super::part::KeyWrite;
use super::summary::RevertAction;
use crate::{Author, HistoryPage, KeyHistory, KeyValue, LeaseId, Revision, RevisionInfo};
use bytes::Bytes;

/// Selects the changes to undo in one store, among those that were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeSelector {
    /// The last selected revision.
    pub until: Revision,
    /// The only selected author.
    pub author: Option<Author>,
}

impl ChangeSelector {
    pub(super) fn selects(&self, page: &HistoryPage, revision: Revision) -> bool {
        let is_by_author = |author: &Author| find_revision(page, revision).is_some_and(|info| info.author == *author);
        revision <= self.until && self.author.as_ref().is_none_or(is_by_author)
    }
}

/// A revision that precedes the timeline has no entry.
pub(super) fn find_revision(page: &HistoryPage, revision: Revision) -> Option<&RevisionInfo> {
    let index = page.revisions.binary_search_by_key(&revision, |info| info.revision).ok()?;
    page.revisions.get(index)
}

/// A key's *run*: the selected changes after its last change that is not selected. Only those can be undone.
#[derive(Debug)]
pub(super) struct KeyRun {
    pub(super) key: Bytes,
    /// The value before the run.
    base_value: Option<Bytes>,
    pub(super) changes: Vec<RunChange>,
    /// Whether a change is selected, in the run or before it.
    has_selection: bool,
    /// Whether the base or a change of the run has a lease.
    has_lease: bool,
    has_erased_versions: bool,
}

#[derive(Debug)]
pub(super) struct RunChange {
    pub(super) revision: Revision,
    /// `None` for a deletion.
    value: Option<Bytes>,
}

impl KeyRun {
    /// Starts at the key's version before the first change that was read.
    pub(super) fn new(history: &KeyHistory) -> Self {
        Self {
            key: Bytes::copy_from_slice(&history.key),
            base_value: history.base.as_ref().and_then(copy_value),
            changes: Vec::new(),
            has_selection: false,
            has_lease: history.base.as_ref().is_some_and(|base| base.lease != LeaseId::NONE),
            has_erased_versions: false,
        }
    }

    /// Adds the key's changes in one page.
    pub(super) fn extend(&mut self, history: &KeyHistory, page: &HistoryPage, selector: &ChangeSelector) {
        self.has_erased_versions |= history.has_erased_versions;
        for change in &history.changes {
            let has_lease = change.lease != LeaseId::NONE;
            if selector.selects(page, change.mod_revision) {
                self.has_selection = true;
                self.has_lease |= has_lease;
                self.changes.push(RunChange { revision: change.mod_revision, value: copy_value(change) });
            } else {
                self.has_lease = has_lease;
                self.base_value = copy_value(change);
                self.changes.clear();
            }
        }
    }

    /// Keeps only the latest change, which suffices to undo the whole run.
    pub(super) fn drop_intermediate_changes(&mut self) {
        self.changes.drain(..self.changes.len().saturating_sub(1));
    }

    pub(super) fn has_selection(&self) -> bool {
        self.has_selection
    }

    /// Why no change of the key can be undone, whatever the transactions.
    pub(super) fn reason_to_keep(&self) -> Option<RevertAction> {
        if self.changes.is_empty() {
            return Some(RevertAction::KeepWrittenSince);
        }
        if self.has_erased_versions {
            return Some(RevertAction::KeepErased);
        }
        self.has_lease.then_some(RevertAction::KeepLeased)
    }

    /// Whether the run has ended at the value that it started from.
    pub(super) fn has_earlier_value(&self) -> bool {
        self.changes.last().is_some_and(|last| last.value == self.base_value)
    }

    /// The write that undoes all but the first `kept_count` changes; `None` if the key already has that value.
    pub(super) fn undo(&self, kept_count: usize) -> Option<KeyWrite> {
        let earlier_value = self.changes[..kept_count].last().map_or(&self.base_value, |change| &change.value);
        let current_value = &self.changes.last()?.value;
        (earlier_value != current_value).then(|| KeyWrite { key: self.key.clone(), value: earlier_value.clone() })
    }

    /// Roughly its size in memory.
    pub(super) fn bytes(&self) -> usize {
        let value_bytes = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let change_bytes: usize = self.changes.iter().map(|change| size_of::<RunChange>() + value_bytes(&change.value)).sum();
        size_of::<Self>() + self.key.len() + value_bytes(&self.base_value) + change_bytes
    }
}

/// A slice would keep its whole page alive.
fn copy_value(version: &KeyValue) -> Option<Bytes> {
    (version.version > 0).then(|| Bytes::copy_from_slice(&version.value))
}
