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
    /// What it shows.
    pub(crate) fn read(&self, world: Time) -> Time {
        let passed = world.0 - self.world.0;
        // Million by million, so that nothing overflows.
        let (millions, rest) = (passed / 1_000_000, passed % 1_000_000);
        Time(self.local.0 + millions * self.rate() + rest * self.rate() / 1_000_000)
    }

    /// When it will show `local`.
    pub(crate) fn when(&self, local: Time) -> Time {
        let passed = local.0.saturating_sub(self.local.0);
        let (rates, rest) = (passed / self.rate(), passed % self.rate());
        Time(self.world.0 + rates * 1_000_000 + (rest * 1_000_000).div_ceil(self.rate()))
    }

    /// How many ticks it advances in a million ticks of the world.
    fn rate(&self) -> u64 {
        1_000_000_u64.saturating_add_signed(self.drift_per_million)
    }

    /// It runs at another rate from now on.
    pub(crate) fn drift(&mut self, world: Time, drift_per_million: i64) {
        *self = Self { world, local: self.read(world), drift_per_million };
    }

    /// The machine was started: it shows another time.
    pub(crate) fn restart(&mut self, world: Time, local: Time) {
        *self = Self { world, local, drift_per_million: self.drift_per_million };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_is_the_inverse_of_read() {
        for drift in [-90_000, -1, 0, 7, 100_000] {
            let mut clock = Clock::default();
            clock.drift(Time(1_000), drift);
            for local in [1_000, 1_001, 5_555_555, 9_000_000_001] {
                let when = clock.when(Time(local));
                assert!(clock.read(when).0 >= local, "{drift} {local}");
                assert!(when.0 == 1_000 || clock.read(Time(when.0 - 1)).0 < local, "{drift} {local}");
            }
        }
    }
}
