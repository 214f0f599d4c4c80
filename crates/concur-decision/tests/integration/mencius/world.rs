//! Mencius helpers for the common world, which account for owned slots and for slots revoked in advance.

use crate::common::TestProtocol;
use concur_core::{BatchId, Corrupt, Mark, ReplicaId};
use concur_decision::mencius::{Mencius, Message, Record};

pub(crate) use crate::common::{HEARTBEAT, Setup, batch, batch_id, replica_id};

pub(crate) type World = crate::common::World<Mencius>;

impl TestProtocol for Mencius {
    /// Slots skipped at startup are settled only once their record is durable, as it is in a checkpoint.
    const CHECKPOINT_SETTLES: bool = true;

    /// Reads need not wait for slots that a revocation decided in advance.
    fn required_read_position(world: &World) -> u64 {
        world.acknowledged
    }

    fn final_position(world: &World) -> u64 {
        world.values().last().map_or(0, |(slot, _)| slot + 1)
    }
}

pub(crate) fn mark(executed: u64) -> Mark<()> {
    crate::common::mark(executed, ())
}

/// Recovers a standalone core from records and an applied state.
pub(crate) fn recover(setup: &Setup, i: usize, records: Vec<Record>, executed: u64) -> Result<Mencius, Corrupt> {
    World::recover(setup, i, records, mark(executed))
}

impl World {
    /// Delivers the selected messages and each replica's messages to itself. The others stay in flight.
    pub(crate) fn deliver_matching(&mut self, selected: impl Fn(ReplicaId, ReplicaId, &Message) -> bool) {
        self.settle_except(|from, to, message| from != to && !selected(from, to, message));
    }

    /// The slots that hold values, with their batch ids.
    pub(crate) fn values(&self) -> Vec<(u64, BatchId)> {
        self.chosen.iter().filter_map(|(&slot, value)| Some((slot, value.id()?))).collect()
    }

    /// A numeric detail from the core's inspection.
    pub(crate) fn numeric_detail(&self, i: usize, name: &str) -> u64 {
        let details = self.inspect(i).details;
        details.into_iter().find(|(key, _)| *key == name).expect("said").1.parse().expect("a number")
    }
}
