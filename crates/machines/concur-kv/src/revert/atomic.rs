//! [`AtomicPlanner`] plans a revert as one transaction, which splits no earlier one.

use super::key_run::{ChangeSelector, KeyRun, find_revision};
use super::part::RevertPart;
use super::summary::{RevertAction, RevertSummary};
use crate::cross_txn::{PART_ENTRIES_MAX, STORES_MAX, TxnId};
use crate::{HistoryPage, Revision, RevisionInfo};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The most memory that the selected changes may take.
const SELECTION_BYTES_MAX: usize = 256 << 20;
/// Stores have different clocks, so a transaction that began this close to the start of a store's timeline may have a part before it.
const CLOCK_SKEW_MS_MAX: u64 = 10_000;

/// Plans a revert of one or more stores.
///
/// First [add the pages](Self::add_page) of each store that has keys of the range. Then look up the [transactions](Self::transactions)
/// in every store that they may span, [add those pages](Self::add_lookup), and [finish](Self::finish).
#[derive(Debug, Default)]
pub struct AtomicPlanner {
    stores: BTreeMap<String, StoreSelection>,
    /// The transactions across stores that have, or may have, a part beyond the selection.
    wider_transactions: BTreeSet<TxnId>,
    /// The latest time before which some store's timeline is incomplete.
    horizon_ms: Option<u64>,
    has_lookups: bool,
    selection_bytes: usize,
}

/// The writes of an atomic revert.
#[derive(Debug, Clone, Default)]
pub struct AtomicPlan {
    /// The part of each store that has writes.
    pub parts: BTreeMap<String, RevertPart>,
    /// What happens to the keys.
    pub summary: RevertSummary,
}

/// A revert does not fit in one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlanTooLarge;

#[derive(Debug, Default)]
struct StoreSelection {
    read_revision: Revision,
    /// In key order. The last one may continue on the next page.
    runs: Vec<KeyRun>,
    revisions: BTreeMap<Revision, SelectedRevision>,
}

#[derive(Debug)]
struct SelectedRevision {
    /// `None` before the timeline, where nothing is known about transactions.
    info: Option<RevisionInfo>,
    /// The number of its changes in the range.
    seen_count: u64,
}

/// Changes that are undone or kept together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Transaction<'a> {
    InStore(&'a str, Revision),
    AcrossStores(TxnId),
}

/// A run, with the transaction of each change.
struct PlannedRun<'a> {
    store: &'a str,
    run: &'a KeyRun,
    transactions: Vec<Transaction<'a>>,
    /// The number of changes, from the first, that are kept.
    kept_count: usize,
}

impl AtomicPlanner {
    /// Adds a store's next page of a query for the changed keys, up to the latest revision.
    ///
    /// # Errors
    ///
    /// If the selected changes take too much memory.
    pub fn add_page(&mut self, store: &str, page: &HistoryPage, selector: &ChangeSelector) -> Result<(), PlanTooLarge> {
        let selection = self.stores.entry(store.into()).or_default();
        selection.read_revision = page.to;
        for history in &page.keys {
            let mut run = match selection.runs.pop_if(|last| last.key == history.key || !last.has_selection()) {
                Some(last) => {
                    self.selection_bytes -= last.bytes();
                    if last.key == history.key { last } else { KeyRun::new(history) }
                }
                None => KeyRun::new(history),
            };
            run.extend(history, page, selector);
            self.selection_bytes += run.bytes();
            selection.runs.push(run);

            let revisions = history.changes.iter().map(|change| change.mod_revision);
            for revision in revisions.filter(|&revision| selector.selects(page, revision)) {
                let selected = selection.revisions.entry(revision).or_insert_with(|| {
                    self.selection_bytes += size_of::<SelectedRevision>();
                    SelectedRevision { info: find_revision(page, revision).cloned(), seen_count: 0 }
                });
                selected.seen_count += 1;
            }
        }
        if self.selection_bytes > SELECTION_BYTES_MAX { Err(PlanTooLarge) } else { Ok(()) }
    }

    /// The selected transactions across stores. Unless they are looked up, they are all kept.
    pub fn transactions(&self) -> Vec<TxnId> {
        let revisions = self.stores.values().flat_map(|selection| selection.revisions.values());
        let ids: BTreeSet<_> = revisions.filter_map(SelectedRevision::transaction_id).collect();
        ids.into_iter().collect()
    }

    /// Adds a page of a query for some of the [transactions](Self::transactions), in the store's whole history.
    pub fn add_lookup(&mut self, store: &str, page: &HistoryPage) {
        self.has_lookups = true;
        if !page.is_complete {
            self.horizon_ms = self.horizon_ms.max(Some(page.oldest_ms.unwrap_or(u64::MAX)));
        }

        // The home has committed, and this store has yet to apply its part.
        self.wider_transactions.extend(&page.prepared);
        let is_selected = |revision| self.stores.get(store).is_some_and(|selection| selection.revisions.contains_key(&revision));
        let other_parts = page.revisions.iter().filter(|info| !is_selected(info.revision));
        self.wider_transactions.extend(other_parts.filter_map(|info| info.transaction));
    }

    /// Decides which changes are undone.
    ///
    /// # Errors
    ///
    /// If the writes exceed the limits of a transaction.
    pub fn finish(&self) -> Result<AtomicPlan, PlanTooLarge> {
        let mut runs = self.planned_runs();
        let mut reasons = self.initial_reasons(&runs);
        keep_dependencies(&mut runs, &mut reasons);

        let mut plan = AtomicPlan::default();
        for PlannedRun { store, run, transactions, kept_count } in runs {
            let transaction_reason = transactions[..kept_count].last().and_then(|transaction| reasons.get(transaction).copied());
            if let Some(reason) = run.reason_to_keep().or(transaction_reason.filter(|_| !run.has_earlier_value())) {
                plan.summary.add(reason, &run.key);
            }

            let Some(write) = run.undo(kept_count) else { continue };
            let part = plan.parts.entry(store.into()).or_insert_with(|| RevertPart::new(self.stores[store].read_revision));
            if !part.has_room_for(&write) {
                return Err(PlanTooLarge);
            }
            plan.summary.add(write.action(), &run.key);
            part.push(write);
        }
        if plan.parts.len() > STORES_MAX { Err(PlanTooLarge) } else { Ok(plan) }
    }

    fn planned_runs(&self) -> Vec<PlannedRun<'_>> {
        let mut runs = Vec::new();
        for (store, selection) in &self.stores {
            for run in selection.runs.iter().filter(|run| run.has_selection()) {
                let transactions = run.changes.iter().map(|change| selection.transaction(store, change.revision)).collect();
                runs.push(PlannedRun { store, run, transactions, kept_count: 0 });
            }
        }
        runs
    }

    /// The transactions that are kept whatever happens to the others, each with the reason.
    fn initial_reasons<'a>(&'a self, runs: &[PlannedRun<'a>]) -> BTreeMap<Transaction<'a>, RevertAction> {
        let mut undoable_counts = BTreeMap::<_, u64>::new();
        for planned in runs.iter().filter(|planned| planned.run.reason_to_keep().is_none()) {
            for change in &planned.run.changes {
                *undoable_counts.entry((planned.store, change.revision)).or_default() += 1;
            }
        }

        let mut reasons = BTreeMap::new();
        for (store, selection) in &self.stores {
            for (&revision, selected) in &selection.revisions {
                let transaction = selection.transaction(store, revision);
                if !self.is_within_selection(selected) {
                    reasons.insert(transaction, RevertAction::KeepWiderTransaction);
                } else if undoable_counts.get(&(store.as_str(), revision)) != Some(&selected.seen_count) {
                    reasons.entry(transaction).or_insert(RevertAction::KeepWithTransaction);
                }
            }
        }
        reasons
    }

    /// Whether all changes of a revision were seen, and all other parts of its transaction are selected too.
    fn is_within_selection(&self, selected: &SelectedRevision) -> bool {
        let Some(info) = &selected.info else { return false };
        if info.has_erased_changes || selected.seen_count != info.change_count {
            return false;
        }

        let Some(id) = info.transaction else { return true };
        // A participant may resolve its part long after the others.
        let began_ms = info.time_ms.saturating_sub(info.prepared_for_ms);
        let may_have_compacted_part = self.horizon_ms.is_some_and(|horizon_ms| began_ms.saturating_sub(CLOCK_SKEW_MS_MAX) <= horizon_ms);
        self.has_lookups && !may_have_compacted_part && !self.wider_transactions.contains(&id)
    }
}

impl StoreSelection {
    fn transaction<'a>(&self, store: &'a str, revision: Revision) -> Transaction<'a> {
        let id = self.revisions.get(&revision).and_then(SelectedRevision::transaction_id);
        id.map_or(Transaction::InStore(store, revision), Transaction::AcrossStores)
    }
}

impl SelectedRevision {
    fn transaction_id(&self) -> Option<TxnId> {
        self.info.as_ref()?.transaction
    }
}

/// Keeps each change of a kept transaction, the earlier changes of its key, their transactions, and so on. It visits each change once.
fn keep_dependencies<'a>(runs: &mut [PlannedRun<'a>], reasons: &mut BTreeMap<Transaction<'a>, RevertAction>) {
    let mut changes = BTreeMap::<_, Vec<_>>::new();
    for (run_index, planned) in runs.iter().enumerate() {
        for (position, &transaction) in planned.transactions.iter().enumerate() {
            changes.entry(transaction).or_default().push((run_index, position));
        }
    }

    let mut pending = Vec::from_iter(reasons.keys().copied());
    while let Some(transaction) = pending.pop() {
        for (run_index, position) in changes.remove(&transaction).unwrap_or_default() {
            let planned = &mut runs[run_index];
            // To undo only the later changes of a key that somebody has repaired would bring a bad value back.
            let kept_count = if planned.run.has_earlier_value() { planned.transactions.len() } else { position + 1 };
            for &other in planned.transactions.iter().take(kept_count).skip(planned.kept_count) {
                reasons.entry(other).or_insert(RevertAction::KeepWithTransaction);
                pending.push(other);
            }
            planned.kept_count = planned.kept_count.max(kept_count);
        }
    }
}

impl fmt::Display for PlanTooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the revert exceeds one transaction, which has at most {PART_ENTRIES_MAX} keys and 1.5 MiB in each of {STORES_MAX} stores"
        )
    }
}

impl std::error::Error for PlanTooLarge {}
