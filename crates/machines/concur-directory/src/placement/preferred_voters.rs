//! The validation of *preferred voters*: the nodes that an operator wants to vote in the namespace that is on every node.
//!
//! An entry names a node, or a region and then stands for one further node of that region. A name that is both means the node.
//! Any other namespace is pinned to such nodes instead, so that one command suits `default` in every kind of cluster.

use crate::{Command, Directory, DirectoryError, Environment, Namespace, NamespaceUpdate, NodeState, REPLICAS_PER_NAMESPACE_MAX};
use DirectoryError::{Impossible, Invalid, NotFound, NotReady};
use concur_base::{Remedy, ReplicaId};
use concur_peers::{APPLY_LEVEL, Member, Role};
use std::collections::BTreeSet;

impl Directory {
    pub(crate) fn prepare_preferred_voters(
        &self,
        name: &str,
        voters: Vec<String>,
        environment: &Environment,
    ) -> Result<Option<Command>, DirectoryError> {
        let (id, namespace) = self.require_namespace(name)?;
        if !self.is_on_every_node(id) {
            return self.prepare_pinned_voters(namespace, &voters, environment).map(Some);
        }
        if voters == self.preferred_voters {
            return Ok(None);
        }
        if environment.feature_level < APPLY_LEVEL {
            return Err(NotReady(format!("preferred voters need feature level {APPLY_LEVEL}; upgrade and start every node").into()));
        }
        if voters.len() > REPLICAS_PER_NAMESPACE_MAX {
            return Err(Invalid(
                format!("a namespace has at most {REPLICAS_PER_NAMESPACE_MAX} voters, but the list has {}", voters.len()).into(),
            ));
        }
        self.check_no_succession(name)?;

        if !voters.is_empty() {
            let nodes = self.example_voters(namespace, &voters)?;
            self.check_voters(namespace, nodes, environment)?;
        }
        Ok(Some(Command::SetPreferredVoters { voters }))
    }

    fn prepare_pinned_voters(
        &self,
        namespace: &Namespace,
        entries: &[String],
        environment: &Environment,
    ) -> Result<Command, DirectoryError> {
        let name = &namespace.name;
        if entries.is_empty() {
            return Err(Invalid(
                Remedy::PlanPlacement
                    .with(format!("`{name}` is not on every node of a node list; to let the cluster choose its voters, use --replicas")),
            ));
        }
        let members = self.example_voters(namespace, entries)?.into_iter().cloned().collect();
        self.prepare_update(name, NamespaceUpdate { members: Some(members), ..NamespaceUpdate::default() }, environment)
    }

    /// A different node for each entry. In a region, a present voter is the first choice, and an active node the second.
    fn example_voters<'a>(&'a self, namespace: &Namespace, entries: &'a [String]) -> Result<BTreeSet<&'a String>, DirectoryError> {
        let (named_nodes, regions): (Vec<&String>, Vec<&String>) = entries.iter().partition(|entry| self.nodes.contains_key(*entry));
        let mut chosen = BTreeSet::new();
        for name in named_nodes {
            if !chosen.insert(name) {
                return Err(Invalid(format!("the node {name} is listed twice among the voters; only a region may repeat").into()));
            }
        }

        for region in regions {
            if !self.regions.contains_key(region) {
                return Err(NotFound(
                    Remedy::ListNodes.with(format!("the voter `{region}` is neither a node nor a region; {}", self.suggest_node(region))),
                ));
            }
            let nodes = self.nodes.iter().filter(|(_, node)| node.region == *region && node.state != NodeState::Leaving);
            let unused_nodes = nodes.filter(|(name, _)| !chosen.contains(name));
            let best_node = unused_nodes.min_by_key(|(name, node)| (!namespace.has_vote(name), node.state != NodeState::Active));
            let Some((name, _)) = best_node else {
                return Err(Impossible(
                    format!(
                        "the region {region} has too few nodes for these voters; each mention of a region stands for one further node in it"
                    )
                    .into(),
                ));
            };
            chosen.insert(name);
        }
        Ok(chosen)
    }

    /// Checks that a namespace's rule, strategy and quorums allow these voters.
    fn check_voters(&self, namespace: &Namespace, nodes: BTreeSet<&String>, environment: &Environment) -> Result<(), DirectoryError> {
        let mut configuration = namespace.configuration.clone();
        configuration.members.clear();
        for (id, name) in (0..).zip(nodes) {
            if !self.allows_node(&namespace.spec.regions, name) {
                return Err(Impossible(
                    format!("{name} cannot vote: it is outside the allowed regions ({})", namespace.spec.regions).into(),
                ));
            }
            let newcomer = || Member { name: name.clone(), region: self.nodes[name].region.clone(), weight: 1, ..Member::default() };
            let member = namespace.configuration.member_by_name(name).cloned().unwrap_or_else(newcomer);
            configuration.members.push(Member { id: ReplicaId(id), role: Role::Voter, ..member });
        }

        let Some(strategy) = (environment.find_strategy)(&configuration.strategy) else { return Ok(()) };
        configuration.check_strategy(&strategy).map_err(|error| Impossible(error.to_string().into()))
    }
}
