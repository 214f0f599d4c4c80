//! Reconfiguration: the replica validates a client's change and proposes a reconfiguration entry. Voters automatically promote joining
//! members that have caught up.
//!
//! A change is proposed only if the reachable, caught-up voters of the next configuration form a quorum. This keeps the pause short, and
//! the group never enters an epoch in which it cannot commit. Each replica proposes one change at a time. If several replicas propose
//! changes concurrently, the first one applied wins, and the others are rejected.

use crate::api::{Output, Reply, Token};
use crate::replica::Replica;
use crate::state::inflight::InflightBatch;
use crate::state::peers::{LAG_INSTANCES_MAX, Peer, RecentProgress};
use concur_core::{AnyInput, BatchId, ReconfigEntry, ReplicaId, ReplicaSet, StateMachine, Time, Value, Wire};
use concur_execution::Level;
use concur_peers::{Change, ChangeError, Configuration, Outcome, Role};
use std::time::Duration;

/// A live voter that lags by more decisions than this is demoted until it has caught up.
const LIVE_VOTER_LAG_MAX: u64 = 2 * LAG_INSTANCES_MAX;

impl<M: StateMachine> Replica<M> {
    /// Handles a client's request for a change.
    pub(crate) fn handle_change_request(&mut self, token: Token, change: Change, timeout: Duration, out: &mut Output) {
        let deadline = self.now + timeout;
        if let Err(error) = self.propose_change(change, Some((token, deadline)), out) {
            out.notes.push(("change rejected", None));
            let (body, stamp) = (Outcome::Refused(error).to_bytes(), self.stamp(Level::Eventual));
            out.replies.push((token, Ok(Reply { body, stamp })));
        }
    }

    /// Proposes a change, either for a waiting client or automatically.
    pub(crate) fn propose_change(
        &mut self,
        mut change: Change,
        waiting: Option<(Token, Time)>,
        out: &mut Output,
    ) -> Result<(), ChangeError> {
        if self.lifecycle.is_changing_epoch() {
            return Err(ChangeError::UnderWay { what: format!("epoch {} is starting", self.epoch().0) });
        }
        if self.flush_state.engine_out_of_space {
            return Err(ChangeError::UnderWay { what: "this member is waiting for free disk space".into() });
        }
        if self.flush_state.engine_verifying {
            return Err(ChangeError::UnderWay { what: "this member is verifying its state".into() });
        }
        // Only a voter knows the other members' progress and the current leader.
        if !self.lifecycle.is_voter() {
            return Err(ChangeError::NotIn);
        }
        if let Some(what) = self.inflight.pending_change() {
            return Err(ChangeError::UnderWay { what });
        }
        if let Change::Promote { id, incarnation } = &mut change {
            *incarnation = self.check_promotable(*id)?;
        }
        if let Change::Raise { level } = change {
            self.check_level_supported(level)?;
        }
        let next = self.next_configuration(&change)?;
        let next = if waiting.is_some() { next } else { next.into_automatic(&self.settings.configuration) };
        let number = self.inflight.allocate_number();
        let id = BatchId { origin: self.me(), boot: self.settings.boot, number };
        let reconfig = Value::Seal(ReconfigEntry { id, body: next.to_bytes() });
        let retry_at = self.now + self.retry_timeout(0);
        self.inflight.insert_reconfig(number, InflightBatch::new(reconfig.clone(), vec![waiting], self.now, retry_at), change.to_string());
        out.notes.push(("reconfiguration proposed", None));
        self.inputs.push_back(AnyInput::Submit(reconfig));
        Ok(())
    }

    /// Checks that every member's release supports a feature level. The error names a member whose release does not.
    fn check_level_supported(&self, level: u32) -> Result<(), ChangeError> {
        let lacks_support = |id: &ReplicaId| self.level_of(*id) < level;
        let Some(id) = self.settings.configuration.member_ids().iter().find(lacks_support) else { return Ok(()) };
        let name = self.settings.configuration.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
        let what = format!("{name} is only known to support feature level {}; upgrade it first", self.level_of(id));
        Err(ChangeError::Same { what })
    }

    fn level_of(&self, id: ReplicaId) -> u32 {
        if id == self.me() { self.settings.level } else { self.peers.get(&id).map_or(0, |peer| peer.level) }
    }

    /// Records the highest feature level that a member's release supports.
    pub(crate) fn record_peer_level(&mut self, id: ReplicaId, level: u32) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.level = level;
        }
    }

    /// The next feature level, if every member's release supports a higher one.
    fn next_level(&self) -> Option<u32> {
        let level = self.settings.configuration.member_ids().iter().map(|id| self.level_of(id)).min()?;
        (level > self.settings.configuration.level).then_some(level)
    }

    /// Proposes a change that every voter would propose, after this replica's stagger delay.
    fn propose_staggered(&mut self, change: Change, note: &'static str, out: &mut Output) {
        let noticed_at = *self.auto_change_due_since.get_or_insert(self.now);
        if self.now.since(noticed_at) < self.stagger_delay() {
            return;
        }
        self.auto_change_due_since = Some(self.now);
        if self.propose_change(change, None, out).is_ok() {
            out.notes.push((note, None));
        }
    }

    /// Reports that another founding member has derived a different cluster id. The voters then agree on one configuration.
    pub fn confirm_configuration(&mut self) {
        self.needs_confirmation = true;
    }

    /// Whether this replica was removed and is no longer needed: a quorum of the remaining voters has stored the current epoch. Until then
    /// it may be the only member that knows of the decision.
    pub fn is_released(&self) -> bool {
        let configuration = &self.settings.configuration;
        let has_entered = |(_, peer): &(&ReplicaId, &Peer)| peer.stored.as_ref().is_some_and(|stored| stored.epoch >= configuration.epoch);
        let entered = || self.peers.iter().filter(has_entered).map(|(&id, _)| id).collect();
        configuration.member(self.me()).is_none() && configuration.quorum_error(&self.settings.strategy, entered()).is_none()
    }

    /// The configuration that results from a change, if it would have an available quorum.
    fn next_configuration(&self, change: &Change) -> Result<Configuration, ChangeError> {
        let find = |name: &str| self.settings.find_strategy(name);
        let mut next = self.settings.configuration.next(change, find)?;
        let strategy = find(&next.strategy).ok_or_else(|| ChangeError::NoStrategy { strategy: next.strategy.clone() })?;
        let caught_up = self.caught_up_members();
        if let Some(error) = next.quorum_error(&strategy, caught_up) {
            return Err(error);
        }
        if let Change::Lead { id } = change
            && !caught_up.contains(*id)
        {
            return Err(self.lag_error(*id));
        }
        // Bind each voter to the disk incarnation that it last reported.
        for member in next.members.iter_mut().filter(|member| member.role.votes() && member.incarnation == 0) {
            member.incarnation = self.incarnation_of(member.id);
        }
        if strategy.traits.has_leader && next.first.is_none() {
            next.first = self.next_leader(caught_up.intersection(next.voters()));
        }
        next.term_base = self.next_term_base();
        Ok(next)
    }

    /// The first leader of the next epoch: the current leader if it stays, otherwise a preferred voter, this replica, or the member that
    /// lags least.
    fn next_leader(&self, caught_up: ReplicaSet) -> Option<ReplicaId> {
        let current_leader = self.lifecycle.protocol().and_then(|protocol| protocol.inspect().leader).filter(|&id| caught_up.contains(id));
        let me = Some(self.me()).filter(|&id| caught_up.contains(id));
        let lag = |id: &ReplicaId| self.peers.get(id).and_then(|peer| self.lag(peer)).unwrap_or(u64::MAX);
        current_leader.or_else(|| self.most_preferred(caught_up)).or(me).or_else(|| caught_up.iter().min_by_key(|id| lag(id)))
    }

    fn incarnation_of(&self, id: ReplicaId) -> u64 {
        if id == self.me() { self.settings.incarnation } else { self.peers.get(&id).map_or(0, |peer| peer.incarnation) }
    }

    /// The members that are reachable and caught up, possibly including this replica.
    pub(crate) fn caught_up_members(&self) -> ReplicaSet {
        let caught_up = |(_, peer): &(&ReplicaId, &Peer)| self.is_caught_up(peer);
        let others: ReplicaSet = self.peers.iter().filter(caught_up).map(|(&id, _)| id).collect();
        if self.own_lag() <= self.allowed_lag() { others.with(self.me()) } else { others }
    }

    /// Whether a member is reachable and caught up. Its durable state must be in this epoch, so that it recovers into this epoch after a
    /// crash.
    fn is_caught_up(&self, peer: &Peer) -> bool {
        let is_in_epoch = !peer.has_no_durable_state && peer.stored.as_ref().is_some_and(|stored| stored.epoch == self.epoch());
        is_in_epoch && self.seems_up(peer) && self.lag(peer).is_some_and(|lag| lag <= self.allowed_lag())
    }

    /// The number of decisions by which a caught-up member may lag: the configured limit, or the number of recent decisions if that is
    /// higher. Under sustained load no follower gets any closer.
    fn allowed_lag(&self) -> u64 {
        self.settings.caught_up_lag_max.max(self.highest_applied_count().saturating_sub(self.recent_progress.previous_count))
    }

    /// Samples the group's progress once per election timeout.
    fn record_progress(&mut self) {
        if self.now.since(self.recent_progress.sampled_at) >= self.settings.config.election {
            self.recent_progress = RecentProgress {
                sampled_at: self.now,
                latest_count: self.highest_applied_count(),
                previous_count: self.recent_progress.latest_count,
            };
        }
    }

    /// Checks that a member has caught up, and returns the disk incarnation with which it would vote.
    fn check_promotable(&self, id: ReplicaId) -> Result<u64, ChangeError> {
        let name = || self.settings.configuration.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
        if self.settings.configuration.member(id).is_none() {
            return Err(ChangeError::NoMember { who: id.to_string() });
        }
        let peer = self.peers.get(&id).filter(|peer| peer.incarnation != 0).ok_or_else(|| ChangeError::NotSeen { name: name() })?;
        if self.is_caught_up(peer) { Ok(peer.incarnation) } else { Err(self.lag_error(id)) }
    }

    fn lag_error(&self, id: ReplicaId) -> ChangeError {
        let name = self.settings.configuration.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
        let total = self.sequencer.applied_count();
        ChangeError::Behind { name, lag: self.peers.get(&id).and_then(|peer| self.lag(peer)).unwrap_or(total) }
    }

    /// Promotes joining members that have caught up. The voters stagger their proposals, so that they do not all propose at once.
    pub(crate) fn promote_caught_up(&mut self, out: &mut Output) {
        self.record_progress();
        if !self.lifecycle.is_voter() || self.stopping || self.inflight.pending_change().is_some() {
            return;
        }
        let pending_voters = self.settings.configuration.members.iter().filter(|member| matches!(member.role, Role::Promised { .. }));
        let Some(id) = pending_voters.map(|member| member.id).find(|id| self.check_promotable(*id).is_ok()) else {
            self.promotable_since = None;
            if let Some(level) = self.next_level() {
                return self.propose_staggered(Change::Raise { level }, "feature level raised", out);
            }
            // Only the first epoch of a history is derived independently by each member.
            if self.needs_confirmation && self.epoch() == self.settings.configuration.history {
                return self.propose_staggered(Change::Confirm, "configuration confirmed", out);
            }
            self.auto_change_due_since = None;
            return self.demote_absent_voter(out);
        };
        let noticed_at = *self.promotable_since.get_or_insert(self.now);
        if self.now.since(noticed_at) < self.stagger_delay() {
            return;
        }
        self.promotable_since = Some(self.now);
        if self.propose_change(Change::Promote { id, incarnation: 0 }, None, out).is_ok() {
            out.notes.push(("promotion proposed", None));
        }
    }

    /// Demotes a voter that has long been absent, or lags far, to an observer. Otherwise all decisions that it lacks would have to be
    /// retained. It is promoted again once it has returned and caught up.
    fn demote_absent_voter(&mut self, out: &mut Output) {
        let Some(absence) = self.settings.absence_max.filter(|_| !self.settings.strategy.traits.has_leader) else { return };
        let stagger = self.stagger_delay();
        let absent = |id: &ReplicaId| {
            self.peers.get(id).is_some_and(|peer| {
                // A replacement disk has no state, and its member cannot vote until it is rebuilt.
                let lost = peer.incarnation != 0 && !self.settings.configuration.may_vote(*id, peer.incarnation);
                let lag = self.lag(peer).unwrap_or(if lost { self.highest_applied_count() } else { 0 });
                let silent = self.now.since(peer.last_contact);
                let is_unreachable = peer.down || silent > self.settings.config.election;
                silent > absence.saturating_add(stagger) || lag > if is_unreachable { LAG_INSTANCES_MAX } else { LIVE_VOTER_LAG_MAX }
            })
        };
        // A proposal that needs the absent voter's own vote would commit when it returns, and could leave one voter with the only copy.
        let is_dispensable = |id: &ReplicaId| {
            self.settings.configuration.quorum_error(&self.settings.strategy, self.caught_up_members().without(*id)).is_none()
        };
        let Some(id) = self.settings.config.others().iter().filter(absent).find(is_dispensable) else { return };
        if self.propose_change(Change::Rebuild { id }, None, out).is_ok() {
            out.notes.push(("absent voter demoted", None));
        }
    }

    /// The delay before this replica makes a proposal that any voter could make: one election timeout per live voter with a lower id.
    pub(crate) fn stagger_delay(&self) -> Duration {
        let config = &self.settings.config;
        let before = config.others().iter().filter(|&id| id < config.me && self.peers.get(&id).is_some_and(|peer| !peer.down)).count();
        config.election * u32::try_from(before).unwrap_or(u32::MAX)
    }
}
