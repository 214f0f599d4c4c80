//! Pacing of the leader's lease expiry proposals.

use concur_kv::DueLease;

/// The maximum number of leases that one command expires.
pub(super) const LEASES_PER_COMMAND_MAX: usize = 1024;
/// How long the leader waits before it repeats a proposal, and after a full proposal so that mass expiry does not starve clients.
const PAUSE_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct ExpiryPacer {
    paused_until_ms: u64,
    /// The first lease of the last proposal, unless that proposal was full. The pause ends once this lease has expired.
    pending_lease: Option<DueLease>,
}

impl ExpiryPacer {
    pub(super) fn pause(&mut self, now_ms: u64) {
        *self = Self { paused_until_ms: now_ms + PAUSE_MS, pending_lease: None };
    }

    /// Returns whether to propose these leases now. `due_leases` starts with the most overdue lease.
    pub(super) fn should_propose(&mut self, due_leases: &[DueLease], now_ms: u64) -> bool {
        let is_applied = self.pending_lease.as_ref().is_some_and(|awaited_lease| !due_leases.contains(awaited_lease));
        if due_leases.is_empty() || (now_ms < self.paused_until_ms && !is_applied) {
            return false;
        }
        self.pause(now_ms);
        self.pending_lease = due_leases.first().filter(|_| due_leases.len() < LEASES_PER_COMMAND_MAX).copied();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::LeaseId;

    fn due_leases(ids: std::ops::Range<i64>) -> Vec<DueLease> {
        ids.map(|id| DueLease { id: LeaseId(id), renewals: 0 }).collect()
    }

    #[test]
    fn next_expiry_is_proposed_as_soon_as_previous_is_applied() {
        let mut pacer = ExpiryPacer::default();
        assert!(!pacer.should_propose(&[], 0));
        assert!(pacer.should_propose(&due_leases(1..2), 100));
        assert!(pacer.should_propose(&due_leases(2..3), 200));
    }

    #[test]
    fn unapplied_or_full_proposal_is_followed_by_a_pause() {
        let full_count = LEASES_PER_COMMAND_MAX as i64;
        for (first, next) in [(due_leases(1..2), due_leases(1..3)), (due_leases(0..full_count), due_leases(full_count..full_count + 1))] {
            let mut pacer = ExpiryPacer::default();
            assert!(pacer.should_propose(&first, 0));
            assert!(!pacer.should_propose(&next, PAUSE_MS - 1));
            assert!(pacer.should_propose(&next, PAUSE_MS));
        }
    }
}
