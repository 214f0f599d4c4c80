//! The pacing and the reporting of the leader's lease expiry proposals.

use concur_base::Wire;
use concur_kv::{Command, DueLease, Kv, LeaseId, Reply};
use concur_node::handle::Answer;
use concur_node::requests::{Outcome, RequestLog, RequestRecord};
use concur_node::{LocalReplica, Urgency};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of leases that one command expires.
pub(super) const LEASES_PER_COMMAND_MAX: usize = 1024;
/// How long the leader waits before it repeats a proposal, and after a full proposal so that mass expiry does not starve clients.
const PAUSE_MS: u64 = 500;
/// The tag of a reported proposal. The other tags are quotas.
pub(super) const EXPIRY_TAG: u64 = u64::MAX - 1;
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Reports the expiries that this member proposes. Only the reply tells which leases they have ended, and by then the keys are gone.
#[derive(Debug, Default)]
pub(super) struct ExpiryReporter {
    records: BTreeMap<LeaseId, RequestRecord>,
    unanswered_count: usize,
}

impl ExpiryReporter {
    pub(super) fn propose(&mut self, leases: Vec<DueLease>, local: &mut LocalReplica<Kv>) {
        let command = Command::LeaseExpire { leases: leases.clone() }.by_node().to_bytes();
        if !local.request_log.has_subscribers() || local.refuses_clients() {
            return local.propose_urgently(command);
        }

        for DueLease { id, .. } in leases {
            let mut record = RequestRecord::expiry("lease_expiry", id.0.cast_unsigned());
            let mut keys = local.replica().machine().lease_keys(id);
            keys.by_ref().take(RequestRecord::OPERATIONS_MAX).for_each(|key| record.add_operation("delete", key, b""));
            record.omitted_operation_count = keys.size_hint().0;
            self.records.insert(id, record);
        }
        self.unanswered_count += 1;
        local.submit_for_tasks(EXPIRY_TAG, command, Urgency::Critical, None, REPORT_TIMEOUT);
    }

    pub(super) fn handle_response(&mut self, response: &Answer, log: &RequestLog) {
        if let Ok(Ok(Reply::LeasesExpired { revision, ids })) = response.as_ref().map(|reply| Reply::from_bytes(&reply.body)) {
            let records = ids.iter().filter_map(|id| self.records.remove(id));
            records.for_each(|record| log.publish(RequestRecord { revision: revision.0.unsigned_abs(), ..record }));
        } else {
            let records = std::mem::take(&mut self.records).into_values();
            records.for_each(|record| log.publish(RequestRecord { outcome: Outcome::Unknown, ..record }));
        }

        self.unanswered_count = self.unanswered_count.saturating_sub(1);
        if self.unanswered_count == 0 {
            self.records.clear();
        }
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
