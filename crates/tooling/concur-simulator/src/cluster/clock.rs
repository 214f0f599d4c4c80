//! A machine's monotonic clock.

use concur_base::Time;

/// A monotonic clock that may run fast or slow.
#[derive(Debug, Clone, Copy, Default)]
pub struct Clock {
    world_origin: Time,
    local_origin: Time,
    drift_per_million: i64,
}

impl Clock {
    /// The clock's reading at a world time.
    pub fn read(&self, world_time: Time) -> Time {
        let elapsed = world_time.0 - self.world_origin.0;
        // Scale whole millions separately, to avoid overflow.
        let (millions, remainder) = (elapsed / 1_000_000, elapsed % 1_000_000);
        Time(self.local_origin.0 + millions * self.ticks_per_million() + remainder * self.ticks_per_million() / 1_000_000)
    }

    /// The world time at which the clock will read `local`.
    pub(crate) fn world_time_at(&self, local_time: Time) -> Time {
        let elapsed = local_time.0.saturating_sub(self.local_origin.0);
        let (periods, remainder) = (elapsed / self.ticks_per_million(), elapsed % self.ticks_per_million());
        Time(self.world_origin.0 + periods * 1_000_000 + (remainder * 1_000_000).div_ceil(self.ticks_per_million()))
    }

    /// How many ticks it advances in a million ticks of the world.
    fn ticks_per_million(&self) -> u64 {
        1_000_000_u64.saturating_add_signed(self.drift_per_million)
    }

    /// Changes the clock's rate from now on.
    pub(crate) fn set_drift(&mut self, world_time: Time, drift_per_million: i64) {
        *self = Self { world_origin: world_time, local_origin: self.read(world_time), drift_per_million };
    }

    /// Resets the clock's reading when the machine starts or resumes.
    pub(crate) fn restart(&mut self, world_time: Time, local_time: Time) {
        *self = Self { world_origin: world_time, local_origin: local_time, drift_per_million: self.drift_per_million };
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
            for local_time in [1_000, 1_001, 5_555_555, 9_000_000_001] {
                let due_at = clock.world_time_at(Time(local_time));
                assert!(clock.read(due_at).0 >= local_time, "{drift} {local_time}");
                assert!(due_at.0 == 1_000 || clock.read(Time(due_at.0 - 1)).0 < local_time, "{drift} {local_time}");
            }
        }
    }
}
