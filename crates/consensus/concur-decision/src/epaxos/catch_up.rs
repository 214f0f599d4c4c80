//! Catch-up: requesting missed decisions, individually if execution is blocked on them and in ranges if the replica lags.

use super::messages::{Decision, InstanceRange, InstanceStatus, Message, Payload};
use super::state::{EPaxos, Peer, WatchedInstance, voted_value};
use crate::saturation::transit_allowance;
use concur_base::{Context, Frontier, Instance, LaneId, ReplicaId, ReplicaSet, Ticket, Value};

/// The maximum number of instances per lane in one catch-up request.
const RANGE_LENGTH_MAX: u64 = 4096;
/// The maximum number of individual instances requested in one tick.
const REQUESTS_PER_TICK_MAX: usize = 256;
/// The maximum number of instances per lane that one tick scans for abandoned, undecided instances.
const HOLES_MAX: u64 = 256;

impl EPaxos {
    /// Watches an instance that execution is blocked on.
    pub(super) fn handle_missing_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        if usize::from(instance.lane.0) < self.lanes.len() && self.lane.is_some() {
            let lane = self.lane_mut(instance.lane);
            lane.known_below = lane.known_below.max(instance.number + 1);
            self.watch_instance(instance, cx);
        }
    }

    /// Watches an undecided instance unless this replica drives it. A watched instance is requested from peers and eventually recovered.
    pub(super) fn watch_instance(&mut self, instance: Instance, cx: &mut Context<Self>) {
        if !self.is_decided(instance) && !self.driven_instances.contains_key(&instance) {
            self.watched_instances.entry(instance).or_default();
            self.start_ticking(cx);
        }
    }

    /// Ensures that this replica learns the instance's decision, even if it has already applied the instance.
    pub(super) fn watch_for_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        if !self.driven_instances.contains_key(&instance) {
            self.watched_instances.entry(instance).or_default();
            self.start_ticking(cx);
        }
    }

    /// Requests one decision from one replica.
    pub(super) fn request_decision(&self, from: ReplicaId, instance: Instance, cx: &mut Context<Self>) {
        self.request_decisions(ReplicaSet::one(from), vec![InstanceRange { first: instance, count: 1 }], cx);
    }

    /// A request makes no promise, so it waits for no record.
    fn request_decisions(&self, to: ReplicaSet, ranges: Vec<InstanceRange>, cx: &mut Context<Self>) {
        cx.send_after(Ticket(0), to, Message::CatchUpRequest { ranges });
    }

    /// Requests the instances that have been undecided for several ticks, first from their coordinators and then from all peers.
    pub(super) fn request_watched(&mut self, cx: &mut Context<Self>) {
        let is_down = |id: ReplicaId| self.peers.get(&id).is_none_or(|peer| peer.is_down);
        let mut requests: std::collections::BTreeMap<ReplicaId, Vec<InstanceRange>> = Default::default();
        let due_instances = self.watched_instances.iter().filter(|(_, watch)| is_request_due(watch));
        for (&instance, watch) in due_instances.take(REQUESTS_PER_TICK_MAX) {
            let coordinator = self.coordinator(instance);
            let is_first_request = watch.elapsed_ticks <= 2 && !is_down(coordinator);
            let to = if is_first_request { ReplicaSet::one(coordinator) } else { cx.config.others() };
            to.iter().for_each(|id| push_instance(requests.entry(id).or_default(), instance));
        }
        for (id, ranges) in requests {
            self.request_decisions(ReplicaSet::one(id), ranges, cx);
        }
    }

    /// Sends as many of the requested decisions as fit in one message. They may include a fast commit that is not yet durable, so the
    /// response waits for pending records.
    pub(super) fn handle_catch_up_request(&mut self, to: ReplicaId, ranges: &[InstanceRange], cx: &mut Context<Self>) {
        if cx.link_delays.backlogged_peers.contains(to) {
            return; // The queued data may hold the decisions. If not, the peer asks again.
        }
        let (mut decisions, mut remaining_range, mut bytes) = (Vec::new(), None, 0);
        let mut examined_count = 0;
        let allowance = transit_allowance(&cx.link_delays);
        let mut is_admitted = |lane_ranges: &&[InstanceRange]| {
            self.peers.get_mut(&to).is_none_or(|peer| peer.catch_up_gate.admit(lane_ranges[0].first, allowance, cx.now))
        };
        let admitted_ranges: Vec<_> = ranges.chunk_by(|a, b| a.first.lane == b.first.lane).filter(&mut is_admitted).flatten().collect();
        for range in admitted_ranges {
            let (lane, from) = (range.first.lane, range.first.number);
            let end = from.saturating_add(range.count.min(RANGE_LENGTH_MAX));
            if !self.has_decision(range.first) && self.discarded_instances.contains(range.first) {
                self.send_compacted(to, range.first, cx);
            }
            for (&number, vote) in self.lane(lane).votes.range(from..end) {
                let instance = Instance { lane, number };
                let value = if vote.status == InstanceStatus::Committed { voted_value(vote) } else { continue };
                bytes += value.size_bytes() + 8 * (2 + self.lanes.len());
                examined_count += 1;
                if !decisions.is_empty() && (bytes > cx.config.message_bytes_max || examined_count > RANGE_LENGTH_MAX) {
                    remaining_range = Some(InstanceRange { first: instance, count: end - number });
                    break;
                }
                decisions.push(Decision { instance, value, deps: vote.deps.clone() });
            }
            if remaining_range.is_some() {
                break;
            }
        }
        if !decisions.is_empty() {
            cx.send(ReplicaSet::one(to), Message::CatchUpResponse { decisions, remaining_range });
        }
    }

    /// Sends one decision with its command.
    pub(super) fn send_commit(&mut self, to: ReplicaId, instance: Instance, cx: &mut Context<Self>) {
        let vote = self.vote(instance).expect("a decided instance has a vote");
        let payload = if vote.is_noop { Payload::Noop } else { Payload::Command(voted_value(vote)) };
        let deps = vote.deps.clone();
        cx.send(ReplicaSet::one(to), Message::Commit { instance, payload, deps });
    }

    /// Reports that this replica has compacted an instance.
    pub(super) fn send_compacted(&mut self, to: ReplicaId, instance: Instance, cx: &mut Context<Self>) {
        cx.send(ReplicaSet::one(to), Message::Compacted { instance, discarded_instances: self.discarded_instances.clone() });
    }

    /// Learns the decisions in a catch-up response, and requests the remainder immediately only if some of them were new. Otherwise a link
    /// that duplicates responses would multiply requests and responses. Decisions that are still missing are requested at a later tick.
    pub(super) fn handle_catch_up_response(
        &mut self,
        from: ReplicaId,
        decisions: Vec<Decision>,
        remaining_range: Option<InstanceRange>,
        cx: &mut Context<Self>,
    ) {
        let mut has_progressed = false;
        for Decision { instance, value, deps } in decisions {
            if !self.is_decided(instance) {
                has_progressed = true;
                cx.note("learned by catch-up", Some(instance));
            }
            let payload = if let Value::Noop = value { Payload::Noop } else { Payload::Command(value) };
            self.handle_commit(from, instance, payload, deps, cx);
        }
        if let Some(remaining_range) = remaining_range.filter(|_| has_progressed) {
            self.request_decisions(ReplicaSet::one(from), vec![remaining_range], cx);
        }
    }

    /// Handles a peer's report that it has compacted a decided instance. Other peers may still have it, so this replica fetches a snapshot
    /// only if the instance is still undecided at the next tick. Until the snapshot arrives, the voters that still have the instance
    /// continue to recover it, as if the others were unresponsive. This matters because two replicas that have each dropped instances the
    /// other lacks cannot install each other's snapshots.
    pub(super) fn handle_compacted(&mut self, from: ReplicaId, instance: Instance, discarded_instances: Frontier, cx: &mut Context<Self>) {
        if self.is_decided(instance)
            || discarded_instances.epoch != self.discarded_instances.epoch
            || !discarded_instances.contains(instance)
        {
            return;
        }
        self.watch_instance(instance, cx);
        self.pending_fetch = Some((instance, from, discarded_instances));
    }

    pub(super) fn fetch_snapshot(&mut self, cx: &mut Context<Self>) {
        if let Some((instance, from, discarded_instances)) = self.pending_fetch.take()
            && !self.is_decided(instance)
        {
            cx.fetch(from, discarded_instances);
        }
    }

    /// Records a peer's progress. Heartbeats continue until neither replica lags.
    pub(super) fn handle_heartbeat(&mut self, from: ReplicaId, progress: [Vec<u64>; 3], cx: &mut Context<Self>) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        [peer.committed_below, peer.discarded_below, peer.floor] = progress;
        if self.peers[&from].committed_below != self.committed_below() {
            self.start_ticking(cx);
        }
    }

    /// Requests a range of decisions for each lane in which this replica has stalled and a peer is ahead.
    pub(super) fn catch_up(&mut self, cx: &mut Context<Self>) {
        for index in 0..self.lanes.len() {
            let lane = &mut self.lanes[index];
            let (committed_below, committed_at_last_tick) = (lane.committed_below, lane.committed_at_last_tick);
            lane.committed_at_last_tick = committed_below;
            let peers_ahead: Vec<(&ReplicaId, &Peer)> =
                self.peers.iter().filter(|(_, peer)| peer.committed_below[index] > committed_below).collect();
            if committed_below != committed_at_last_tick || peers_ahead.is_empty() {
                continue;
            }
            let retaining_peers: Vec<_> = peers_ahead.iter().filter(|(_, peer)| peer.discarded_below[index] <= committed_below).collect();
            let random = cx.rng.next_u64() as usize;
            let first = Instance { lane: LaneId(index as u8), number: committed_below };
            if let Some(&&(&id, peer)) = retaining_peers.get(random % retaining_peers.len().max(1)) {
                let count = (peer.committed_below[index] - committed_below).min(RANGE_LENGTH_MAX);
                self.request_decisions(ReplicaSet::one(id), vec![InstanceRange { first, count }], cx);
            } else {
                // Every peer that is ahead has compacted the instance; the response reports what the peer's snapshot covers.
                self.request_decision(*peers_ahead[random % peers_ahead.len()].0, first, cx);
            }
        }
    }

    /// Watches undecided instances that may be unknown to every replica, because a coordinator may have failed between two proposals.
    pub(super) fn watch_holes(&mut self, cx: &mut Context<Self>) {
        for index in 0..self.lanes.len() {
            let (from, known_below) = (self.lanes[index].committed_below, self.lanes[index].known_below);
            for number in from..known_below.min(from + HOLES_MAX) {
                self.watch_instance(Instance { lane: LaneId(index as u8), number }, cx);
            }
        }
    }
}

/// Whether to request a watched instance in this tick.
fn is_request_due(watch: &WatchedInstance) -> bool {
    watch.elapsed_ticks >= 2 && (watch.elapsed_ticks.is_power_of_two() || watch.elapsed_ticks.is_multiple_of(16))
}

/// Adds an instance to the ranges, extending the last range if possible.
fn push_instance(ranges: &mut Vec<InstanceRange>, instance: Instance) {
    match ranges.last_mut() {
        Some(last) if last.first.lane == instance.lane && last.first.number + last.count == instance.number => last.count += 1,
        _ => ranges.push(InstanceRange { first: instance, count: 1 }),
    }
}
