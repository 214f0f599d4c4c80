//! The operator sends requests to random nodes, which validate and execute them as a real node does. It does not wait for replies, so its
//! requests overlap with each other and with the moves that they cause.

use crate::namespaces::agent::AgentExt;
use crate::namespaces::host::{DirectoryReader, JobKey, RunningJob};
use crate::namespaces::machine::WriteId;
use crate::namespaces::residency::{REGIONS, is_inside};
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{Event, PRIMARY_ID, World, directory_of};
use concur_base::GroupId;
use concur_directory::{
    AdminRequest, Availability, Command, Environment, NamespaceSpec, NamespaceUpdate, NodeState, Operation, Placement, RegionRule, Survival,
};
use concur_peers::{Change, Newcomer};
use concur_simulator::{group_id, node_index};
use easy_ext::ext;

/// The names of the namespaces that come and go.
pub(super) const NAMES: [&str; 2] = ["a", "b"];
/// The operator drains and removes nodes only while more than this many are active.
const ACTIVE_NODES_MIN: usize = 3;

#[ext(OperatorExt)]
pub(super) impl World<'_> {
    /// Sends a request. With a list of nodes, an empty node announces itself instead, unless the operator has removed it.
    fn send_request(&mut self, request: AdminRequest) {
        let Some(node) = self.choose_entry_node() else { return };
        let key = JobKey::Operator(self.next_id());
        let reader = match &request {
            AdminRequest::AddNode(Newcomer { name, .. }) | AdminRequest::RebuildNode(name)
                if self.run.has_node_list && self.run.hosts[node_index(name)].hosting.is_none() && !self.is_leaving(name) =>
            {
                DirectoryReader::Announcement(node_index(name))
            }
            _ => DirectoryReader::Operator(request),
        };
        self.start_job(node, key, RunningJob { reader: Some(reader), ..RunningJob::default() });
    }

    fn is_leaving(&self, name: &str) -> bool {
        self.run.ledger.directory.nodes.get(name).is_some_and(|listed| listed.state == NodeState::Leaving)
    }

    /// A random node that can take a request.
    fn choose_entry_node(&mut self) -> Option<usize> {
        self.choose_node(|world, node| !world.run.hosts[node].is_away && directory_of(&world.nodes[node]).is_some())
    }

    /// Executes a command in a node's directory, without a condition.
    fn execute(&mut self, node: usize, command: Command) {
        if self.nodes[node].process.is_none() {
            return;
        }
        let (key, duties) = (JobKey::Operator(self.next_id()), [[Operation::Execute(Box::new(command))].into()].into());
        self.start_job(node, key, RunningJob { duties, ..RunningJob::default() });
    }

    fn environment(&self, node: usize) -> Environment {
        Environment {
            has_stores: self.run.apply.is_enabled,
            find_strategy: self.schedule.strategies,
            availability: Availability { unreachable: self.view(node).unreachable, ..Availability::default() },
            cluster_id: 0,
            feature_level: concur_peers::FEATURE_LEVEL,
            primary_group: directory_of(&self.nodes[node])
                .and_then(|directory| directory.primary_namespace())
                .map_or(PRIMARY_ID, |(id, _)| id),
            initial_commands: vec![WriteId::INITIAL.command("")],
        }
    }

    /// Validates a request against the directory that a node has just read, and gives the job its command.
    fn prepare_request(&mut self, node: usize, request: AdminRequest, job: &mut RunningJob) {
        let Some(directory) = directory_of(&self.nodes[node]) else { return };
        let mut environment = self.environment(node);
        match &request {
            AdminRequest::RecoverNamespace { name, .. } => _ = self.run.ledger.succession_names.insert(name.clone()),
            AdminRequest::RestoreNamespace(restore) => {
                self.run.ledger.succession_names.insert(restore.name.clone());
                environment.initial_commands.clear();
            }
            _ => {}
        }
        if let AdminRequest::RemoveNamespace { name, force: true } = &request
            && let Some((group, _)) = directory.namespace(name)
        {
            self.run.ledger.group_mut(group).is_removal_forced = true;
        }
        match directory.prepare(request.clone(), &environment) {
            Ok(None) => {}
            Err(error) => self.note(node, |_| format!("refuses a request: {error}")),
            Ok(Some(command)) => {
                job.duties = [[Operation::Execute(Box::new(command))].into()].into();
                job.fingerprint = Some(directory.fingerprint());
                self.coverage.extend(matches!(request, AdminRequest::CancelNamespaceChange(_)).then_some("placement withdrawn"));
                self.maybe_withdraw(request);
            }
        }
    }

    /// In every third run, withdraws half of the orders while they are carried out. The other runs let all orders take their course.
    fn maybe_withdraw(&mut self, order: AdminRequest) {
        let withdrawal = match order {
            AdminRequest::DrainNode(name) | AdminRequest::RemoveNode { name, .. } => AdminRequest::CancelNodeChange(name),
            AdminRequest::UpdateNamespace { name, .. } => AdminRequest::CancelNamespaceChange(name),
            _ => return,
        };
        if self.schedule.seed % 3 == 2 && !self.is_healed && self.rng.chance(500_000) {
            let delay = self.random_millis(20, 800);
            self.schedule_after(delay, Event::Request(Box::new(withdrawal)));
        }
    }

    /// A request that is likely to be valid now.
    fn random_request(&mut self) -> Option<AdminRequest> {
        let directory = &self.run.ledger.directory;
        let nodes_in = |state| Vec::from_iter(directory.nodes.iter().filter(|(_, node)| node.state == state).map(|(name, _)| name.clone()));
        let (active_nodes, draining_nodes) = (nodes_in(NodeState::Active), nodes_in(NodeState::Draining));
        let namespaces: Vec<String> = directory.live_namespaces().map(|(_, namespace)| namespace.name.clone()).collect();
        let free_names: Vec<&str> = NAMES.into_iter().filter(|name| !namespaces.iter().any(|taken| taken == name)).collect();
        let new_node = self.run.hosts.iter().position(|node| !node.was_listed);
        let has_spare_node = active_nodes.len() > ACTIVE_NODES_MIN;
        if self.has_regions() && self.rng.chance(200_000) {
            let name = self.choose(&namespaces)?;
            let (rule, replicas) = self.random_rule(&active_nodes);
            return Some(update(name, |update| {
                (update.regions, update.placement) = (Some(rule), Some(Placement::Planned { replicas, survive: Survival::Node }))
            }));
        }
        Some(match self.rng.below(20) {
            0..8 if !free_names.is_empty() && self.rng.chance(700_000) => {
                let name = self.choose(&free_names)?;
                let (rule, replicas) = self.random_rule(&active_nodes);
                self.restricted_creation(name, replicas, rule)
            }
            0..3 => AdminRequest::RemoveNamespace { name: self.choose(&NAMES)?.into(), force: self.rng.chance(300_000) },
            3..5 => self.choose(&self.run.creations.clone())?,
            5..9 => {
                let replicas = self.random_replica_count(active_nodes.len());
                update(self.choose(&namespaces)?, |update| {
                    update.placement = Some(Placement::Planned { replicas, survive: Survival::Node })
                })
            }
            9..13 => {
                let (name, mut members) = (self.choose(&namespaces)?, active_nodes);
                let directory = &self.run.ledger.directory;
                members.retain(|node| {
                    directory.namespace(&name).is_some_and(|(_, namespace)| directory.allows_node(&namespace.spec.regions, node))
                });
                let count = self.random_replica_count(members.len()) as usize;
                while members.len() > count {
                    members.remove(self.rng.below(members.len() as u64) as usize);
                }
                if self.rng.chance(400_000) {
                    self.interrupt_move(&name, members.len());
                }
                update(name, |update| update.members = Some(members))
            }
            13..16 if has_spare_node => AdminRequest::DrainNode(self.choose(&active_nodes)?),
            16 if has_spare_node => AdminRequest::RemoveNode { name: self.choose(&active_nodes)?, force: true },
            17 if !draining_nodes.is_empty() => AdminRequest::RemoveNode { name: self.choose(&draining_nodes)?, force: false },
            18 if !draining_nodes.is_empty() => {
                let name = self.choose(&draining_nodes)?;
                AdminRequest::AddNode(self.run.hosts[node_index(&name)].identity.clone())
            }
            _ => self.addition(new_node?),
        })
    }

    /// Schedules a request that arrives while a move is under way: it restores the present voters, or changes the rule.
    fn interrupt_move(&mut self, name: &str, target_count: usize) {
        let voters = self.run.ledger.directory.namespace(name).map(|(_, namespace)| Vec::from_iter(namespace.voters()));
        let (delay, (rule, _)) = (self.random_millis(20, 150), self.random_rule(&[]));
        let request = update(name.into(), |update| match target_count {
            1 => (update.regions, update.placement) = (Some(rule), Some(Placement::Planned { replicas: 1, survive: Survival::Node })),
            _ => update.members = voters,
        });
        self.schedule_after(delay, Event::Request(Box::new(request)));
    }

    /// Sometimes adds a node that has just left: by a request, or by a change of the directory's members that an earlier leader began.
    fn maybe_add_again(&mut self, leaver: usize) -> Option<()> {
        let (newcomer, node) =
            (self.run.hosts[leaver].identity.clone(), self.choose_node(|world, _| !world.is_healed && !world.run.has_disasters)?);
        match self.rng.below(4) {
            0 => self.send_request(AdminRequest::AddNode(newcomer)),
            1 => self.request_change(node, self.run.hosts[node].directory_id(), Change::Add { newcomer, votes: false })?,
            _ => {}
        }
        Some(())
    }

    /// A request to add a node, sometimes under a wrong region.
    fn addition(&mut self, node: usize) -> AdminRequest {
        let mut newcomer = self.run.hosts[node].identity.clone();
        if !newcomer.region.is_empty() && self.rng.chance(300_000) {
            newcomer.region = self.choose(&REGIONS).map_or(newcomer.region, |(region, _)| region.into());
        }
        AdminRequest::AddNode(newcomer)
    }

    /// Tries to add a node outside a namespace's rule as `concur member add` does, under its true region, a false one or none. Or removes a
    /// learner that was added like that.
    fn change_members_by_hand(&mut self) -> Option<()> {
        let replicas =
            (0..self.run.hosts.len()).flat_map(|node| self.configurations(node).map(move |(group, own)| (node, group, own.clone())));
        let restricted: Vec<_> = replicas.filter(|(.., configuration)| configuration.allowed_regions.is_some()).collect();
        let (node, group, configuration) = self.choose(&restricted)?;
        let is_candidate = |name: &String| {
            self.run.ledger.directory.nodes.get(name).is_some_and(|listed| listed.has_disk() && listed.state == NodeState::Active)
        };
        let identities = self.run.hosts.iter().map(|machine| machine.identity.clone());
        let outsiders: Vec<_> =
            identities.filter(|identity| is_candidate(&identity.name) && !is_inside(&configuration, &identity.region)).collect();
        let outsider = self.choose(&outsiders)?;
        let change = match configuration.member_by_name(&outsider.name) {
            Some(member) if member.role.votes() || !self.run.ledger.groups[&group].intruders.contains(&member.name) => return None,
            Some(member) => Change::Remove { id: member.id },
            None => {
                let allowed_region = self.choose(configuration.allowed_regions.as_deref()?)?;
                let region = self.choose(&[allowed_region.clone(), allowed_region, outsider.region.clone(), String::new()])?;
                self.run.ledger.group_mut(group).intruders.insert(outsider.name.clone());
                Change::Add { newcomer: Newcomer { region, ..outsider }, votes: self.rng.chance(700_000) }
            }
        };
        self.request_change(node, group, change)
    }

    fn request_change(&mut self, node: usize, group: GroupId, change: Change) -> Option<()> {
        let (epoch, run) = (self.replica(node, group)?.settings().configuration.epoch, self.run.hosts[node].replicas[&group].run);
        let (key, duties) = (JobKey::Operator(self.next_id()), [[Operation::Change(group, epoch, change)].into()].into());
        self.start_job(node, key, RunningJob { duties, replica_run: Some(run), ..RunningJob::default() });
        Some(())
    }

    /// A rule, and a number of replicas for which it allows enough of these nodes.
    fn random_rule(&mut self, nodes: &[String]) -> (RegionRule, u32) {
        let jurisdiction = |name: &str| RegionRule::Jurisdiction(name.into());
        let rules = [RegionRule::Anywhere, jurisdiction("eu"), jurisdiction("us"), RegionRule::Regions(vec!["fra".into(), "nyc".into()])];
        let rule = self.choose(&rules).filter(|_| self.has_regions()).unwrap_or_default();
        let allowed_count = nodes.iter().filter(|name| self.run.ledger.directory.allows_node(&rule, name)).count();
        (rule, self.random_replica_count(allowed_count))
    }

    /// A request to create a namespace under a new id.
    fn creation(&mut self, name: &str, replicas: u32) -> AdminRequest {
        self.restricted_creation(name, replicas, RegionRule::Anywhere)
    }

    fn restricted_creation(&mut self, name: &str, replicas: u32, rule: RegionRule) -> AdminRequest {
        let mut spec = NamespaceSpec::default();
        spec.regions = rule;
        spec.placement = Placement::Planned { replicas, survive: Survival::Node };
        let kind = if self.run.cost.is_none() && self.rng.chance(300_000) { concur_tree::KIND.into() } else { String::new() };
        let (strategy, is_per_key) = (self.schedule.strategy.traits.name.into(), self.is_per_key() && kind.is_empty());
        let (id, name) = (group_id(self.add_group()), name.into());
        let request = AdminRequest::CreateNamespace { id, name, kind, strategy, is_per_key, spec, members: Vec::new() };
        self.run.creations.push(request.clone());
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
