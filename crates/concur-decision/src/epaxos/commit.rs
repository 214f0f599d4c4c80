//! The Commit phase: broadcasting a decision and delivering it to execution.

use super::messages::{Deps, InstanceStatus, Message, Payload, Record};
use super::state::{EPaxos, Stage, voted_value};
use concur_core::{Context, Instance, LaneId, Refusal, ReplicaId, ReplicaSet, Ticket};

impl EPaxos {
    /// Broadcasts a fast commit once its record is durable.
    pub(super) fn handle_fast_commit_durable(&mut self, from: ReplicaId, instance: Instance, cx: &mut Context<Self>) {
        let is_waiting = self.driven.get(&instance).is_some_and(|driver| driver.stage == Stage::AwaitingDurability);
        if from != self.me || !is_waiting {
            return;
        }
        cx.note("fast path", Some(instance));
        self.broadcast_commit(instance, cx);
        self.deliver_decision(instance, cx);
    }

    /// Broadcasts the decision, including the command only for peers that may lack it. The message waits for no record, because no restart
    /// can contradict it: either a slow quorum has accepted the value, or a fast quorum has pre-accepted it and the commit is durable
    /// locally.
    pub(super) fn broadcast_commit(&mut self, instance: Instance, cx: &mut Context<Self>) {
        let holders = self.driven.get(&instance).map_or(ReplicaSet::EMPTY, |driver| driver.holders).without(self.me);
        let others = cx.config.others();
        let vote = self.vote(instance).expect("a decided instance has a vote");
        let deps = vote.deps.clone();
        if vote.noop {
            return cx.send_after(Ticket(0), others, Message::Commit { instance, payload: Payload::Noop, deps });
        }
        let value = voted_value(vote);
        cx.send_after(Ticket(0), holders, Message::Commit { instance, payload: Payload::Known, deps: deps.clone() });
        cx.send_after(Ticket(0), others.minus(holders), Message::Commit { instance, payload: Payload::Command(value), deps });
    }

    /// Learns a decision from a peer. A decision is final regardless of the ballot that this replica has promised.
    pub(super) fn handle_commit(&mut self, from: ReplicaId, instance: Instance, chosen: Payload, deps: Deps, cx: &mut Context<Self>) {
        // If the instance is already applied, the decision matters only if a watch or a recovery is waiting for it.
        let is_needed = self.watches.contains_key(&instance) || self.driven.contains_key(&instance);
        if self.has_decision(instance) || (self.is_decided(instance) && !is_needed) {
            return self.assert_same_decision(instance, &chosen, &deps);
        }
        let Some(payload) = self.store_command(instance, chosen) else {
            self.watch(instance, cx);
            return self.request_decision(from, instance, cx);
        };
        let vote = self.vote_mut(instance);
        vote.status = InstanceStatus::Committed;
        vote.noop = payload == Payload::Noop;
        vote.deps.clone_from(&deps);
        // No message waits for this record; it only avoids a catch-up request after a restart.
        cx.persist(Record::Committed { instance, payload, deps });
        self.deliver_decision(instance, cx);
    }

    /// Checks that an instance is never decided twice with different results.
    fn assert_same_decision(&self, instance: Instance, chosen: &Payload, deps: &Deps) {
        if let Some(vote) = self.vote(instance).filter(|vote| vote.status == InstanceStatus::Committed) {
            let noop = *chosen == Payload::Noop;
            assert_eq!((vote.noop, &vote.deps), (noop, deps), "{instance} must not be decided twice, differently");
        }
    }

    /// Delivers a decision to execution and stops all work in progress on the instance.
    pub(super) fn deliver_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        self.driven.remove(&instance);
        self.watches.remove(&instance);
        let vote = self.vote(instance).expect("a decided instance has a vote");
        let (value, deps, noop) = (voted_value(vote), vote.deps.clone(), vote.noop);
        let id = vote.command.as_ref().and_then(|command| command.id());
        if noop {
            self.reconfigs.remove(&instance);
        }
        if self.lane == Some(instance.lane)
            && let Some(id) = id
            && self.proposed.get(&id) == Some(&instance.number)
        {
            self.proposed.remove(&id);
            if noop {
                cx.note("own command lost", Some(instance));
                cx.refuse(id, Refusal::Lost);
            }
        }
        cx.decide(instance, value, deps);
        self.advance_committed(instance.lane);
    }

    /// Advances the lane's contiguous decided prefix.
    pub(super) fn advance_committed(&mut self, lane: LaneId) {
        let index = usize::from(lane.0);
        let (lane, discarded) = (&mut self.lanes[index], self.discarded.lanes.get(index));
        lane.committed = lane.committed.max(discarded.map_or(0, |discarded| discarded.below));
        loop {
            let number = lane.committed;
            let held = lane.votes.get(&number).is_some_and(|vote| vote.status == InstanceStatus::Committed);
            if !held && !discarded.is_some_and(|discarded| discarded.contains(number)) {
                break;
            }
            lane.committed += 1;
        }
        lane.known = lane.known.max(lane.committed);
    }
}
