//! Changes of the configuration: the replica proposes a reconfiguration entry for a client, or says why not. The voters promote members
//! that were promised a vote once these have caught up.
//!
//! A change is proposed only if those of the next voters that can be reached and have caught up form a quorum. So the pause is short, and
//! the group never enters an epoch in which nobody can decide. Each replica proposes one change at a time. If several replicas propose
//! changes at once, the first one applied wins, and the others are refused.

use crate::api::{Output, Reply, Token};
use crate::replica::Replica;
use crate::state::flights::Flight;
use crate::state::peers::{LAG_INSTANCES_MAX, Lately, Peer};
use concur_core::{AnyInput, BatchId, ReplicaId, ReplicaSet, Seal, StateMachine, Time, Value, Wire};
use concur_execution::Level;
use concur_peers::{Change, ChangeError, Configuration, Outcome, Role};
use std::time::Duration;

/// A live voter that lags by more decisions than this is demoted until it has caught up.
const SLOW_INSTANCES_MAX: u64 = 2 * LAG_INSTANCES_MAX;

impl<M: StateMachine> Replica<M> {
    /// A client asks for a change.
    pub(crate) fn change(&mut self, token: Token, change: Change, timeout: Duration, out: &mut Output) {
        let deadline = self.now + timeout;
        if let Err(error) = self.propose_change(change, Some((token, deadline)), out) {
            out.notes.push(("change refused", None));
            let (body, stamp) = (Outcome::Refused(error).to_bytes(), self.stamp(Level::Eventual));
            out.replies.push((token, Ok(Reply { body, stamp })));
        }
    }

    /// Proposes a change, which a client waits for or the members want themselves.
    pub(crate) fn propose_change(
        &mut self,
        mut change: Change,
        waiting: Option<(Token, Time)>,
        out: &mut Output,
    ) -> Result<(), ChangeError> {
        if self.life.changes_epoch() {
            return Err(ChangeError::UnderWay { what: format!("epoch {} begins", self.epoch().0) });
        }
        if self.keeping.waits {
            return Err(ChangeError::UnderWay { what: "the wait for room on this member's disk".into() });
        }
        if self.keeping.verifies {
            return Err(ChangeError::UnderWay { what: "the verification of this member's state".into() });
        }
        // Only a voter knows how far the others are, and who leads.
        if !self.life.votes() {
            return Err(ChangeError::NotIn);
        }
        if let Some(what) = self.flights.change() {
            return Err(ChangeError::UnderWay { what });
        }
        if let Change::Promote { id, incarnation } = &mut change {
            *incarnation = self.ready_to_vote(*id)?;
        }
        if let Change::Raise { level } = change {
            self.all_know(level)?;
        }
        let next = self.next_configuration(&change)?;
        let next = if waiting.is_some() { next } else { next.unasked(&self.settings.configuration) };
        let number = self.flights.number();
        let id = BatchId { origin: self.me(), boot: self.settings.boot, number };
        let seal = Value::Seal(Seal { id, body: next.to_bytes() });
        let retry_at = self.now + self.retry_after(0);
        self.flights.begin_seal(number, Flight::new(seal.clone(), vec![waiting], self.now, retry_at), change.to_string());
        out.notes.push(("seal proposed", None));
        self.inputs.push_back(AnyInput::Submit(seal));
        Ok(())
    }

    /// Whether every member's program knows a feature level, and if not, whose does not.
    fn all_know(&self, level: u32) -> Result<(), ChangeError> {
        let lacks = |id: &ReplicaId| self.level_of(*id) < level;
        let Some(id) = self.settings.configuration.everyone().iter().find(lacks) else { return Ok(()) };
        let name = self.settings.configuration.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
        let what = format!("{name} is only known to support feature level {}; upgrade it first", self.level_of(id));
        Err(ChangeError::Same { what })
    }

    fn level_of(&self, id: ReplicaId) -> u32 {
        if id == self.me() { self.settings.level } else { self.peers.get(&id).map_or(0, |peer| peer.level) }
    }

    /// A member told the highest feature level that its program knows.
    pub(crate) fn knows_level(&mut self, id: ReplicaId, level: u32) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.level = level;
        }
    }

    /// The next feature level, if the group can go there: every member's program must know it.
    fn next_level(&self) -> Option<u32> {
        let level = self.settings.configuration.everyone().iter().map(|id| self.level_of(id)).min()?;
        (level > self.settings.configuration.level).then_some(level)
    }

    /// Proposes a change that every voter wants. They take turns.
    fn propose_in_turn(&mut self, change: Change, note: &'static str, out: &mut Output) {
        let seen = *self.level_seen.get_or_insert(self.now);
        if self.now.since(seen) < self.my_turn() {
            return;
        }
        self.level_seen = Some(self.now);
        if self.propose_change(change, None, out).is_ok() {
            out.notes.push((note, None));
        }
    }

    /// Tells the replica that another founder has derived a different cluster id. The voters then decide on one configuration.
    pub fn confirm_configuration(&mut self) {
        self.needs_confirmation = true;
    }

    /// Whether this replica was removed and nobody needs it any more: a quorum of the remaining voters has stored the present epoch. Until
    /// then it may be the only member that knows of the decision.
    pub fn is_released(&self) -> bool {
        let configuration = &self.settings.configuration;
        let has_entered = |(_, peer): &(&ReplicaId, &Peer)| peer.stored.as_ref().is_some_and(|stored| stored.epoch >= configuration.epoch);
        let entered = || self.peers.iter().filter(has_entered).map(|(&id, _)| id).collect();
        configuration.member(self.me()).is_none() && configuration.blocked(&self.settings.strategy, entered()).is_none()
    }

    /// The configuration that a change leads to, if that configuration could decide.
    fn next_configuration(&self, change: &Change) -> Result<Configuration, ChangeError> {
        let find = |name: &str| self.settings.find(name);
        let mut next = self.settings.configuration.next(change, find)?;
        let strategy = find(&next.strategy).ok_or_else(|| ChangeError::NoStrategy { strategy: next.strategy.clone() })?;
        let caught_up = self.caught_up();
        if let Some(blocked) = next.blocked(&strategy, caught_up) {
            return Err(blocked);
        }
        if let Change::Lead { id } = change
            && !caught_up.contains(*id)
        {
            return Err(self.behind(*id));
        }
        // The member votes with the disk on which it was last seen.
        for member in next.members.iter_mut().filter(|member| member.role.votes() && member.incarnation == 0) {
            member.incarnation = self.incarnation_of(member.id);
        }
        if strategy.traits.has_leader && next.first.is_none() {
            next.first = self.next_leader(caught_up.intersection(next.voters()));
        }
        next.term_base = self.next_term_base();
        Ok(next)
    }

    /// The first leader of the next epoch: the present leader if it stays, otherwise a preferred one, this replica or the member that lags
    /// least.
    fn next_leader(&self, caught_up: ReplicaSet) -> Option<ReplicaId> {
        let leads = self.life.vote().and_then(|protocol| protocol.inspect().leader).filter(|&id| caught_up.contains(id));
        let me = Some(self.me()).filter(|&id| caught_up.contains(id));
        let lag = |id: &ReplicaId| self.peers.get(id).and_then(|peer| self.lag(peer)).unwrap_or(u64::MAX);
        leads.or_else(|| self.preferred(caught_up)).or(me).or_else(|| caught_up.iter().min_by_key(|id| lag(id)))
    }

    fn incarnation_of(&self, id: ReplicaId) -> u64 {
        if id == self.me() { self.settings.incarnation } else { self.peers.get(&id).map_or(0, |peer| peer.incarnation) }
    }

    /// The members that can be reached and have caught up; this replica too, if it has.
    pub(crate) fn caught_up(&self) -> ReplicaSet {
        let caught_up = |(_, peer): &(&ReplicaId, &Peer)| self.is_caught_up(peer);
        let others: ReplicaSet = self.peers.iter().filter(caught_up).map(|(&id, _)| id).collect();
        if self.own_lag() <= self.caught_up_lag_max() { others.with(self.me()) } else { others }
    }

    /// Whether a member can be reached and has caught up. Its durable state must be in this epoch, so that it comes back here after a
    /// crash.
    fn is_caught_up(&self, peer: &Peer) -> bool {
        let is_here = !peer.vouches_for_nothing && peer.stored.as_ref().is_some_and(|stored| stored.epoch == self.epoch());
        is_here && self.seems_up(peer) && self.lag(peer).is_some_and(|lag| lag <= self.caught_up_lag_max())
    }

    /// How many decisions a caught-up member may lag: a few, or as many as came lately. Where decisions come faster than they travel, no
    /// follower gets any closer.
    fn caught_up_lag_max(&self) -> u64 {
        self.settings.close_instances_max.max(self.farthest().saturating_sub(self.lately.before))
    }

    /// Records how far the group has come.
    fn record_progress(&mut self) {
        if self.now.since(self.lately.since) >= self.settings.config.election {
            self.lately = Lately { since: self.now, last: self.farthest(), before: self.lately.last };
        }
    }

    /// The incarnation of the disk with which a caught-up member would vote.
    fn ready_to_vote(&self, id: ReplicaId) -> Result<u64, ChangeError> {
        let name = || self.settings.configuration.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
        if self.settings.configuration.member(id).is_none() {
            return Err(ChangeError::NoMember { who: id.to_string() });
        }
        let peer = self.peers.get(&id).filter(|peer| peer.incarnation != 0).ok_or_else(|| ChangeError::NotSeen { name: name() })?;
        if self.is_caught_up(peer) { Ok(peer.incarnation) } else { Err(self.behind(id)) }
    }

    fn behind(&self, id: ReplicaId) -> ChangeError {
        let name = self.settings.configuration.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
        let all = self.sequencer.executed_count();
        ChangeError::Behind { name, lag: self.peers.get(&id).and_then(|peer| self.lag(peer)).unwrap_or(all) }
    }

    /// Promotes members that were promised a vote and have caught up. The voters take turns, so that they do not all propose it at once.
    pub(crate) fn promote_caught_up(&mut self, out: &mut Output) {
        self.record_progress();
        if !self.life.votes() || self.stopping || self.flights.change().is_some() {
            return;
        }
        let promised = self.settings.configuration.members.iter().filter(|member| matches!(member.role, Role::Promised { .. }));
        let Some(id) = promised.map(|member| member.id).find(|id| self.ready_to_vote(*id).is_ok()) else {
            self.promise_seen = None;
            if let Some(level) = self.next_level() {
                return self.propose_in_turn(Change::Raise { level }, "feature level raised", out);
            }
            // Only the first epoch of a history is derived by each member for itself.
            if self.needs_confirmation && self.epoch() == self.settings.configuration.history {
                return self.propose_in_turn(Change::Confirm, "configuration confirmed", out);
            }
            self.level_seen = None;
            return self.demote_absent_voter(out);
        };
        let seen = *self.promise_seen.get_or_insert(self.now);
        if self.now.since(seen) < self.my_turn() {
            return;
        }
        self.promise_seen = Some(self.now);
        if self.propose_change(Change::Promote { id, incarnation: 0 }, None, out).is_ok() {
            out.notes.push(("promotion proposed", None));
        }
    }

    /// Demotes a voter that has long been absent, or lags far, to an observer. It is promoted again when it is back and has caught up.
    /// Otherwise everything that it lacks would have to be kept for it.
    fn demote_absent_voter(&mut self, out: &mut Output) {
        let Some(absence) = self.settings.absence_max.filter(|_| !self.settings.strategy.traits.has_leader) else { return };
        let turn = self.my_turn();
        let absent = |id: &ReplicaId| {
            self.peers.get(id).is_some_and(|peer| {
                // A lost disk holds nothing, and its member has no vote until it is rebuilt.
                let lost = peer.incarnation != 0 && !self.settings.configuration.may_vote(*id, peer.incarnation);
                let lag = self.lag(peer).unwrap_or(if lost { self.farthest() } else { 0 });
                let silent = self.now.since(peer.heard_at);
                let away = peer.down || silent > self.settings.config.election;
                silent > absence.saturating_add(turn) || lag > if away { LAG_INSTANCES_MAX } else { SLOW_INSTANCES_MAX }
            })
        };
        // A proposal that needs the absent voter's own vote would be decided when it is back, and could leave one voter with the only copy.
        let is_spare =
            |id: &ReplicaId| self.settings.configuration.blocked(&self.settings.strategy, self.caught_up().without(*id)).is_none();
        let Some(id) = self.settings.config.others().iter().filter(absent).find(is_spare) else { return };
        if self.propose_change(Change::Rebuild { id }, None, out).is_ok() {
            out.notes.push(("absent voter given up", None));
        }
    }

    /// How long this replica waits for the voters before it, when any of them could propose the same.
    pub(crate) fn my_turn(&self) -> Duration {
        let config = &self.settings.config;
        let before = config.others().iter().filter(|&id| id < config.me && self.peers.get(&id).is_some_and(|peer| !peer.down)).count();
        config.election * u32::try_from(before).unwrap_or(u32::MAX)
    }
}
