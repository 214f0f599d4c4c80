//! The controls with which a node's driver slows a replica down, when its engine, its disk or its thread cannot keep up.
//!
//! The simulated engine and thread never need them, so some runs set them at random until the faults are healed.

use crate::world::World;
use concur_base::Rng;

/// The probability that a control is set during one election timeout.
const CONTROLS_PER_MILLION: u32 = 150_000;

impl World<'_> {
    /// Sets a replica's controls after its step.
    pub(super) fn set_driver_controls(&mut self, group: usize, node: usize) {
        if !self.schedule.has_driver_controls() || self.run.is_measured() {
            return;
        }
        let period = self.now.0 / self.schedule.tuning.election.as_nanos() as u64;
        let mut rng = Rng::new(self.schedule.seed ^ period << 32 ^ (node as u64) << 24);
        let per_million = if self.is_healed { 0 } else { CONTROLS_PER_MILLION };
        let is_log_full = self.nodes[node].process.as_ref().is_some_and(|process| process.log.is_full());
        let Some(driver) = self.nodes[node].driver_mut(group) else { return };

        let replica = &mut driver.replica;
        replica.set_disk_full(is_log_full);
        replica.set_engine_verifying(rng.chance(per_million));
        replica.set_engine_out_of_space(rng.chance(per_million));
        replica.set_fetch_paused(rng.chance(per_million));
        replica.limit_commands_in_flight(rng.chance(per_million).then_some(1));
        if rng.chance(per_million) {
            replica.shrink_queues();
        }
        self.coverage.insert("slowed down by the driver");
    }
}
