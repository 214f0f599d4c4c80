//! The interface between a [growth](super::growth) and a parent's leader, which reads a [`ParentOrder`] and reports a [`ParentProgress`].
//!
//! A report names the groups that it describes, and lapses when one of them is recovered or restored: an open child's successor may be
//! closed again.

use crate::DirectoryError::{self, Conflict};
use crate::{Command, Directory, Growth, GrowthStage, GrowthStep, KeyspaceStep, Lifecycle, Route};
use concur_base::{GroupId, wire_enum, wire_struct};

/// Smaller changes of a percentage are not reported, because every command rewrites the directory's state.
const PERCENT_STEP: u32 = 5;
const OBSTACLE_CHARS_MAX: usize = 400;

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
    parent: GroupId,
    children: Vec<GroupId>,
    progress: ParentProgress,
}

/// What a growth asks of one parent.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParentOrder {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The parent's group.
    pub parent: GroupId,
    /// The parent's index in its route.
    pub index: u32,
    /// Whether it must copy, stop copying, or seal itself and open its children.
    pub stage: GrowthStage,
    /// The new route.
    pub route: Route,
    /// Its children, by rising index. A child that a recovered directory does not list yet is missing.
    pub children: Vec<ChildShard>,
    /// The progress that the directory has.
    pub reported: ParentProgress,
}

/// A child of a parent.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChildShard {
    /// Its index in the new route.
    pub index: u32,
    /// Its namespace.
    pub name: String,
    /// Its group.
    pub id: GroupId,
    /// Whether a quorum of its members has started.
    pub has_started: bool,
}

impl ParentReport {
    /// A report for a model of the directory, which knows only the progress.
    pub(crate) fn without_groups(progress: ParentProgress) -> Self {
        Self { parent: GroupId(0), children: Vec::new(), progress }
    }
}

impl ParentOrder {
    /// The command that reports this progress; `None` if the directory has nearly the same. It needs feature level 9.
    pub fn report(&self, progress: ParentProgress) -> Option<Command> {
        let progress = ParentProgress {
            phase: progress.phase,
            copied_percent: progress.copied_percent.min(100) / PERCENT_STEP * PERCENT_STEP,
            obstacle: progress.obstacle.map(|obstacle| obstacle.chars().take(OBSTACLE_CHARS_MAX).collect()),
        };
        if progress == self.reported {
            return None;
        }

        let report = ParentReport { parent: self.parent, children: self.children.iter().map(|child| child.id).collect(), progress };
        let step = GrowthStep::Report { index: self.index, report };
        Some(Command::Keyspace(self.keyspace.clone(), KeyspaceStep::Growth { route_id: self.route.id, step }))
    }
}

impl Growth {
    /// The progress of the parent with this index.
    pub fn progress_of(&self, parent_index: u32) -> ParentProgress {
        self.reports.get(&parent_index).map(|report| report.progress.clone()).unwrap_or_default()
    }
}

impl Directory {
    /// What a growth asks of this group; `None` unless it is a live parent.
    pub fn parent_order(&self, id: GroupId) -> Option<ParentOrder> {
        let name = &self.namespaces.get(&id).filter(|namespace| namespace.is_live())?.name;
        let (route, index) = self.route_of(name)?;
        let growth = self.growth_of(name).filter(|growth| growth.parents.id == route.id)?;
        Some(ParentOrder {
            keyspace: growth.keyspace.clone(),
            parent: id,
            index,
            stage: growth.stage,
            route: growth.children.clone(),
            children: self.child_shards(growth, index),
            reported: growth.progress_of(index),
        })
    }

    fn child_shards(&self, growth: &Growth, parent_index: u32) -> Vec<ChildShard> {
        let listed_child = |(index, name): (u32, String)| {
            let (id, namespace) = self.namespace(&name).filter(|(_, namespace)| namespace.is_live())?;
            Some(ChildShard { index, name, id, has_started: namespace.lifecycle == Lifecycle::Ready })
        };
        growth.children_of(parent_index).filter_map(listed_child).collect()
    }

    pub(crate) fn record_growth_report(&mut self, mut growth: Growth, index: u32, report: ParentReport) -> Result<(), DirectoryError> {
        let phase = report.progress.phase;
        let is_sealed = matches!(phase, ParentPhase::Sealed | ParentPhase::Opened);
        // Reports may overtake each other, and these phases are final.
        let is_late = match growth.progress_of(index).phase {
            ParentPhase::Opened => phase != ParentPhase::Opened,
            ParentPhase::Dropped => !is_sealed,
            _ => false,
        };
        let is_unordered = phase == ParentPhase::Dropped && growth.stage != GrowthStage::Cancelling;
        if index >= growth.parents.shard_count || is_late || is_unordered || !self.is_report_current(&growth, index, &report) {
            return Err(Conflict);
        }

        if phase == ParentPhase::Refused && growth.stage == GrowthStage::Copying {
            let parent = growth.parents.shard_name(&growth.keyspace, index);
            let reason = format!("{parent} cannot begin: {}", report.progress.obstacle.unwrap_or_default());
            self.cancel_growth(growth, reason);
            return Ok(());
        }

        growth.reports.insert(index, report);
        self.put_growth(growth.clone());
        // A seal proves a switch that a recovered directory has forgotten.
        if is_sealed {
            self.switch_growth(growth);
        }
        Ok(())
    }

    /// Drops the reports about groups that are being replaced, or have been.
    pub(crate) fn drop_outdated_growth_reports(&mut self) {
        for mut growth in Vec::from_iter(self.growths().cloned()) {
            let mut reports = std::mem::take(&mut growth.reports);
            reports.retain(|index, report| self.is_report_current(&growth, *index, report));
            self.put_growth(Growth { reports, ..growth });
        }
    }

    pub(crate) fn is_report_current(&self, growth: &Growth, index: u32, report: &ParentReport) -> bool {
        let is_current = |name: &str, id: &GroupId| {
            self.namespaces.get(id).is_some_and(|namespace| namespace.is_live() && namespace.name == name)
                && self.succession(name).is_none()
        };
        let has_parent = is_current(&growth.parents.shard_name(&growth.keyspace, index), &report.parent);
        let has_children = report.children.len() == growth.children_of(index).count()
            && growth.children_of(index).zip(&report.children).all(|((_, name), id)| is_current(&name, id));

        match report.progress.phase {
            // Open children stay open whatever becomes of their parent.
            ParentPhase::Opened => has_children,
            ParentPhase::CaughtUp => has_parent && has_children,
            _ => has_parent,
        }
    }
}

wire_struct!(ParentProgress { phase, copied_percent, obstacle });
wire_struct!(ParentReport { parent, children, progress });
wire_enum!(ParentPhase { 0 => Waiting, 1 => Refused, 2 => Copying, 3 => CaughtUp, 4 => Sealed, 5 => Opened, 6 => Dropped });
