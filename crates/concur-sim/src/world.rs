//! `World` is the state of a run: its time, event queue, machines, links and groups. A machine hosts a replica of every group that it is a
//! member of. The other modules act on this state.

pub(crate) mod active_episode;
pub(crate) mod chase;
pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod engine_state;
pub(crate) mod events;
pub(crate) mod group;
pub(crate) mod links;
pub(crate) mod local_group;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod recorder;
pub(crate) mod roster;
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
use crate::world::node::Node;
use crate::world::recorder::Recorder;
use crate::world::roster::first_incarnation;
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
    /// Each episode of the schedule while it is active.
    pub(crate) active_episodes: Vec<Option<ActiveEpisode>>,
    /// The number of new disk incarnations.
    pub(crate) incarnations: u64,
    pub(crate) covered: BTreeSet<&'static str>,
    pub(crate) trace: Option<Trace>,
    pub(crate) recorder: Option<Box<Recorder>>,
    pub(crate) healed: bool,
    /// The latest arrival time of a message that was delayed until a restart.
    pub(crate) late_until: Time,
    pub(crate) chase: Chase,
    /// The machines that each targeted lost-disk episode has partitioned away.
    pub(crate) disk_loss_partitions: BTreeMap<usize, ReplicaSet>,
    /// The protocols' retention at each periodic check, if sampling is enabled.
    pub(crate) retention_samples: Option<Vec<RetentionSample>>,
    /// When each batch's origin learned of its decision, in time order, if this is enabled.
    pub(crate) commits: Option<Vec<(Time, BatchId)>>,
    /// Events that arrived for a node while it was paused.
    pub(crate) held_events: Vec<(usize, Event)>,
    pub(crate) out: Output,
    pub(crate) machine_records: MachineRecords,
    pub(crate) fingerprint: u64,
    pub(crate) events: u64,
    pub(crate) finished_at: Option<Time>,
    /// When all replicas converged, while a preferred leader has yet to take over.
    pub(crate) converged_since: Option<Time>,
    pub(crate) done: bool,
}

impl<'a> World<'a> {
    pub(crate) fn new(kind: &'a dyn Kind, schedule: &'a Schedule, trace: bool) -> Self {
        let machines = schedule.machines();
        let links = Links::new(machines, &schedule.network);
        let groups = schedule.groups().into_iter().enumerate();
        let groups: Vec<Group> = groups.map(|(index, spec)| Group::new(kind, index, spec, schedule)).collect();
        let id = |machine: usize| Some(ReplicaId(machine as u8)).filter(|_| machine < schedule.replicas);
        let state = |machine: usize, group: &Group| LocalGroup::new(id(machine), group.roster.latest().clone());
        let states = |machine: usize| groups.iter().map(|group| state(machine, group)).collect();
        let nodes = (0..machines).map(|machine| Node::new(first_incarnation(machine), schedule.first_level(), states(machine))).collect();
        let covered = BTreeSet::from_iter(schedule.sizes.map(|_| CUSTOM_QUORUM_SIZES));
        Self {
            kind,
            schedule,
            now: Time(1_000_000_000),
            queue: Queue::default(),
            rng: Rng::new(schedule.seed),
            nodes,
            groups,
            links,
            active_episodes: schedule.episodes.iter().map(|_| None).collect(),
            incarnations: 0,
            covered,
            trace: trace.then(Trace::default),
            recorder: None,
            healed: false,
            late_until: Time(0),
            chase: Chase::default(),
            disk_loss_partitions: BTreeMap::new(),
            retention_samples: None,
            commits: None,
            held_events: Vec::new(),
            out: Output::default(),
            machine_records: MachineRecords::default(),
            fingerprint: schedule.seed,
            events: 0,
            finished_at: None,
            converged_since: None,
            done: false,
        }
    }

    /// Adds the group's name to a violation, if there are several groups.
    pub(crate) fn tag_group(&self, group: usize, violation: Violation) -> Violation {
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
    pub(crate) fn resume(&mut self, node: usize) {
        self.nodes[node].paused = false;
        if let Some(state) = self.nodes[node].suspended.take() {
            self.nodes[node].clock.restart(self.now, state);
        }
        let (own_events, others) = std::mem::take(&mut self.held_events).into_iter().partition(|(to, _)| *to == node);
        self.held_events = others;
        let own_events: Vec<(usize, Event)> = own_events;
        for (_, event) in own_events {
            self.schedule_at(self.now, event);
        }
    }

    /// Removes and returns the operator's requests that are held for a paused node.
    pub(crate) fn take_held_requests(&mut self, node: usize) -> Vec<InflightRequest> {
        let is_operator_request = |(to, event): &mut (usize, Event)| {
            *to == node && matches!(event, Event::Request { sent, .. } if matches!(sent.requester, Requester::Operator(_)))
        };
        let taken = self.held_events.extract_if(.., is_operator_request);
        taken.filter_map(|(_, event)| if let Event::Request { sent, .. } = event { Some(*sent) } else { None }).collect()
    }
}
