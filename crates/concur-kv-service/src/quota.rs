//! `QuotaProposer` determines when a leader proposes its quota.

use concur_peers::{COMMON_QUOTA_LEVEL, Configuration};

/// How long the leader waits before it proposes the same quota again.
pub(crate) const QUOTA_RETRY_MS: u64 = 5000;

#[derive(Debug, Default)]
pub(crate) struct QuotaProposer {
    proposed_bytes: u64,
    retry_at_ms: u64,
    /// The last of this member's proposals that was applied.
    confirmed_bytes: u64,
}

impl QuotaProposer {
    /// Whether to propose `quota_bytes` now, to a store that has the quota `current_bytes` on this member.
    ///
    /// In a group that was founded below [`COMMON_QUOTA_LEVEL`], each member began with its own node's quota. A leader therefore logs
    /// its quota once even if its store has it, unless the group is known to be younger.
    pub(crate) fn should_propose(&mut self, quota_bytes: u64, current_bytes: u64, configuration: &Configuration, now_ms: u64) -> bool {
        let has_common_quota = configuration.epoch.0 == 0 && configuration.level >= COMMON_QUOTA_LEVEL;
        let is_unconfirmed = !has_common_quota && self.confirmed_bytes != quota_bytes;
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
    fn quota_of_an_older_group_is_confirmed_until_it_is_applied() {
        let configuration = |epoch, level| Configuration { epoch: concur_core::Epoch(epoch), level, ..Configuration::default() };
        let quota = 1 << 30;
        assert!(!QuotaProposer::default().should_propose(quota, quota, &configuration(0, COMMON_QUOTA_LEVEL), 0));

        for older in [configuration(0, COMMON_QUOTA_LEVEL - 1), configuration(1, COMMON_QUOTA_LEVEL)] {
            let mut proposer = QuotaProposer::default();
            let proposals = [0, 1, QUOTA_RETRY_MS].map(|now_ms| proposer.should_propose(quota, quota, &older, now_ms));
            assert_eq!(proposals, [true, false, true]);
            proposer.record_applied(quota);
            assert!(!proposer.should_propose(quota, quota, &older, 3 * QUOTA_RETRY_MS));
            assert!(proposer.should_propose(quota, quota / 2, &older, 3 * QUOTA_RETRY_MS), "another leader has changed it");
        }
    }
}
