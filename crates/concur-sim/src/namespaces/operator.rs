//! The operator sends requests to random nodes, which validate and execute them as a real node does. It does not wait for replies, so its
//! requests overlap with each other and with the moves that they cause.

use crate::namespaces::machine::WriteId;
use crate::namespaces::node::{DirectoryReader, JobKey, RunningJob, node_index};
use crate::namespaces::world::{PRIMARY_ID, World};
use concur_core::GroupId;
use concur_directory::{
    AdminRequest, Availability, Environment, NamespaceSpec, NamespaceUpdate, NodeState, Operation, Placement, Survival,
};

/// The names of the namespaces that come and go.
pub(super) const NAMES: [&str; 2] = ["a", "b"];
/// The operator drains and removes nodes only while more than this many are active.
const ACTIVE_NODES_MIN: usize = 3;

impl World {
    pub(super) fn send_request(&mut self, request: AdminRequest) {
        let Some(node) = self.choose_node(|node| node.directory().is_some()) else { return };
        let key = JobKey::Operator(self.next_id());
        self.start_job(node, key, RunningJob { reader: Some(DirectoryReader::Operator(request)), ..RunningJob::default() });
    }

    /// Validates a request against the directory that a node has just read, and gives the job its command.
    pub(super) fn prepare_request(&mut self, node: usize, request: AdminRequest, job: &mut RunningJob) {
        let Some(directory) = self.nodes[node].directory() else { return };
        let environment = Environment {
            find_strategy: self.parameters.find_strategy,
            availability: Availability { unreachable: self.nodes[node].view().unreachable, ..Availability::default() },
            cluster_id: 0,
            primary_group: PRIMARY_ID,
            initial_commands: vec![WriteId::INITIAL.payload()],
        };
        if let AdminRequest::RemoveNamespace { name, force: true } = &request
            && let Some((group, _)) = directory.namespace(name)
        {
            self.ledger.group_mut(group).is_removal_forced = true;
        }
        if let Ok(Some(command)) = directory.prepare(request, &environment) {
            job.duties = [[Operation::Execute(Box::new(command))].into()].into();
            job.fingerprint = Some(directory.fingerprint());
        }
    }

    /// A request that is likely to be valid now.
    pub(super) fn random_request(&mut self) -> Option<AdminRequest> {
        let directory = &self.ledger.directory;
        let nodes_in = |state| Vec::from_iter(directory.nodes.iter().filter(|(_, node)| node.state == state).map(|(name, _)| name.clone()));
        let (active_nodes, draining_nodes) = (nodes_in(NodeState::Active), nodes_in(NodeState::Draining));
        let namespaces: Vec<String> = directory.live_namespaces().map(|(_, namespace)| namespace.name.clone()).collect();
        let free_names: Vec<&str> = NAMES.into_iter().filter(|name| !namespaces.iter().any(|taken| taken == name)).collect();
        let new_node = self.nodes.iter().find(|node| !node.was_listed).map(|node| node.identity.clone());
        let has_spare_node = active_nodes.len() > ACTIVE_NODES_MIN;
        Some(match self.rng.below(20) {
            0..8 if !free_names.is_empty() && self.rng.chance(700_000) => {
                let name = self.choose(&free_names)?;
                let replicas = self.random_replica_count(active_nodes.len());
                self.creation(name, replicas)
            }
            0..3 => AdminRequest::RemoveNamespace { name: self.choose(&NAMES)?.into(), force: self.rng.chance(300_000) },
            3..5 => self.choose(&self.creations.clone())?,
            5..9 => {
                let replicas = self.random_replica_count(active_nodes.len());
                update(self.choose(&namespaces)?, |update| {
                    update.placement = Some(Placement::Planned { replicas, survive: Survival::Node })
                })
            }
            9..13 => {
                let (count, mut members) = (self.random_replica_count(active_nodes.len()) as usize, active_nodes);
                while members.len() > count {
                    members.remove(self.rng.below(members.len() as u64) as usize);
                }
                update(self.choose(&namespaces)?, |update| update.members = Some(members))
            }
            13..16 if has_spare_node => AdminRequest::DrainNode(self.choose(&active_nodes)?),
            16 if has_spare_node => AdminRequest::RemoveNode { name: self.choose(&active_nodes)?, force: true },
            17 if !draining_nodes.is_empty() => AdminRequest::RemoveNode { name: self.choose(&draining_nodes)?, force: false },
            18 if !draining_nodes.is_empty() => {
                let name = self.choose(&draining_nodes)?;
                AdminRequest::AddNode(self.nodes[node_index(&name)].identity.clone())
            }
            _ => AdminRequest::AddNode(new_node?),
        })
    }

    /// A request to create a namespace under a new id.
    pub(super) fn creation(&mut self, name: &str, replicas: u32) -> AdminRequest {
        let mut spec = NamespaceSpec::default();
        spec.placement = Placement::Planned { replicas, survive: Survival::Node };
        let (strategy, is_per_key) = (self.parameters.strategy.traits.name.into(), self.parameters.is_per_key);
        let request = AdminRequest::CreateNamespace {
            id: GroupId(self.next_id()),
            name: name.into(),
            strategy,
            is_per_key,
            spec,
            members: Vec::new(),
        };
        self.creations.push(request.clone());
        request
    }

    fn random_replica_count(&mut self, node_count: usize) -> u32 {
        self.choose(&[1, 2, 3, 3, 3, 3, 3, 4, 5]).unwrap_or(3).min(node_count as u32)
    }
}

/// A request to change a namespace.
pub(super) fn update(name: String, change: impl FnOnce(&mut NamespaceUpdate)) -> AdminRequest {
    let mut update = NamespaceUpdate::default();
    change(&mut update);
    AdminRequest::UpdateNamespace { name, update }
}
