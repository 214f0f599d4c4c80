//! [`ClusterTime`] compares a node's wall clock with the others', before a step that one wrong clock must not decide.

/// Two wall clocks agree if they differ by at most this.
pub const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The bounds of the present time, in milliseconds since 1970. They differ only if several clocks were read, and no two agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterTime {
    /// The time that has certainly passed.
    pub earliest_ms: u64,
    /// The time that has certainly not been exceeded.
    pub latest_ms: u64,
    /// This node's own reading.
    pub own_ms: u64,
}

impl ClusterTime {
    /// Whether this node's clock is right, as far as the other nodes can tell.
    pub fn confirms_own_clock(&self) -> bool {
        self.earliest_ms == self.own_ms && self.latest_ms == self.own_ms
    }

    /// Takes the first reading that another one confirms, beginning with this node's.
    pub fn from_readings(own_ms: u64, others_ms: &[u64]) -> Self {
        let readings_ms = [&[own_ms], others_ms].concat();
        let agreeing_count = |time_ms: u64| readings_ms.iter().filter(|other_ms| other_ms.abs_diff(time_ms) <= CLOCK_TOLERANCE_MS).count();
        if let Some(&time_ms) = readings_ms.iter().find(|time_ms| agreeing_count(**time_ms) > 1) {
            return Self { earliest_ms: time_ms, latest_ms: time_ms, own_ms };
        }

        let earliest_ms = others_ms.iter().copied().fold(own_ms, u64::min);
        let latest_ms = others_ms.iter().copied().fold(own_ms, u64::max);
        Self { earliest_ms, latest_ms, own_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn two_clocks_outvote_a_wrong_one() {
        for wrong_ms in [NOW_MS + DAY_MS, NOW_MS - DAY_MS] {
            let at_wrong_node = ClusterTime::from_readings(wrong_ms, &[NOW_MS, NOW_MS + 5]);
            assert_eq!(at_wrong_node, ClusterTime { earliest_ms: NOW_MS, latest_ms: NOW_MS, own_ms: wrong_ms });
            assert!(!at_wrong_node.confirms_own_clock());
            assert!(ClusterTime::from_readings(NOW_MS, &[wrong_ms, NOW_MS + 5]).confirms_own_clock());
        }
    }

    #[test]
    fn two_clocks_that_disagree_only_bound_the_time() {
        let time = ClusterTime::from_readings(NOW_MS + DAY_MS, &[NOW_MS]);
        assert_eq!(time, ClusterTime { earliest_ms: NOW_MS, latest_ms: NOW_MS + DAY_MS, own_ms: NOW_MS + DAY_MS });
        assert!(!time.confirms_own_clock());
    }

    #[test]
    fn only_clock_decides() {
        assert!(ClusterTime::from_readings(NOW_MS, &[]).confirms_own_clock());
    }
}
