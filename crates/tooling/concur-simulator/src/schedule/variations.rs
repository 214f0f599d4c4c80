//! The variations that a fifth of the seeds have each: ambushes of reconfigurations, a lease holder, and other timeouts.
//!
//! Each has its own RNG, so a seed that does not draw it has the same run with and without it.

use super::Schedule;
use crate::store::Ordering;
use concur_base::Rng;

/// The conformance suite and many tests sweep a few seeds from a multiple of this number.
const SEED_BLOCK: u64 = 1_000_000;
/// The first seeds of each block have no variation, so that those sweeps keep their runs.
const PLAIN_SEEDS_PER_BLOCK: u64 = 100;
/// The share of the other seeds that draw one variation.
const DRAWS_PER_MILLION: u32 = 200_000;

impl Schedule {
    /// Whether partitions and power losses strike several machines at the steps of a reconfiguration. They are part of
    /// [`Self::harassed`], so the shrinker can remove them.
    pub(crate) fn has_ambushes(&self) -> bool {
        self.harassed && self.draws_ambushes()
    }

    pub(super) fn draws_ambushes(&self) -> bool {
        self.draw_variation(0x5eed_5ea1_00c7_8000).is_some()
    }

    /// The RNG of the lease holder, if the run has one. At feature level 0 leases follow the wall clocks, which may jump.
    pub(crate) fn lease_holder_rng(&self) -> Option<Rng> {
        let can_hold_leases = self.operated && self.ordering == Ordering::Total && self.initial_feature_level() > 0;
        self.draw_variation(0x5eed_1ea5_0039_9000).filter(|_| can_hold_leases)
    }

    /// Varies the timeouts of a mode that does not generate them. They never grow, because such a mode states its limits in seconds.
    pub fn vary_timeouts(&mut self) {
        let Some(mut rng) = self.draw_variation(0x5eed_71e0_0170_8000) else { return };
        let election = self.tuning.election * rng.between(50, 99) as u32 / 100;
        let heartbeat = election / rng.between(3, 6) as u32;
        self.tuning.election = election;
        self.tuning.heartbeat = heartbeat.min(self.tuning.heartbeat);
    }

    /// The RNG of a variation, if the seed has it.
    fn draw_variation(&self, salt: u64) -> Option<Rng> {
        let mut rng = Rng::new(self.seed ^ salt);
        let is_drawn = self.seed % SEED_BLOCK >= PLAIN_SEEDS_PER_BLOCK && rng.chance(DRAWS_PER_MILLION);
        is_drawn.then_some(rng)
    }
}
