//! One group: its part of the schedule, its membership, its clients, and the record of what it did.

use crate::checkers::ledger::Ledger;
use crate::schedule;
use crate::schedule::{CLIENTS_MAX, Schedule};
use crate::world::client::Client;
use crate::world::operator::Operator;
use crate::world::roster::Roster;
use crate::world::steady::Steady;
use crate::world::watcher::Watcher;

/// A group, wherever its replicas run.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) drawn: schedule::Group,
    pub(crate) roster: Roster,
    pub(crate) operator: Operator,
    pub(crate) clients: Vec<Client>,
    pub(crate) ledger: Ledger,
    pub(crate) watcher: Watcher,
    pub(crate) steady: Option<Steady>,
}

impl Group {
    /// The group of that place in the schedule.
    pub(crate) fn new(place: usize, drawn: schedule::Group, schedule: &Schedule) -> Self {
        let client = |(index, client)| {
            let index = place * CLIENTS_MAX + index;
            Client::new(index, client, drawn.keys, schedule.tuning.election, schedule.freshness(index))
        };
        Self {
            roster: Roster::new(schedule, &drawn),
            operator: Operator::new(drawn.wishes.len() + schedule.machines()),
            clients: drawn.clients.iter().enumerate().map(client).collect(),
            ledger: Ledger::default(),
            watcher: Watcher::new(),
            steady: None,
            drawn,
        }
    }
}
