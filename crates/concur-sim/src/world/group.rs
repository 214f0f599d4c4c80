//! The state of one group: its part of the schedule, its membership, its clients and its ledger.

use crate::checkers::ledger::Ledger;
use crate::schedule;
use crate::schedule::{CLIENTS_MAX, Schedule};
use crate::world::client::Client;
use crate::world::operator::Operator;
use crate::world::roster::Roster;
use crate::world::stable_leader::StableLeader;
use crate::world::watcher::Watcher;

/// The state of a group that is independent of any one machine.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) spec: schedule::Group,
    pub(crate) roster: Roster,
    pub(crate) operator: Operator,
    pub(crate) clients: Vec<Client>,
    pub(crate) ledger: Ledger,
    pub(crate) watcher: Watcher,
    pub(crate) stable_leader: Option<StableLeader>,
}

impl Group {
    /// Creates the group with this index in the schedule.
    pub(crate) fn new(group_index: usize, spec: schedule::Group, schedule: &Schedule) -> Self {
        let client = |(index, client)| {
            let index = group_index * CLIENTS_MAX + index;
            Client::new(index, client, spec.keys, schedule.tuning.election, schedule.freshness(index))
        };
        Self {
            roster: Roster::new(schedule, &spec),
            operator: Operator::new(spec.wishes.len() + schedule.machines()),
            clients: spec.clients.iter().enumerate().map(client).collect(),
            ledger: Ledger::default(),
            watcher: Watcher::new(),
            stable_leader: None,
            spec,
        }
    }
}
