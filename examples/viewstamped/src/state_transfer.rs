//! State transfer: fetching part of a log (§5.2) or a snapshot from another replica.
//!
//! A replica requests a log in two cases, which differ only in the source. The primary of a view that has not started fetches the best log
//! among the replicas that promised, which does not change while they wait. Every other replica fetches the primary's log. The replica
//! buffers the chunks and replaces its log's suffix in one step, because a mix of two logs would belong to neither view.

use super::{BEST_LOG_FETCHED, Entry, LOG_REPLACED, LogPosition, Message, Record, Role, View, ViewChangeState, Viewstamped};
use crate::LogTransfer;
use concur_core::{Context, Frontier, Instance, LaneId, Mark, ReplicaId, ReplicaSet};
use std::collections::BTreeSet;

impl Viewstamped {
    /// Starts fetching the primary's log for a view that has started.
    pub(super) fn join_view(&mut self, primary: ReplicaId, cx: &mut Context<Self>) {
        let Role::ViewChange(view_change) = &mut self.role else { return };
        if view_change.transfer.is_none() {
            view_change.transfer = Some(LogTransfer::new(primary));
            self.send_get_state(cx);
        }
    }

    /// Requests the next chunk from the source.
    pub(super) fn send_get_state(&self, cx: &mut Context<Self>) {
        let Role::ViewChange(ViewChangeState { transfer: Some(transfer), .. }) = &self.role else { return };
        let commit_position = self.log.position_at(self.commit_number).expect("the committed length is at least the log's base");
        let end = transfer.end().unwrap_or(self.log.end());
        // The request depends only on the promised view.
        cx.send_after(self.view_ticket, ReplicaSet::one(transfer.source), Message::GetState { view: self.view, end, commit_position });
    }

    /// Sends a replica the entries that it lacks. The primary serves any replica; a waiting replica serves only the primary.
    pub(super) fn handle_get_state(&mut self, from: ReplicaId, end: LogPosition, commit_position: LogPosition, cx: &mut Context<Self>) {
        let start_length = match &self.role {
            Role::Primary(primary) => primary.start_length,
            Role::ViewChange(_) if self.primary == Some(from) => self.log.length(),
            _ => return,
        };
        let (view, to) = (self.view, ReplicaSet::one(from));
        if let Some(prev) = [end, commit_position].into_iter().find(|&position| self.log.contains(position)) {
            let entries = self.log.entries_from(prev.length, cx.config.message_bytes_max);
            // A waiting replica reported only durable entries, and a primary does not lead this view after a restart.
            cx.send_after(self.view_ticket, to, Message::NewState { view, prev, entries, start_length, commit_number: self.commit_number });
        } else if commit_position.length < self.log.base() {
            // Everything below the base is durably applied here.
            cx.send_after(self.view_ticket, to, Message::SnapshotRequired { view, base: self.log.base() });
        }
    }

    /// Handles one chunk of the log transfer.
    pub(super) fn handle_new_state(
        &mut self,
        from: ReplicaId,
        prev: LogPosition,
        entries: Vec<Entry>,
        start_length: u64,
        commit_number: u64,
        cx: &mut Context<Self>,
    ) {
        let is_next_chunk = match &self.role {
            Role::ViewChange(ViewChangeState { transfer: Some(transfer), .. }) if transfer.source == from => match transfer.end() {
                Some(end) => end == prev,
                None => prev.length >= self.commit_number && self.log.contains(prev),
            },
            _ => false,
        };
        if !is_next_chunk || !self.can_follow(prev.view, &entries) {
            return; // A duplicate or stale chunk.
        }
        let Role::ViewChange(ViewChangeState { transfer: Some(transfer), .. }) = &mut self.role else { return };
        let has_new_entries = !entries.is_empty();
        transfer.prev.get_or_insert(prev);
        transfer.entries.extend(entries);
        transfer.commit_number = transfer.commit_number.max(commit_number);
        let (first_position, end) = (transfer.prev.map_or(0, |prev| prev.length), transfer.end().map_or(0, |end| end.length));
        if end < start_length {
            if has_new_entries {
                self.send_get_state(cx);
            }
            return;
        }
        let (entries, commit_number) = (std::mem::take(&mut transfer.entries), transfer.commit_number);
        if self.primary == Some(cx.config.me) {
            cx.note(BEST_LOG_FETCHED, Some(Instance::slot(first_position)));
        }
        self.install_view_log(first_position, entries, commit_number, cx);
    }

    /// Fetches a snapshot because the source has compacted entries that this replica lacks, unless one has arrived in the meantime.
    pub(super) fn handle_snapshot_required(&mut self, from: ReplicaId, base: u64, cx: &mut Context<Self>) {
        let available_length = match self.role {
            Role::Primary(_) => return,
            Role::Backup => self.log.length(),
            Role::ViewChange(_) => self.commit_number,
        };
        if available_length < base {
            cx.fetch(from, Frontier::slots(cx.config.epoch, base));
        } else if let Role::Backup = self.role {
            self.send_prepare_ok(from, cx);
        }
    }

    /// Handles a peer's snapshot that is now installed and durable.
    pub(super) fn handle_snapshot_installed(&mut self, mark: &Mark<View>, cx: &mut Context<Self>) {
        let Some(applied) = applied_position(mark).filter(|_| mark.frontier.epoch == cx.config.epoch) else { return };
        self.needs_snapshot &= applied.length < self.log.base();
        let is_log_replaced = self.advance_to_applied(applied, cx);
        if !cx.config.voters().contains(cx.config.me) {
            return;
        }
        let primary = self.primary.filter(|&id| id != cx.config.me);
        match &mut self.role {
            // The snapshot is from a later view than this replica knows.
            _ if applied.view > self.view => self.promise_view(applied.view, cx),
            // The snapshot's last entry was proposed in an earlier view but committed in a later one, so this view can commit nothing more.
            Role::Primary(_) if is_log_replaced => self.promise_view(self.view.next(), cx),
            // Only the primary can determine whether the snapshot is a prefix of the view's log.
            Role::Backup if is_log_replaced => {
                self.role = Role::ViewChange(ViewChangeState { transfer: primary.map(LogTransfer::new), ..ViewChangeState::default() });
                self.out_of_order_entries.clear();
                self.send_get_state(cx);
            }
            Role::ViewChange(view_change) => {
                view_change.transfer = view_change.transfer.as_ref().map(|transfer| LogTransfer::new(transfer.source));
                self.send_get_state(cx);
            }
            Role::Backup => primary.into_iter().for_each(|primary| self.send_prepare_ok(primary, cx)),
            Role::Primary(primary) => {
                primary.proposed_ids = self.log.iter_from(self.commit_number).filter_map(|entry| entry.value.id()).collect();
            }
        }
        self.serve_reads(cx);
    }

    /// Records that everything up to `applied` is committed and applied. If the log contains that position, it is kept. Otherwise it is too
    /// short or conflicts, so none of its later entries can have been committed, and it restarts at the position. Returns true if the log
    /// was reset.
    ///
    /// The last normal view is unchanged. That understates a log that now begins with entries committed in a later view, which is harmless:
    /// had anything been committed since, some replica in every quorum would report a later view.
    pub(super) fn advance_to_applied(&mut self, applied: LogPosition, cx: &mut Context<Self>) -> bool {
        if applied.length <= self.commit_number {
            return false;
        }
        let must_replace_log = !self.log.contains(applied);
        if must_replace_log {
            cx.note(LOG_REPLACED, Some(Instance::slot(applied.length)));
            let truncated_entries: Vec<Entry> = self.log.iter_from(applied.length).cloned().collect();
            self.fail_truncated_values(truncated_entries, &BTreeSet::new(), cx);
            self.log.reset(applied);
            cx.persist(Record::Base { position: applied });
        }
        self.commit_number = applied.length;
        must_replace_log
    }

    /// Fetches a snapshot if execution is blocked on a compacted entry.
    pub(super) fn handle_missing_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        self.needs_snapshot |= instance.number < self.log.base();
        self.fetch_snapshot(cx);
    }

    /// Fetches a snapshot if the applied state ends before the log's base. The source is the primary or, if this replica is the primary,
    /// the most advanced peer.
    pub(super) fn fetch_snapshot(&self, cx: &mut Context<Self>) {
        let from = match &self.role {
            _ if !self.needs_snapshot => return,
            Role::Primary(primary) => {
                let others = primary.peers.iter().filter(|peer| peer.id != cx.config.me);
                others.max_by_key(|peer| (peer.acknowledged_length, peer.last_contact)).map(|peer| peer.id)
            }
            _ => self.primary.filter(|&id| id != cx.config.me),
        };
        if let Some(from) = from {
            cx.fetch(from, Frontier::slots(cx.config.epoch, self.log.base()));
        }
    }
}

/// The log position of the applied state, if the mark is valid for this protocol.
pub(super) fn applied_position(mark: &Mark<View>) -> Option<LogPosition> {
    match mark.frontier.below(LaneId(0)) {
        0 => Some(LogPosition::default()),
        length => Some(LogPosition { view: *mark.order(LaneId(0))?, length }),
    }
}
