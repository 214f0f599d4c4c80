//! Shrinking of a sequence that shows a difference.
//!
//! The calls after the difference are dropped first. Then chunks of halving size are removed, starting from the end, and stay removed if a
//! difference remains. The operations within a transaction are not shrunk, because a few calls are already easy to read.

use crate::call::Call;
use crate::server_pair::{self, Difference};
use crate::worker::Harness;
use std::time::Duration;

/// A shorter watch timeout suffices here, because the difference has already outlasted the longer one.
const SHRINK_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPTS_MAX: usize = 300;

pub(crate) type IndexedCalls = Vec<(usize, Call)>;

/// Returns the shrunk sequence and its difference.
pub(crate) async fn shrink(
    harness: &mut Harness<'_>,
    mut calls: IndexedCalls,
    mut difference: Difference,
    needs_fresh_clusters: bool,
) -> Result<(IndexedCalls, Difference), String> {
    calls.truncate(difference.index + 1);
    harness.watch_sync_timeout = SHRINK_SYNC_TIMEOUT;
    let mut attempt_count = 0;
    let mut chunk_len = calls.len().div_ceil(2);
    while chunk_len > 0 {
        let mut end = calls.len();
        let mut has_shrunk = false;
        while end > 0 && attempt_count < ATTEMPTS_MAX {
            let start = end.saturating_sub(chunk_len);
            let candidate = without_range(&calls, start, end);
            attempt_count += 1;
            let candidate_calls: Vec<Call> = candidate.iter().map(|(_, call)| call.clone()).collect();
            if let Some(new_difference) = harness.run(&candidate_calls, needs_fresh_clusters).await? {
                (calls, difference) = (candidate, new_difference);
                calls.truncate(difference.index + 1);
                has_shrunk = true;
                end = start.min(calls.len());
            } else {
                end = start;
            }
        }
        if attempt_count >= ATTEMPTS_MAX || (chunk_len == 1 && !has_shrunk) {
            break;
        }
        chunk_len = if chunk_len == 1 { 1 } else { chunk_len / 2 };
    }
    harness.watch_sync_timeout = server_pair::WATCH_SYNC_TIMEOUT;
    Ok((calls, difference))
}

fn without_range(calls: &IndexedCalls, start: usize, end: usize) -> IndexedCalls {
    calls[..start].iter().chain(&calls[end..]).cloned().collect()
}
