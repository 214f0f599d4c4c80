//! When a leader proposes to end the leases that are due.

use concur_kv::DueLease;

/// Leases that one command ends.
pub(super) const LEASES_MAX: usize = 1024;
/// How long the leader waits before it repeats a proposal, and after a full one, so that many leases leave room for clients.
const PAUSE_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct Expiry {
    paused_until_ms: u64,
    /// The first lease of the last proposal, unless that was full. The pause ends when this lease does.
    awaited: Option<DueLease>,
}

impl Expiry {
    pub(super) fn pause(&mut self, now_ms: u64) {
        *self = Self { paused_until_ms: now_ms + PAUSE_MS, awaited: None };
    }

    /// Whether to propose these leases now. The longest due comes first.
    pub(super) fn proposes(&mut self, due: &[DueLease], now_ms: u64) -> bool {
        let has_ended = self.awaited.as_ref().is_some_and(|awaited| !due.contains(awaited));
        if due.is_empty() || (now_ms < self.paused_until_ms && !has_ended) {
            return false;
        }
        self.pause(now_ms);
        self.awaited = due.first().filter(|_| due.len() < LEASES_MAX).copied();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::LeaseId;

    fn due(ids: std::ops::Range<i64>) -> Vec<DueLease> {
        ids.map(|id| DueLease { id: LeaseId(id), renewals: 0 }).collect()
    }

    #[test]
    fn lease_does_not_wait_because_another_has_just_ended() {
        let mut expiry = Expiry::default();
        assert!(!expiry.proposes(&[], 0));
        assert!(expiry.proposes(&due(1..2), 100));
        assert!(expiry.proposes(&due(2..3), 200));
    }

    #[test]
    fn unapplied_or_full_proposal_is_followed_by_a_pause() {
        let full = LEASES_MAX as i64;
        for (first, next) in [(due(1..2), due(1..3)), (due(0..full), due(full..full + 1))] {
            let mut expiry = Expiry::default();
            assert!(expiry.proposes(&first, 0));
            assert!(!expiry.proposes(&next, PAUSE_MS - 1));
            assert!(expiry.proposes(&next, PAUSE_MS));
        }
    }
}
