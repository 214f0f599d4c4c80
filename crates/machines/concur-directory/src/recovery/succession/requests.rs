//! Validates the orders to recover or restore a namespace, and to release its former copies.

use super::{RestoreRequest, SeedSource, Succession};
use crate::placement::extensions::NamespaceNeeds;
use crate::placement::planner::choose_voters;
use crate::{
    AdminRequest, Availability, Command, Directory, DirectoryError, Environment, HISTORY_MS_MAX, Holder, Lifecycle, Namespace,
    NamespaceSpec, NodeState, Placement, Survival,
};
use DirectoryError::{AlreadyExists, Conflict, Impossible, Invalid, NotReady};
use concur_base::{GroupId, Remedy};
use std::collections::{BTreeMap, BTreeSet};

/// The directory's feature level from which it has successions.
const SUCCESSION_LEVEL: u32 = 5;
/// The limit of a snapshot's epoch and term. The higher bits of an encoded term are flags.
const COUNTER_MAX: u64 = 1 << 56;

impl Directory {
    /// Validates a restore before its upload, and returns the nodes that may receive the file.
    ///
    /// # Errors
    ///
    /// A [`DirectoryError`] that names the cause and the remedy.
    pub fn restore_nodes(&self, request: &RestoreRequest, environment: &Environment) -> Result<BTreeSet<String>, DirectoryError> {
        let voters = self.plan_restore(request, environment)?.voters;
        let nodes: BTreeSet<String> = voters.into_iter().filter(|node| self.is_running(node, &environment.availability)).collect();
        Some(nodes).filter(|nodes| !nodes.is_empty()).ok_or_else(|| no_node_error(&request.name))
    }

    /// The reachable nodes that may have a copy of a namespace. A namespace that has not started has none.
    pub fn nodes_with_copy(&self, id: GroupId, availability: &Availability) -> BTreeSet<String> {
        let started = self.namespaces.get(&id).filter(|namespace| matches!(namespace.lifecycle, Lifecycle::Ready));
        started.into_iter().flat_map(|namespace| self.survivors(namespace, availability)).cloned().collect()
    }

    /// Whether a request recovers or restores the primary namespace, or withdraws that.
    pub fn replaces_primary(&self, request: &AdminRequest) -> bool {
        let name = match request {
            AdminRequest::RecoverNamespace { name, .. } => name,
            AdminRequest::RestoreNamespace(request) => &request.name,
            AdminRequest::CancelNamespaceChange(name)
            | AdminRequest::ChangeNamespace { name, change: crate::NamespaceChange::Cancel, .. }
                if self.succession(name).is_some() =>
            {
                name
            }
            _ => return false,
        };
        self.primary_namespace().is_some_and(|(_, primary)| primary.name == *name)
    }

    pub(crate) fn prepare_restore(&self, request: &RestoreRequest, environment: &Environment) -> Result<Option<Command>, DirectoryError> {
        if self.was_ordered(request.id, &request.name) {
            return Ok(None);
        }
        let succession = self.plan_restore(request, environment)?;
        self.check_members(std::slice::from_ref(&request.node), &succession.spec, &succession.voters)?;
        Ok(Some(self.begin_command(request.id, succession, environment)))
    }

    pub(crate) fn prepare_recovery(
        &self,
        (id, name): (GroupId, &str),
        node: Option<String>,
        ignores_quorum: bool,
        accepts_open: bool,
        wall_ms: u64,
        environment: &Environment,
    ) -> Result<Option<Command>, DirectoryError> {
        let is_same_order = |pending: &Succession| match pending.source {
            SeedSource::Copy { group, .. } => pending.source == SeedSource::Copy { group, node: node.clone(), accepts_open },
            SeedSource::Parent { .. } => node.is_none(),
            SeedSource::Upload { .. } => false,
        };
        if self.was_ordered(id, name) || self.succession(name).is_some_and(|(_, pending)| is_same_order(pending)) {
            return Ok(None);
        }
        let ((predecessor, namespace), availability) = (self.require_namespace(name)?, &environment.availability);
        self.check_succession(id, name, environment)?;
        if !ignores_quorum && self.quorum_loss(namespace, availability, environment.find_strategy).is_none() {
            return Err(NotReady(Remedy::IgnoreQuorum.with(format!(
                "a quorum of the voters of `{name}` is reachable, so it needs no recovery. If it still cannot serve, pass --ignore-quorum"
            ))));
        }
        // A successor may be lost before it has a second member.
        let mut groups = Vec::from_iter(self.former_groups(name).chain([(predecessor, namespace)]));
        groups.retain(|(_, group)| self.survivors(group, availability).any(|found| node.as_ref().is_none_or(|node| node == found)));
        // A recovered directory may have missed the move to the named survivor.
        let unlisted = node.clone().filter(|node| groups.is_empty() && self.recovery.history.0 > 0 && self.is_running(node, availability));
        groups.extend(unlisted.is_some().then_some((predecessor, namespace)));
        if groups.is_empty() && node.is_none() && self.can_import_again(name, availability) {
            return Ok(Some(self.begin_command(id, self.plan_lost_child(predecessor, wall_ms, environment)?, environment)));
        }
        let Some((group, copied)) = groups.into_iter().max_by_key(|(_, group)| group.configuration.history) else {
            let reason = match node {
                Some(node) => format!("`{}` is not a reachable node with a copy of `{name}`", node.escape_debug()),
                None => format!("no reachable node has a copy of `{name}`; start one of its members, or run `concur restore`"),
            };
            return Err(Impossible(reason.into()));
        };
        let mut succession = self.plan_replacement(predecessor, SeedSource::Copy { group, node, accepts_open }, wall_ms, environment)?;
        succession.awaited.extend(self.survivors(copied, availability).cloned().chain(unlisted));
        Ok(Some(self.begin_command(id, succession, environment)))
    }

    pub(crate) fn prepare_release(&self, name: String, environment: &Environment) -> Result<Option<Command>, DirectoryError> {
        let (_, namespace) = self.require_namespace(&name)?;
        self.check_no_succession(&name)?;
        if matches!(namespace.lifecycle, Lifecycle::Creating(_)) {
            return Err(NotReady(format!("`{name}` has not started yet, and may need its former copies").into()));
        }
        let has_copies = self.former_groups(&name).any(|(id, _)| self.successions.unreleased_ids.contains(&id));
        if has_copies && self.lacks_quorum(namespace, &environment.availability) {
            return Err(NotReady(
                format!("`{name}` has no quorum, and may need its former copies; start its voters, or recover it first").into(),
            ));
        }
        Ok(has_copies.then_some(Command::ReleaseFormerCopies { name }))
    }

    pub(crate) fn check_no_succession(&self, name: &str) -> Result<(), DirectoryError> {
        self.succession(name).map_or(Ok(()), |(_, succession)| {
            Err(NotReady(
                Remedy::CancelChange
                    .with(format!("`{name}` is being {}; wait, or run `concur namespace cancel {name}`", succession.participle())),
            ))
        })
    }

    fn was_ordered(&self, id: GroupId, name: &str) -> bool {
        [self.succession(name).map(|(id, _)| id), self.namespace(name).map(|(id, _)| id)].contains(&Some(id))
    }

    fn check_succession(&self, id: GroupId, name: &str, environment: &Environment) -> Result<(), DirectoryError> {
        if environment.feature_level < SUCCESSION_LEVEL {
            return Err(NotReady(format!(
                "recovering or restoring a namespace needs feature level {SUCCESSION_LEVEL} in the directory; upgrade and start every node"
            ).into()));
        }
        if self.is_paused() {
            return Err(NotReady(
                Remedy::ResumeDirectory.with("the recovered directory is paused; run `concur namespace recover @directory --resume` first"),
            ));
        }
        if self.is_id_used(id) {
            return Err(AlreadyExists(format!("the new id of `{name}` has been used before; the order may have been withdrawn").into()));
        }
        self.check_no_succession(name)
    }

    fn plan_restore(&self, request: &RestoreRequest, environment: &Environment) -> Result<Succession, DirectoryError> {
        let RestoreRequest { id, name, replaces, node, configuration: saved, is_per_key, spec, members, revision_min, wall_ms } =
            request.clone();
        self.check_succession(id, &name, environment)?;
        if saved.level > environment.feature_level || saved.epoch.0.max(saved.term_base) >= COUNTER_MAX {
            return Err(Invalid("the snapshot's feature level, epoch or term is too high for this cluster".into()));
        }
        let source = SeedSource::Upload { node };
        let mut succession = if let Some(replaced_id) = replaces {
            let (predecessor, namespace) = self.require_namespace(&name)?;
            if predecessor != replaced_id {
                return Err(crate::replaced_error(&name, replaced_id));
            }
            if (&namespace.configuration.kind, namespace.is_per_key) != (&saved.kind, is_per_key) {
                return Err(Invalid(format!("the snapshot has another kind or order than `{name}`; restore it under a new name").into()));
            }
            self.check_restored_parent(&name, &environment.availability)?;
            self.plan_replacement(predecessor, source, wall_ms, environment)?
        } else {
            self.check_restored_shard(&name, &spec.regions)?;
            let (kind, strategy) = (saved.kind, saved.strategy);
            let creation = AdminRequest::CreateNamespace { id, name, kind, strategy, is_per_key, spec, members };
            let Some(Command::Create { group, spec, .. }) = self.prepare_request(creation, environment)? else { return Err(Conflict) };
            Succession::new(&crate::commands::new_namespace(group, spec, Holder::Founder), source, wall_ms)
        };
        let base = &mut succession.base;
        (base.epoch, base.term_base) = (base.epoch.max(saved.epoch), base.term_base.max(saved.term_base));

        if self.keeps_history(request, environment) {
            // The saved period would discard the history that the copy was made for.
            succession.spec.settings.history_ms = Some(HISTORY_MS_MAX);
            succession.revision_min = RestoreRequest::KEPT_REVISIONS;
        } else if revision_min != RestoreRequest::KEPT_REVISIONS {
            succession.revision_min = revision_min;
        }
        Ok(Succession { initial_commands: environment.initial_commands.clone(), ..succession })
    }

    fn plan_lost_child(&self, predecessor: GroupId, wall_ms: u64, environment: &Environment) -> Result<Succession, DirectoryError> {
        let succession = self.plan_replacement(predecessor, SeedSource::Parent { node: String::new() }, wall_ms, environment)?;
        let node = succession.voters.iter().find(|node| self.is_running(node, &environment.availability)).cloned();
        let node = node.ok_or_else(|| no_node_error(&succession.name))?;
        Ok(Succession { source: SeedSource::Parent { node }, ..succession })
    }

    fn plan_replacement(
        &self,
        predecessor: GroupId,
        source: SeedSource,
        wall_ms: u64,
        environment: &Environment,
    ) -> Result<Succession, DirectoryError> {
        let (namespace, availability) = (&self.namespaces[&predecessor], &environment.availability);
        let mut succession = Succession::new(namespace, source, wall_ms);
        match &namespace.lifecycle {
            Lifecycle::Creating(commands) => succession.initial_commands.clone_from(commands),
            Lifecycle::Ready => {}
            Lifecycle::Erasing | Lifecycle::Abandoned => return Err(NotReady(format!("`{}` is being erased", namespace.name).into())),
        }
        let may_stay = |node: &String| {
            let stays = self.nodes.get(node).is_some_and(|node| node.state != NodeState::Leaving);
            stays && self.allows_node(&namespace.spec.regions, node)
        };
        let is_usable = |node: &String| may_stay(node) && self.is_running(node, availability);
        let observers: BTreeSet<String> = namespace.observers().into_iter().filter(is_usable).collect();
        succession.spec.observers = namespace.spec.observers.clone().or(Some(observers).filter(|observers| !observers.is_empty()));
        let wanted_voters = namespace.pinned_voters().unwrap_or_else(|| namespace.voters());
        let mut remaining: BTreeSet<String> = wanted_voters.iter().filter(|node| is_usable(node)).cloned().collect();
        // The restore of a working namespace gives up no member that is only down.
        let is_rollback = !succession.is_recovery() && !self.lacks_quorum(namespace, availability);
        if is_rollback && namespace.spec.placement == Placement::Pinned && !remaining.is_empty() {
            remaining.extend(wanted_voters.iter().filter(|node| may_stay(node)).cloned());
        }
        let replicas_max = match namespace.spec.placement {
            Placement::Planned { replicas, .. } => replicas,
            Placement::Pinned if remaining.is_empty() => wanted_voters.len() as u32,
            Placement::Pinned => 0,
        };
        // The planner pauses after a large loss, so the order itself names as many voters as the cluster has room for.
        let has_two_homes = namespace.spec.placement.survives_either_region();
        let regions = if has_two_homes { self.possible_homes(namespace) } else { namespace.spec.regions.clone() };
        let choose = |placement| {
            let spec = NamespaceSpec { placement, regions: regions.clone(), ..namespace.spec.clone() };
            let needs = NamespaceNeeds::of(&namespace.configuration);
            availability.among_fit_nodes(&needs, |nodes| choose_voters(self, &spec, &remaining, nodes)).ok()
        };
        let own_placement = Some(namespace.spec.placement.clone()).filter(|placement| *placement != Placement::Pinned);
        // A surviving pair waits for a second region. More voters in its own, or at the third site, would have to leave again.
        let keeps_survivors = has_two_homes && !remaining.is_empty();
        let counts = (1..=replicas_max).rev().filter(|_| !keeps_survivors);
        let fallbacks = counts.map(|replicas| Placement::Planned { replicas, survive: Survival::Node });
        succession.voters = own_placement.into_iter().chain(fallbacks).find_map(choose).unwrap_or(remaining);
        succession.base.level = succession.base.level.max(environment.feature_level);
        Ok(Succession { predecessor: Some(predecessor), awaited: self.survivors(namespace, availability).cloned().collect(), ..succession })
    }

    /// The reachable nodes that may have a copy of a group.
    fn survivors<'a>(&'a self, group: &'a Namespace, availability: &'a Availability) -> impl Iterator<Item = &'a String> {
        // A node that only a target names gets no data before the configuration that adds it is reported.
        let members = group.configuration.members.iter().filter(|member| !self.has_lost_disk(member)).map(|member| &member.name);
        members.filter(|node| {
            self.is_running(node, availability) && group.holders.get(*node).is_some_and(|holder| !matches!(holder, Holder::Leaver(_)))
        })
    }

    fn is_running(&self, node: &str, availability: &Availability) -> bool {
        self.nodes.get(node).is_some_and(crate::Node::has_disk) && !availability.unreachable.contains(node)
    }
}

fn no_node_error(name: &str) -> DirectoryError {
    Impossible(format!("no node that may hold `{name}` is reachable; add one in an allowed region").into())
}

impl Succession {
    fn new(namespace: &Namespace, source: SeedSource, wall_ms: u64) -> Self {
        Self {
            name: namespace.name.clone(),
            predecessor: None,
            source,
            awaited: BTreeSet::new(),
            positions: BTreeMap::new(),
            voters: namespace.voters(),
            seed: None,
            error: None,
            base: namespace.configuration.clone(),
            is_per_key: namespace.is_per_key,
            spec: namespace.spec.clone(),
            initial_commands: Vec::new(),
            revision_min: 0,
            wall_ms,
            operator: String::new(),
        }
    }
}
