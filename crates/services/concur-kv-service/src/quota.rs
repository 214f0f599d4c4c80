//! `QuotaProposer` determines when a member proposes a quota.
//!
//! Each member of a new store begins with its own node's quota, so a logged one must precede the first write. A leader logs its own at
//! once, and a member whose client is faster than that proposes one ahead of the client's command.

use concur_kv::Kv;
use concur_node::LocalReplica;

/// How long the leader waits before it proposes the same quota again.
pub(crate) const QUOTA_RETRY_MS: u64 = 5000;
/// What a follower proposes until the leader replaces it. Its store may only look new because it is behind, and a quota that is too low
/// would raise a lasting alarm. etcd's API reports the quota as a signed number.
pub(crate) const UNLIMITED_BYTES: u64 = i64::MAX as u64;

/// Whether this member's store may still lack a logged quota.
pub(crate) fn is_new_store(local: &LocalReplica<Kv>) -> bool {
    let (replica, kv) = (local.replica(), local.replica().machine());
    kv.non_renewal_count() == 0 && kv.used_bytes() == 0 && replica.settings().configuration.epoch.0 == 0
}

#[derive(Debug, Default)]
pub(crate) struct QuotaProposer {
    proposed_bytes: u64,
    retry_at_ms: u64,
    /// The last of this member's proposals that was applied.
    confirmed_bytes: u64,
    /// When the proposal that precedes the first commands expires.
    first_proposal_deadline_ms: u64,
}

impl QuotaProposer {
    /// Whether the leader should propose `quota_bytes` now, to a store that has the quota `current_bytes` on this member.
    pub(crate) fn should_propose(&mut self, quota_bytes: u64, current_bytes: u64, now_ms: u64) -> bool {
        let is_unconfirmed = self.confirmed_bytes != quota_bytes;
        let is_due = (current_bytes != quota_bytes || is_unconfirmed) && (quota_bytes != self.proposed_bytes || now_ms >= self.retry_at_ms);
        if is_due {
            (self.proposed_bytes, self.retry_at_ms) = (quota_bytes, now_ms + QUOTA_RETRY_MS);
        }
        is_due
    }

    /// The timeout of a proposal that must precede a command with this timeout; `None` if an earlier one outlasts the command.
    pub(crate) fn precede_command(&mut self, timeout_ms: u64, now_ms: u64) -> Option<u64> {
        let deadline_ms = now_ms.saturating_add(timeout_ms);
        (deadline_ms >= self.first_proposal_deadline_ms).then(|| {
            self.first_proposal_deadline_ms = deadline_ms.saturating_add(QUOTA_RETRY_MS);
            self.first_proposal_deadline_ms - now_ms
        })
    }

    pub(crate) fn record_applied(&mut self, quota_bytes: u64) {
        (self.confirmed_bytes, self.retry_at_ms) = (quota_bytes, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_confirmed_until_it_is_applied() {
        let (mut proposer, quota) = (QuotaProposer::default(), 1 << 30);
        let proposals = [0, 1, QUOTA_RETRY_MS].map(|now_ms| proposer.should_propose(quota, quota, now_ms));
        assert_eq!(proposals, [true, false, true]);

        proposer.record_applied(quota);
        assert!(!proposer.should_propose(quota, quota, QUOTA_RETRY_MS));
        assert!(proposer.should_propose(quota, quota / 2, QUOTA_RETRY_MS), "another member has changed it");
    }

    #[test]
    fn first_proposal_outlasts_the_commands_behind_it() {
        let mut proposer = QuotaProposer::default();
        let timeouts = [0, 1, QUOTA_RETRY_MS].map(|now_ms| proposer.precede_command(7, now_ms));
        assert_eq!(timeouts, [Some(QUOTA_RETRY_MS + 7), None, Some(QUOTA_RETRY_MS + 7)]);
    }
}
