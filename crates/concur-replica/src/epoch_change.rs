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
//! A replica moves to the next epoch only by applying the entry, from its own protocol or from a feed ([`crate::feed_receiver`]), or by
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

use crate::api::{Output, Refused, Reply};
use crate::replica::Replica;
use crate::state::bundler::BatchBundler;
use crate::state::lifecycle::{EpochChange, Lifecycle};
use crate::state::peers::{Peer, RecentProgress};
use bytes::Bytes;
use concur_core::{AnyBoot, AnyInput, Frontier, Health, Mark, ReconfigEntry, ReplicaId, ReplicaSet, Rng, StartContext, StateMachine, Wire};
use concur_execution::{Level, Sequencer};
use concur_peers::{ChangeError, Configuration, Outcome};

impl<M: StateMachine> Replica<M> {
    /// Applies a reconfiguration entry, which ends the epoch.
    pub(crate) fn apply_reconfig(&mut self, reconfig: &ReconfigEntry, out: &mut Output) {
        let Ok(next) = Configuration::from_bytes(&reconfig.body) else {
            panic!("a reconfiguration entry must be decoded before it is proposed")
        };
        assert_eq!(next.epoch.0, self.epoch().0 + 1, "a reconfiguration entry must lead to the next epoch");
        if next.level > self.settings.level {
            // The next epoch needs a newer release. This release applies nothing of it; after an upgrade the entry is applied again.
            self.lifecycle.mark_outdated();
            return out.notes.push(("group needs a newer release", None));
        }
        out.notes.push(("reconfiguration applied", None));
        self.executed.insert_batch(reconfig.id);
        if let Some(token) = self.inflight.complete_reconfig(reconfig.id) {
            let (body, stamp) = (Outcome::Done(next.clone()).to_bytes(), self.stamp(Level::Strong));
            out.replies.push((token, Ok(Reply { body, stamp })));
        }
        let mark = Mark::start(next.epoch);
        self.switch_epoch(next, mark, true, out);
    }

    /// Moves to another epoch and discards the old epoch's volatile state.
    pub(crate) fn switch_epoch(&mut self, next: Configuration, mark: Mark<Bytes>, fresh: bool, out: &mut Output) {
        let old_members = self.settings.configuration.member_ids();
        self.terms.highest = self.term();
        if let Err(error) = self.settings.adopt_configuration(next) {
            panic!("{error}: a configuration must be checked before it is proposed");
        }
        if self.enable_group_time() {
            // Releases below feature level 1 did not always store a state machine's deletions.
            self.executed.mark_diverged();
            self.reconcile_at = self.now;
        }
        self.leave_epoch(mark.clone(), fresh);
        self.begin_epoch_tenure(fresh);
        self.sequencer = match self.settings.may_vote() {
            true => Sequencer::new(self.settings.strategy.traits.order, &mark),
            false => Sequencer::follower(mark.clone()),
        };
        self.floor = Frontier::start(self.epoch());
        self.promotable_since = None;
        self.recent_progress = RecentProgress::new(self.now);
        let sources = if self.settings.may_vote() { ReplicaSet::EMPTY } else { self.other_members() };
        self.feed_receiver.reset_for_epoch(sources, self.now);
        self.invalidate_read_barriers(out);
        self.reject_superseded_changes(fresh, out);
        self.has_new_decisions = true;
        (self.reconfigured, self.configuration_unflushed, self.flush_is_urgent, out.state_changed) = (true, true, true, true);
        let members = self.settings.configuration.member_ids();
        self.peers.retain(|id, _| members.contains(*id));
        for id in self.other_members().iter() {
            self.peers.entry(id).or_insert_with(|| Peer::new(self.now));
        }
        // Members that have not applied the entry must get it from those that have.
        self.broadcast_progress(old_members.union(members).without(self.me()), out);
    }

    /// Stops voting in the old epoch. Its promises are obsolete, because the reconfiguration entry is committed.
    fn leave_epoch(&mut self, mark: Mark<Bytes>, fresh: bool) {
        self.ticket_base = self.persisted().0;
        self.held_messages.clear();
        self.effects.clear();
        self.requested_instances.clear();
        self.inputs.clear();
        self.bundler = BatchBundler::default();
        self.transfers.reset_for_epoch();
        self.lifecycle.leave_epoch(mark, fresh, self.now);
    }

    fn invalidate_read_barriers(&mut self, out: &mut Output) {
        if self.reads.invalidate_barriers() {
            out.notes.push(("read barrier invalidated by a reconfiguration", None));
        }
        for (to, id) in self.reads.take_remote() {
            self.send_barrier_response(to, id, None, out);
        }
    }

    /// Rejects the unapplied changes that this replica proposed. After a snapshot install it cannot know which were applied, and reports an
    /// unknown outcome.
    fn reject_superseded_changes(&mut self, executed: bool, out: &mut Output) {
        let (epoch, stamp) = (self.epoch(), self.stamp(Level::Strong));
        for token in self.inflight.take_unapplied_reconfigs() {
            out.notes.push(("reconfiguration superseded", None));
            let body = Outcome::Refused(ChangeError::Superseded { epoch }).to_bytes();
            let result = if executed { Ok(Reply { body, stamp }) } else { Err(Refused::Unknown) };
            out.replies.extend(token.map(|token| (token, result)));
        }
    }

    /// Starts voting in the new epoch once the engine holds its start durably.
    pub(crate) fn begin_epoch(&mut self, out: &mut Output) {
        let Lifecycle::ChangingEpoch(EpochChange { mark, fresh, since, .. }) = &self.lifecycle else { return };
        if !self.stored.covers(&mark.frontier) {
            return;
        }
        let (fresh, since) = (*fresh, *since);
        self.lifecycle = Lifecycle::non_voter(self.settings.configuration.member(self.me()).is_some());
        self.epoch_change_duration = Some(self.now.since(since));
        out.notes.push((if fresh { "epoch entered" } else { "epoch entered by snapshot" }, None));
        if self.settings.may_vote() {
            self.start_protocol(fresh, out);
        } else if self.settings.config.voters().contains(self.me()) {
            out.notes.push(("disk of another incarnation does not vote", None));
        }
        if self.inflight.resubmit_all(self.now) {
            out.notes.push(("batch resubmitted after a reconfiguration", None));
        }
        let epoch = self.epoch();
        for (from, message_epoch, body) in std::mem::take(&mut self.future_messages).messages {
            if message_epoch == epoch {
                self.handle_current_epoch_message(from, body, out);
            }
        }
        self.broadcast_progress(self.other_members(), out);
    }

    fn start_protocol(&mut self, fresh: bool, out: &mut Output) {
        let first = self.settings.configuration.first;
        if fresh && first == Some(self.me()) {
            out.notes.push(("epoch entered as first leader", None));
        }
        let boot = AnyBoot { records: Vec::new(), mark: self.sequencer.mark(), first, fresh, boot: self.settings.boot };
        let start = StartContext { now: self.now, rng: Rng::new(self.rng.next_u64()), config: self.settings.config.clone() };
        match (self.settings.strategy.recover)(boot, start, &mut self.effects) {
            Ok(protocol) => self.lifecycle = Lifecycle::Voter(protocol),
            // The quorums were checked before the change was proposed.
            Err(error) => panic!("{error}: the protocol cannot start in {:?}", self.settings.configuration),
        }
        self.perform_effects(ReplicaSet::EMPTY, out);
        for id in self.voters_in_epoch().iter() {
            self.inputs.push_back(AnyInput::Peer(id, Health::Up));
        }
    }

    /// The voters that are known to have entered this epoch.
    fn voters_in_epoch(&self) -> ReplicaSet {
        let is_in_epoch = |id: &ReplicaId| {
            let executed = self.peers.get(id).and_then(|peer| peer.executed.as_ref());
            executed.is_some_and(|executed| executed.epoch == self.epoch())
        };
        self.settings.config.others().iter().filter(is_in_epoch).collect()
    }
}
