//! The state of a run.

use crate::namespaces::apply_state::{ApplyRun, Order};
use crate::namespaces::host::{Backup, ForeignDisk, Host, JobKey, Waiter};
use crate::namespaces::ledger::Ledger;
use bytes::Bytes;
use concur_base::{GroupId, Strategy};
use concur_directory::{AdminRequest, Directory};
use concur_peers::Configuration;
use concur_replica::Replica;
use concur_simulator::kind::Ordering;
use concur_simulator::load::Cost;
use concur_simulator::{Cluster, InstrumentedMachine, ModeEvent, Node, Violation, group_id, group_index};
use easy_ext::ext;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The primary namespace, which founds the directory.
pub(super) const PRIMARY_ID: GroupId = GroupId(0);
pub(super) const PRIMARY_NAME: &str = "default";
/// The number of its first members.
pub(super) const FOUNDER_COUNT: usize = 3;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) type World<'a> = Cluster<'a, NamespaceRun>;

#[derive(Default)]
pub(super) struct NamespaceRun {
    pub(super) hosts: Vec<Host>,
    pub(super) ledger: Ledger,
    /// The time after which the planner replaces an unreachable node.
    pub(super) absence_timeout: Duration,
    /// The cost of steps, in a run that measures capacity. Such a run has only stores, and closed-loop clients.
    pub(super) cost: Option<Cost>,
    /// Whether the nodes are started with a list of each other.
    pub(super) has_node_list: bool,
    pub(super) lost_disk: Option<u64>,
    /// The operator's requests to create a namespace, which may be repeated at any time.
    pub(super) creations: Vec<AdminRequest>,
    pub(super) apply: ApplyRun,
    /// In a run with two regions, the jurisdiction of each label.
    pub(super) jurisdictions: BTreeMap<String, &'static str>,
    /// Whether the namespaces must survive either of two regions.
    pub(super) has_two_regions: bool,
    /// The remaining fields are for runs with disasters.
    pub(super) has_disasters: bool,
    pub(super) has_had_disaster: bool,
    pub(super) has_local_reads: bool,
    /// The groups of which a quorum has run after the order to seed their successor.
    pub(super) unsealed_groups: BTreeSet<GroupId>,
    /// The ids of the groups that replace others, by index.
    pub(super) successor_ids: BTreeMap<usize, GroupId>,
    pub(super) foreign_disks: Vec<ForeignDisk>,
    /// The latest backup of each name.
    pub(super) backups: BTreeMap<String, Rc<Backup>>,
    /// The namespaces that a new cluster has yet to restore.
    pub(super) unrestored_names: BTreeSet<String>,
}

/// A scheduled event. One with a `boot` is ignored if that process has ended.
pub(super) enum Event {
    /// A request has ended, with the reply's body if it succeeded.
    Reply { node: usize, boot: u64, waiter: Waiter, body: Option<Bytes> },
    /// The agent compares its node with the directory.
    Pass { node: usize },
    /// A job begins its next operation.
    Advance { node: usize, boot: u64, job: JobKey },
    /// A job has ended, and may be started again.
    EndJob { node: usize, boot: u64, job: JobKey },
    /// A machine with an empty disk tries to join.
    Join { node: usize },
    /// A machine that has left the cluster is switched off.
    Retire { node: usize },
    /// The operator sends a request.
    Request(Box<AdminRequest>),
    /// A step of the plan of an operator who applies a system reaches a node.
    Step { operator: usize, order: Box<Order> },
    /// A node loses power, unless the faults are healed.
    Crash { node: usize, boot: u64 },
}

impl ModeEvent for Event {
    fn node(&self) -> Option<usize> {
        match *self {
            Self::Reply { node, .. } | Self::Pass { node } | Self::Advance { node, .. } | Self::EndJob { node, .. } => Some(node),
            _ => None,
        }
    }
}

impl NamespaceRun {
    /// The feature level at which the primary namespace and the directory begin, at least. Nodes do not report theirs, so it never rises.
    pub(super) fn founding_level_min(&self) -> u32 {
        if self.has_disasters || self.has_node_list { concur_peers::FEATURE_LEVEL } else { 0 }
    }

    pub(super) fn id_of(&self, index: usize) -> GroupId {
        self.successor_ids.get(&index).copied().unwrap_or(group_id(index))
    }
}

#[ext(WorldExt)]
pub(super) impl World<'_> {
    fn replica(&self, node: usize, group: GroupId) -> Option<&Replica<InstrumentedMachine>> {
        self.nodes[node].replica(group_index(group))
    }

    /// The groups that a node runs, each with its replica's configuration.
    fn configurations(&self, node: usize) -> impl Iterator<Item = (GroupId, &Arc<Configuration>)> {
        let drivers = self.nodes[node].process.iter().flat_map(|process| process.running_drivers());
        drivers.map(|(group, driver)| (self.run.id_of(group), &driver.replica.settings().configuration))
    }

    fn incarnation(&self, node: usize) -> u64 {
        self.nodes[node].disk_boot.incarnation
    }

    fn has_regions(&self) -> bool {
        !self.run.hosts[0].identity.region.is_empty()
    }

    /// Whether the stores are ordered per key.
    fn is_per_key(&self) -> bool {
        self.schedule.ordering == Ordering::PerKey && self.schedule.strategy.traits.order == concur_base::Ordering::Partial
    }

    /// The strategy of a group that has never switched.
    fn strategy_of(&self, group: GroupId) -> Strategy {
        if self.run.ledger.is_directory(group) {
            self.schedule.strategy_named(concur_peers::FIRST_STRATEGIES[0])
        } else {
            self.schedule.strategy
        }
    }

    /// A group's name and id, for messages.
    fn describe(&self, group: GroupId) -> String {
        format!("{}#{}", self.run.ledger.groups.get(&group).map_or("", |history| &history.name), group.0)
    }

    /// Says where a violation occurred.
    fn locate(&self, node: usize, group: GroupId, violation: Violation) -> Violation {
        Violation::new(violation.kind, format!("{} on n{node}: {}", self.describe(group), violation.message))
    }
}

/// A node's copy of the directory, if it has one.
pub(super) fn directory_of(node: &Node) -> Option<&Directory> {
    let replicas = node.process.as_ref()?.running_drivers().map(|(_, driver)| &driver.replica);
    replicas.filter(|replica| replica.has_state()).find_map(|replica| replica.machine().inner().downcast_ref())
}
