//! Fast Paxos helpers for the common world: votes, reconfiguration entries and an idle coordinator. A ballot includes the id of its
//! coordinator.

use crate::common::TestProtocol;
use bytes::Bytes;
use concur_base::{Ballot, Corrupt, ReconfigEntry, Value};
use concur_decision::fastpaxos::{FastPaxos, Record};
use std::time::Duration;

pub(crate) use crate::common::{HEARTBEAT_INTERVAL, Setup, batch, batch_id, replica_id};

pub(crate) type World = crate::common::World<FastPaxos>;

impl TestProtocol for FastPaxos {
    const ELECTION_TIMEOUT: Duration = Duration::from_millis(400);

    fn votes(record: &Record) -> Vec<(u64, Ballot, Value)> {
        match record {
            Record::Accepted { slot, ballot, value, .. } => vec![(*slot, *ballot, value.clone())],
            _ => Vec::new(),
        }
    }
}

pub(crate) fn reconfig_entry(origin: usize, number: u64) -> Value {
    Value::Seal(ReconfigEntry { id: batch_id(origin, number), body: Bytes::from_static(b"next") })
}

/// Recovers a standalone protocol instance from records and an applied state.
pub(crate) fn recover(setup: &Setup, i: usize, records: Vec<Record>, applied_count: u64) -> Result<FastPaxos, Corrupt> {
    World::recover(setup, i, records, crate::common::mark(applied_count, ()))
}

impl World {
    /// Returns idle replicas that have elected a coordinator, whose ballot is open for fast rounds if the quorums allow it.
    pub(crate) fn with_coordinator(setup: Setup) -> (Self, usize) {
        let mut world = Self::new(Setup { is_first_boot: false, ..setup });
        world.run_for_ms(3_000);
        assert!(world.is_idle(), "the group is idle");
        let coordinator = world.coordinator().expect("a coordinator is elected");
        (world, coordinator)
    }

    pub(crate) fn coordinator(&self) -> Option<usize> {
        self.leader()
    }

    pub(crate) fn inspection_detail(&self, i: usize, name: &str) -> String {
        self.inspect(i).details.into_iter().find(|(key, _)| *key == name).expect("the inspection has a detail of this name").1
    }

    pub(crate) fn ballot(&self, i: usize) -> u64 {
        self.inspect(i).ballot
    }
}
