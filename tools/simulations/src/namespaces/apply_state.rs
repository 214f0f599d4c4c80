//! The state of a run with [applies](super::apply): its operators, and the bounds that their consents have set.

use crate::script::Turns;
use concur_base::{Epoch, GroupId, Time};
use concur_directory::apply::{ChangePlan, ClusterSpec, Consent, Rollout, Subject};
use concur_directory::{ClusterView, DirectoryRequest};
use concur_peers::Change;
use std::collections::{BTreeMap, BTreeSet};

/// The state that only runs with applies have.
#[derive(Default)]
pub(super) struct ApplyRun {
    pub(super) is_enabled: bool,
    /// Every operator so far. A delayed request may outlast its operator.
    pub(super) operators: Vec<Operator>,
    /// The start and the consents of the system that is being applied.
    pub(super) tolerance: ToleranceBounds,
    pub(super) residency: ResidencyBounds,
    /// When the faults began.
    pub(super) fault_start: Option<Time>,
    pub(super) turns: Turns,
    /// For each store, when a node last confirmed its transaction scope.
    pub(super) scope_reports: BTreeMap<GroupId, Time>,
}

/// One operator, who applies one system.
pub(super) struct Operator {
    pub(super) system: ClusterSpec,
    pub(super) consenting: Consenting,
    pub(super) has_rival: bool,
    /// The consents that it gave to its first plan.
    pub(super) granted: Vec<Consent>,
    pub(super) progress: Progress,
    /// The plan that it has approved last.
    pub(super) approved: ChangePlan,
    /// Whether one of its plans has been accepted.
    pub(super) has_started: bool,
    /// What it waits for, or why it has stopped.
    pub(super) status: String,
    pub(super) conflict_count: u32,
    pub(super) step_count: u32,
    /// The number of its last request for a listing, and the reply until it has read it.
    pub(super) listing_number: u64,
    pub(super) listing: Option<ClusterView>,
    pub(super) next_listing_at: Time,
}

/// Whether an operator gives every consent that its first plan needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consenting {
    Always,
    Mostly,
}

pub(super) enum Progress {
    Planning,
    Applying(Box<Rollout>),
    Done,
    /// The planner has refused the system.
    Invalid,
    /// It lacks a consent, or has given way to its rival.
    Stopped,
}

/// A step on its way to a node.
pub(super) enum Order {
    Directory(Box<DirectoryRequest>),
    Group { namespace: String, epoch: Epoch, change: Change },
}

impl Operator {
    pub(super) fn new(system: ClusterSpec, consenting: Consenting, start: Time) -> Self {
        Self {
            system,
            consenting,
            has_rival: false,
            granted: Vec::new(),
            progress: Progress::Planning,
            approved: ChangePlan::default(),
            has_started: false,
            status: "it has got no listing".into(),
            conflict_count: 0,
            step_count: 0,
            listing_number: 0,
            listing: None,
            next_listing_at: start,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        matches!(self.progress, Progress::Planning | Progress::Applying(_))
    }
}

/// The numbers of arbitrary nodes, zones and regions that may fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Failures {
    pub(super) nodes: usize,
    pub(super) zones: usize,
    pub(super) regions: usize,
}

#[derive(Default)]
pub(super) struct ToleranceBounds {
    /// The epoch of each namespace at the start. A namespace that is created later starts at its first epoch.
    pub(super) start_epochs: BTreeMap<GroupId, Epoch>,
    /// For each namespace or keyspace, the lowest tolerance of a plan that had the consent.
    pub(super) announced: BTreeMap<String, Failures>,
    /// The members whose rebuilds are excused.
    pub(super) rebuilt_members: BTreeMap<GroupId, BTreeSet<String>>,
    /// The epochs in which a namespace was given a substitute.
    pub(super) substitutions: BTreeMap<GroupId, BTreeSet<Epoch>>,
    /// Whether the primary namespace has had a demotion.
    pub(super) has_demotion: bool,
    /// The namespaces that have had any repair since the start.
    pub(super) repaired: BTreeSet<GroupId>,
}

impl Failures {
    pub(super) fn covers(self, other: Self) -> bool {
        self.nodes >= other.nodes && self.zones >= other.zones && self.regions >= other.regions
    }

    pub(super) fn weaker(self, other: Self) -> Self {
        Self { nodes: self.nodes.min(other.nodes), zones: self.zones.min(other.zones), regions: self.regions.min(other.regions) }
    }

    /// Fewer nodes, and fewer `sites`: both zones and regions.
    pub(super) fn less(self, nodes: usize, sites: usize) -> Self {
        Self {
            nodes: self.nodes.saturating_sub(nodes),
            zones: self.zones.saturating_sub(sites),
            regions: self.regions.saturating_sub(sites),
        }
    }
}

impl ToleranceBounds {
    /// Lowers the bounds to what an accepted plan has announced.
    pub(super) fn approve(&mut self, plan: &ChangePlan, granted: &[Consent]) {
        for change in &plan.changes {
            let (Subject::Namespace(name) | Subject::Route { keyspace: name, .. }) = &change.subject else { continue };
            let may_lower = granted.contains(&Consent::Tolerance(name.clone()));
            if let Some(lowest) = change.lowest_tolerance.filter(|_| may_lower) {
                let lowest = Failures { nodes: lowest.nodes, zones: lowest.zones, regions: lowest.regions };
                let announced = self.announced.entry(name.clone()).or_insert(lowest);
                *announced = announced.weaker(lowest);
            }
        }
    }

    pub(super) fn has_substitutes(&self) -> bool {
        !self.substitutions.is_empty()
    }
}

#[derive(Default)]
pub(super) struct ResidencyBounds {
    /// The regions that each namespace had at the start, or at its creation.
    pub(super) start_regions: BTreeMap<GroupId, BTreeSet<String>>,
    /// The consents of all operators since the start.
    pub(super) consents: Vec<Consent>,
}

impl ResidencyBounds {
    pub(super) fn approve(&mut self, granted: &[Consent]) {
        self.consents.extend_from_slice(granted);
    }
}
