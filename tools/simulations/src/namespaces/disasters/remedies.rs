//! The operator of a run with disasters. It knows which nodes are away, and otherwise follows `concur recover` and `concur status`.

use crate::namespaces::directories::DirectoriesExt;
use crate::namespaces::disasters::losses::LossesExt;
use crate::namespaces::disasters::survey::SurveyExt;
use crate::namespaces::host::Backup;
use crate::namespaces::operator::NAMES;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{PRIMARY_NAME, World, directory_of};
use concur_base::GroupId;
use concur_directory::finding::Cause;
use concur_directory::recovery::{NamespaceAction, RecoveryStep, RecoverySurvey, plan_recovery};
use concur_directory::{
    AdminRequest, Command, DirectoryRequest, Lifecycle, NodeState, Placement, RequestInternals, RestoreRequest, Survival,
    plan_directory_recovery,
};
use concur_simulator::{Violation, group_id, group_index, node_index, node_name};
use easy_ext::ext;
use std::rc::Rc;

/// The name under which a backup is restored beside its namespace.
const COPY_NAME: &str = "copy";

#[ext(RemediesExt)]
pub(super) impl World<'_> {
    /// Applies the remedies, or gives an order that no disaster has called for.
    fn take_operator_turn(&mut self) -> Result<(), Violation> {
        let name = self.choose(&[PRIMARY_NAME, NAMES[0], NAMES[1]]).unwrap_or(PRIMARY_NAME);
        let is_pending = self.run.ledger.directory.succession(name).is_some();
        match self.rng.below(60) {
            _ if !self.run.unrestored_names.is_empty() => self.apply_remedies()?,
            0..20 if is_pending => self.send_request(AdminRequest::CancelNamespaceChange(name.into())),
            0 => self.restore(name, COPY_NAME)?,
            1 => self.restore(name, name)?,
            2..4 => self.send_order(DirectoryRequest::recover_namespace(name, None)),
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

    /// Takes one step of the present plan, so every plan is interrupted.
    fn apply_remedies(&mut self) -> Result<(), Violation> {
        let Some((survey, entry)) = self.survey() else { return Ok(()) };
        let mut plan = plan_recovery(&survey);
        let is_lost = |node: &usize| {
            let host = &self.run.hosts[*node];
            host.is_away || host.is_retired || host.hosting.is_none()
        };
        let lost_nodes = Vec::from_iter((0..self.nodes.len()).filter(is_lost).map(node_name).filter(|it| plan.silent_nodes.contains(it)));
        if !plan.confirm_lost(&lost_nodes) {
            self.coverage.extend(plan.refusal.is_some().then_some("recovery refused"));
            self.note(entry, |_| format!("has no confirmed plan: {:?} are silent, {:?}", plan.silent_nodes, plan.refusal));
            return Ok(());
        }

        if self.run.hosts[entry].directory_id() != self.run.ledger.directory_id() {
            self.select_directory(self.run.hosts[entry].directory_id());
        }
        if let Some(step) = plan.steps.first().filter(|step| step.is_for_directory()) {
            return self.take_step(step, &survey, entry);
        }

        if plan.steps.is_empty()
            && plan.silent_nodes.is_empty()
            && let Some(name) = (0..self.nodes.len()).find_map(|node| self.namespaces_with_finding(node, Cause::CopySealed).next())
        {
            self.send_order(DirectoryRequest::recover_namespace(name, None).ignore_quorum());
            return Ok(());
        }

        // Concurrent orders would conflict.
        self.tidy_up();
        let without_copy = plan.namespaces.iter().filter(|namespace| namespace.action == NamespaceAction::Restore);
        let names = Vec::from_iter(without_copy.map(|namespace| namespace.name.clone()).chain(self.unordered_restores()));
        let step = if self.rng.chance(700_000) { plan.steps.first().cloned() } else { self.choose(&plan.steps) };
        match (step, self.choose(&names)) {
            (Some(step), name) if name.is_none() || self.rng.chance(500_000) => self.take_step(&step, &survey, entry),
            (_, Some(name)) => self.restore_or_remove(name),
            (_, None) => Ok(()),
        }
    }

    fn take_step(&mut self, step: &RecoveryStep, survey: &RecoverySurvey, entry: usize) -> Result<(), Violation> {
        self.note(entry, |_| format!("takes the step: {step}"));
        match step {
            RecoveryStep::RecoverDirectory | RecoveryStep::SwitchDirectory { .. } => self.recover_directory(entry, step)?,
            RecoveryStep::ResumeDirectory => self.execute(entry, Command::ResumeAfterRecovery),
            RecoveryStep::RecoverNamespace { id, .. } => self.check_recovery_needed(*id)?,
            _ => {}
        }
        if let Some(request) = step.request(&survey.view, &survey.view) {
            self.send_order(request);
        }
        Ok(())
    }

    /// A plan may replace only a group that has really lost its quorum, or that an earlier order has stopped.
    fn check_recovery_needed(&self, group: GroupId) -> Result<(), Violation> {
        let is_sealed = self.run.hosts.iter().flat_map(|host| &host.hosting).any(|hosting| hosting.seals.contains_key(&group));
        if is_sealed || self.run.ledger.groups[&group].is_removed || self.has_lost_quorum(group) {
            return Ok(());
        }
        Err(Violation::new("recovery", format!("the plan recovers {}, whose voters can form a quorum", self.describe(group))))
    }

    /// Adds the nodes that have returned, and at the end erases what the disasters have left behind.
    fn tidy_up(&mut self) {
        let directory = &self.run.ledger.directory;
        let is_active = |name: &String| directory.nodes.get(name).is_some_and(|listed| listed.state == NodeState::Active);
        let missing_nodes = self.run.hosts.iter().filter(|host| !host.is_away && !is_active(&host.identity.name));
        let mut requests = Vec::from_iter(missing_nodes.map(|host| AdminRequest::AddNode(host.identity.clone())));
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
        requests.into_iter().for_each(|request| self.send_request(request));
    }

    /// The namespaces that a new cluster still has to take from the backups.
    fn unordered_restores(&mut self) -> Vec<String> {
        let directory = &self.run.ledger.directory;
        let is_restored = |name: &String| {
            directory.namespace(name).is_some_and(|(_, listed)| listed.lifecycle == Lifecycle::Ready && listed.configuration.history.0 > 0)
        };
        self.run.unrestored_names.retain(|name| !is_restored(name));
        let is_unordered = |name: &&String| {
            directory.succession(name).is_none() && directory.namespace(name).is_none_or(|(_, listed)| listed.configuration.history.0 == 0)
        };
        self.run.unrestored_names.iter().filter(is_unordered).cloned().collect()
    }

    fn restore_or_remove(&mut self, name: String) -> Result<(), Violation> {
        let listed = self.run.ledger.directory.namespace(&name).map(|(_, listed)| &listed.configuration);
        if self.run.backups.get(&name).is_some_and(|backup| listed.is_none_or(|listed| listed.kind == backup.configuration.kind)) {
            return self.restore(&name, &name);
        }
        self.send_request(AdminRequest::RemoveNamespace { name, force: true });
        Ok(())
    }

    /// Does what a node does for `RecoverDirectory`. Until the faults have ended, it may miss any follower.
    fn recover_directory(&mut self, entry: usize, step: &RecoveryStep) -> Result<(), Violation> {
        let reachable = (0..self.nodes.len()).filter(|&node| self.are_connected(entry, node));
        let reports = Vec::from_iter(reachable.map(|node| self.directory_report(node)));
        let Ok(plan) = plan_directory_recovery(&reports) else { return Ok(()) };
        let source = node_index(&plan.source);
        if plan.is_quorum_lost {
            if *step != RecoveryStep::RecoverDirectory {
                return Ok(());
            }
            self.start_successor_directory(source, &reports)?;
            self.select_directory(self.run.hosts[source].directory_id());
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
        Ok(())
    }

    fn send_order(&mut self, request: DirectoryRequest) {
        let (mut request, _) = request.into_parts(0);
        if let AdminRequest::RecoverNamespace { id, name, wall_ms, .. } = &mut request {
            (*id, *wall_ms) = (self.new_id(name), self.wall_ms(0));
        }
        self.send_request(request);
    }

    /// The id of a group that will take this name.
    fn new_id(&mut self, name: &str) -> GroupId {
        let index = self.add_group();
        let Some((present, _)) = self.run.ledger.directory.namespace(name) else { return group_id(index) };
        *self.run.successor_ids.entry(index).or_insert(present.successor(index as u64))
    }

    /// Saves a namespace's state from one of its replicas.
    fn back_up(&mut self, name: &str) -> Option<()> {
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
        if !matches!(request.spec.placement, Placement::Planned { survive: Survival::EitherRegion, .. }) {
            request.spec.placement = Placement::Planned { replicas, survive: Survival::Node };
        }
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
