//! [`GrowthView`] is a growth in a listing of the directory.

use crate::{ClusterView, Growth, GrowthStage, NamespaceState, ParentPhase, ParentProgress, Progress, RouteView};
use std::fmt;

/// The growth of a route, until its parents or its children are removed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GrowthView {
    /// Its stage, which says whether the route's shards are the parents or the children.
    pub stage: GrowthStage,
    /// The namespaces of the old shards, by index.
    pub parents: Vec<String>,
    /// The namespaces of the new shards, by index. A child's index modulo the number of parents is its parent's index.
    pub children: Vec<String>,
    /// The progress of each parent.
    pub progress: Vec<ParentProgress>,
}

impl GrowthView {
    pub(crate) fn of(growth: &Growth) -> Self {
        Self {
            stage: growth.stage,
            parents: growth.parents.shard_names(&growth.keyspace).collect(),
            children: growth.children.shard_names(&growth.keyspace).collect(),
            progress: (0..growth.parents.shard_count).map(|index| growth.progress_of(index)).collect(),
        }
    }

    /// The shards that the route does not list: the children before the switch, and the parents after it.
    pub fn hidden_shards(&self) -> &[String] {
        if self.stage == GrowthStage::Switched { &self.parents } else { &self.children }
    }

    /// Whether every child serves clients. The parents then only wait for their removal.
    pub fn has_opened(&self) -> bool {
        self.stage == GrowthStage::Switched && self.open_count() == self.children.len()
    }

    /// The share of the keys that the children have, from 0 to 100.
    pub fn copied_percent(&self) -> usize {
        let percent_of = |progress: &ParentProgress| match progress.phase {
            ParentPhase::CaughtUp | ParentPhase::Sealed | ParentPhase::Opened => 100,
            _ => progress.copied_percent as usize,
        };
        self.progress.iter().map(percent_of).sum::<usize>() / self.progress.len().max(1)
    }

    /// Whether the child with this index is known to serve clients.
    pub fn is_child_open(&self, index: usize) -> bool {
        let progress = index.checked_rem(self.parents.len()).and_then(|parent_index| self.progress.get(parent_index));
        progress.is_some_and(|progress| progress.phase == ParentPhase::Opened)
    }

    /// Why it cannot continue at present. A child that is merely starting is no obstacle.
    pub fn obstacle(&self, view: &ClusterView) -> Option<String> {
        if self.has_opened() {
            return None;
        }
        if let Some(outage) = view.directory_outage().filter(|_| self.stage != GrowthStage::Switched) {
            return Some(outage);
        }

        let is_finished = |progress: &ParentProgress| matches!(progress.phase, ParentPhase::Opened | ParentPhase::Dropped);
        let mut unfinished = self.parents.iter().zip(&self.progress).enumerate().filter(|(_, (_, progress))| !is_finished(progress));
        unfinished.find_map(|(index, (parent, progress))| {
            let children = self.children.iter().skip(index).step_by(self.parents.len());
            let mut needed_shards = std::iter::once(parent).chain(children.filter(|_| self.stage != GrowthStage::Cancelling));
            let reported = || progress.obstacle.as_ref().map(|obstacle| format!("{parent}: {obstacle}"));
            needed_shards.find_map(|shard| describe_absence(view, shard)).or_else(reported)
        })
    }

    /// Its progress, and its obstacle if it has one.
    pub fn describe(&self, view: &ClusterView) -> String {
        match self.obstacle(view) {
            Some(obstacle) => format!("{self}; {obstacle}"),
            None => self.to_string(),
        }
    }

    fn open_count(&self) -> usize {
        (0..self.children.len()).filter(|index| self.is_child_open(*index)).count()
    }
}

impl RouteView {
    /// The number of shards that it has, or is growing to.
    pub fn ordered_shard_count(&self) -> u32 {
        let copying = self.growth.as_ref().filter(|growth| growth.stage == GrowthStage::Copying);
        copying.map_or(self.shards.len(), |growth| growth.children.len()) as u32
    }
}

impl ClusterView {
    /// Whether this namespace is a new shard that its parent has not opened yet.
    pub fn is_closed_child(&self, namespace: &str) -> bool {
        let is_closed = |growth: &GrowthView| {
            growth.children.iter().position(|child| child == namespace).is_some_and(|index| !growth.is_child_open(index))
        };
        self.growths_around(namespace).any(is_closed)
    }

    /// Whether this namespace is an old shard that has stopped serving its keys.
    pub fn is_sealed_parent(&self, namespace: &str) -> bool {
        let mut parents = self.growths_around(namespace).flat_map(|growth| growth.parents.iter().zip(&growth.progress));
        parents.any(|(parent, progress)| parent == namespace && matches!(progress.phase, ParentPhase::Sealed | ParentPhase::Opened))
    }

    /// Whether this namespace is an old shard of a growth whose new shards are all open. No key then depends on it.
    pub fn is_superseded_parent(&self, namespace: &str) -> bool {
        self.growths_around(namespace).any(|growth| growth.has_opened() && growth.parents.iter().any(|parent| parent == namespace))
    }

    /// The growths in the keyspace of a shard.
    fn growths_around(&self, shard: &str) -> impl Iterator<Item = &GrowthView> {
        let keyspace = crate::keyspace_of_shard(shard).and_then(|name| self.keyspace(name));
        keyspace.into_iter().flat_map(|keyspace| &keyspace.routes).filter_map(|route| route.growth.as_ref())
    }
}

/// The progress of the growth that has this child.
pub(crate) fn growth_progress(view: &ClusterView, child: &str) -> Progress {
    let has_child = |shards: &Vec<String>| shards.iter().any(|shard| shard == child);
    for route in view.keyspaces.iter().flat_map(|keyspace| &keyspace.routes) {
        match route.growth.as_ref().filter(|growth| has_child(&growth.children) && !growth.has_opened()) {
            Some(growth) if growth.stage != GrowthStage::Cancelling => return Progress::Waiting(growth.describe(view)),
            _ if route.earlier_routes.iter().chain([&route.shards]).any(has_child) => return Progress::Done,
            _ => {}
        }
    }
    Progress::Failed("the growth was cancelled, or its route removed; `concur keyspace show` has the reason".into())
}

/// Why a shard cannot take part.
fn describe_absence(view: &ClusterView, shard: &str) -> Option<String> {
    if view.succession(shard).is_some() {
        return Some(format!("{shard} is being recovered"));
    }
    match view.namespace(shard).filter(|namespace| namespace.state != NamespaceState::Erasing) {
        Some(namespace) => namespace.outage.as_ref().map(|outage| outage.message.clone()),
        None => Some(format!("the directory does not list {shard}")),
    }
}

/// A phrase such as `growing from 4 to 16 shards: 35% copied`.
impl fmt::Display for GrowthView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let old_count = self.parents.len();
        let new_count = self.children.len();
        match self.stage {
            GrowthStage::Copying => write!(f, "growing from {old_count} to {new_count} shards: {}% copied", self.copied_percent()),
            GrowthStage::Cancelling => write!(f, "cancelling the growth from {old_count} to {new_count} shards"),
            GrowthStage::Switched if self.has_opened() => write!(f, "grown from {old_count} to {new_count} shards"),
            GrowthStage::Switched => write!(f, "growing from {old_count} to {new_count} shards: {} open", self.open_count()),
        }
    }
}
