//! The epoch change: a replica applies a reconfiguration entry, adopts its configuration, and votes in the next epoch once the state at the
//! entry is durable.
//!
//! ```text
//!  epoch e      … batch ─ reconfig        (everything after the entry is discarded, even if it was decided)
//!                           │ apply: the replica stops voting in e, passes the new configuration and the mark
//!                           │        "start of e+1" to the engine, and notifies all members of e and e+1
//!  changing epochs          ├─ the engine holds the start of e+1 durably
//!  epoch e+1                └─ vote: the replica starts with its vote granted to the entry's first leader,
//!                                   handles buffered messages, and re-proposes its uncommitted batches
//! ```
//!
//! A replica moves to the next epoch only by applying the entry, from its own protocol or from a feed ([`crate::feed::receiver`]), or by
//! installing a snapshot of a later state.
//!
//! For example, n1, n2 and n3 run Raft in epoch 4, and n1 leads. Then n4 replaces n1: slot 100 commits a reconfiguration entry with the
//! voters n2, n3 and n4, and with n2 as the first leader. Meanwhile n1 has committed batch B in slot 101. Its id is n2/7/31, because its
//! client is connected to n2.
//!
//! 1. n2 applies slot 100 and passes the configuration and the mark "epoch 5, nothing applied" to its engine. Slot 101 is discarded: no
//!    member applies B there.
//! 2. The engine stores the mark, and n2 leads epoch 5 without an election. Its no-op takes slot 0 of the new epoch.
//! 3. n2 proposes B again under the same id, and B commits in slot 1. The table of applied batches is part of the state, and prevents B
//!    from being applied twice however often it is proposed.
//! 4. n3 also applied slot 100, but restarted before its engine had written the mark. Its log and its engine are still in epoch 4, so n3
//!    votes there again. When it requests votes, the others respond that they are in epoch 5. n3 follows one of them until it has applied
//!    slot 100 again. Had the mark been durable, it would have started in epoch 5. It never votes in one epoch with the state of the other.
//!
//! Reads that were waiting for a barrier of the old epoch request a new one, because the old barrier may include discarded instances. If a
//! reconfiguration entry was not applied, its client receives a rejection.
//!
//! The first leader may skip the election only in the process run that applied the entry, because a later run cannot know which messages
//! the earlier run sent.
//!
//! The log has no record for the start of an epoch. The state at the entry must be durable in the engine anyway, and a single write cannot
//! contradict another. The cost is one engine sync per epoch change.

use super::Replica;
use crate::api::{Output, Refused, Reply};
use crate::applied_state::current_stamp;
use crate::divergence::drop_obsolete_reports;
use crate::group_time::enable_group_time;
use crate::lifecycle::{EpochChange, Lifecycle};
use bytes::Bytes;
use concur_base::{AnyBoot, AnyInput, Epoch, Health, Mark, ReconfigEntry, ReplicaSet, Rng, StateMachine, Time, Wire};
use concur_execution::{Level, Sequencer};
use concur_peers::{Configuration, Outcome};

impl<M: StateMachine> Replica<M> {
    /// Applies a reconfiguration entry, which ends the epoch.
    pub(super) fn apply_reconfig(&mut self, reconfig: &ReconfigEntry, out: &mut Output) {
        let Ok(next) = Configuration::from_bytes(&reconfig.body) else {
            panic!("a reconfiguration entry must be decoded before it is proposed")
        };
        assert!(self.cx.settings.configuration.may_precede(next.epoch), "a reconfiguration entry must lead to the next epoch");
        if next.level > self.cx.settings.feature_level_max {
            // The next epoch needs a newer release. This release applies nothing of it; after an upgrade the entry is applied again.
            self.cx.lifecycle.mark_outdated();
            return out.trace_notes.push(("group needs a newer release", None));
        }
        out.trace_notes.push(("reconfiguration applied", None));
        self.state.applied_table.insert_batch(reconfig.id);
        if let Some(request_id) = self.proposer.complete_reconfig(reconfig.id) {
            let (body, stamp) = (Outcome::Done(next.clone()).to_bytes(), current_stamp(Level::Strong, &self.state.sequencer, &self.cx));
            out.replies.push((request_id, Ok(Reply { body, stamp })));
        }
        let mark = Mark::start(next.epoch);
        self.switch_epoch(next, mark, true, out);
    }

    /// Moves to another epoch and discards the old epoch's volatile state.
    pub(super) fn switch_epoch(&mut self, next: Configuration, mark: Mark<Bytes>, is_fresh_start: bool, out: &mut Output) {
        let old_members = self.cx.settings.configuration.replica_ids();
        self.replication.thrifty.leave_epoch(&self.cx, out);
        self.feeds.sender.leave_epoch(&self.cx);
        self.membership.adopt_configuration(next, is_fresh_start, &mut self.cx);
        self.state.share_epoch_context(&self.cx);
        drop_obsolete_reports(&mut self.state.applied_table, &self.cx);
        if enable_group_time(&mut self.state, &self.cx) {
            // Releases below feature level 1 did not always store a state machine's deletions.
            self.applier.reconciler.mark_diverged(&mut self.state.applied_table, self.cx.now);
        }
        self.leave_epoch(mark.clone(), is_fresh_start);
        self.state.sequencer = match self.cx.settings.may_vote() {
            true => Sequencer::new(self.cx.settings.strategy.traits.order, &mark),
            false => Sequencer::new_follower(mark.clone()),
        };
        self.storage.reset_for_epoch(self.cx.epoch());
        self.peers.reset_for_epoch(&self.cx);
        self.cx.disconnected_members = self.cx.disconnected_members.intersection(self.cx.other_members());
        self.cx.relay = None;
        self.cx.residency.retain_members(self.cx.settings.configuration.replica_ids());
        self.confirmations.waiter.forget_removed_members(&self.cx);
        let sources = if self.cx.settings.may_vote() { ReplicaSet::EMPTY } else { self.cx.other_members() };
        self.feeds.receiver.reset_for_epoch(sources, self.cx.now);
        self.reads.leave_epoch(&self.cx, out);
        self.proposer.reject_superseded_changes(is_fresh_start, &self.state.sequencer, &self.cx, out);
        if self.cx.is_removed() {
            // An entry that this replica has applied shows that its remaining batches were not. Nobody else proposes them again.
            self.reject_all_requests(if is_fresh_start { Refused::Stopping } else { Refused::Unknown }, out);
        }
        out.has_state_changed = true;
        let members = self.cx.settings.configuration.replica_ids();
        // Members that have not applied the entry must get it from those that have.
        self.broadcast_progress(old_members.union(members).without(self.cx.me()), out);
    }

    /// Handles a report from a later epoch that this replica is not a member there.
    pub(super) fn handle_eviction(&mut self, epoch: Epoch, out: &mut Output) {
        if epoch > self.cx.epoch() && !self.cx.is_removed() {
            out.trace_notes.push(("removal learned without the entry", None));
            self.cx.is_evicted = true;
            self.reject_all_requests(Refused::Unknown, out);
        }
    }

    /// Rejects the waiting requests of a replica that gets no further decisions. `outcome` is that of the commands in flight.
    fn reject_all_requests(&mut self, outcome: Refused, out: &mut Output) {
        self.proposer.reject_all(outcome, out);
        self.reject_all_reads(out);
    }

    /// Rejects the waiting reads, so that their clients try another member.
    pub(super) fn reject_all_reads(&mut self, out: &mut Output) {
        self.reads.reject_held_reads(out);
        let first_reply = out.replies.len();
        self.reads.expire(Time(u64::MAX), out);
        out.replies[first_reply..].iter_mut().for_each(|(_, result)| *result = Err(Refused::Stopping));
    }

    /// Stops voting in the old epoch. Its promises are obsolete, because the reconfiguration entry is committed.
    fn leave_epoch(&mut self, mark: Mark<Bytes>, is_fresh_start: bool) {
        self.replication.leave_epoch(&self.cx);
        self.applier.leave_epoch();
        self.proposer.leave_epoch();
        self.relay.leave_epoch();
        self.snapshots.receiver.reset_for_epoch();
        self.cx.lifecycle.leave_epoch(mark, is_fresh_start, self.cx.now);
    }

    /// Starts voting in the new epoch once the engine holds its start durably.
    pub(super) fn begin_epoch(&mut self, out: &mut Output) {
        let Lifecycle::ChangingEpoch(EpochChange { mark, is_fresh_start, started_at, .. }) = &self.cx.lifecycle else { return };
        if !self.storage.durable_frontier().covers(&mark.frontier) {
            return;
        }
        let (is_fresh_start, since) = (*is_fresh_start, *started_at);
        self.cx.lifecycle = Lifecycle::non_voter(self.cx.settings.configuration.member(self.cx.me()).is_some());
        self.membership.record_epoch_change(self.cx.now.since(since));
        out.trace_notes.push((if is_fresh_start { "epoch entered" } else { "epoch entered by snapshot" }, None));
        if self.cx.settings.may_vote() {
            self.start_protocol(is_fresh_start, out);
        } else if self.cx.settings.config.voters().contains(self.cx.me()) {
            out.trace_notes.push(("disk of another incarnation does not vote", None));
        }
        self.proposer.begin_epoch(self.cx.now, out);
        for (from, body) in self.membership.future_messages.take_epoch(self.cx.epoch()) {
            self.handle_current_epoch_message(from, body, out);
        }
        self.broadcast_progress(self.cx.other_members(), out);
    }

    fn start_protocol(&mut self, is_fresh_start: bool, out: &mut Output) {
        let first_leader = self.cx.settings.configuration.first;
        if is_fresh_start && first_leader == Some(self.cx.me()) {
            out.trace_notes.push(("epoch entered as first leader", None));
        }
        let boot = AnyBoot {
            records: Vec::new(),
            mark: self.state.sequencer.mark(),
            first: first_leader,
            fresh: is_fresh_start,
            boot: self.cx.settings.boot_count,
        };
        let rng = Rng::new(self.cx.rng.next_u64());
        if let Err(error) = self.replication.start_protocol(boot, rng, &mut self.cx) {
            // The quorums were checked before the change was proposed.
            panic!("{error}: the protocol cannot start in {:?}", self.cx.settings.configuration);
        }
        self.perform_effects(ReplicaSet::EMPTY, out);
        for id in self.peers.voters_in_epoch(&self.cx).iter() {
            self.replication.push_input(AnyInput::Peer(id, Health::Up));
        }
    }
}
