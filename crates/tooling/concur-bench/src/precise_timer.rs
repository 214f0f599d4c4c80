//! A high-resolution timer for pacing open-loop operations.
//!
//! Tokio's timer has millisecond resolution, which would add up to 1 ms to every latency. On Linux, a `timerfd` wakes the thread within
//! microseconds. Other platforms fall back to Tokio's timer.

use std::time::Instant;

use crate::BenchError;

/// A timer for deadlines that are less than a millisecond apart.
#[cfg(target_os = "linux")]
pub struct PreciseTimer {
    /// The `timerfd`, wrapped as a pipe: Tokio can poll a pipe, and a timer becomes readable in the same way.
    timer: tokio::net::unix::pipe::Receiver,
}

#[cfg(target_os = "linux")]
impl PreciseTimer {
    /// Creates the timer, inside a runtime.
    pub fn new() -> Result<PreciseTimer, BenchError> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        use tokio::net::unix::pipe::Receiver;

        let create_result = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC);
        let timer = create_result.map_err(std::io::Error::from).and_then(Receiver::from_owned_fd_unchecked).map_err(timer_error)?;
        Ok(PreciseTimer { timer })
    }

    /// Waits until the given time, or only yields if it has passed.
    pub async fn wait_until(&mut self, deadline: Instant) -> Result<(), BenchError> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
        use tokio::io::AsyncReadExt;

        let wait = deadline.saturating_duration_since(Instant::now());
        if wait.is_zero() {
            // Yield so that the clients can still run.
            tokio::task::yield_now().await;
            return Ok(());
        }
        let it_value = Timespec { tv_sec: wait.as_secs().min(i32::MAX as u64) as _, tv_nsec: wait.subsec_nanos() as _ };
        let one_shot = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &one_shot).map_err(|error| timer_error(error.into()))?;
        // A `timerfd` read returns eight bytes. The short read into a larger buffer tells Tokio that the descriptor is drained.
        let mut expirations = [0; 16];
        self.timer.read(&mut expirations).await.map_err(timer_error)?;
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn timer_error(error: std::io::Error) -> BenchError {
    BenchError::MeasurementFailed(format!("timerfd failed: {error}"))
}

/// A timer for deadlines that are less than a millisecond apart.
#[cfg(not(target_os = "linux"))]
pub struct PreciseTimer;

#[cfg(not(target_os = "linux"))]
impl PreciseTimer {
    /// Creates the timer, inside a runtime.
    pub fn new() -> Result<PreciseTimer, BenchError> {
        Ok(PreciseTimer)
    }

    /// Waits until the given time, with millisecond resolution.
    pub async fn wait_until(&mut self, deadline: Instant) -> Result<(), BenchError> {
        tokio::time::sleep_until(deadline.into()).await;
        Ok(())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn timer_never_fires_early_and_accepts_past_deadlines() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut timer = PreciseTimer::new().unwrap();
            let started_at = Instant::now();
            timer.wait_until(started_at).await.unwrap();
            for tick in 1..=20 {
                let due_at = started_at + Duration::from_micros(300 * tick);
                timer.wait_until(due_at).await.unwrap();
                assert!(Instant::now() >= due_at);
            }
        });
    }
}
