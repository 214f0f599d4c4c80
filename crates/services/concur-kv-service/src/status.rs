//! The status of a store and its members, as frontends report it.

use concur_base::{Epoch, ReplicaId};
use concur_kv::AlarmKind;
use concur_node::handle::{GroupStatus, MemberStatus};

/// A member as etcd's clients see it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// The member's id.
    pub id: u64,
    /// The member's name; empty until its first start.
    pub name: String,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// The member's client URLs.
    pub client_urls: Vec<String>,
    /// Whether the member is a non-voter.
    pub is_observer: bool,
    /// The member's replica id in the group.
    pub replica_id: ReplicaId,
}

impl From<MemberStatus> for Member {
    fn from(status: MemberStatus) -> Self {
        let name = status.name().to_owned();
        let MemberStatus { member, node, client_urls, .. } = status;
        let peer_urls = urls_of(&member.peer);
        let client_urls = if client_urls.is_empty() { urls_of(&member.client) } else { client_urls };
        Self { id: node, name, peer_urls, client_urls, is_observer: !member.role.votes(), replica_id: member.id }
    }
}

/// Converts an address to a list of URLs, which is empty if the address is.
fn urls_of(address: &str) -> Vec<String> {
    if address.is_empty() { Vec::new() } else { vec![concur_tls::url(address)] }
}

/// The status of a node and one of its stores.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// The current epoch.
    pub epoch: Epoch,
    /// The current strategy.
    pub strategy: &'static str,
    /// The leader's member id, or 0.
    pub leader: u64,
    /// The leader's term.
    pub term: u64,
    /// The number of commands or batches committed in this epoch.
    pub committed_count: u64,
    /// The number of those that are applied.
    pub applied_count: u64,
    /// The number of uncommitted proposals.
    pub pending_count: u64,
    /// The total number of failed proposals.
    pub failed_count: u64,
    /// Whether this node is a non-voter.
    pub is_observer: bool,
    /// All members, sorted by replica id.
    pub members: Vec<Member>,
    /// The size of the storage on disk.
    pub storage_bytes: u64,
    /// The part of `storage_bytes` that is in use.
    pub storage_used_bytes: u64,
    /// Descriptions of current errors.
    pub errors: Vec<String>,
    /// Why this member must fail its probes, even if it serves reads.
    pub service_fault: Option<String>,
    /// The group's feature level.
    pub feature_level: u32,
    /// The base of the epoch's terms, which rises with every epoch.
    pub term_base: u64,
}

impl Status {
    /// The equivalent of etcd's Raft index. It never decreases and is the same on all members.
    pub fn applied_index(&self) -> u64 {
        const INDEXES_PER_EPOCH: u64 = 1_000_000_000_000;
        // Earlier releases also count undecided entries, so their index can exceed the number of applied ones. While the group may contain
        // such a release, the index starts halfway through the epoch's range. Raising the feature level begins the next epoch.
        let offset = if self.feature_level < concur_peers::IDENTITY_LEVEL { INDEXES_PER_EPOCH / 2 } else { 0 };
        // An epoch from the clock is too high to number a range.
        let is_from_clock = self.feature_level >= concur_peers::RESTORE_LEVEL && self.epoch.0 > u64::MAX / INDEXES_PER_EPOCH;
        let range_number = if is_from_clock { self.term_base } else { self.epoch.0 };
        range_number.saturating_mul(INDEXES_PER_EPOCH).saturating_add(offset).saturating_add(self.applied_count)
    }
}

impl From<GroupStatus> for Status {
    fn from(group: GroupStatus) -> Self {
        Self {
            service_fault: group.service_fault(),
            epoch: Epoch(group.epoch),
            strategy: group.strategy,
            leader: group.leader,
            term: group.term,
            committed_count: group.executed + group.behind,
            applied_count: group.executed,
            pending_count: group.pending,
            failed_count: group.failed,
            is_observer: !group.voters.contains(&group.node),
            members: group.members.into_iter().map(Member::from).collect(),
            storage_bytes: group.storage_bytes,
            storage_used_bytes: group.storage_used_bytes,
            errors: group.errors,
            feature_level: group.configuration.level,
            term_base: group.configuration.term_base,
        }
    }
}

/// An alarm's name, as operators see it.
pub fn alarm_name(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_stays_above_an_earlier_release_throughout_an_upgrade() {
        // A restarted Mencius member of an earlier release reports 1206 when 1052 entries are applied.
        let earlier_index = 1206;
        let mixed = Status { feature_level: 3, applied_count: 1156, ..Status::default() };
        let upgraded = Status { feature_level: 4, epoch: Epoch(1), ..Status::default() };
        assert!(earlier_index < mixed.applied_index() && mixed.applied_index() < upgraded.applied_index());
        assert_eq!(Status { feature_level: 4, applied_count: 7, ..Status::default() }.applied_index(), 7);

        let restored = Status { feature_level: 6, epoch: Epoch(1 << 35), term_base: 1009, applied_count: 7, ..Status::default() };
        assert_eq!(restored.applied_index(), 1_009_000_000_000_007);
    }
}
