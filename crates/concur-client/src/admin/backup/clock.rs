//! Compares this machine's clock with the nodes', because a backup's date decides which others expire.

use crate::admin::connection::directory_session::DirectorySession;
use crate::admin::error::Result;
use crate::admin::handle::Admin;
use concur_backup::Manifest;
use std::time::{Duration, UNIX_EPOCH};
use tonic::metadata::MetadataMap;

/// The header of a status response with the earliest and the latest time that the nodes' clocks allow, in milliseconds since 1970.
const TIME_HEADER: &str = "concur-time-ms";

/// How far the nodes' clocks are ahead of this machine's. It is negative if they are behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClockSkew {
    offset_ms: i64,
}

impl Admin {
    /// The date that a backup would get now, in milliseconds since 1970. That is this machine's time, unless the nodes' clocks differ
    /// from it by more than [`Manifest::CLOCK_SKEW_MAX`].
    ///
    /// # Errors
    ///
    /// Fails if no node responds, or the login fails.
    pub async fn backup_time_ms(&self) -> Result<u64> {
        let (connector, _) = self.connector.pinned().await?;
        let (_, metadata) = DirectorySession::open(&connector).await?.reports_with_metadata().await.unwrap_or_default();
        let now_ms = local_time_ms();
        Ok(ClockSkew::find(&metadata, now_ms).map_or(now_ms, |skew| skew.correct(now_ms)))
    }
}

impl ClockSkew {
    /// Returns `None` if the metadata of a status response agrees with `local_ms`, or has no time.
    pub(super) fn find(metadata: &MetadataMap, local_ms: u64) -> Option<Self> {
        let bounds_ms = Vec::from_iter(metadata.get_all(TIME_HEADER).iter().filter_map(|value| value.to_str().ok()?.parse::<u64>().ok()));
        if bounds_ms.iter().any(|time_ms| Duration::from_millis(time_ms.abs_diff(local_ms)) <= Manifest::CLOCK_SKEW_MAX) {
            return None;
        }

        // If the nodes disagree too, the earlier date is the safer one, because it expires less.
        let earliest_ms = bounds_ms.into_iter().min()?;
        Some(Self { offset_ms: earliest_ms.checked_signed_diff(local_ms).unwrap_or(i64::MAX) })
    }

    /// Converts a time on this machine's clock to the nodes'.
    pub(super) fn correct(self, local_ms: u64) -> u64 {
        local_ms.saturating_add_signed(self.offset_ms)
    }
}

impl std::fmt::Display for ClockSkew {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let minutes = self.offset_ms.unsigned_abs() / 60_000;
        let direction = if self.offset_ms < 0 { "ahead of" } else { "behind" };
        write!(f, "this machine's clock is {} h {} min {direction} the nodes' clocks; correct the wrong side", minutes / 60, minutes % 60)
    }
}

pub(super) fn local_time_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn local_clock_counts_unless_the_nodes_contradict_it() {
        // The hour on this machine's clock, the nodes' bounds, and the corrected hour.
        let cases: [(u64, &[u64], Option<u64>); 7] = [
            (50, &[50, 50], None),
            (50, &[], None),
            (50, &[50, 99], None),
            (50, &[1, 50], None),
            (99, &[50, 50], Some(50)),
            (1, &[50, 50], Some(50)),
            (1, &[50, 99], Some(50)),
        ];
        for (local, bounds, expected) in cases {
            let mut metadata = MetadataMap::new();
            for hour in bounds {
                metadata.append(TIME_HEADER, (hour * HOUR_MS).into());
            }

            let skew = ClockSkew::find(&metadata, local * HOUR_MS);
            assert_eq!(skew.map(|skew| skew.correct(local * HOUR_MS) / HOUR_MS), expected, "{local}, {bounds:?}");
        }
    }
}
