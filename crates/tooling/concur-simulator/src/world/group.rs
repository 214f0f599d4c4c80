//! The state of one group: its part of the schedule, its membership, its clients, its ledger and its checker.

use crate::checkers::ledger::{AcknowledgedWrite, Ledger};
use crate::kind::{Checker, Kind};
use crate::schedule;
use crate::schedule::{CLIENTS_MAX, Schedule};
use crate::world::client::Client;
use crate::world::membership_history::MembershipHistory;
use crate::world::operator::Operator;
use crate::world::stable_leader::StableLeader;
use concur_base::{ReplicaId, Time};
use std::collections::BTreeMap;

/// The state of a group that is independent of any one machine.
pub(crate) struct Group {
    pub(crate) spec: schedule::Group,
    pub(crate) membership: MembershipHistory,
    pub(crate) operator: Operator,
    pub(crate) clients: Vec<Client>,
    pub(crate) ledger: Ledger,
    pub(crate) checker: Box<dyn Checker>,
    /// The node and process run that the watching client is connected to.
    pub(crate) watcher_connection: Option<(usize, u64)>,
    pub(crate) stable_leader: Option<StableLeader>,
    /// When a finished client was first sent to each machine, to check that it serves.
    pub(crate) first_probes: BTreeMap<ReplicaId, Time>,
    /// The write that overlapping reads must see, if the run has them.
    pub(crate) last_acknowledged_write: Option<AcknowledgedWrite>,
}

impl Group {
    /// Creates the group with this index in the schedule.
    pub(crate) fn new(kind: &dyn Kind, group_index: usize, spec: schedule::Group, schedule: &Schedule) -> Self {
        let client = |(index, client)| {
            let index = group_index * CLIENTS_MAX + index;
            Client::new(index, client, kind.workload(&spec), spec.keys, schedule.tuning.election, schedule.freshness(index))
        };
        Self {
            membership: MembershipHistory::new(schedule, &spec),
            operator: Operator::new(spec.wishes.len() + schedule.machine_count()),
            clients: spec.clients.iter().enumerate().map(client).collect(),
            ledger: Ledger::default(),
            checker: kind.checker(&spec),
            watcher_connection: None,
            stable_leader: None,
            first_probes: BTreeMap::new(),
            last_acknowledged_write: None,
            spec,
        }
    }
}
