//! `World` is the state of a run: its time, event queue, machines, links and groups. The other modules act on this state.
//!
//! A *machine*, or *node*, hosts a replica of every group that it is a member of. Its *boot count* numbers the processes that it has
//! started, so that events for an earlier process can be ignored. Faults are injected until they are all *healed* at one moment.

pub(crate) mod active_episode;
pub(crate) mod chase;
pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod cpu_account;
pub(crate) mod egress;
pub(crate) mod engine_state;
pub(crate) mod events;
pub(crate) mod group;
pub(crate) mod links;
pub(crate) mod local_group;
pub(crate) mod membership_history;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod overload_state;
pub(crate) mod recorder;
pub(crate) mod resource_monitor;
pub(crate) mod stable_leader;
pub(crate) mod trace;

use crate::checkers::chains::MachineRecords;
use crate::checkers::ledger::Violation;
use crate::coverage::CUSTOM_QUORUM_SIZES;
use crate::kind::Kind;
use crate::outcome::RetentionSample;
use crate::schedule::Schedule;
use crate::world::active_episode::ActiveEpisode;
use crate::world::chase::Chase;
use crate::world::client::InflightRequest;
use crate::world::events::{Event, Queue};
use crate::world::group::Group;
use crate::world::links::Links;
use crate::world::local_group::{LocalGroup, Requester};
use crate::world::membership_history::initial_incarnation;
use crate::world::node::Node;
use crate::world::overload_state::OverloadState;
use crate::world::recorder::Recorder;
use crate::world::trace::Trace;
use concur_core::{BatchId, ReplicaId, ReplicaSet, Rng, Time};
use concur_replica::Output;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) struct World<'a> {
    pub(crate) kind: &'a dyn Kind,
    pub(crate) schedule: &'a Schedule,
    pub(crate) now: Time,
    pub(crate) queue: Queue,
    pub(crate) rng: Rng,
    pub(crate) nodes: Vec<Node>,
    pub(crate) groups: Vec<Group>,
    pub(crate) links: Links,
    /// Present in an overload run, which has exactly one group.
    pub(crate) overload: Option<OverloadState<'a>>,
    /// Each episode of the schedule while it is active.
    pub(crate) active_episodes: Vec<Option<ActiveEpisode>>,
    /// The number of new disk incarnations.
    pub(crate) incarnation_count: u64,
    pub(crate) coverage: BTreeSet<&'static str>,
    pub(crate) trace: Option<Trace>,
    pub(crate) recorder: Option<Box<Recorder>>,
    pub(crate) is_healed: bool,
    /// The latest arrival time of a message that was delayed until a restart.
    pub(crate) last_delayed_arrival: Time,
    pub(crate) chase: Chase,
    /// The machines that each targeted lost-disk episode has partitioned away.
    pub(crate) disk_loss_partitions: BTreeMap<usize, ReplicaSet>,
    /// The protocols' retention at each periodic check, if sampling is enabled.
    pub(crate) retention_samples: Option<Vec<RetentionSample>>,
    /// When each batch's origin learned of its decision, in time order, if this is enabled.
    pub(crate) commit_times: Option<Vec<(Time, BatchId)>>,
    /// Events that arrived for a node while it was paused.
    pub(crate) held_events: Vec<(usize, Event)>,
    pub(crate) step_output: Output,
    pub(crate) machine_records: MachineRecords,
    pub(crate) fingerprint: u64,
    pub(crate) event_count: u64,
    pub(crate) finished_at: Option<Time>,
    /// When all replicas converged, while a preferred leader has yet to take over.
    pub(crate) converged_since: Option<Time>,
    pub(crate) is_done: bool,
}

impl<'a> World<'a> {
    pub(crate) fn new(kind: &'a dyn Kind, schedule: &'a Schedule, is_traced: bool) -> Self {
        let machine_count = schedule.machine_count();
        let links = Links::new(machine_count, &schedule.network);
        let groups = schedule.groups().into_iter().enumerate();
        let groups: Vec<Group> = groups.map(|(index, spec)| Group::new(kind, index, spec, schedule)).collect();
        let id = |machine: usize| Some(ReplicaId(machine as u8)).filter(|_| machine < schedule.replicas);
        let local_group = |machine: usize, group: &Group| LocalGroup::new(id(machine), group.membership.latest().clone());
        let local_groups = |machine: usize| groups.iter().map(|group| local_group(machine, group)).collect();
        let nodes = (0..machine_count)
            .map(|machine| Node::new(initial_incarnation(machine), schedule.initial_feature_level(), local_groups(machine)))
            .collect();
        let coverage = BTreeSet::from_iter(schedule.sizes.map(|_| CUSTOM_QUORUM_SIZES));
        Self {
            kind,
            schedule,
            now: Time(1_000_000_000),
            queue: Queue::default(),
            rng: Rng::new(schedule.seed),
            nodes,
            groups,
            links,
            overload: None,
            active_episodes: schedule.episodes.iter().map(|_| None).collect(),
            incarnation_count: 0,
            coverage,
            trace: is_traced.then(Trace::default),
            recorder: None,
            is_healed: false,
            last_delayed_arrival: Time(0),
            chase: Chase::default(),
            disk_loss_partitions: BTreeMap::new(),
            retention_samples: None,
            commit_times: None,
            held_events: Vec::new(),
            step_output: Output::default(),
            machine_records: MachineRecords::default(),
            fingerprint: schedule.seed,
            event_count: 0,
            finished_at: None,
            converged_since: None,
            is_done: false,
        }
    }

    /// The state of an overload run.
    pub(crate) fn overload(&self) -> &OverloadState<'a> {
        self.overload.as_ref().expect("this is an overload run")
    }

    pub(crate) fn overload_mut(&mut self) -> &mut OverloadState<'a> {
        self.overload.as_mut().expect("this is an overload run")
    }

    /// Prefixes a violation with the group's number, if there are several groups.
    pub(crate) fn add_group_prefix(&self, group: usize, violation: Violation) -> Violation {
        if self.groups.len() > 1 { violation.in_group(group) } else { violation }
    }

    /// Schedules an event.
    pub(crate) fn schedule_after(&mut self, delay: Duration, event: Event) {
        self.schedule_at(self.now + delay, event);
    }

    pub(crate) fn schedule_at(&mut self, at: Time, event: Event) {
        self.queue.push(at, event);
    }

    /// Resumes a paused node and delivers its held events.
    pub(crate) fn resume_node(&mut self, node: usize) {
        self.nodes[node].is_paused = false;
        if let Some(clock_reading) = self.nodes[node].suspended_clock.take() {
            self.nodes[node].clock.restart(self.now, clock_reading);
        }
        let (own_events, other_events) = std::mem::take(&mut self.held_events).into_iter().partition(|(to, _)| *to == node);
        self.held_events = other_events;
        let own_events: Vec<(usize, Event)> = own_events;
        for (_, event) in own_events {
            self.schedule_at(self.now, event);
        }
    }

    /// Removes and returns the operator's requests that are held for a paused node.
    pub(crate) fn take_held_requests(&mut self, node: usize) -> Vec<InflightRequest> {
        let is_operator_request = |(to, event): &mut (usize, Event)| {
            *to == node && matches!(event, Event::Request { inflight, .. } if matches!(inflight.requester, Requester::Operator(_)))
        };
        let held_requests = self.held_events.extract_if(.., is_operator_request);
        held_requests.filter_map(|(_, event)| if let Event::Request { inflight, .. } = event { Some(*inflight) } else { None }).collect()
    }
}
