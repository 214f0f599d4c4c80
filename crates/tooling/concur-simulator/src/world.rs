//! `World` is the state of an ordinary run: a cluster whose groups, clients and planned changes come from a schedule. `nodes`, `injection`,
//! `operator`, `clients` and `checkers` act on this state.

pub(crate) mod chase;
pub(crate) mod client;
pub(crate) mod events;
pub(crate) mod group;
pub(crate) mod lease_holder;
pub(crate) mod membership_history;
pub(crate) mod operator;
pub(crate) mod overload_state;
pub(crate) mod stable_leader;

use crate::checkers::chains::MachineRecords;
use crate::checkers::ledger::Violation;
use crate::cluster::Cluster;
use crate::cluster::events::Scheduled;
use crate::cluster::local_group::{LocalGroup, Requester};
use crate::cluster::trace::Trace;
use crate::coverage::CUSTOM_QUORUM_SIZES;
use crate::kind::Kind;
use crate::outcome::RetentionSample;
use crate::schedule::Schedule;
use crate::world::chase::Chase;
use crate::world::client::InflightRequest;
use crate::world::events::Event;
use crate::world::group::Group;
use crate::world::lease_holder::LeaseHolder;
use crate::world::overload_state::OverloadState;
use concur_base::{BatchId, ReplicaId, ReplicaSet, Time};
use std::collections::BTreeMap;

pub(crate) type World<'a> = Cluster<'a, OrdinaryRun<'a>>;

pub(crate) struct OrdinaryRun<'a> {
    pub(crate) kind: &'a dyn Kind,
    pub(crate) groups: Vec<Group>,
    /// Present in an overload run, which has exactly one group.
    pub(crate) overload: Option<OverloadState<'a>>,
    /// The latest arrival time of a message that was delayed until a restart.
    pub(crate) last_delayed_arrival: Time,
    pub(crate) chase: Chase,
    pub(crate) lease_holder: Option<LeaseHolder>,
    /// The machines that each targeted lost-disk episode has partitioned away.
    pub(crate) disk_loss_partitions: BTreeMap<usize, ReplicaSet>,
    /// The protocols' retention at each periodic check, if sampling is enabled.
    pub(crate) retention_samples: Option<Vec<RetentionSample>>,
    /// When each batch's origin learned of its decision, in time order, if this is enabled.
    pub(crate) commit_times: Option<Vec<(Time, BatchId)>>,
    pub(crate) machine_records: MachineRecords,
    pub(crate) finished_at: Option<Time>,
    /// When all replicas converged, while a preferred leader has yet to take over.
    pub(crate) converged_since: Option<Time>,
    pub(crate) is_done: bool,
}

impl OrdinaryRun<'_> {
    /// Whether the run has limits on its traffic or its memory, which assume that it has no requests but those of its schedule.
    pub(crate) fn is_measured(&self) -> bool {
        self.overload.is_some() || self.retention_samples.is_some()
    }
}

impl<'a> World<'a> {
    pub(crate) fn new(kind: &'a dyn Kind, schedule: &'a Schedule, is_traced: bool) -> Self {
        let groups = schedule.groups().into_iter().enumerate();
        let groups: Vec<Group> = groups.map(|(index, spec)| Group::new(kind, index, spec, schedule)).collect();
        let run = OrdinaryRun {
            kind,
            groups,
            overload: None,
            last_delayed_arrival: Time(0),
            chase: Chase::default(),
            lease_holder: None,
            disk_loss_partitions: BTreeMap::new(),
            retention_samples: None,
            commit_times: None,
            machine_records: MachineRecords::default(),
            finished_at: None,
            converged_since: None,
            is_done: false,
        };
        let mut world = Self::with_mode(run, schedule);
        for (machine, node) in world.nodes.iter_mut().enumerate() {
            let id = (machine < schedule.replicas).then_some(ReplicaId(machine as u8));
            node.groups = world.run.groups.iter().map(|group| LocalGroup::new(id, group.membership.latest().clone())).collect();
        }
        world.coverage.extend(schedule.sizes.map(|_| CUSTOM_QUORUM_SIZES));
        world.trace = is_traced.then(Trace::default);
        world
    }

    /// The state of an overload run.
    pub(crate) fn overload(&self) -> &OverloadState<'a> {
        self.run.overload.as_ref().expect("this is an overload run")
    }

    pub(crate) fn overload_mut(&mut self) -> &mut OverloadState<'a> {
        self.run.overload.as_mut().expect("this is an overload run")
    }

    /// Prefixes a violation with the group's number, if there are several groups.
    pub(crate) fn add_group_prefix(&self, group: usize, violation: Violation) -> Violation {
        if self.run.groups.len() > 1 { violation.in_group(group) } else { violation }
    }

    /// Removes and returns the operator's requests that are held for a paused node.
    pub(crate) fn take_held_requests(&mut self, node: usize) -> Vec<InflightRequest> {
        let is_operator_request = |(to, event): &mut (usize, Scheduled<Event>)| {
            *to == node
                && matches!(event, Scheduled::Mode(Event::Request { inflight, .. }) if matches!(inflight.requester, Requester::Operator(_)))
        };
        let held_requests = self.held_events.extract_if(.., is_operator_request);
        held_requests
            .filter_map(|(_, event)| if let Scheduled::Mode(Event::Request { inflight, .. }) = event { Some(*inflight) } else { None })
            .collect()
    }
}
