//! The replicated state of a route's [growths](super::growth).

use crate::Route;
use concur_base::{GroupId, wire_enum, wire_struct};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the parents stay once all children have opened. Meanwhile they serve lagging watches and the later pages of a listing.
pub const PARENT_RETENTION: Duration = Duration::from_mins(10);

/// The growth of a route, from its order until one of its two routes is removed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Growth {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The old route.
    pub parents: Route,
    /// The new route. Its id identifies the growth.
    pub children: Route,
    /// Which of the two has the prefix.
    pub stage: GrowthStage,
    /// The last report of each parent, by its index.
    pub(crate) reports: BTreeMap<u32, ParentReport>,
    /// The children that have themselves reported that they are open. A parent that is lost can no longer say so.
    pub(crate) open_children: BTreeSet<GroupId>,
    /// Whether a child must erase keys at once or soon. Its parent still has them, so the parents do not stay for [`PARENT_RETENTION`].
    pub(crate) has_erasure: bool,
    /// Whether it was cancelled by a recovered directory, which may have forgotten its switch.
    pub(crate) is_switch_in_doubt: bool,
}

/// The stage of a growth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrowthStage {
    /// The parents are listed, and copy their keys to the children.
    Copying,
    /// The parents are listed, and must stop copying. The children are then removed.
    Cancelling,
    /// The children are listed. Each parent must seal itself, and open its children. This stage is final.
    Switched,
}

/// How far a parent has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ParentProgress {
    /// Its phase.
    pub phase: ParentPhase,
    /// The share of its keys that its children have, from 0 to 100.
    pub copied_percent: u32,
    /// Why it has made no progress for several seconds, or why it has refused to begin.
    pub obstacle: Option<String>,
}

/// The phase of a parent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ParentPhase {
    /// It has not begun, or has not reported yet.
    #[default]
    Waiting,
    /// Its store refuses to begin, which cancels the growth.
    Refused,
    /// It has begun, and copies its keys.
    Copying,
    /// Its children are closed and have nearly all its changes, and none of its transactions is overdue.
    CaughtUp,
    /// It is sealed, and one of its children is still closed.
    Sealed,
    /// All its children are open.
    Opened,
    /// It has stopped copying for a cancelled growth, and will not begin again.
    Dropped,
}

/// A parent's progress, with the groups in which its leader has seen that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentReport {
    pub(super) parent: GroupId,
    pub(super) children: Vec<GroupId>,
    pub(super) progress: ParentProgress,
}

/// What the directory keeps about the growths of one prefix, for as long as a route has that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GrowthRecord {
    /// The routes from which the listed one has grown, the oldest first. Each has at most half as many shards as the next.
    pub(crate) earlier_routes: Vec<Route>,
    pub(crate) growth: Option<Growth>,
    /// Why the latest growth was cancelled, if it was.
    pub(crate) cancellation: Option<String>,
}

impl Growth {
    pub(crate) fn new(keyspace: &str, parents: Route, children: Route) -> Self {
        Self {
            keyspace: keyspace.into(),
            parents,
            children,
            stage: GrowthStage::Copying,
            reports: BTreeMap::new(),
            open_children: BTreeSet::new(),
            has_erasure: false,
            is_switch_in_doubt: false,
        }
    }

    /// The route that clients do not find.
    pub fn hidden_route(&self) -> &Route {
        if self.stage == GrowthStage::Switched { &self.parents } else { &self.children }
    }

    /// The namespaces of the parents, and then those of the children.
    pub fn shard_names(&self) -> impl Iterator<Item = String> {
        self.parents.shard_names(&self.keyspace).chain(self.children.shard_names(&self.keyspace))
    }

    /// The index and the namespace of each child of the parent with this index.
    pub fn children_of(&self, parent_index: u32) -> impl Iterator<Item = (u32, String)> {
        let indexes = (parent_index..self.children.shard_count).step_by(self.parents.shard_count as usize);
        indexes.map(|index| (index, self.children.shard_name(&self.keyspace, index)))
    }

    /// Whether the children are listed, and their parents have reported that all are open.
    pub fn has_opened(&self) -> bool {
        self.stage == GrowthStage::Switched && self.is_every_parent_in(ParentPhase::Opened)
    }

    /// The progress of the parent with this index.
    pub fn progress_of(&self, parent_index: u32) -> ParentProgress {
        self.reports.get(&parent_index).map(|report| report.progress.clone()).unwrap_or_default()
    }

    pub(crate) fn is_every_parent_in(&self, phase: ParentPhase) -> bool {
        (0..self.parents.shard_count).all(|index| self.progress_of(index).phase == phase)
    }
}

impl ParentReport {
    /// A report that does not come from the parent.
    pub(crate) fn without_groups(progress: ParentProgress) -> Self {
        Self { parent: GroupId(0), children: Vec::new(), progress }
    }
}

wire_struct!(Growth { keyspace, parents, children, stage, reports, open_children, has_erasure, is_switch_in_doubt });
wire_struct!(GrowthRecord { earlier_routes, growth, cancellation });
wire_enum!(GrowthStage { 0 => Copying, 1 => Cancelling, 2 => Switched });
wire_struct!(ParentProgress { phase, copied_percent, obstacle });
wire_struct!(ParentReport { parent, children, progress });
wire_enum!(ParentPhase { 0 => Waiting, 1 => Refused, 2 => Copying, 3 => CaughtUp, 4 => Sealed, 5 => Opened, 6 => Dropped });
