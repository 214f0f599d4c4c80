//! The epoch change: a replica applies a reconfiguration entry (a *seal* in the code), takes over its configuration, and votes in the next
//! epoch once the state at the entry is durable.
//!
//! ```text
//!   epoch e      … batch ─ seal            (everything after the entry is void, even if it was decided)
//!                            │ apply: the replica stops voting in e, hands the new configuration and the mark
//!                            │        "start of e+1" to the engine, and tells all members of e and e+1
//!   changing epochs          ├─ the engine holds the start of e+1 durably
//!   epoch e+1                └─ vote: the replica enters with its vote given to the first leader that the entry names,
//!                                    handles early messages, and proposes again what is undecided
//! ```
//!
//! A replica moves to the next epoch only by applying the entry, in its protocol's order or in that of a member that it follows
//! ([`crate::follow`]), or by installing a snapshot of a later state.
//!
//! For example, n1, n2 and n3 decide by Raft in epoch 4, and n1 leads. Then n4 takes n1's place: slot 100 decides a reconfiguration entry
//! with the voters n2, n3 and n4, and with n2 as the first leader. Meanwhile n1 has had batch B decided in slot 101. Its id is n2/7/31,
//! since a client of n2 waits for it.
//!
//! 1. n2 applies slot 100 and hands the configuration and the mark "epoch 5, nothing applied" to its engine. Slot 101 is void: no member
//!    applies B there.
//! 2. The engine holds the mark, and n2 leads epoch 5 without an election. Its no-op takes slot 0 of the new epoch.
//! 3. n2 proposes B again under the same id, and B is decided in slot 1. The table of applied batches is part of the state and keeps B from
//!    being applied twice, however often it is proposed.
//! 4. n3 applied slot 100 too, but restarted before its engine had written the mark. Its log and its engine are still those of epoch 4, so
//!    n3 votes there again. When it asks for votes, the others answer that they are in epoch 5. n3 follows one of them until it has applied
//!    slot 100 again. Had the mark been durable, it would have started in epoch 5. It never votes in one epoch with the state of the other.
//!
//! Reads that waited for a barrier of the old epoch ask for another, since the old one may count what is void. A reconfiguration entry that
//! was not applied is refused to the client that asked for it.
//!
//! The first leader may skip the election only in the run of its process that applied the entry, because a later run cannot know what the
//! earlier one sent.

use crate::api::{Output, Refused, Reply};
use crate::replica::Replica;
use crate::state::bundle::Bundle;
use crate::state::life::{EpochChange, Life};
use crate::state::peers::{Lately, Peer};
use bytes::Bytes;
use concur_core::{AnyBoot, AnyInput, Frontier, Health, Mark, ReplicaId, ReplicaSet, Rng, Seal, Start, StateMachine, Wire};
use concur_execution::{Level, Sequencer};
use concur_peers::{ChangeError, Configuration, Outcome};

impl<M: StateMachine> Replica<M> {
    /// A reconfiguration entry was applied: the epoch is over.
    pub(crate) fn end_epoch(&mut self, seal: &Seal, out: &mut Output) {
        let Ok(next) = Configuration::from_bytes(&seal.body) else {
            panic!("a reconfiguration entry must be decoded before it is proposed")
        };
        assert_eq!(next.epoch.0, self.epoch().0 + 1, "a reconfiguration entry must lead to the next epoch");
        if next.level > self.settings.level {
            // The next epoch is written for newer programs. This one applies nothing of it; a newer program will find the entry again.
            self.life.end();
            return out.notes.push(("group needs a newer program", None));
        }
        out.notes.push(("seal executed", None));
        self.executed.begin(seal.id);
        if let Some(token) = self.flights.sealed(seal.id) {
            let (body, stamp) = (Outcome::Done(next.clone()).to_bytes(), self.stamp(Level::Strong));
            out.replies.push((token, Ok(Reply { body, stamp })));
        }
        let mark = Mark::start(next.epoch);
        self.enter(next, mark, true, out);
    }

    /// Moves to another epoch and gives up what belongs to the old one.
    pub(crate) fn enter(&mut self, next: Configuration, mark: Mark<Bytes>, fresh: bool, out: &mut Output) {
        let before = self.settings.configuration.everyone();
        self.terms.highest = self.term();
        if let Err(error) = self.settings.adopt(next) {
            panic!("{error}: a configuration must be checked before it is proposed");
        }
        if self.agree_on_time() {
            // Programs below feature level 1 did not always store what a state machine removed.
            self.executed.part();
            self.reconcile_at = self.now;
        }
        self.leave_epoch(mark.clone(), fresh);
        self.enter_office(fresh);
        self.sequencer = match self.settings.may_vote() {
            true => Sequencer::new(self.settings.strategy.traits.order, &mark),
            false => Sequencer::followed(mark.clone()),
        };
        self.floor = Frontier::start(self.epoch());
        self.promise_seen = None;
        self.lately = Lately::new(self.now);
        let sources = if self.settings.may_vote() { ReplicaSet::EMPTY } else { self.other_members() };
        self.following.enter(sources, self.now);
        self.void_reads(out);
        self.void_changes(fresh, out);
        self.decided = true;
        (self.reconfigured, self.unstored, self.hurried, out.changed) = (true, true, true, true);
        let everyone = self.settings.configuration.everyone();
        self.peers.retain(|id, _| everyone.contains(*id));
        for id in self.other_members().iter() {
            self.peers.entry(id).or_insert_with(|| Peer::met(self.now));
        }
        // Members that have not applied the entry must get it from those that have.
        self.tell_everyone(before.union(everyone).without(self.me()), out);
    }

    /// Stops voting in the old epoch. Its promises no longer matter, since the reconfiguration entry is decided.
    fn leave_epoch(&mut self, mark: Mark<Bytes>, fresh: bool) {
        self.ticket_base = self.persisted().0;
        self.held.clear();
        self.effects.clear();
        self.wanted.clear();
        self.inputs.clear();
        self.bundle = Bundle::default();
        self.transfers.enter();
        self.life.leave_epoch(mark, fresh, self.now);
    }

    fn void_reads(&mut self, out: &mut Output) {
        if self.reads.void() {
            out.notes.push(("read voided by a seal", None));
        }
        for (to, id) in self.reads.take_remote() {
            self.answer_barrier(to, id, None, out);
        }
    }

    /// Refuses the changes that this replica proposed and that were not applied. After installing a snapshot it does not know which were,
    /// and answers that the result is unknown.
    fn void_changes(&mut self, executed: bool, out: &mut Output) {
        let (epoch, stamp) = (self.epoch(), self.stamp(Level::Strong));
        for token in self.flights.void_seals() {
            out.notes.push(("seal voided", None));
            let body = Outcome::Refused(ChangeError::Superseded { epoch }).to_bytes();
            let answer = if executed { Ok(Reply { body, stamp }) } else { Err(Refused::Unknown) };
            out.replies.extend(token.map(|token| (token, answer)));
        }
    }

    /// Once the engine holds the start of the epoch, begins to vote in it.
    pub(crate) fn begin_epoch(&mut self, out: &mut Output) {
        let Life::ChangingEpoch(EpochChange { mark, fresh, since, .. }) = &self.life else { return };
        if !self.stored.covers(&mark.frontier) {
            return;
        }
        let (fresh, since) = (*fresh, *since);
        self.life = Life::without_vote(self.settings.configuration.member(self.me()).is_some());
        self.epoch_change_took = Some(self.now.since(since));
        out.notes.push((if fresh { "epoch entered" } else { "epoch entered by state" }, None));
        if self.settings.may_vote() {
            self.begin_vote(fresh, out);
        } else if self.settings.config.voters().contains(self.me()) {
            out.notes.push(("disk of another life does not vote", None));
        }
        if self.flights.resubmit(self.now) {
            out.notes.push(("batch voided by a seal", None));
        }
        let epoch = self.epoch();
        for (from, of, body) in std::mem::take(&mut self.early).messages {
            if of == epoch {
                self.handle_current(from, body, out);
            }
        }
        self.tell_everyone(self.other_members(), out);
    }

    fn begin_vote(&mut self, fresh: bool, out: &mut Output) {
        let first = self.settings.configuration.first;
        if fresh && first == Some(self.me()) {
            out.notes.push(("entered as first", None));
        }
        let boot = AnyBoot { records: Vec::new(), mark: self.sequencer.mark(), first, fresh, boot: self.settings.boot };
        let start = Start { now: self.now, rng: Rng::new(self.rng.next_u64()), config: self.settings.config.clone() };
        match (self.settings.strategy.recover)(boot, start, &mut self.effects) {
            Ok(vote) => self.life = Life::Voter(vote),
            // The quorums were checked before the change was proposed.
            Err(error) => panic!("{error}: no vote can begin in {:?}", self.settings.configuration),
        }
        self.perform(ReplicaSet::EMPTY, out);
        for id in self.peers_here().iter() {
            self.inputs.push_back(AnyInput::Peer(id, Health::Up));
        }
    }

    /// The voters that are known to have entered this epoch.
    fn peers_here(&self) -> ReplicaSet {
        let here = |id: &ReplicaId| {
            let executed = self.peers.get(id).and_then(|peer| peer.executed.as_ref());
            executed.is_some_and(|executed| executed.epoch == self.epoch())
        };
        self.settings.config.others().iter().filter(here).collect()
    }
}
