//! `QuotaProposer` determines when a leader proposes its quota.

/// How long the leader waits before it proposes the same quota again.
pub(crate) const QUOTA_RETRY_MS: u64 = 5000;
/// The size from which a leader logs its quota once, even if its own store has it. Every member's store starts with its own node's quota,
/// and a follower with a lower one would reject writes that the others apply.
const CONFIRMATION_BYTES: u64 = 256 << 10;

#[derive(Debug, Default)]
pub(crate) struct QuotaProposer {
    proposed_bytes: u64,
    retry_at_ms: u64,
    /// The last of this member's proposals that was applied.
    confirmed_bytes: u64,
}

impl QuotaProposer {
    /// Whether to propose `quota_bytes` now, to a store with this quota and this size.
    pub(crate) fn should_propose(&mut self, quota_bytes: u64, current_bytes: u64, used_bytes: u64, now_ms: u64) -> bool {
        let is_unconfirmed = self.confirmed_bytes != quota_bytes && used_bytes >= CONFIRMATION_BYTES.min(quota_bytes / 2);
        let is_due = (current_bytes != quota_bytes || is_unconfirmed) && (quota_bytes != self.proposed_bytes || now_ms >= self.retry_at_ms);
        if is_due {
            (self.proposed_bytes, self.retry_at_ms) = (quota_bytes, now_ms + QUOTA_RETRY_MS);
        }
        is_due
    }

    pub(crate) fn record_applied(&mut self, quota_bytes: u64) {
        self.confirmed_bytes = quota_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmation_is_retried_until_it_is_applied() {
        let (mut proposer, quota) = (QuotaProposer::default(), 1 << 30);
        assert!(!proposer.should_propose(quota, quota, 0, 0));
        let proposals = [0, 1, QUOTA_RETRY_MS].map(|now_ms| proposer.should_propose(quota, quota, CONFIRMATION_BYTES, now_ms));
        assert_eq!(proposals, [true, false, true]);
        proposer.record_applied(quota);
        assert!(!proposer.should_propose(quota, quota, CONFIRMATION_BYTES, 3 * QUOTA_RETRY_MS));
        assert!(proposer.should_propose(quota, quota / 2, 0, 3 * QUOTA_RETRY_MS), "another leader has changed it");
    }
}
