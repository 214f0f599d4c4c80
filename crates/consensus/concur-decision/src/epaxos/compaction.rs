//! Compaction: dropping applied instances, and installing a snapshot over instances that peers have dropped.
//!
//! **Why a vote is still needed** after its instance is decided and durably applied. Lagging replicas can install a snapshot instead,
//! recoveries of the instance count only voters that still have it, and the conflict index reports a bound in its place. That leaves
//! recoveries of *other* commands. A voter that validates a command c with dependencies D (see `validation`) must report every instance
//! that it pre-accepted, that conflicts with c, is not in D and does not depend on c. It cannot do so for a dropped instance, and
//! responding "there may be one" would turn a command decided on the fast path into a no-op.
//!
//! **Pledges** remove that need. A pledge is a voter's promise that the dependencies of all its future pre-accepts include at least the
//! instances below given bounds, namely those evicted from its conflict index. The pledge is durable before it is sent. It also carries an
//! upper bound on the instances that the voter pre-accepted earlier.
//!
//! Once a replica q has decided all of those earlier instances, the pledge is *confirmed*: if an undecided instance's dependencies are
//! below the pledge in some lane, that voter added dependencies when it pre-accepted the instance, or will. A replica drops only instances
//! below the confirmed pledges of a slow quorum.
//!
//! Now suppose that a locally undecided command is validated and does not depend on a dropped instance in a lane other than its own. Then
//! every voter of a slow quorum added dependencies to it, or will. Any fast quorum would contain one of these voters, so no fast quorum
//! exists and the verdict `Impossible` is correct. If the command does depend on the dropped instances, none of them can invalidate it.
//! (Nothing in its own lane can: an earlier conflicting command there is in the coordinator's index or below the eviction bound, even after
//! a restart, and a later one depends on it.)
//!
//! This requires only a slow quorum, and nothing from the command's coordinator, which may have failed long ago. So up to f failed voters
//! do not block compaction, even in a group whose voters never change. A voter that returns takes the slow path until its dependencies
//! cover the instances that the others dropped. Compaction waits for a live but lagging voter up to a memory limit.
//!
//! A crash undoes the compaction since the last checkpoint. The instances that a checkpoint marks as dropped were dropped when it was
//! taken, and it contains every decision known at that time, including all that the pledges required. A pledge survives every crash.
//! Instances that a voter pre-accepted before its pledge took effect are below the bound sent with the pledge, or were lost before any peer
//! learned of them.
//!
//! **Instances covered by a snapshot are not dropped.** A snapshot that is ahead of this replica's decisions shows that instances are
//! decided, but not their values. The recovery of another command may need those values, and every replica that has them may have failed.
//! So the votes in these instances are kept and take part in recoveries as if no snapshot had been installed. This replica drops nothing
//! more until the pledges reach the snapshot's frontier; so every instance that is not dropped was still undecided locally at the last
//! compaction, as the argument above requires. (The same holds for applied instances whose commit record was lost in a crash.)

use super::messages::{InstanceStatus, Message, Pledge, Record, Vote};
use super::state::{EPaxos, Peer, VoterPledges};
use concur_base::{Context, Frontier, Instance, LaneId, RangeSet, Refusal, ReplicaId, Value};

/// The approximate memory used by an instance, excluding its command.
const VOTE_BYTES: usize = 192;
/// Compaction stops waiting for a lagging live voter once this many instances are retained and they exceed four times `retained_bytes_max`.
const RETAINED_MIN: usize = 1024;

impl EPaxos {
    /// Handles the installation of a snapshot that covers `frontier`.
    pub(super) fn handle_snapshot_installed(&mut self, frontier: &Frontier, cx: &mut Context<Self>) {
        if frontier.epoch != self.discarded_instances.epoch || frontier.lanes.len() > self.lanes.len() {
            return;
        }
        for id in self.mark_applied(frontier) {
            // The instance was decided and applied elsewhere, as its command or as a no-op. A client that resubmits the command finds out
            // which.
            cx.refuse(id, Refusal::Lost);
        }
        for index in 0..self.lanes.len() {
            self.advance_committed(LaneId(index as u8));
        }
        self.start_ticking(cx);
    }

    /// Marks all instances in `frontier` as decided and applied, even those whose decision is unknown locally. Returns the ids of this
    /// replica's own proposals among them.
    pub(super) fn mark_applied(&mut self, frontier: &Frontier) -> Vec<concur_base::BatchId> {
        let mut newly_discarded =
            Frontier { lanes: vec![concur_base::Lane::default(); self.lanes.len()], ..self.discarded_instances.clone() };
        for (index, lane) in self.lanes.iter_mut().enumerate() {
            let Some(applied_lane) = frontier.lanes.get(index) else { continue };
            let mut missing_decisions = RangeSet::new();
            for range in std::iter::once(0..applied_lane.below).chain(applied_lane.beyond.iter()) {
                let mut from = range.start;
                let decided_votes = lane.votes.range(range.clone()).filter(|(_, vote)| vote.status == InstanceStatus::Committed);
                for &decided_number in decided_votes.map(|(number, _)| number) {
                    missing_decisions.insert_range(from..decided_number);
                    from = decided_number + 1;
                }
                missing_decisions.insert_range(from..range.end);
            }
            lane.known_below = lane.known_below.max(lane_end(applied_lane));
            newly_discarded.lanes[index].beyond = missing_decisions;
        }
        self.discarded_instances.join(&newly_discarded);
        self.driven_instances.retain(|instance, _| !frontier.contains(*instance));
        self.watched_instances.retain(|instance, _| !frontier.contains(*instance));
        // A reconfiguration entry that was not decided as a no-op ended its epoch.
        self.pending_reconfigs.retain(|instance| !frontier.contains(*instance));
        let Some(lane) = self.lane else { return Vec::new() };
        // A restart may have lost the record of an instance number that this replica had already used and reported in a read response.
        // Peers may then have decided the instance as a no-op.
        self.next_number = self.next_number.max(self.lane(lane).known_below);
        let is_applied = |number: &u64| frontier.contains(Instance { lane, number: *number });
        let ids: Vec<_> = self.proposal_numbers.iter().filter(|(_, number)| is_applied(number)).map(|(&id, _)| id).collect();
        self.proposal_numbers.retain(|_, number| !is_applied(number));
        ids
    }

    /// Raises the compaction floor: everything below `frontier` is durably applied here and on every other required replica.
    pub(super) fn raise_floor(&mut self, frontier: &Frontier, cx: &mut Context<Self>) {
        if frontier.epoch != self.discarded_instances.epoch {
            return;
        }
        for index in 0..self.lanes.len() {
            let lane = LaneId(index as u8);
            let (old_floor, new_floor) = (self.floor[index], frontier.below(lane));
            if new_floor > old_floor {
                self.floor[index] = new_floor;
                self.retain_for_peers(lane, old_floor, new_floor, cx);
            }
        }
    }

    /// Moves a lane's instances from `old_floor` to `new_floor`, now below the floor, to the queue retained for lagging peers.
    pub(super) fn retain_for_peers(&mut self, lane: LaneId, old_floor: u64, new_floor: u64, cx: &Context<Self>) {
        let votes = &self.lanes[usize::from(lane.0)].votes;
        for (&number, vote) in votes.range(old_floor..new_floor) {
            self.retained_instances.push_back(Instance { lane, number });
            self.retained_bytes += retained_size_bytes(vote);
        }
        self.compact(cx);
    }

    /// Evicts from the conflict index the instances that are durably applied here and on every live voter, and pledges to depend on them.
    /// The live voters' own dependencies already cover these instances, so the pledge does not force the slow path.
    pub(super) fn update_pledge(&mut self, cx: &mut Context<Self>) {
        let is_over_limit =
            self.retained_instances.len() > RETAINED_MIN && self.retained_bytes > cx.config.retained_bytes_max.saturating_mul(4);
        let bounds = if is_over_limit { self.floor.clone() } else { self.common_floor(|peer| self.is_alive(peer, cx)) };
        self.conflict_index.evict(&bounds);
        let bounds = self.conflict_index.eviction_bounds().to_vec();
        if bounds != self.pledge.bounds {
            self.pledge = Pledge { bounds, pre_accepted_below: self.known_below() };
            cx.persist(Record::Pledged { bounds: self.pledge.bounds.clone() });
        }
        // Resent with every heartbeat: a peer accepts a newer pledge only after it has confirmed the previous one.
        if self.pledge.bounds.iter().any(|&bound| bound > 0) {
            cx.send(cx.config.voters(), Message::Pledge { pledge: self.pledge.clone() });
        }
    }

    /// Stores a voter's pledge until it can be confirmed.
    pub(super) fn handle_pledge(&mut self, from: ReplicaId, pledge: Pledge) {
        let voter = self.voters.iter().position(|&id| id == from).expect("only voters send pledges");
        self.pledges[voter].pending_pledge.get_or_insert(pledge);
    }

    /// Confirms each pending pledge whose earlier pre-accepts are all decided locally.
    pub(super) fn confirm_pledges(&mut self) {
        let committed_below = self.committed_below();
        for VoterPledges { confirmed_bounds, pending_pledge } in &mut self.pledges {
            let confirmed_pledge = pending_pledge.take_if(|pledge| {
                pledge
                    .pre_accepted_below
                    .iter()
                    .zip(&committed_below)
                    .all(|(pre_accepted_below, committed_below)| pre_accepted_below <= committed_below)
            });
            for (confirmed_bound, bound) in confirmed_bounds.iter_mut().zip(confirmed_pledge.into_iter().flat_map(|pledge| pledge.bounds)) {
                *confirmed_bound = (*confirmed_bound).max(bound);
            }
        }
    }

    /// Per lane, the bound that a slow quorum has pledged. Votes below it may be dropped.
    pub(super) fn compaction_bound(&self) -> Vec<u64> {
        let bound_for_lane = |lane: usize| {
            let mut confirmed_bounds: Vec<u64> = self.pledges.iter().map(|pledges| pledges.confirmed_bounds[lane]).collect();
            confirmed_bounds.sort_unstable_by(|a, b| b.cmp(a));
            confirmed_bounds[self.quorum_sizes.slow_size - 1]
        };
        (0..self.lanes.len()).map(bound_for_lane).collect()
    }

    /// Drops the votes of the discarded instances if all of them are below `bound`. Returns false if they are not.
    fn compact_discarded(&mut self, bound: &[u64]) -> bool {
        let ends: Vec<u64> = (0..self.lanes.len()).map(|index| self.discarded_instances.lanes.get(index).map_or(0, lane_end)).collect();
        if ends == self.compacted_below {
            return true;
        }
        if ends.iter().zip(bound).any(|(end, bound)| end > bound) {
            return false;
        }
        self.compacted_below = ends;
        let discarded = &self.discarded_instances;
        for (index, lane) in self.lanes.iter_mut().enumerate() {
            lane.votes.retain(|&number, _| !discarded.contains(Instance { lane: LaneId(index as u8), number }));
        }
        self.driven_instances.retain(|instance, _| !discarded.contains(*instance));
        self.watched_instances.retain(|instance, _| !discarded.contains(*instance));
        let retained = std::mem::take(&mut self.retained_instances);
        self.retained_instances = retained.into_iter().filter(|&instance| self.vote(instance).is_some()).collect();
        self.retained_bytes = self.retained_instances.iter().filter_map(|&instance| self.vote(instance)).map(retained_size_bytes).sum();
        true
    }

    /// Drops instances covered by the pledges of a slow quorum, in this order: those that every voter has durably applied; if the rest
    /// exceeds `retained_bytes_max`, those that every live voter has applied; if it exceeds four times that limit, the oldest. (Two
    /// replicas that have each dropped instances the other lacks cannot help each other, because neither snapshot covers the other's state.
    /// That is why compaction waits for live voters as long as memory allows.)
    pub(super) fn compact(&mut self, cx: &Context<Self>) {
        let bound = self.compaction_bound();
        if !self.compact_discarded(&bound) {
            return;
        }
        let (floor_of_all, floor_of_live) = (self.common_floor(|_| true), self.common_floor(|peer| self.is_alive(peer, cx)));
        let retained_bytes_max = cx.config.retained_bytes_max;
        while let Some(&instance) = self.retained_instances.front() {
            let is_below = |bounds: &[u64]| instance.number < bounds[usize::from(instance.lane.0)];
            let bytes = self.retained_bytes;
            let can_drop = is_below(&floor_of_all)
                || (bytes > retained_bytes_max && is_below(&floor_of_live))
                || bytes > retained_bytes_max.saturating_mul(4);
            if !(can_drop && is_below(&bound)) {
                return;
            }
            self.retained_instances.pop_front();
            let vote = self.lane_mut(instance.lane).votes.remove(&instance.number);
            self.retained_bytes -= vote.as_ref().map_or(0, retained_size_bytes);
            self.discarded_instances.insert(instance);
            let compacted_below = &mut self.compacted_below[usize::from(instance.lane.0)];
            *compacted_below = (*compacted_below).max(instance.number + 1);
        }
    }

    /// Per lane, the minimum of the local floor and the floors of the peers selected by `is_included`.
    pub(super) fn common_floor(&self, is_included: impl Fn(&Peer) -> bool) -> Vec<u64> {
        let mut bounds = self.floor.clone();
        for peer in self.peers.values().filter(|peer| is_included(peer)) {
            bounds.iter_mut().zip(&peer.floor).for_each(|(bound, floor)| *bound = (*bound).min(*floor));
        }
        bounds
    }
}

/// The memory used by a vote, which no longer changes once the vote is below the floor.
fn retained_size_bytes(vote: &Vote) -> usize {
    VOTE_BYTES + vote.command.as_ref().map_or(0, Value::size_bytes)
}

/// One past the highest instance number in a lane of a frontier.
pub(super) fn lane_end(lane: &concur_base::Lane) -> u64 {
    lane.below.max(lane.beyond.end().unwrap_or(0))
}
