//! Restart: replaying records, and producing the records of a checkpoint.

use super::compaction::lane_end;
use super::conflict_index::ConflictIndex;
use super::messages::{Deps, InstanceStatus, Payload, Pledge, Record, Vote};
use super::state::{EPaxos, Lane, Peer, QuorumSizes, VoterPledges, voted_value};
use crate::saturation::CatchUpGate;
use concur_base::{Boot, Context, Corrupt, Frontier, Instance, LaneId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Rebuilds a voter from its records. It resumes nothing at ballot zero, and instead watches every undecided instance, including its own.
pub(super) fn restart(boot: Boot<EPaxos>, cx: &mut Context<EPaxos>) -> Result<EPaxos, Corrupt> {
    let mut replica = initial_state(cx);
    for record in boot.records {
        replica.replay(record)?;
    }
    if boot.mark.frontier.epoch == replica.discarded_instances.epoch {
        replica.mark_applied(&boot.mark.frontier);
    }
    // The peers' progress is not known yet, so nothing is dropped until the floor is raised.
    replica.floor = replica.discarded_below();
    replica.rebuild_conflict_index();
    for (index, lane) in replica.lanes.iter_mut().enumerate() {
        lane.known_below = lane.known_below.max(replica.discarded_instances.lanes.get(index).map_or(0, lane_end));
    }
    // Every instance pre-accepted before the restart is below the known bounds.
    replica.pledge.pre_accepted_below = replica.known_below();
    if let Some(lane) = replica.lane {
        replica.next_number = replica
            .next_number
            .max(replica.lane(lane).known_below)
            .max(boot.mark.frontier.lanes.get(usize::from(lane.0)).map_or(0, lane_end));
    }
    replica.redeliver_decisions(&boot.mark.frontier, cx);
    for index in 0..replica.lanes.len() {
        replica.advance_committed(LaneId(index as u8));
    }
    replica.watch_holes(cx);
    replica.start_ticking(cx);
    Ok(replica)
}

fn initial_state(cx: &Context<EPaxos>) -> EPaxos {
    let voters: Vec<ReplicaId> = cx.config.voters().iter().collect();
    let lanes = voters.len();
    let new_peer = || Peer {
        catch_up_gate: CatchUpGate::default(),
        committed_below: vec![0; lanes],
        discarded_below: vec![0; lanes],
        floor: vec![0; lanes],
        ticks_since_contact: 0,
        is_down: false,
    };
    EPaxos {
        me: cx.config.me,
        lane: cx.config.index().map(|index| LaneId(index as u8)),
        quorum_sizes: QuorumSizes::for_voters(lanes),
        next_number: 0,
        lanes: vec![Lane::default(); lanes],
        conflict_index: ConflictIndex::new(lanes),
        floor: vec![0; lanes],
        discarded_instances: Frontier::start(cx.config.epoch),
        compacted_below: vec![0; lanes],
        pledge: Pledge { bounds: vec![0; lanes], pre_accepted_below: vec![0; lanes] },
        pledges: vec![VoterPledges { confirmed_bounds: vec![0; lanes], pending_pledge: None }; lanes],
        retained_instances: VecDeque::new(),
        retained_bytes: 0,
        driven_instances: BTreeMap::new(),
        watched_instances: BTreeMap::new(),
        proposal_numbers: BTreeMap::new(),
        awaiting_fast_quorum: Default::default(),
        pending_reconfigs: BTreeSet::new(),
        read_rounds: BTreeMap::new(),
        peers: cx.config.others().iter().map(|id| (id, new_peer())).collect(),
        pending_fetch: None,
        is_ticking: false,
        is_leaving: false,
        voters,
    }
}

impl EPaxos {
    /// The records of a checkpoint.
    pub(super) fn checkpoint_records(&self) -> Vec<Record> {
        let mut records = vec![Record::Base {
            discarded_instances: self.discarded_instances.clone(),
            compacted_below: self.compacted_below.clone(),
            next_number: self.next_number,
        }];
        records.push(Record::Pledged { bounds: self.pledge.bounds.clone() });
        for (index, lane) in self.lanes.iter().enumerate() {
            let lane_id = LaneId(index as u8);
            let to_record =
                |(&number, vote): (&u64, &Vote)| Record::Instance { instance: Instance { lane: lane_id, number }, vote: vote.clone() };
            records.extend(lane.votes.iter().map(to_record));
        }
        records
    }

    fn replay(&mut self, record: Record) -> Result<(), Corrupt> {
        match record {
            Record::Base { discarded_instances, compacted_below, next_number } => {
                let lanes = self.lanes.len();
                if discarded_instances.lanes.len() > lanes
                    || discarded_instances.epoch != self.discarded_instances.epoch
                    || compacted_below.len() != lanes
                {
                    return Err(Corrupt::new("the checkpoint belongs to another epoch, or has more lanes than there are voters"));
                }
                self.discarded_instances.join(&discarded_instances);
                self.compacted_below = compacted_below;
                self.next_number = self.next_number.max(next_number);
            }
            Record::Instance { instance, vote } => {
                let has_valid_deps =
                    [&vote.initial_deps, &vote.deps].into_iter().all(|deps| deps.0.is_empty() || deps.0.len() == self.lanes.len());
                if !has_valid_deps || (vote.status >= InstanceStatus::Accepted && !vote.is_noop && vote.command.is_none()) {
                    return Err(Corrupt::new(format!("the vote in {instance} is inconsistent")));
                }
                *self.vote_for_replay(instance)? = vote;
            }
            Record::PreAccepted { instance, value, initial_deps, deps } => {
                let deps = deps.unwrap_or_else(|| initial_deps.clone());
                self.check_deps(instance, &deps)?;
                let vote = self.vote_for_replay(instance)?;
                if vote.status != InstanceStatus::Initial {
                    return Err(Corrupt::new(format!("{instance} was pre-accepted twice, or after a vote")));
                }
                *vote = Vote { status: InstanceStatus::PreAccepted, command: Some(value), initial_deps, deps, ..Vote::default() };
            }
            Record::Pledged { bounds } => {
                if bounds.len() != self.lanes.len() {
                    return Err(Corrupt::new("the pledge has the wrong number of lanes"));
                }
                self.pledge.bounds = bounds;
            }
            Record::Validated { instance, payload, initial_deps } => {
                self.check_deps(instance, &initial_deps)?;
                let vote = self.vote_for_replay(instance)?;
                if let Payload::Command(value) = payload {
                    vote.command = Some(value);
                }
                if vote.command.is_none() {
                    return Err(Corrupt::new(format!("the command of {instance} is missing")));
                }
                vote.initial_deps = initial_deps;
            }
            Record::Promised { instance, ballot } => {
                let vote = self.vote_for_replay(instance)?;
                if ballot <= vote.promised_ballot {
                    return Err(Corrupt::new(format!("{instance} promised {ballot:?} after {:?}", vote.promised_ballot)));
                }
                vote.promised_ballot = ballot;
            }
            Record::Accepted { instance, ballot, payload, deps } => {
                let vote = self.replay_value(instance, payload, deps)?;
                if ballot < vote.promised_ballot || vote.status == InstanceStatus::Committed {
                    return Err(Corrupt::new(format!(
                        "{instance} accepted a value at {ballot:?} after promising {:?}",
                        vote.promised_ballot
                    )));
                }
                (vote.promised_ballot, vote.accepted_ballot, vote.status) = (ballot, ballot, InstanceStatus::Accepted);
            }
            Record::Committed { instance, payload, deps } => {
                self.replay_value(instance, payload, deps)?.status = InstanceStatus::Committed;
            }
        }
        Ok(())
    }

    fn replay_value(&mut self, instance: Instance, payload: Payload, deps: Deps) -> Result<&mut Vote, Corrupt> {
        self.check_deps(instance, &deps)?;
        let vote = self.vote_for_replay(instance)?;
        let is_noop = payload == Payload::Noop;
        if vote.status == InstanceStatus::Committed && (vote.is_noop != is_noop || vote.deps != deps) {
            return Err(Corrupt::new(format!("{instance} is decided twice with different values")));
        }
        if let Payload::Command(value) = payload {
            vote.command = Some(value);
        }
        if !is_noop && vote.command.is_none() {
            return Err(Corrupt::new(format!("the command of {instance} is missing")));
        }
        (vote.is_noop, vote.deps) = (is_noop, deps);
        Ok(vote)
    }

    fn check_deps(&self, instance: Instance, deps: &Deps) -> Result<(), Corrupt> {
        if deps.0.len() == self.lanes.len() {
            Ok(())
        } else {
            Err(Corrupt::new(format!("dependencies of {instance}: wrong number of lanes")))
        }
    }

    fn vote_for_replay(&mut self, instance: Instance) -> Result<&mut Vote, Corrupt> {
        if usize::from(instance.lane.0) >= self.lanes.len() {
            return Err(Corrupt::new(format!("{instance} is in no voter's lane")));
        }
        Ok(self.vote_mut(instance))
    }

    /// Rebuilds the conflict index from the stored commands. Discarded and pledged instances are below the eviction bound.
    fn rebuild_conflict_index(&mut self) {
        let mut eviction_bounds = self.floor.clone();
        eviction_bounds.iter_mut().zip(&self.pledge.bounds).for_each(|(bound, pledged_bound)| *bound = (*bound).max(*pledged_bound));
        for (bound, lane) in eviction_bounds.iter_mut().zip(&self.discarded_instances.lanes) {
            *bound = (*bound).max(lane_end(lane));
        }
        self.conflict_index.evict(&eviction_bounds);
        for (index, lane) in self.lanes.iter().enumerate() {
            for (&number, vote) in &lane.votes {
                let instance = Instance { lane: LaneId(index as u8), number };
                let Some(command) = &vote.command else { continue };
                // Commands decided as no-ops are indexed too: the recovery of a conflicting command relies on its coordinator having
                // included them in its dependencies.
                self.conflict_index.add(instance, command.footprint());
                let is_noop = vote.is_noop && vote.status == InstanceStatus::Committed;
                if command.is_reconfig() && !is_noop && !self.discarded_instances.contains(instance) {
                    self.pending_reconfigs.insert(instance);
                }
            }
        }
    }

    /// Delivers the recorded but unapplied decisions to execution, and retains the applied ones for lagging replicas.
    fn redeliver_decisions(&mut self, applied_frontier: &Frontier, cx: &mut Context<Self>) {
        for index in 0..self.lanes.len() {
            let lane = LaneId(index as u8);
            for (&number, vote) in &self.lanes[index].votes {
                let instance = Instance { lane, number };
                let is_applied = applied_frontier.epoch == self.discarded_instances.epoch && applied_frontier.contains(instance);
                if vote.status == InstanceStatus::Committed && !is_applied {
                    cx.decide(instance, voted_value(vote), vote.deps.clone());
                }
            }
            self.retain_for_peers(lane, 0, self.floor[index], cx);
        }
    }
}
