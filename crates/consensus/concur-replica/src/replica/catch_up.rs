//! Catching up: the replica applies the entries of a feed, or replaces its state with a snapshot.

use super::Replica;
use crate::api::{Decision, InstalledSnapshot, MALFORMED_SNAPSHOT_NOTE, Output};
use crate::divergence::drop_obsolete_reports;
use crate::snapshot::receiver::ReceivedSnapshot;
use concur_base::{Epoch, Frontier, Ordering, ReplicaId, StateMachine, Value};
use concur_execution::{DigestComparison, NextDecision, Sequencer};
use concur_network::{EncodedChunk, FeedChunk, FeedEntry};

/// A learner that receives this many batches in one chunk is catching up. It reports its progress immediately, because its promotion may
/// depend on it.
const CATCH_UP_BATCHES_MIN: usize = 256;

impl<M: StateMachine> Replica<M> {
    /// Records a member's epoch, and follows the member if that epoch is later than this voter's.
    pub(super) fn observe_epoch(&mut self, from: ReplicaId, epoch: Epoch, out: &mut Output) {
        let group = self.peers.view(&self.state.sequencer, &self.cx);
        self.feeds.receiver.observe_epoch(from, epoch, self.snapshots.receiver.is_active(), group, out);
    }

    pub(super) fn handle_feed_gone(&mut self, from: ReplicaId, out: &mut Output) {
        if self.feeds.receiver.handle_feed_gone(from, &self.cx) {
            self.fetch_snapshot(from, None, out);
        }
    }

    /// Handles a feed chunk, followed by any out-of-order chunks that it unblocks.
    pub(super) fn handle_feed(&mut self, from: ReplicaId, chunk: FeedChunk, out: &mut Output) {
        self.process_feed_chunk(from, chunk, out);
        while let Some(next_chunk) = self.feeds.receiver.take_next_chunk() {
            self.process_feed_chunk(from, next_chunk, out);
        }
    }

    fn process_feed_chunk(&mut self, from: ReplicaId, chunk: FeedChunk, out: &mut Output) {
        let Some(entries) = self.feeds.receiver.accept_chunk(from, chunk, &self.state.sequencer, &self.cx, out) else { return };
        if !self.cx.lifecycle.is_voter() {
            let is_catching_up = entries.iter().filter(|entry| !entry.value.is_noop()).count() >= CATCH_UP_BATCHES_MIN;
            self.apply_feed_entries(entries, out);
            if is_catching_up {
                self.broadcast_progress(self.cx.other_members(), out);
            }
        } else if self.feeds.receiver.is_relayed() {
            self.commit_relayed_entries(entries, out);
        } else if self.feeds.receiver.buffer_entries(entries, &self.cx) {
            self.apply_feed_through_reconfig(from, out);
        } else if self.feeds.receiver.is_buffer_full() {
            self.fall_back_to_snapshot(from, out);
        }
    }

    /// Passes the entries from a voter's relay to its sequencer, beside the decisions of its own protocol.
    fn commit_relayed_entries(&mut self, entries: Vec<FeedEntry>, out: &mut Output) {
        for entry in entries {
            if self.relay.accept_entry(&entry, &self.state.sequencer, &self.cx) {
                let FeedEntry { epoch, instances, value, order } = entry;
                let decision = Decision { epoch, instances, value, order, dependencies: None };
                self.applier.commit(decision, &mut self.state.sequencer, &self.cx, out);
                self.feeds.receiver.record_progress(self.cx.now);
            }
        }
    }

    /// Applies a voter's buffered feed through the reconfiguration entry, and enters the next epoch.
    fn apply_feed_through_reconfig(&mut self, from: ReplicaId, out: &mut Output) {
        if !self.feeds.receiver.buffer_reaches_reconfig(&self.state.sequencer, &self.cx) {
            out.trace_notes.push(("invalid feed dropped", None));
            return self.fall_back_to_snapshot(from, out);
        }
        out.trace_notes.push(("reconfiguration applied from the feed", None));
        let buffered_entries = self.feeds.receiver.take_buffered_entries();
        self.append_noops_to_feed();
        // The rest of this epoch is applied in the source's order, because this replica no longer decides anything in it.
        self.state.sequencer = Sequencer::new_follower(self.state.sequencer.mark());
        self.apply_feed_entries(buffered_entries, out);
        assert!(self.cx.lifecycle.is_changing_epoch(), "the buffered entries must include the reconfiguration entry");
    }

    /// Continues a non-voter's feed in the step after a long batch: first the rest of that batch's chunk, and then the deferred chunks.
    pub(super) fn resume_feed(&mut self, out: &mut Output) {
        let entries = self.feeds.receiver.take_postponed_entries();
        self.apply_feed_entries(entries, out);
        self.inbox.requeue_deferred();
    }

    /// Applies new entries in the source's order, until this replica's own protocol takes over.
    fn apply_feed_entries(&mut self, entries: Vec<FeedEntry>, out: &mut Output) {
        let is_total_order = self.cx.settings.strategy.traits.order == Ordering::Total;
        let (mut entries, mut has_progressed) = (entries.into_iter(), false);
        while !self.is_applying()
            && let Some(FeedEntry { epoch, instances, value, order }) = entries.next()
        {
            let instance = instances.first;
            if epoch < self.cx.epoch() || (epoch == self.cx.epoch() && self.state.sequencer.contains(instance)) {
                continue;
            }
            // Stop if this replica votes in the later epoch, or if the source sent its entries in an invalid order.
            let has_gap = is_total_order && epoch == self.cx.epoch() && instance.number != self.state.sequencer.applied_count();
            let is_invalid_reconfig = matches!(&value, Value::Seal(reconfig) if !self.cx.is_valid_reconfig(reconfig));
            if epoch > self.cx.epoch() || self.cx.lifecycle.is_changing_epoch() || has_gap || is_invalid_reconfig {
                self.feeds.receiver.record_gap();
                break;
            }
            has_progressed = true;
            self.state.sequencer.record_applied(instance, order.clone());
            self.apply_decision(NextDecision { instance, value, order }, out);
            // A voter has discarded its own sequencer, so it must reach the reconfiguration entry in this step.
            while self.cx.lifecycle.is_voter() && self.is_applying() {
                self.resume_long_command(out);
            }
        }
        if self.is_applying() {
            self.feeds.receiver.postpone_entries(entries);
        }
        if has_progressed {
            self.feeds.receiver.record_progress(self.cx.now);
            out.trace_notes.push(("feed applied", None));
        }
    }

    fn fall_back_to_snapshot(&mut self, from: ReplicaId, out: &mut Output) {
        self.feeds.receiver.drop_buffered_entries();
        self.fetch_snapshot(from, None, out);
    }

    pub(super) fn fetch_snapshot(&mut self, from: ReplicaId, frontier: Option<&Frontier>, out: &mut Output) {
        self.snapshots.receiver.start_fetch(from, frontier, self.peers.view(&self.state.sequencer, &self.cx), out);
    }

    /// Handles a snapshot chunk, and installs the snapshot once it is complete.
    pub(super) fn receive_snapshot_chunk(&mut self, from: ReplicaId, chunk: EncodedChunk, out: &mut Output) {
        let group = self.peers.view(&self.state.sequencer, &self.cx);
        if let Some(snapshot) = self.snapshots.receiver.handle_chunk(from, chunk, &self.state.machine, group, out) {
            self.install_snapshot(snapshot, out);
            self.enforce_digest_verdict(out);
        }
    }

    /// Replaces the state with a snapshot.
    fn install_snapshot(&mut self, snapshot: ReceivedSnapshot<M>, out: &mut Output) {
        let ReceivedSnapshot { mark, configuration, applied_table, machine_loader, entry_count } = snapshot;
        if machine_loader.finish(&mut self.state.machine).is_err() {
            return out.trace_notes.push((MALFORMED_SNAPSHOT_NOTE, None));
        }
        // The whole snapshot goes to the engine, and supersedes all earlier changes.
        self.storage.record_flush(&self.state.machine.changes());
        out.write_batch = None;
        self.state.applied_table = applied_table;
        if self.state.applied_table.digest_comparison().is_some() {
            self.state.applied_table.digest_comparison_mut().iter_mut().for_each(DigestComparison::record_copy);
        }
        self.divergence_detector.record_change(self.cx.now);
        self.group_time.reset_after_snapshot(self.cx.now);
        self.group_time.plan_skip(&self.state, &self.cx);
        out.trace_notes.push(("state installed", None));
        out.has_state_changed = true;
        out.installed_snapshot = Some(InstalledSnapshot { mark: mark.clone(), entry_count });
        self.proposer.fail_batches_in_snapshot(&self.state.applied_table, out);
        self.feeds.sender.restart(mark.frontier.clone());
        if mark.frontier.epoch > self.cx.epoch() || self.cx.lifecycle.is_empty() {
            out.trace_notes.push(("snapshot of a later epoch installed", None));
            return self.switch_epoch(configuration, mark, false, out);
        }
        drop_obsolete_reports(&mut self.state.applied_table, &self.cx);
        self.state.sequencer.install_snapshot(&mark);
        self.applier.recheck_missing_instances();
        self.feeds.receiver.restart(self.cx.now);
        self.snapshots.receiver.record_install(mark);
    }
}
