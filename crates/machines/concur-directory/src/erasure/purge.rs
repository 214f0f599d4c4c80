//! The directory's record of erasures with a deadline.
//!
//! A store queues and purges them by itself, and [reports](ErasureReport) both. The directory writes the audit entries, and gives each
//! purge an *order*: an [`Erasure`](crate::Erasure) for which nodes scrub only when it is due, or when they scrub anyway. It keeps no
//! state for a single erasure, and only a few orders for each namespace.

pub(crate) mod progress;

use crate::audit::{AuditEvent, Author};
use crate::{ClusterView, Directory, DirectoryError, ErasureBacklog};
use concur_base::helpers::fnv1a;
use concur_base::{Epoch, GroupId, Wire};
use progress::{ErasureProgress, ErasureRecord, ErasureReport, PurgeOrder, PurgeRecord};
use std::collections::{BTreeMap, BTreeSet};

/// Further purges of a namespace merge into its newest order. Merging renews an order, so it must spare the oldest ones, which a running
/// scrub may be about to confirm.
const ORDERS_MAX: usize = 4;
/// How long after its deadline an erasure counts as overdue. Even `--within 0` needs time for its scrubs.
const OVERDUE_GRACE_MS: u64 = 60_000;

impl Directory {
    /// The numbers of the last erasure and of the last purged one that the directory has of a store's history.
    pub fn reported_erasures(&self, id: GroupId, history: Epoch) -> (u64, u64) {
        let progress = self.erasure_progress.get(&id).filter(|progress| progress.history == history);
        progress.map_or((0, 0), |progress| (progress.queued_number, progress.purged_number))
    }

    /// Whether erasures of an earlier history wait for their purge, so that the store must report even an empty queue.
    pub fn has_outdated_erasures(&self, id: GroupId, history: Epoch) -> bool {
        self.erasure_progress.get(&id).is_some_and(|progress| progress.history < history && progress.has_unpurged())
    }

    /// The waiting erasures that count towards limits, which the orders of purges do not.
    pub fn plain_erasures(&self) -> impl Iterator<Item = (u64, &crate::Erasure)> {
        let erasures = self.erasures.iter().map(|(&id, erasure)| (id, erasure));
        erasures.filter(|(id, erasure)| self.purge_order(erasure.group, *id).is_none())
    }

    pub(crate) fn record_erasures(&mut self, id: GroupId, report: ErasureReport, author: &Author) -> Result<(), DirectoryError> {
        let name = self.namespaces.get(&id).ok_or(DirectoryError::Conflict)?.name.clone();
        let history = self.erasure_progress.entry(id).or_default().history;
        if report.history < history {
            return Err(DirectoryError::Conflict);
        }
        if report.history > history {
            // The recovered state may lack erasures, and then uses their numbers again.
            self.close_unpurged(id, true, author);
            let progress = self.erasure_progress.entry(id).or_default();
            let mut orders = std::mem::take(&mut progress.orders);
            orders.iter_mut().for_each(|order| order.first_number = 0);
            *progress = ErasureProgress { history: report.history, orders, ..ErasureProgress::default() };
        }

        for record in report.queued {
            self.record_queued_erasure(id, &name, record, author);
        }
        if let Some(purge) = report.purge {
            self.record_purge(id, &purge, author);
        }
        Ok(())
    }

    fn record_queued_erasure(&mut self, id: GroupId, name: &str, record: ErasureRecord, reporter: &Author) {
        let ErasureRecord { number, operator, erasure, key_count, revision, deadline_ms, history_only, repeats, spared_count } = record;
        let progress = self.erasure_progress.entry(id).or_default();
        if number <= progress.queued_number {
            return;
        }
        if !progress.has_unpurged() {
            // The store has released any erasures in between.
            progress.purged_number = number - 1;
        }
        progress.queued_number = number;
        progress.queued_id = erasure;
        progress.deadline_ms = progress.deadline_ms.into_iter().chain([deadline_ms]).min();

        let author = Author { time_ms: reporter.time_ms, operator };
        let event = AuditEvent::ErasureQueued { erasure, key_count, revision, deadline_ms, history_only, repeats, spared_count };
        self.record(&author, id, name, event);
        self.settle_undone_erasure(name, erasure, repeats, key_count, spared_count, &author);
    }

    /// Orders the scrubs for a purge, and returns the id of the order.
    fn record_purge(&mut self, id: GroupId, purge: &PurgeRecord, author: &Author) -> Option<u64> {
        let progress = self.erasure_progress.get_mut(&id)?;
        // A report that misses later erasures does not know the next deadline. The store sends another.
        let is_complete = purge.number <= progress.queued_number && progress.queued_number <= purge.last_queued;
        if purge.number <= progress.purged_number || !is_complete {
            return None;
        }
        let erasure = if purge.number == progress.queued_number { progress.queued_id } else { purge.erasure };
        let first_number = std::mem::replace(&mut progress.purged_number, purge.number) + 1;
        progress.deadline_ms = purge.next_deadline_ms;

        let is_full = progress.orders.len() >= ORDERS_MAX;
        let newest = progress.orders.pop_if(|newest| is_full && !self.successions.undone_erasures.contains(&newest.id));
        let mut order = newest.unwrap_or_else(|| {
            let id = self.unused_order_id(id, purge);
            PurgeOrder { id, first_number, deadline_ms: purge.deadline_ms, scrub_at_ms: BTreeMap::new() }
        });
        let earlier_awaited = self.erasures.remove(&order.id).map(|erasure| erasure.awaited).unwrap_or_default();
        let event = AuditEvent::ErasuresPurged { erasure, scrub: order.id };
        self.begin_erasure(order.id, id, purge.epoch, event, author).ok()?;

        // A node that has not scrubbed for the earlier purges keeps its time.
        order.scrub_at_ms.retain(|node, _| earlier_awaited.contains_key(node));
        order.deadline_ms = order.deadline_ms.min(purge.deadline_ms);
        let awaited = &mut self.erasures.get_mut(&order.id)?.awaited;
        for node in awaited.keys() {
            let scrub_at_ms = order.scrub_at_ms.entry(node.clone()).or_insert(u64::MAX);
            *scrub_at_ms = purge.scrub_at_ms.min(*scrub_at_ms);
        }
        for (node, version) in earlier_awaited {
            awaited.entry(node).or_insert(version);
        }

        let order_id = order.id;
        self.erasure_progress.get_mut(&id)?.orders.push(order);
        Some(order_id)
    }

    fn unused_order_id(&self, group: GroupId, purge: &PurgeRecord) -> u64 {
        let mut id = fnv1a((group, purge.erasure, self.version).to_bytes());
        while self.erasures.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        id
    }

    /// Orders the scrubs for the erasures that a store will never purge.
    fn close_unpurged(&mut self, id: GroupId, is_undone: bool, author: &Author) {
        let Some(progress) = self.erasure_progress.get_mut(&id).filter(|progress| progress.has_unpurged()) else { return };
        let Some(namespace) = self.namespaces.get(&id) else { return };
        let purge = PurgeRecord {
            number: progress.queued_number,
            erasure: progress.queued_id,
            epoch: namespace.configuration.epoch,
            scrub_at_ms: 0,
            deadline_ms: progress.deadline_ms.unwrap_or(author.time_ms),
            last_queued: progress.queued_number,
            next_deadline_ms: None,
        };
        if let Some(order) = self.record_purge(id, &purge, author).filter(|_| is_undone) {
            self.successions.undone_erasures.insert(order);
        }
    }

    /// Closes the queues of the namespaces that were removed or replaced.
    pub(crate) fn close_abandoned_queues(&mut self, author: &Author) {
        let is_abandoned = |id: &GroupId| self.namespaces.get(id).is_some_and(|namespace| !namespace.is_live());
        for id in Vec::from_iter(self.erasure_progress.keys().copied().filter(is_abandoned)) {
            self.close_unpurged(id, self.successions.replaced_ids.contains(&id), author);
        }
    }

    pub(crate) fn drop_completed_orders(&mut self) {
        self.erasure_progress.retain(|id, progress| {
            progress.orders.retain(|order| self.erasures.contains_key(&order.id));
            !progress.orders.is_empty() || self.namespaces.contains_key(id)
        });
    }

    /// When a node must scrub for an erasure or an order. A backup's cut may take half of the time that is then left.
    pub(crate) fn scrub_at_ms(&self, group: GroupId, id: u64, node: &str, cut_until_ms: u64) -> u64 {
        let Some(order) = self.purge_order(group, id) else { return 0 };
        // The orders of a store that has ended are due at once.
        let Some(due_ms @ 1..) = order.scrub_at_ms.get(node).copied() else { return 0 };
        cut_until_ms.min(due_ms.midpoint(order.deadline_ms)).max(due_ms)
    }

    fn purge_order(&self, group: GroupId, id: u64) -> Option<&PurgeOrder> {
        self.erasure_progress.get(&group)?.orders.iter().find(|order| order.id == id)
    }

    pub(crate) fn erasure_backlogs(&self, now_ms: u64) -> Vec<ErasureBacklog> {
        self.erasure_progress.iter().filter_map(|(&id, progress)| self.erasure_backlog(id, progress, now_ms)).collect()
    }

    fn erasure_backlog(&self, id: GroupId, progress: &ErasureProgress, now_ms: u64) -> Option<ErasureBacklog> {
        let deadline_ms = progress.orders.iter().map(|order| order.deadline_ms).chain(progress.deadline_ms).min()?;
        let scrubs = progress.orders.iter().filter_map(|order| self.erasures.get(&order.id));
        let name = self.namespaces.get(&id).map(|namespace| &namespace.name).or(scrubs.clone().next().map(|scrub| &scrub.namespace))?;
        let awaited: BTreeSet<&String> = scrubs.flat_map(|scrub| scrub.awaited.keys()).collect();
        Some(ErasureBacklog {
            namespace: name.clone(),
            namespace_id: id,
            first_number: progress.orders.first().map_or(progress.purged_number + 1, |order| order.first_number),
            last_number: progress.queued_number,
            deadline_ms,
            is_overdue: now_ms > deadline_ms.saturating_add(OVERDUE_GRACE_MS),
            awaited: awaited.into_iter().cloned().collect(),
        })
    }
}

impl ErasureBacklog {
    /// What its first erasure waits for.
    pub(crate) fn wait_reason(&self, view: &ClusterView) -> String {
        let name = &self.namespace;
        let namespace = view.namespace(name);
        if let Some(outage) = namespace.and_then(|namespace| namespace.outage.as_ref()) {
            return outage.message.clone();
        }
        if namespace.is_some_and(|namespace| self.awaited.iter().any(|node| namespace.former_holders.contains(node))) {
            return "former copies may have the keys, and are scrubbed only once they are released".into();
        }

        let obstacles: Vec<String> = self.awaited.iter().filter_map(|node| view.scrub_obstacle(node)).collect();
        if !obstacles.is_empty() {
            format!("some files are not scrubbed: {}", obstacles.join("; "))
        } else if self.awaited.is_empty() {
            "waiting for the purge of the history".into()
        } else {
            format!("waiting for the scrubs of {}", self.awaited.join(", "))
        }
    }
}
