//! The sequence of placements that a restore tries for one namespace, and the report of a placement that was not kept.

use crate::{
    NamespaceSettings, NewNamespace, Placement, PlacementFallback, REPLICAS_PER_NAMESPACE_MAX, RegionRule, RestoreGap, RestoreGapKind,
    Survival,
};
use std::fmt::Display;

/// Where a namespace was when its cluster was saved.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SavedPlacement {
    /// How its voters were chosen.
    pub placement: Placement,
    /// The regions in which it could be.
    pub regions: RegionRule,
    /// The names of its voters.
    pub voters: Vec<String>,
}

impl SavedPlacement {
    /// The placement that replaces it if that does not fit: as many of its voters as this many nodes can hold.
    pub fn fallback(&self, node_count: usize) -> Placement {
        let voter_count = match self.placement {
            Placement::Planned { replicas, .. } => replicas as usize,
            _ => self.voters.len(),
        };
        Placement::Planned { replicas: voter_count.min(node_count).max(1) as u32, survive: Survival::Node }
    }

    /// The gap of a namespace that has another placement. Any nodes can stand in for pinned voters.
    pub fn gap(&self, namespace: &str, message: &str) -> RestoreGap {
        let wanted = if self.placement == Placement::Pinned { self.fallback(REPLICAS_PER_NAMESPACE_MAX) } else { self.placement.clone() };
        RestoreGap::new(namespace, RestoreGapKind::Placement(wanted), message)
    }
}

/// Proposes placements for one namespace until a directory accepts one.
#[derive(Debug)]
pub struct PlacementPlanner {
    saved: SavedPlacement,
    fallback: PlacementFallback,
    allowed_node_count: usize,
    stage: Stage,
}

/// The later stages remember why the saved placement was refused.
#[derive(Debug)]
enum Stage {
    Saved,
    Reduced { refusal: String },
    Pinned { refusal: String },
}

/// The report of a saved placement that was not kept.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementGap {
    /// The whole message for the operator.
    pub warning: String,
    /// The record for the directory.
    pub gap: RestoreGap,
}

impl PlacementPlanner {
    /// A planner for a cluster with this many nodes in the namespace's regions.
    pub fn new(saved: SavedPlacement, fallback: PlacementFallback, allowed_node_count: usize) -> Self {
        Self { saved, fallback, allowed_node_count, stage: Stage::Saved }
    }

    /// Gives `namespace` the placement to try next.
    pub fn propose(&self, namespace: NewNamespace) -> NewNamespace {
        let placement = self.placement();
        let members = match self.stage {
            Stage::Saved if placement == Placement::Pinned => self.saved.voters.clone(),
            _ => Vec::new(),
        };
        NewNamespace { placement, members, ..namespace }
    }

    /// Records that a directory has refused the proposal, and returns whether there is another. If not, a new cluster pins the namespace
    /// to the members in its regions, and a running cluster does not restore it.
    #[must_use]
    pub fn fall_back(&mut self, refusal: &dyn Display) -> bool {
        self.stage = match (&self.stage, self.fallback) {
            (Stage::Saved, PlacementFallback::Planned) => Stage::Reduced { refusal: refusal.to_string() },
            (Stage::Saved, PlacementFallback::Pinned) => Stage::Pinned { refusal: refusal.to_string() },
            (Stage::Reduced { refusal } | Stage::Pinned { refusal }, _) => Stage::Pinned { refusal: refusal.clone() },
        };
        matches!(self.stage, Stage::Reduced { .. })
    }

    /// The placement that the namespace gets if there is no further refusal.
    pub fn placement(&self) -> Placement {
        match self.stage {
            Stage::Saved => self.saved.placement.clone(),
            Stage::Reduced { .. } => self.saved.fallback(self.allowed_node_count),
            Stage::Pinned { .. } => Placement::Pinned,
        }
    }

    /// The report for the namespace `name`; `None` if it keeps its saved placement.
    pub fn gap(&self, name: &str) -> Option<PlacementGap> {
        let warning = match (&self.stage, &self.saved.placement) {
            (Stage::Saved, _) => return None,
            (Stage::Reduced { refusal }, _) => format!("{name} gets {} in place of its saved placement: {refusal}", self.placement()),
            (Stage::Pinned { .. }, Placement::Pinned) => {
                format!("{name} is pinned to other members: {} cannot all host it", self.saved.voters.join(", "))
            }
            (Stage::Pinned { refusal }, saved) => format!("{name} is pinned instead of having {saved}: {refusal}"),
        };
        Some(PlacementGap { gap: self.saved.gap(name, &warning), warning })
    }
}

/// Drops the preferred leaders that the cluster knows neither as a node nor as a region, and returns them.
pub fn drop_unknown_leaders(settings: &mut NamespaceSettings, is_known: impl Fn(&str) -> bool) -> Vec<String> {
    match &mut settings.lead {
        Some(leaders) => leaders.extract_if(.., |leader| !is_known(leader)).collect(),
        None => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pinned_to_three() -> SavedPlacement {
        SavedPlacement { placement: Placement::Pinned, regions: RegionRule::Anywhere, voters: ["a", "b", "c"].map(String::from).into() }
    }

    #[test]
    fn planned_fallback_drops_the_saved_voters_and_reports_the_first_refusal() {
        let mut planner = PlacementPlanner::new(pinned_to_three(), PlacementFallback::Planned, 2);
        assert_eq!(planner.propose(NewNamespace::new("orders")).members, ["a", "b", "c"]);
        assert_eq!(planner.gap("orders"), None);

        assert!(planner.fall_back(&"there is no node c"));
        let proposal = planner.propose(NewNamespace::new("orders"));
        assert_eq!(proposal.placement, Placement::Planned { replicas: 2, survive: Survival::Node });
        assert!(proposal.members.is_empty());
        assert_eq!(planner.gap("orders").unwrap().warning, "orders gets 2 replicas in place of its saved placement: there is no node c");

        assert!(!planner.fall_back(&"the nodes are full"));
        let report = planner.gap("orders").unwrap();
        assert_eq!(report.warning, "orders is pinned to other members: a, b, c cannot all host it");
        assert_eq!(report.gap.kind, RestoreGapKind::Placement(Placement::Planned { replicas: 3, survive: Survival::Node }));
    }
}
