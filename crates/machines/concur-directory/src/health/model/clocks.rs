//! The finding about wall clocks that differ. A revision has the time of the node that logged it, so those times are no better than that.

use crate::health::finding::{Cause, Finding};
use concur_base::duration_to_string;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The least difference that is reported.
const SKEW_MS_MIN: u64 = 1000;

/// The finding about a node whose report has the time `reported_ms`. The node `witness` waited for that report during `waited_ms`, by its
/// own clock. Only the distance from that interval counts, so a slow link is not taken for a wrong clock.
pub fn clock_skew(reported_ms: u64, witness: &str, waited_ms: RangeInclusive<u64>) -> Option<Finding> {
    let ahead_ms = reported_ms.saturating_sub(*waited_ms.end());
    let behind_ms = waited_ms.start().saturating_sub(reported_ms);
    let (skew_ms, direction) = if ahead_ms > 0 { (ahead_ms, "ahead of") } else { (behind_ms, "behind") };
    // An earlier release reports no time.
    if reported_ms == 0 || skew_ms < SKEW_MS_MIN {
        return None;
    }

    let skew = duration_to_string(Duration::from_millis(skew_ms));
    let message = format!("its clock is {skew} {direction} that of {witness}, so the times in the history may be wrong by that much");
    Some(Finding::new(Cause::ClockSkew, message).with_advice("synchronise the nodes' clocks"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_difference_that_the_wait_cannot_explain_is_reported() {
        let message = |reported_ms| clock_skew(reported_ms, "n1", 100_000..=102_500).map(|finding| finding.message);
        for reported_ms in [0, 99_001, 100_000, 102_500, 103_499] {
            assert_eq!(message(reported_ms), None, "{reported_ms}");
        }
        assert!(message(99_000).unwrap().contains("1000 ms behind that of n1"));
        assert!(message(162_500).unwrap().contains("60 s ahead of that of n1"));
    }
}
