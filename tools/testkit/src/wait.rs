//! Polling with a deadline.

use std::time::{Duration, Instant};

/// The timeout of every wait. It far exceeds any expected duration, because test machines are heavily loaded.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// The time limit of a call that must succeed. It is below [`TIMEOUT`], so that a wait can outlast an attempt that has hung.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(400);

/// Calls `attempt` until it returns a value. Panics after [`TIMEOUT`], with the text from `describe`.
///
/// The pauses grow during a long wait, because most attempts start a process, which takes CPU time from the servers under test.
#[track_caller]
pub fn wait_for<T>(describe: impl FnOnce() -> String, mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        if start.elapsed() >= TIMEOUT {
            panic!("timed out waiting for {}", describe());
        }
        std::thread::sleep((start.elapsed() / 4).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX));
    }
}

/// In async code, waits until a condition holds. Panics after [`TIMEOUT`], with the logs of the [`Cluster`](crate::Cluster).
#[macro_export]
macro_rules! wait_until {
    ($cluster:expr, $condition:expr) => {{
        let deadline = ::std::time::Instant::now() + $crate::TIMEOUT;
        while !$condition {
            assert!(::std::time::Instant::now() < deadline, "timed out waiting for {}\n{}", stringify!($condition), $cluster.log_tails());
            ::tokio::time::sleep($crate::POLL_INTERVAL).await;
        }
    }};
}
