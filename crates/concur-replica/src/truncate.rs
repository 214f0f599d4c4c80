//! Truncate: what no member needs any more may leave the protocol's memory and the log.

use crate::Replica;
use crate::state::peers::{LAG_INSTANCES_MAX, Peer};
use concur_core::{AnyInput, Floor, Frontier, Ordering, Phase, ReplicaSet, StateMachine};

impl<M: StateMachine> Replica<M> {
    /// Tells the protocol the truncation point.
    pub(crate) fn raise_floor(&mut self) {
        if !self.life.votes() || self.stored.epoch != self.epoch() {
            return;
        }
        let floor = match self.settings.strategy.traits.order {
            _ if self.settings.strategy.traits.floor == Floor::AllVoters => self.floor_among(self.settings.config.others()),
            // What is truncated already needs no second look.
            Ordering::Total if self.stored == self.floor => None,
            Ordering::Total => Some(self.stored.clone()),
            Ordering::Partial if self.settings.absence_max.is_none() => self.floor_among(self.near()),
            Ordering::Partial => self.floor_among(self.settings.config.others()),
        };
        let Some(floor) = floor else { return };
        let mut floor = floor;
        self.transfers.hold(&mut floor);
        floor.join(&self.floor);
        if floor != self.floor {
            self.floor.clone_from(&floor);
            self.inputs.push_back(AnyInput::Floor(floor));
        }
    }

    /// What this replica and `others` all hold durably, by lane, if every one of them has told and together they are a quorum.
    ///
    /// In a partial order, two replicas may each have applied something that the other has not. If both truncated it, neither snapshot
    /// could replace the other's state. So nothing is truncated that a voter lacks. An absent voter holds the truncation point back until
    /// the others demote it ([`Replica::promote_caught_up`]). In a group whose voters never change nobody waits for it. Then, if the only
    /// replica that had seen both sides of a partition is lost, each side lacks for good what the other truncated.
    fn floor_among(&self, others: ReplicaSet) -> Option<Frontier> {
        let config = &self.settings.config;
        let mut floor = self.stored.clone();
        for id in others.iter() {
            // A member that has not entered this epoch holds nothing of it.
            floor.keep_prefix(self.peers.get(&id)?.stored.as_ref().filter(|stored| stored.epoch >= config.epoch)?);
        }
        config.quorums.is_quorum(Phase::Accept, others.with(config.me)).then_some(floor)
    }

    /// The voters that were heard lately and do not lag far.
    fn near(&self) -> ReplicaSet {
        let config = &self.settings.config;
        let mine = self.stored.count();
        let keeps_up = |stored: &Frontier| {
            let theirs = if stored.epoch < config.epoch { 0 } else { stored.count() };
            mine.saturating_sub(theirs) <= LAG_INSTANCES_MAX
        };
        let near = |peer: &Peer| self.now.since(peer.heard_at) <= self.silence() && peer.stored.as_ref().is_none_or(keeps_up);
        config.others().iter().filter(|id| self.peers.get(id).is_some_and(near)).collect()
    }
}
