//! The interface between a [growth](super::growth) and a parent's leader, which reads a [`ParentOrder`] and reports a [`ParentProgress`].
//!
//! A report names the groups that it describes, and lapses when one of them is recovered or restored: an open child's successor may be
//! closed again.

use crate::DirectoryError::{self, Conflict};
use crate::{
    Command, Directory, Growth, GrowthStage, GrowthStep, KeyspaceStep, Lifecycle, ParentPhase, ParentProgress, ParentReport, Route,
};
use concur_base::GroupId;

/// Smaller changes of a percentage are not reported, because every command rewrites the directory's state.
const PERCENT_STEP: u32 = 5;
const OBSTACLE_CHARS_MAX: usize = 400;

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

    /// The command with which the leader of an open store tells a growth so; `None` unless it is a child that may still be closed.
    pub fn opening_report(&self, id: GroupId) -> Option<Command> {
        let (growth, parent_index) = self.growth_of_child(id)?;
        let is_known = growth.open_children.contains(&id) || growth.progress_of(parent_index).phase == ParentPhase::Opened;
        (!is_known).then(|| growth.command(GrowthStep::ReportOpening { child: id }))
    }

    /// The growth of a live child that is not being replaced, and the index of its parent.
    fn growth_of_child(&self, id: GroupId) -> Option<(&Growth, u32)> {
        let name = &self.namespaces.get(&id).filter(|namespace| namespace.is_live())?.name;
        let growth = self.growth_of(name).filter(|_| self.is_growth_child(name) && self.succession(name).is_none())?;
        Some((growth, self.route_of(name)?.1 % growth.parents.shard_count))
    }

    /// Once all children of a parent have reported, that counts as the parent's own report.
    pub(crate) fn record_opening(&mut self, mut growth: Growth, child: GroupId) -> Result<(), DirectoryError> {
        let (_, index) = self.growth_of_child(child).filter(|(own, _)| own.children.id == growth.children.id).ok_or(Conflict)?;
        growth.open_children.insert(child);

        let children = Vec::from_iter(self.child_shards(&growth, index).into_iter().map(|child| child.id));
        if children.len() == growth.children_of(index).count() && children.iter().all(|id| growth.open_children.contains(id)) {
            let progress = ParentProgress { phase: ParentPhase::Opened, copied_percent: 100, obstacle: None };
            growth.reports.insert(index, ParentReport { children, ..ParentReport::without_groups(progress) });
        }
        self.put_growth(growth.clone());
        self.switch_growth(growth);
        Ok(())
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
            growth.open_children.retain(|id| self.growth_of_child(*id).is_some());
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
