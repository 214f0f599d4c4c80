//! `ServingGate` decides whether this node's groups may acknowledge writes and serve reads above `eventual`.
//!
//! A recovery continues without a quorum of the old members. If those return together, they still form that quorum, and their protocol
//! cannot tell that its decisions are void. The gate therefore collects what the node knows from outside its groups:
//!
//! | knowledge | source | closes |
//! | --- | --- | --- |
//! | the node was removed, or its disk is a stale copy | a handshake | all groups |
//! | the data directory is gone | `data_dir_watch` | all groups |
//! | the directory was recovered | a handshake, or `missed_recoveries` | all groups, until the node has the new directory |
//! | a namespace is recovered or restored | the newest known copy of the directory | its former group |
//! | a namespace was recovered offline | a peer's lineage, from `missed_recoveries` | its group |
//!
//! The knowledge is a lease, which a running node keeps renewing. After a start or a pause it has expired, and the groups hold their
//! requests until the node has asked its peers. A closed group keeps voting, so a namespace that was not replaced serves at other nodes.

use concur_base::{Epoch, GroupId, wire_struct};
use concur_directory::Directory;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::sync::watch;

pub(crate) const SUPERSEDED_MESSAGE: &str =
    "other nodes have recovered the directory, and this one still runs the old one; see `concur namespace recover @directory`";
pub(crate) const DISK_LOST_MESSAGE: &str =
    "the data directory was deleted, replaced or unmounted, so this node neither votes nor acknowledges";

/// A recovery waits longer than this for a silent node, so a shorter pause cannot hide one.
const LEASE_TIME: Duration = Duration::from_secs(3);
/// How long a superseded node holds requests before it refuses them. The survivors of a recovery usually switch within this time.
const SWITCH_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The gate of one node.
#[derive(Debug)]
pub(crate) struct ServingGate(watch::Sender<GateState>);

/// What a group does with a request that needs current data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Serve,
    Hold,
    Refuse,
}

/// The groups that one copy of the directory has replaced, or is replacing.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplacedGroups {
    position: (Epoch, u64),
    ids: BTreeSet<GroupId>,
}

wire_struct!(ReplacedGroups { position, ids });

/// One group's cached verdict. Checking it takes an atomic load and a comparison.
#[derive(Debug)]
pub(crate) struct GroupGate {
    id: GroupId,
    states: watch::Receiver<GateState>,
    verdict: Verdict,
    valid_until: Option<Instant>,
}

#[derive(Debug, Default)]
struct GateState {
    /// `None` if all peers are in this process.
    lease_end: Option<Instant>,
    is_rejected: bool,
    is_disk_lost: bool,
    /// The history of the node's own directory, if it has one.
    own_history: Option<Epoch>,
    replaced: ReplacedGroups,
    recovered_offline: BTreeSet<GroupId>,
    /// When the node last became superseded.
    superseded_at: Option<Instant>,
}

impl ServingGate {
    pub(crate) fn new(has_remote_peers: bool) -> Self {
        Self(watch::Sender::new(GateState { lease_end: has_remote_peers.then(Instant::now), ..GateState::default() }))
    }

    pub(crate) fn for_group(&self, id: GroupId) -> GroupGate {
        let states = self.0.subscribe();
        let (verdict, valid_until) = states.borrow().verdict(id, Instant::now());
        GroupGate { id, states, verdict, valid_until }
    }

    /// Whether the node knows of a successor of its directory, and has not loaded it.
    pub(crate) fn is_superseded(&self) -> bool {
        self.0.borrow().is_superseded()
    }

    pub(crate) fn is_disk_lost(&self) -> bool {
        self.0.borrow().is_disk_lost
    }

    /// Why the node serves no namespace at all.
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        let state = self.0.borrow();
        let rejection = state.is_rejected.then_some("this node was removed, or its peers reject its disk");
        state.is_disk_lost.then_some(DISK_LOST_MESSAGE).or(rejection).or(state.is_superseded().then_some(SUPERSEDED_MESSAGE))
    }

    /// Whether the node has just started or been paused, and must ask its peers.
    pub(crate) fn has_lease_expired(&self) -> bool {
        self.0.borrow().lease_end.is_some_and(|end| end <= Instant::now())
    }

    pub(crate) fn replaced_groups(&self) -> ReplacedGroups {
        self.0.borrow().replaced.clone()
    }

    /// Records that the node had missed nothing at this time.
    pub(crate) fn renew_lease(&self, informed_at: Instant) {
        self.update(|state| state.lease_end = Some(informed_at + LEASE_TIME));
    }

    pub(crate) fn record_rejection(&self) {
        self.update(|state| state.is_rejected = true);
    }

    pub(crate) fn record_disk_loss(&self) {
        self.update(|state| state.is_disk_lost = true);
    }

    pub(crate) fn record_own_copy(&self, directory: &Directory) {
        let successions = &directory.successions;
        let predecessors = successions.pending.values().filter_map(|succession| succession.predecessor);
        let ids = successions.replaced_ids.iter().copied().chain(predecessors).collect();
        let position = directory.position();

        self.update(|state| {
            state.own_history = Some(position.0);
            state.keep_newer(ReplacedGroups { position, ids });
        });
    }

    /// Records the histories of the directories that this node and its connected peers run.
    pub(crate) fn record_histories(&self, own: Option<Epoch>, newest_of_peers: Option<Epoch>) {
        self.update(|state| {
            state.own_history = state.own_history.or(own);
            state.keep_newer(ReplacedGroups { position: (newest_of_peers.unwrap_or_default(), 0), ids: BTreeSet::new() });
        });
    }

    pub(crate) fn record_replaced_groups(&self, replaced: ReplacedGroups) {
        self.update(|state| state.keep_newer(replaced));
    }

    pub(crate) fn record_offline_recovery(&self, groups: impl Iterator<Item = GroupId>) {
        self.update(|state| state.recovered_offline.extend(groups));
    }

    fn update(&self, change: impl FnOnce(&mut GateState)) {
        self.0.send_modify(|state| {
            let was_superseded = state.is_superseded();
            change(state);
            if state.is_superseded() && !was_superseded {
                state.superseded_at = Some(Instant::now());
                tracing::warn!("{SUPERSEDED_MESSAGE}");
            }
        });
    }
}

impl GroupGate {
    /// The verdict as of the last refresh.
    #[inline]
    pub(crate) fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// Returns whether the verdict has changed.
    #[inline]
    pub(crate) fn refresh(&mut self, now: Instant) -> bool {
        let previous = self.verdict;
        if self.valid_until.is_some_and(|end| end <= now) || self.states.has_changed().unwrap_or(false) {
            (self.verdict, self.valid_until) = self.states.borrow_and_update().verdict(self.id, now);
        }
        self.verdict != previous
    }
}

impl GateState {
    fn is_superseded(&self) -> bool {
        self.own_history.is_some_and(|own| own < self.replaced.position.0)
    }

    fn keep_newer(&mut self, replaced: ReplacedGroups) {
        if replaced.position > self.replaced.position {
            self.replaced = replaced;
        }
    }

    /// A group's verdict, and the time at which it changes by itself.
    fn verdict(&self, id: GroupId, now: Instant) -> (Verdict, Option<Instant>) {
        if self.is_rejected || self.is_disk_lost || self.replaced.ids.contains(&id) || self.recovered_offline.contains(&id) {
            return (Verdict::Refuse, None);
        }

        let (before_end, end, after_end) = match self.superseded_at.filter(|_| self.is_superseded()) {
            Some(since) => (Verdict::Hold, Some(since + SWITCH_GRACE_PERIOD), Verdict::Refuse),
            None => (Verdict::Serve, self.lease_end, Verdict::Hold),
        };
        if end.is_some_and(|end| end <= now) { (after_end, None) } else { (before_end, end) }
    }
}
