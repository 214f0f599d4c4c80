//! The operator of a run with disasters. It knows which nodes are away, and repeats each remedy until it has worked.

use crate::checkers::ledger::Violation;
use crate::cluster::local_group::{group_id, group_index};
use crate::cluster::node::{node_index, node_name};
use crate::namespaces::host::Backup;
use crate::namespaces::operator::NAMES;
use crate::namespaces::world::{PRIMARY_NAME, World, directory_of};
use concur_core::GroupId;
use concur_directory::{AdminRequest, Command, Lifecycle, NodeState, Placement, RestoreRequest, Survival, plan_directory_recovery};
use std::rc::Rc;
use std::time::Duration;

/// The time after which the operator withdraws a recovery or a restore, and orders it again.
const SUCCESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// The name under which a backup is restored beside its namespace.
const COPY_NAME: &str = "copy";

impl World<'_> {
    /// Applies the remedies, or gives an order that no disaster has called for.
    pub(super) fn take_operator_turn(&mut self) -> Result<(), Violation> {
        let name = self.choose(&[PRIMARY_NAME, NAMES[0], NAMES[1]]).unwrap_or(PRIMARY_NAME);
        let is_pending = self.run.ledger.directory.succession(name).is_some();
        match self.rng.below(60) {
            _ if !self.run.unrestored_names.is_empty() => self.apply_remedies()?,
            0..20 if is_pending => self.send_request(AdminRequest::CancelNamespaceChange(name.into())),
            0 => self.restore(name, COPY_NAME)?,
            1 => self.restore(name, name)?,
            2..4 => self.recover(name, None, false),
            4..8 => _ = self.back_up(name),
            8..12 => self.send_request(AdminRequest::ReleaseFormerCopies(name.into())),
            12..15 => {
                let away = Vec::from_iter((0..self.nodes.len()).filter(|&node| self.run.hosts[node].is_away));
                if let Some(node) = self.choose(&away).filter(|&node| self.run.hosts[node].hosting.is_none()) {
                    self.send_request(AdminRequest::RemoveNode { name: node_name(node), force: true });
                }
            }
            15..20 => {
                // No client retries a creation across a recovery of the directory.
                self.run.creations.clear();
                if let Some(request) = self.random_request().filter(|request| !matches!(request, AdminRequest::RemoveNode { .. })) {
                    self.send_request(request);
                }
            }
            _ => self.apply_remedies()?,
        }
        Ok(())
    }

    /// Recovers the directory, and then adds the missing nodes and brings back the namespaces.
    pub(super) fn apply_remedies(&mut self) -> Result<(), Violation> {
        self.recover_directory()?;
        let directory = &self.run.ledger.directory;
        if directory.is_paused() {
            return Ok(());
        }
        let is_active = |name: &String| directory.nodes.get(name).is_some_and(|listed| listed.state == NodeState::Active);
        let missing_nodes = self.run.hosts.iter().filter(|host| !host.is_away && !is_active(&host.identity.name));
        let mut requests = Vec::from_iter(missing_nodes.map(|host| AdminRequest::AddNode(host.identity.clone())));
        for (&id, succession) in &directory.successions.pending {
            let is_late = self.now.since(*self.run.pending_since.entry(id).or_insert(self.now)) > SUCCESSION_TIMEOUT;
            requests.extend(is_late.then(|| AdminRequest::CancelNamespaceChange(succession.name.clone())));
        }
        if self.is_healed && self.run.hosts.iter().all(|host| !host.is_away) {
            let former = directory.successions.unreleased_ids.iter().map(|id| &directory.namespaces[id]);
            requests.extend(former.map(|former| AdminRequest::ReleaseFormerCopies(former.name.clone())));
            // A recovered directory may list another namespace under a running one's name, and adopts that once the name is free.
            for (group, record) in self.run.hosts.iter().flat_map(|host| &host.hosting).flat_map(|hosting| &hosting.groups) {
                let is_unknown = !directory.namespaces.contains_key(group) && !directory.removed_ids.contains(group);
                let is_name_taken = directory.namespace(&record.name).is_some_and(|(listed, _)| !listed.is_related_to(*group));
                requests.extend(
                    (is_unknown && is_name_taken).then(|| AdminRequest::RemoveNamespace { name: record.name.clone(), force: true }),
                );
            }
        }
        let is_restored = |name: &String| {
            directory.namespace(name).is_some_and(|(_, listed)| listed.lifecycle == Lifecycle::Ready && listed.configuration.history.0 > 0)
        };
        self.run.unrestored_names.retain(|name| !is_restored(name));
        let is_lost = |group| self.has_lost_quorum(group) || self.has_forgotten_order(group);
        let lost = directory.live_namespaces().filter(|(group, _)| is_lost(*group));
        let lost = lost.map(|(group, namespace)| (namespace.name.clone(), Some(group)));
        let is_unordered = |name: &&String| directory.namespace(name).is_none_or(|(_, listed)| listed.configuration.history.0 == 0);
        let unrestored = self.run.unrestored_names.iter().filter(is_unordered).map(|name| (name.clone(), None));
        let lost = Vec::from_iter(lost.chain(unrestored).filter(|(name, _)| directory.succession(name).is_none()));
        requests.into_iter().for_each(|request| self.send_request(request));
        // Concurrent orders would conflict.
        match self.choose(&lost) {
            Some((name, Some(group))) if !self.survivors(group).is_empty() || self.rng.chance(300_000) => {
                let ignores_quorum = self.is_healed && self.rng.chance(300_000);
                // If the directory has missed a move, the operator must name the survivor.
                let (listed, survivors) = (
                    &self.run.ledger.directory.namespaces[&group].configuration,
                    Vec::from_iter(self.survivors(group).into_iter().map(node_name)),
                );
                let is_unlisted =
                    self.run.ledger.has_recovered_directory() && survivors.iter().all(|node| listed.member_by_name(node).is_none());
                self.recover(&name, survivors.first().filter(|_| is_unlisted).cloned(), ignores_quorum);
            }
            Some((name, Some(group)))
                if self.run.backups.get(&name).is_none_or(|it| it.configuration.kind != self.run.ledger.groups[&group].kind) =>
            {
                self.send_request(AdminRequest::RemoveNamespace { name, force: true });
            }
            Some((name, _)) => self.restore(&name, &name)?,
            None => {}
        }
        Ok(())
    }

    /// Whether a recovered directory has missed or dropped an order to remove or replace a group. The operator must then give another.
    fn has_forgotten_order(&self, group: GroupId) -> bool {
        let ledger = &self.run.ledger;
        let hostings = self.run.hosts.iter().filter(|host| !host.is_away).flat_map(|host| &host.hosting);
        let mut orders = hostings.filter_map(|hosting| hosting.seals.get(&group)).flatten();
        ledger.has_recovered_directory()
            && (ledger.groups[&group].is_removed || orders.any(|order| !ledger.directory.removed_ids.contains(order)))
    }

    /// Runs `concur namespace recover @directory` at a random node. Until the faults have ended, it may miss any follower.
    fn recover_directory(&mut self) -> Result<(), Violation> {
        let is_lost = self.has_lost_quorum(self.run.ledger.directory_id());
        if !is_lost && !self.run.ledger.has_recovered_directory() {
            return Ok(());
        }
        let Some(entry) = self.choose_node(|world, node| !world.run.hosts[node].is_away) else { return Ok(()) };
        let reachable = (0..self.nodes.len()).filter(|&node| self.are_connected(entry, node));
        let reports = Vec::from_iter(reachable.map(|node| self.directory_report(node)));
        let Ok(plan) = plan_directory_recovery(&reports) else { return Ok(()) };
        let (source, history) = (node_index(&plan.source), self.run.ledger.directory.position().0);
        let is_outdated = reports.iter().any(|report| report.history() > Some(history));
        if is_lost || is_outdated {
            if plan.is_quorum_lost {
                self.start_successor_directory(source, &reports)?;
            }
            self.select_directory(self.run.hosts[source].directory_id());
        } else if plan.is_quorum_lost {
            return Ok(());
        }
        for node in plan.followers.iter().map(|name| node_index(name)) {
            if !self.run.ledger.directory.nodes.contains_key(&node_name(node)) {
                self.execute(source, Command::AddNode(self.run.hosts[node].identity.clone()));
            } else if self.directory_report(node).may_follow(&self.directory_report(source)) && (self.is_healed || self.rng.chance(700_000))
            {
                self.coverage.insert("directory followed on order");
                self.follow_peer(node, source)?;
            }
        }
        if self.run.ledger.directory.is_paused() && plan.followers.is_empty() && !plan.is_quorum_lost {
            self.execute(source, Command::ResumeAfterRecovery);
        }
        Ok(())
    }

    fn recover(&mut self, name: &str, source: Option<String>, ignores_quorum: bool) {
        let (id, wall_ms) = (self.new_id(name), self.wall_ms(0));
        self.send_request(AdminRequest::RecoverNamespace { id, name: name.into(), source, ignores_quorum, accepts_open: false, wall_ms });
    }

    /// The id of a group that will take this name.
    fn new_id(&mut self, name: &str) -> GroupId {
        let index = self.add_group();
        let Some((present, _)) = self.run.ledger.directory.namespace(name) else { return group_id(index) };
        *self.run.successor_ids.entry(index).or_insert(present.successor(index as u64))
    }

    /// Saves a namespace's state from one of its replicas.
    pub(super) fn back_up(&mut self, name: &str) -> Option<()> {
        let (group, namespace) = self.run.ledger.directory.namespace(name).filter(|(_, listed)| listed.lifecycle == Lifecycle::Ready)?;
        let (spec, is_per_key) = (namespace.spec.clone(), namespace.is_per_key);
        let node =
            self.choose_node(|world, node| world.replica(node, group).is_some_and(|replica| !replica.machine().chains().is_empty()))?;
        let (configuration, state) =
            (self.replica(node, group)?.settings().configuration.clone(), self.applied_state(group_index(group), node));
        self.run.backups.insert(name.into(), Rc::new(Backup { configuration, spec, is_per_key, state }));
        Some(())
    }

    /// Uploads a namespace's backup to a node that the directory offers, and orders its restore under `name`.
    fn restore(&mut self, saved_name: &str, name: &str) -> Result<(), Violation> {
        let (Some(backup), Some(entry)) = (self.run.backups.get(saved_name).cloned(), self.choose_entry_node()) else { return Ok(()) };
        let (id, replicas) = (self.new_id(name), self.rng.between(1, 3) as u32);
        let directory = directory_of(&self.nodes[entry]).expect("an entry node has a directory");
        let mut request = RestoreRequest {
            id,
            name: name.into(),
            replaces: self.run.ledger.directory.namespace(name).map(|(group, _)| group),
            configuration: (*backup.configuration).clone(),
            is_per_key: backup.is_per_key,
            spec: backup.spec.clone(),
            wall_ms: self.wall_ms(entry),
            ..RestoreRequest::default()
        };
        request.spec.placement = Placement::Planned { replicas, survive: Survival::Node };
        let regions = directory.allowed_regions(&directory.namespace(name).map_or(&backup.spec, |(_, present)| &present.spec).regions);
        let nodes = match directory.restore_nodes(&request, &self.environment(entry)) {
            Ok(nodes) => Vec::from_iter(nodes.iter().map(|name| node_index(name))),
            Err(error) => {
                self.note(entry, |_| format!("refuses to restore {name}: {error}"));
                return Ok(());
            }
        };
        let Some(node) = self.choose(&nodes).filter(|&node| self.are_connected(entry, node)) else { return Ok(()) };
        let (disk, host) = (self.incarnation(node), &mut self.run.hosts[node]);
        if regions.is_some_and(|regions| !regions.contains(&host.identity.region)) {
            return Err(Violation::new("sent outside", format!("the backup of {name} is sent to n{node} in {}", host.identity.region)));
        }
        host.uploads.insert((disk, id), backup);
        request.node = node_name(node);
        self.send_request(AdminRequest::RestoreNamespace(Box::new(request)));
        Ok(())
    }
}
