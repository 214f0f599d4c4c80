//! Mencius helpers for the common world, which account for owned slots and for slots revoked in advance.

use crate::common::TestProtocol;
use concur_base::{BatchId, Corrupt, Mark, ReplicaId};
use concur_decision::mencius::{Mencius, Message, Record};

pub(crate) use crate::common::{HEARTBEAT_INTERVAL, Setup, batch, batch_id, replica_id};

pub(crate) type World = crate::common::World<Mencius>;

impl TestProtocol for Mencius {
    /// Slots skipped at startup are decided only once their record is durable, as it is in a checkpoint.
    const CHECKPOINT_NEEDS_SECOND_RECOVERY: bool = true;

    /// Reads need not wait for slots that a revocation decided in advance.
    fn required_read_position(world: &World) -> u64 {
        world.acknowledged_below
    }

    fn final_position(world: &World) -> u64 {
        world.decided_batches().last().map_or(0, |(slot, _)| slot + 1)
    }
}

pub(crate) fn mark(applied_count: u64) -> Mark<()> {
    crate::common::mark(applied_count, ())
}

/// Recovers a standalone protocol instance from records and an applied state.
pub(crate) fn recover(setup: &Setup, i: usize, records: Vec<Record>, applied_count: u64) -> Result<Mencius, Corrupt> {
    World::recover(setup, i, records, mark(applied_count))
}

impl World {
    /// Delivers the selected messages and each replica's messages to itself. The others stay in flight.
    pub(crate) fn deliver_matching(&mut self, is_selected: impl Fn(ReplicaId, ReplicaId, &Message) -> bool) {
        self.deliver_all_except(|from, to, message| from != to && !is_selected(from, to, message));
    }

    /// The slots that hold values, with their batch ids.
    pub(crate) fn decided_batches(&self) -> Vec<(u64, BatchId)> {
        self.chosen_values.iter().filter_map(|(&slot, value)| Some((slot, value.id()?))).collect()
    }

    /// A numeric detail from the protocol instance's inspection.
    pub(crate) fn numeric_detail(&self, i: usize, name: &str) -> u64 {
        let details = self.inspect(i).details;
        details
            .into_iter()
            .find(|(key, _)| *key == name)
            .expect("the inspection has a detail of this name")
            .1
            .parse()
            .expect("the detail is a number")
    }
}
