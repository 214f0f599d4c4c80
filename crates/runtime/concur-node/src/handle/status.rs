//! The status of a group and its members, as one node sees it.

use concur_base::{Frontier, GroupId};
use concur_directory::finding::Finding;
use concur_peers::{Configuration, Member};
use concur_replica::{LocalReadCounts, MemberState};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A member of a group, as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    /// The member's entry in the configuration.
    pub member: Member,
    /// The member's id.
    pub node: u64,
    /// Whether the member is currently connected. Always true for this node.
    pub heard: bool,
    /// The epoch that the member reported.
    pub epoch: u64,
    /// The number of decisions by which the member lags behind this node, if it is in the same epoch.
    pub lag: Option<u64>,
    /// The member's client URLs, if it has advertised them.
    pub client_urls: Vec<String>,
    /// The name that the member was started with, if it was added by address only and has reported one.
    pub started_as: String,
    /// If the member is outside the namespace's allowed regions: a description of that, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region_fault: Option<String>,
    /// Whether the member gets no data because of its region.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

impl MemberStatus {
    /// The member's name. If the configuration has only its address, this is the name that it was started with.
    pub fn name(&self) -> &str {
        if self.started_as.is_empty() { &self.member.name } else { &self.started_as }
    }
}

/// A group's status, as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct GroupStatus {
    /// The current configuration.
    #[serde(serialize_with = "serialize_shared")]
    pub configuration: Arc<Configuration>,
    /// This node's state in the group.
    #[serde(skip)]
    pub state: MemberState,
    /// The name of `state`: "voter", "observer", "joining", "sealed" (the epoch has ended with a reconfiguration entry) or "removed".
    pub seat: &'static str,
    /// A description of this node's pending membership change, if any.
    pub change: Option<String>,
    /// If this node is the leader and another voter is preferred: a description of that voter and of what delays the transfer.
    pub lead_waits: Option<String>,
    /// Whether this node leads by an operator's choice, which overrides the preferred leaders.
    #[serde(skip)]
    pub is_chosen_leader: bool,
    /// Whether the group has paused its heartbeats, and needs neither an election nor a catch-up.
    #[serde(skip)]
    pub is_asleep: bool,
    /// The duration of the latest epoch change on this node, with the waits of local reads.
    pub passage: Option<Duration>,
    /// All members.
    pub members: Vec<MemberStatus>,
    /// The member whose feed this node follows, or 0.
    pub follows: u64,
    /// The group.
    pub group: GroupId,
    /// The namespace.
    pub namespace: String,
    /// The strategy.
    pub strategy: &'static str,
    /// This node's protocol role: "leader", "follower", "candidate" or "replica".
    pub role: &'static str,
    /// The epoch.
    pub epoch: u64,
    /// The id of the leader or acting leader, or 0 if none is known.
    pub leader: u64,
    /// The leader's term, or the protocol's equivalent.
    pub term: u64,
    /// The number of applied instances.
    pub executed: u64,
    /// The exact applied position.
    pub applied: Frontier,
    /// The number of applied instances that the engine has stored durably.
    pub stored: u64,
    /// The number of instances that are known but not yet applied.
    pub behind: u64,
    /// The number of pending commands.
    pub pending: u64,
    /// The store's revision; 0 if it has none.
    pub revision: u64,
    /// The ids of the voters.
    pub voters: Vec<u64>,
    /// Descriptions of current errors.
    pub errors: Vec<String>,
    /// This node's id.
    pub node: u64,
    /// The total number of proposals that failed on this node.
    pub failed: u64,
    /// The total number of messages that this node's replica has sent to other members.
    #[serde(skip)]
    pub sent_messages: u64,
    /// Their total size, without the transport's framing.
    #[serde(skip)]
    pub sent_bytes: u64,
    /// How long the oldest queued command has waited for a batch.
    #[serde(skip)]
    pub queue_delay: Duration,
    /// The bytes that this member may have in flight, while a saturated link or disk limits them.
    #[serde(skip)]
    pub congestion_window_bytes: Option<usize>,
    /// The total number of commands whose clients got a successful reply.
    #[serde(skip)]
    pub acknowledged_commands: u64,
    /// The total number of commands rejected under overload, by cause: `delay`, `deadline`, `queue_full` or `disk`.
    #[serde(skip)]
    pub rejected_commands: BTreeMap<&'static str, u64>,
    /// How this member has served strong reads while the namespace had local reads.
    #[doc(hidden)]
    #[serde(skip)]
    pub local_reads: LocalReadCounts,
    /// If this node's proposals have not been committed for several election timeouts: a description of that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_stall: Option<String>,
    /// The voters whose `disk`, `link` or `processor` is much slower than the others', by name.
    #[serde(skip)]
    pub slow_members: Vec<(String, &'static str)>,
    /// Descriptions of conditions that slow the group down without stopping it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The errors and warnings with their causes. Those of the whole node name no namespace.
    #[doc(hidden)]
    #[serde(skip)]
    pub findings: Vec<Finding>,
    /// How long the epoch and the leader have been the same.
    #[serde(skip)]
    pub unchanged_for: Duration,
    /// Whether the execution is `everywhere`.
    #[serde(skip)]
    pub executes_everywhere: bool,
    /// Whether the volume is `thrifty`.
    #[serde(skip)]
    pub is_thrifty: bool,
    /// Whether the state machine requires credentials.
    #[serde(skip)]
    pub is_auth_enabled: bool,
    /// Whether the state machine is of a kind that can require credentials.
    #[serde(skip)]
    pub can_have_users: bool,
    /// Whether the store has a user or a role other than `root`.
    #[doc(hidden)]
    #[serde(skip)]
    pub has_own_users: bool,
    /// Describes the password hash of the store's `root`, if it has one.
    #[doc(hidden)]
    #[serde(skip)]
    pub root_hash: Option<concur_directory::RootHash>,
    /// How much history the store has, if it records the times of its revisions.
    #[doc(hidden)]
    #[serde(skip)]
    pub history: Option<RetainedHistory>,
    /// The size of the storage on disk, or 0 if the group has no store.
    pub storage_bytes: u64,
    /// The part of [`GroupStatus::storage_bytes`] that is in use.
    pub storage_used_bytes: u64,
    /// The limit on [`GroupStatus::storage_used_bytes`], or 0 if there is none.
    #[serde(skip)]
    pub quota_bytes: u64,
    /// Whether the voters that this node reaches form a quorum.
    #[serde(skip)]
    pub has_quorum: bool,
    /// How often this voter has learned of a leader. A leaderless strategy has no changes.
    #[serde(skip)]
    pub leader_changes: u64,
    /// Whether this member's state differs from the majority's, so that it serves no clients.
    #[serde(skip)]
    pub is_diverged: bool,
    /// The total number of comparisons of the members' digests in which a majority agreed.
    #[serde(skip)]
    pub digest_comparisons: u64,
    /// The names of the active alarms, such as `NOSPACE`.
    pub alarms: Vec<&'static str>,
    /// The quantities that the state machine reports, such as `keys`. Each is exported as the metric `concur_NAME`.
    pub gauges: BTreeMap<&'static str, u64>,
}

/// How much history a store has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetainedHistory {
    /// How far back it can be read by time.
    pub retained_ms: u64,
    /// Its setting `history`; 0 if it has none.
    pub period_ms: u64,
    /// The number of versions that only the history has.
    pub old_versions: u64,
    /// Their part of the quota.
    pub old_bytes: u64,
    /// Whether it has less than its period because space was short.
    pub has_yielded: bool,
    /// Whether the setting overrides this node's automatic compaction.
    pub overrides_flag: bool,
}

impl GroupStatus {
    /// The gauge that is 1 while the state machine requires credentials.
    pub const AUTH_ENABLED_GAUGE: &str = "auth_enabled";

    /// Adds findings of this namespace, and their texts as warnings.
    #[doc(hidden)]
    pub fn add_warnings(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.warnings.push(finding.to_string());
            self.findings.push(finding.in_namespace(&self.namespace));
        }
    }

    /// Why this member must fail its probes, even if it serves reads.
    #[doc(hidden)]
    pub fn service_fault(&self) -> Option<String> {
        self.findings.iter().find(|finding| finding.cause.stops_service()).map(|finding| finding.message.clone())
    }

    /// Whether this node votes. A member that has lost its disk does not, although the configuration may list it.
    pub(crate) fn is_voter(&self) -> bool {
        matches!(self.state, MemberState::Voter | MemberState::ChangingEpoch) && self.voters.contains(&self.node)
    }
}

fn serialize_shared<S: Serializer>(configuration: &Arc<Configuration>, serializer: S) -> Result<S::Ok, S::Error> {
    configuration.as_ref().serialize(serializer)
}
