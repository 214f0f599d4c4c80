//! The Commit phase: broadcasting a decision and delivering it to execution.

use super::messages::{Deps, InstanceStatus, Message, Payload, Record};
use super::state::{EPaxos, Stage, voted_value};
use crate::saturation::is_saturated;
use concur_base::{Context, Instance, LaneId, Refusal, ReplicaId, ReplicaSet, Ticket};

impl EPaxos {
    /// Broadcasts a fast commit once its record is durable.
    pub(super) fn handle_fast_commit_durable(&mut self, from: ReplicaId, instance: Instance, cx: &mut Context<Self>) {
        let is_waiting =
            self.driven_instances.get(&instance).is_some_and(|driven_instance| driven_instance.stage == Stage::AwaitingDurability);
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
        let holders =
            self.driven_instances.get(&instance).map_or(ReplicaSet::EMPTY, |driven_instance| driven_instance.holders).without(self.me);
        let others = cx.config.others();
        // On saturated links, a peer that has not responded is about to receive the command. Otherwise it requests it.
        let holders = if is_saturated(&cx.link_delays) { others } else { holders };
        let vote = self.vote(instance).expect("a decided instance has a vote");
        let deps = vote.deps.clone();
        if vote.is_noop {
            return cx.send_after(Ticket(0), others, Message::Commit { instance, payload: Payload::Noop, deps });
        }
        let value = voted_value(vote);
        cx.send_after(Ticket(0), holders, Message::Commit { instance, payload: Payload::KnownCommand, deps: deps.clone() });
        cx.send_after(Ticket(0), others.minus(holders), Message::Commit { instance, payload: Payload::Command(value), deps });
    }

    /// Learns a decision from a peer. A decision is final regardless of the ballot that this replica has promised.
    pub(super) fn handle_commit(
        &mut self,
        from: ReplicaId,
        instance: Instance,
        decided_payload: Payload,
        deps: Deps,
        cx: &mut Context<Self>,
    ) {
        // If the instance is already applied, the decision matters only if a watch or a recovery is waiting for it.
        let is_needed = self.watched_instances.contains_key(&instance) || self.driven_instances.contains_key(&instance);
        if self.has_decision(instance) || (self.is_decided(instance) && !is_needed) {
            return self.assert_same_decision(instance, &decided_payload, &deps);
        }
        let Some(payload) = self.store_command(instance, decided_payload) else {
            self.watch_instance(instance, cx);
            return self.request_decision(from, instance, cx);
        };
        let vote = self.vote_mut(instance);
        vote.status = InstanceStatus::Committed;
        vote.is_noop = payload == Payload::Noop;
        vote.deps.clone_from(&deps);
        // No message waits for this record; it only avoids a catch-up request after a restart.
        cx.persist(Record::Committed { instance, payload, deps });
        self.deliver_decision(instance, cx);
    }

    /// Checks that an instance is never decided twice with different results.
    fn assert_same_decision(&self, instance: Instance, decided_payload: &Payload, deps: &Deps) {
        if let Some(vote) = self.vote(instance).filter(|vote| vote.status == InstanceStatus::Committed) {
            let is_noop = *decided_payload == Payload::Noop;
            assert_eq!((vote.is_noop, &vote.deps), (is_noop, deps), "{instance} must not be decided twice, differently");
        }
    }

    /// Delivers a decision to execution and stops all work in progress on the instance.
    pub(super) fn deliver_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        self.driven_instances.remove(&instance);
        self.watched_instances.remove(&instance);
        let vote = self.vote(instance).expect("a decided instance has a vote");
        let (value, deps, is_noop) = (voted_value(vote), vote.deps.clone(), vote.is_noop);
        let id = vote.command.as_ref().and_then(|command| command.id());
        if is_noop {
            self.pending_reconfigs.remove(&instance);
        }
        if self.lane == Some(instance.lane)
            && let Some(id) = id
            && self.proposal_numbers.get(&id) == Some(&instance.number)
        {
            self.proposal_numbers.remove(&id);
            if is_noop {
                cx.note("own value lost", Some(instance));
                cx.refuse(id, Refusal::Lost);
            }
        }
        cx.decide(instance, value, deps);
        self.advance_committed(instance.lane);
    }

    /// Advances the lane's contiguous decided prefix.
    pub(super) fn advance_committed(&mut self, lane: LaneId) {
        let index = usize::from(lane.0);
        let (lane, discarded_lane) = (&mut self.lanes[index], self.discarded_instances.lanes.get(index));
        lane.committed_below = lane.committed_below.max(discarded_lane.map_or(0, |discarded_lane| discarded_lane.below));
        loop {
            let number = lane.committed_below;
            let has_decision = lane.votes.get(&number).is_some_and(|vote| vote.status == InstanceStatus::Committed);
            if !has_decision && !discarded_lane.is_some_and(|discarded_lane| discarded_lane.contains(number)) {
                break;
            }
            lane.committed_below += 1;
        }
        lane.known_below = lane.known_below.max(lane.committed_below);
    }
}
