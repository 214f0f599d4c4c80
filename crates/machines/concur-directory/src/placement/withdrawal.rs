//! The withdrawal of pending orders: drains, removals of nodes, and changes of a namespace's placement.
//!
//! While a change of placement is pending, the directory keeps the last placement that the namespace had reached. A withdrawal orders that
//! placement again, so it is as safe as any other move.

use crate::{Command, Directory, DirectoryError, Environment, Lifecycle, Namespace, NamespaceSpec, NodeState, Placement, Survival};
use DirectoryError::NotReady;
use concur_base::{GroupId, Remedy};
use concur_peers::Role;
use std::collections::BTreeSet;

/// The directory's feature level from which it has [`Command::ChangePlacement`] and [`Command::CancelRemoval`].
const WITHDRAWAL_LEVEL: u32 = 5;

impl Directory {
    /// The command that withdraws a node's pending order.
    pub(crate) fn node_withdrawal(&self, name: &str) -> Option<String> {
        let (node, is_member) = (self.nodes.get(name)?, self.namespaces_on(name).next().is_some());
        match node.state {
            NodeState::Active if node.incarnation != 0 || self.namespaces_on(name).any(|namespace| namespace.has_vote(name)) => None,
            NodeState::Active => Some(format!("concur {} remove {name}", if is_member { "member" } else { "node" })),
            NodeState::Leaving if !is_member => None,
            NodeState::Draining if self.is_retiring(name) => None,
            NodeState::Draining | NodeState::Leaving => Some(format!("concur node cancel {name}")),
        }
    }

    /// The command that withdraws a namespace's pending order.
    pub(crate) fn namespace_withdrawal(&self, id: GroupId, namespace: &Namespace) -> Option<String> {
        match namespace.lifecycle {
            _ if namespace.is_live() && self.succession(&namespace.name).is_some() => {
                Some(format!("concur namespace cancel {}", namespace.name))
            }
            // Removing a successor would erase the former copies too.
            Lifecycle::Creating(_) if namespace.configuration.history.0 > 0 => None,
            _ if self.route_of(&namespace.name).is_some() => None,
            Lifecycle::Creating(_) => Some(format!("concur namespace remove {} --force", namespace.name)),
            _ => {
                let is_withdrawable = |(spec, voters): &(_, _)| !namespace.is_ordered_to(spec, voters);
                self.previous_placement(id).filter(is_withdrawable).map(|_| format!("concur namespace cancel {}", namespace.name))
            }
        }
    }

    pub(crate) fn prepare_node_withdrawal(&self, name: String, environment: &Environment) -> Result<Option<Command>, DirectoryError> {
        let node = self.require_node(&name)?;
        match (node.state, self.node_withdrawal(&name)) {
            (NodeState::Active, Some(command)) => {
                Err(NotReady(format!("{name} has not joined; to withdraw its addition, run `{command}`").into()))
            }
            (NodeState::Active, None) if node.lost_incarnation == Some(node.incarnation) => {
                Err(NotReady(format!("the disk of {name} is declared lost; to withdraw that, start it with its old data directory").into()))
            }
            (NodeState::Active, None) => Ok(None),
            (NodeState::Draining, _) if self.is_retiring(&name) => {
                Err(NotReady(format!("{name} is retiring; to end that, restart it with itself in --nodes").into()))
            }
            (NodeState::Draining, _) => Ok(Some(Command::SetNodeState { name, state: NodeState::Active })),
            (NodeState::Leaving, None) => Err(NotReady(Remedy::ListNodes.with(format!(
                "{name} has left all its namespaces, and may already have been told to stop; add it again once `concur node list` no \
                 longer shows it"
            )))),
            (NodeState::Leaving, Some(_)) if environment.feature_level < WITHDRAWAL_LEVEL => Err(NotReady(format!(
                "{name} is leaving the cluster, and withdrawing that needs feature level {WITHDRAWAL_LEVEL}; upgrade and start every node"
            ).into())),
            (NodeState::Leaving, Some(_)) => Ok(Some(Command::CancelRemoval { name })),
        }
    }

    /// Once no namespace lists a leaving node, its removal from the directory's group may be in flight, and that stops the node.
    pub(crate) fn cancel_removal(&mut self, name: &str) -> Result<(), DirectoryError> {
        let is_member = self.namespaces_on(name).next().is_some();
        let node = self.nodes.get_mut(name).filter(|_| is_member).ok_or(DirectoryError::Conflict)?;
        (node.state, node.is_explicit) = (NodeState::Active, true);
        self.override_retirement(name, NodeState::Active);
        Ok(())
    }

    pub(crate) fn prepare_namespace_withdrawal(&self, name: &str, environment: &Environment) -> Result<Option<Command>, DirectoryError> {
        if let Some((successor, _)) = self.succession(name) {
            return Ok(Some(Command::Succession(successor, crate::SuccessionStep::Withdraw)));
        }
        let (id, namespace) = self.require_namespace(name)?;
        let (mut spec, voters) = self.previous_placement(id).ok_or_else(|| NotReady(describe_missing_order(namespace).into()))?;
        if namespace.is_ordered_to(&spec, &voters) {
            return Ok(None);
        }
        spec.settings = namespace.spec.settings.clone();
        let is_usable = |name: &String| {
            let is_active = self.nodes.get(name).is_some_and(|node| node.state == NodeState::Active);
            is_active && self.allows_node(&spec.regions, name)
        };
        spec.observers.iter_mut().for_each(|observers| observers.retain(is_usable));
        let target =
            match spec.placement {
                Placement::Pinned => self.check_members(&Vec::from_iter(voters), &spec, &namespace.voters()).map_err(|error| {
                    NotReady(Remedy::UpdateNamespace.with(format!(
                        "`{name}` cannot return to its members: {error}. Choose others with `concur namespace set --members`"
                    )))
                })?,
                // This ends the transfer in progress. The planner reverses the completed ones as far as the placement requires.
                Placement::Planned { .. } => {
                    namespace.voters().into_iter().filter(|name| namespace.has_vote(name) || voters.contains(name)).collect()
                }
            };
        Ok(Some(placement_command(id, spec, Some(target), environment)))
    }

    /// Forgets the previous placements of the namespaces that have reached their new ones.
    pub(crate) fn complete_placements(&mut self) {
        let mut placements = std::mem::take(&mut self.previous_placements);
        placements.retain(|id, _| self.namespaces.get(id).is_some_and(|namespace| namespace.is_live() && !self.is_placed(namespace)));
        self.previous_placements = placements;
    }

    /// A pinned namespace's move that was ordered below [`WITHDRAWAL_LEVEL`] has no record, and can only be stopped where it is.
    fn previous_placement(&self, id: GroupId) -> Option<(NamespaceSpec, BTreeSet<String>)> {
        let pinned_move =
            self.namespaces.get(&id).filter(|namespace| namespace.spec.placement == Placement::Pinned && namespace.target.is_some());
        // The growth after a recovery or a restore is no order of its own.
        let is_successor = |namespace: &Namespace| namespace.first_configuration.as_ref().is_some_and(|first| first.history.0 > 0);
        let pinned_move = pinned_move.filter(|namespace| !is_successor(namespace) && !self.is_on_every_node(id));
        self.previous_placements.get(&id).cloned().or_else(|| pinned_move.map(Namespace::present_placement))
    }

    /// Applying a command depends on this, so it knows labels, but not the catalog's zones and regions.
    pub(crate) fn is_placed(&self, namespace: &Namespace) -> bool {
        let voters = namespace.voters();
        let region_of = |name: &String| self.nodes.get(name).map(|node| &node.region);
        let count_beside = |name| voters.iter().filter(|other| region_of(other) == region_of(name)).count();
        let has_its_voters = || match namespace.spec.placement {
            Placement::Pinned => true,
            Placement::Planned { replicas, survive } => {
                let is_spread = |name| match survive {
                    Survival::Node => true,
                    Survival::Zone | Survival::Region => 2 * count_beside(name) < voters.len(),
                    Survival::EitherRegion => 2 * count_beside(name) <= voters.len(),
                };
                let fits = |name| is_spread(name) && self.allows_node(&namespace.spec.regions, name);
                voters.len() == replicas as usize && voters.iter().all(fits)
            }
        };
        namespace.target.is_none() && namespace.has_its_observers() && self.is_rule_enforced(namespace) && has_its_voters()
    }
}

impl Namespace {
    /// Its specification with its observers, and its voters without those that a move is still adding.
    pub(crate) fn present_placement(&self) -> (NamespaceSpec, BTreeSet<String>) {
        let is_voter = |role: Role| role.votes() || (role == Role::Promised { replaces: None } && self.target.is_none());
        let voters = self.configuration.members.iter().filter(|member| is_voter(member.role)).map(|member| member.name.clone());
        let observers = self.spec.observers.clone().unwrap_or_else(|| self.observers());
        (NamespaceSpec { observers: Some(observers), ..self.spec.clone() }, voters.collect())
    }

    fn is_ordered_to(&self, spec: &NamespaceSpec, voters: &BTreeSet<String>) -> bool {
        let (own, _) = self.present_placement();
        (&own.placement, &own.regions, &own.observers) == (&spec.placement, &spec.regions, &spec.observers)
            && self.pinned_voters().is_none_or(|pinned| pinned == *voters)
    }
}

/// The command that changes a placement, and keeps the previous one if the feature level allows.
pub(crate) fn placement_command(id: GroupId, spec: NamespaceSpec, target: Option<BTreeSet<String>>, environment: &Environment) -> Command {
    match environment.feature_level >= WITHDRAWAL_LEVEL {
        true => Command::ChangePlacement { id, spec, target },
        false => Command::Update { id, spec, target },
    }
}

fn describe_missing_order(Namespace { name, lifecycle, configuration, .. }: &Namespace) -> String {
    match lifecycle {
        Lifecycle::Creating(_) if configuration.history.0 > 0 => format!("`{name}` has its new data, so the order cannot be withdrawn"),
        Lifecycle::Creating(_) => format!("`{name}` is being created; to withdraw that, run `concur namespace remove {name} --force`"),
        Lifecycle::Erasing | Lifecycle::Abandoned => {
            format!("the removal of `{name}` cannot be withdrawn, because its holders delete it at once")
        }
        Lifecycle::Ready => format!(
            "the directory has no pending change of `{name}` to withdraw. `concur namespace set` changes its placement, and with --members \
             also stops the planner's own moves"
        ),
    }
}
