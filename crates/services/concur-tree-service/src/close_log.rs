//! `CloseLog` logs why connections were closed. A client sees only a lost connection, so this line is the operator's only clue.
//!
//! Clients retry, so the lines are limited for each reason and address. A noisy client therefore hides neither another client nor another
//! reason. Omitted lines have the level `debug`.

use concur_zookeeper::CloseReason;
use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);
/// The most lines for one reason in one interval.
const LINES_MAX: usize = 32;
const LINES_PER_ADDRESS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct CloseLog(HashMap<Discriminant<CloseReason>, RecentLines>);

#[derive(Debug, Default)]
struct RecentLines {
    lines: Vec<(Instant, IpAddr)>,
    omitted_count: u64,
}

impl CloseLog {
    pub(crate) fn record(&mut self, namespace: &str, client: SocketAddr, reason: CloseReason, now: Instant) {
        use CloseReason::{Disconnected, Idle, SessionClosed, SessionExpired, SessionMoved, Shutdown};
        let Some(omitted) = self.admit(client.ip(), reason, now).filter(|_| !matches!(reason, SessionClosed | Shutdown)) else {
            return tracing::debug!(namespace, %client, "closed a ZooKeeper connection: {reason}");
        };
        let omitted = Some(omitted).filter(|count| *count > 0);
        if matches!(reason, Disconnected | Idle { .. } | SessionExpired | SessionMoved) {
            tracing::info!(namespace, %client, omitted, "closed a ZooKeeper connection: {reason}");
        } else {
            tracing::warn!(namespace, %client, omitted, "closed a ZooKeeper connection: {reason}");
        }
    }

    /// If the limits allow a line, returns the number of lines that were omitted since the last one with this reason.
    fn admit(&mut self, address: IpAddr, reason: CloseReason, now: Instant) -> Option<u64> {
        let RecentLines { lines, omitted_count } = self.0.entry(discriminant(&reason)).or_default();
        lines.retain(|(logged_at, _)| now.saturating_duration_since(*logged_at) < INTERVAL);
        if lines.len() >= LINES_MAX || lines.iter().filter(|(_, logged)| *logged == address).count() >= LINES_PER_ADDRESS_MAX {
            *omitted_count += 1;
            return None;
        }
        lines.push((now, address));
        Some(std::mem::take(omitted_count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noisy_client_hides_no_other_client_or_reason() {
        let (mut log, now) = (CloseLog::default(), Instant::now());
        let mut admit = |host, reason, now| log.admit([127, 0, 0, host].into(), reason, now);
        assert_eq!((0..10).filter_map(|_| admit(1, CloseReason::Malformed, now)).count(), LINES_PER_ADDRESS_MAX);
        assert_eq!(admit(2, CloseReason::Malformed, now), Some(7));
        assert_eq!((1..100).filter_map(|host| admit(host, CloseReason::AuthFailed, now)).count(), LINES_MAX);
        assert_eq!(admit(1, CloseReason::Malformed, now + INTERVAL), Some(0));
    }
}
