//! `GroupObserver` reports the changes of a member's role, leader and members.

use concur_core::MemberState;
use concur_peers::Configuration;
use std::sync::Arc;
use tokio::sync::watch;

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
    /// The members, the strategy and the epoch.
    pub configuration: Arc<Configuration>,
}

/// A stream of [`GroupView`]s. A slow reader skips to the latest view, so it never delays the member.
#[derive(Debug, Clone)]
pub struct GroupObserver(watch::Receiver<GroupView>);

impl GroupObserver {
    pub(crate) fn new(mut views: watch::Receiver<GroupView>) -> Self {
        views.mark_changed();
        Self(views)
    }

    /// Returns the current view at the first call, and then waits for a change. Returns `None` once the group has stopped on this
    /// member. Cancelling a call loses no view.
    pub async fn next(&mut self) -> Option<GroupView> {
        self.0.changed().await.ok()?;
        // The last view of a stopped member could still say that it leads.
        self.0.has_changed().ok()?;
        Some(self.0.borrow_and_update().clone())
    }
}
