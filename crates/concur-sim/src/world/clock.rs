//! A machine's monotonic clock.

use concur_core::Time;

/// A monotonic clock that may run fast or slow.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Clock {
    world: Time,
    local: Time,
    drift_per_million: i64,
}

impl Clock {
    /// The clock's reading at a world time.
    pub(crate) fn read(&self, world: Time) -> Time {
        let elapsed = world.0 - self.world.0;
        // Scale whole millions separately, to avoid overflow.
        let (millions, rest) = (elapsed / 1_000_000, elapsed % 1_000_000);
        Time(self.local.0 + millions * self.rate() + rest * self.rate() / 1_000_000)
    }

    /// The world time at which the clock will read `local`.
    pub(crate) fn world_time_at(&self, local: Time) -> Time {
        let elapsed = local.0.saturating_sub(self.local.0);
        let (periods, rest) = (elapsed / self.rate(), elapsed % self.rate());
        Time(self.world.0 + periods * 1_000_000 + (rest * 1_000_000).div_ceil(self.rate()))
    }

    /// How many ticks it advances in a million ticks of the world.
    fn rate(&self) -> u64 {
        1_000_000_u64.saturating_add_signed(self.drift_per_million)
    }

    /// Changes the clock's rate from now on.
    pub(crate) fn set_drift(&mut self, world: Time, drift_per_million: i64) {
        *self = Self { world, local: self.read(world), drift_per_million };
    }

    /// Resets the clock's reading when the machine starts or resumes.
    pub(crate) fn restart(&mut self, world: Time, local: Time) {
        *self = Self { world, local, drift_per_million: self.drift_per_million };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn world_time_at_inverts_read() {
        for drift in [-90_000, -1, 0, 7, 100_000] {
            let mut clock = Clock::default();
            clock.set_drift(Time(1_000), drift);
            for local in [1_000, 1_001, 5_555_555, 9_000_000_001] {
                let when = clock.world_time_at(Time(local));
                assert!(clock.read(when).0 >= local, "{drift} {local}");
                assert!(when.0 == 1_000 || clock.read(Time(when.0 - 1)).0 < local, "{drift} {local}");
            }
        }
    }
}
