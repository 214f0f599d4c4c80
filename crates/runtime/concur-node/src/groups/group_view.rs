//! `GroupView` is a member's role, leader and members, which its group publishes whenever they change.

use concur_base::MemberState;
use concur_peers::Configuration;
use std::sync::Arc;

/// One member's view of its group. It may be outdated: two members can both report that they lead, so use a lock for exclusive work.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupView {
    /// Whether this member votes, observes, joins or was removed.
    pub state: MemberState,
    /// The leader's name, if this member votes and knows it. Under a leaderless strategy, one voter acts as the leader.
    pub leader: Option<String>,
    /// Whether this member is the [`leader`](Self::leader).
    pub is_leader: bool,
    /// Whether the voters that this member reaches form a quorum.
    pub has_quorum: bool,
    /// Whether this member's state differs from the majority's. It then rejects every request until it is rebuilt.
    pub is_diverged: bool,
    /// The members, the strategy and the epoch.
    pub configuration: Arc<Configuration>,
}
