//! The conditions under which a namespace may have [`Survival::Zone`] or [`Survival::EitherRegion`].
//!
//! The tie-break is safe only for four equal votes under plain majorities, and needs a strategy with a leader.

use crate::DirectoryError::{self, Invalid, NotReady};
use crate::{Directory, Environment, Namespace, NamespaceSpec, Node, NodeState, Placement, QuorumChoice, RegionRule, Survival};
use concur_base::{GroupId, Remedy};
use concur_peers::{FIRST_STRATEGIES, GEOGRAPHY_LEVEL};
use std::collections::BTreeSet;

/// The number of voters of a namespace that survives either region.
const EITHER_REGION_REPLICAS: u32 = 4;

impl Survival {
    /// The number of voters of a namespace that does not state one.
    pub fn default_replicas(self) -> u32 {
        if self == Self::EitherRegion { EITHER_REGION_REPLICAS } else { 3 }
    }
}

impl Placement {
    /// The placement after an operator has stated a number of voters, a failure to survive, or both. A pinned namespace keeps its
    /// `voter_count`. Only either-region needs four voters, so a change to or from it also resets their number.
    #[must_use]
    pub fn updated(&self, replicas: Option<u32>, survive: Option<Survival>, voter_count: usize) -> Self {
        let (present_replicas, present_survive) = match *self {
            Self::Planned { replicas, survive } => (replicas, survive),
            Self::Pinned => (voter_count as u32, Survival::Node),
        };
        let survive = survive.unwrap_or(present_survive);
        let resets_count = [present_survive, survive].contains(&Survival::EitherRegion);
        let unstated_replicas = if resets_count { survive.default_replicas() } else { present_replicas };
        Self::Planned { replicas: replicas.unwrap_or(unstated_replicas), survive }
    }

    pub(crate) fn survives_either_region(&self) -> bool {
        matches!(self, Self::Planned { survive: Survival::EitherRegion, .. })
    }
}

/// Checks a placement against the feature level and a namespace's strategy.
pub(crate) fn check_survival(spec: &NamespaceSpec, strategy: &str, environment: &Environment) -> Result<(), DirectoryError> {
    let Placement::Planned { replicas, survive: survive @ (Survival::Zone | Survival::EitherRegion) } = spec.placement else {
        return Ok(());
    };
    if environment.feature_level < GEOGRAPHY_LEVEL {
        let name = survive.name();
        return Err(NotReady(format!("survive = \"{name}\" needs feature level {GEOGRAPHY_LEVEL}; upgrade and start every node").into()));
    }
    if survive == Survival::Zone {
        return Ok(());
    }

    if replicas != EITHER_REGION_REPLICAS {
        return Err(Invalid(format!(
            "surviving either region takes exactly {EITHER_REGION_REPLICAS} replicas, two in each region, not {replicas}; omit their number"
        ).into()));
    }
    if let Some(strategy) = (environment.find_strategy)(strategy).filter(|strategy| !strategy.traits.has_leader) {
        return Err(Invalid(
            format!(
                "surviving either region needs a strategy with a leader, and {} has none; use one such as {}",
                strategy.traits.title, FIRST_STRATEGIES[0]
            )
            .into(),
        ));
    }
    Ok(())
}

impl Directory {
    /// A namespace that survives either region, and has no third site but this node.
    pub(crate) fn dependent_on_third_site(&self, name: &str) -> Option<&Namespace> {
        let node = self.nodes.get(name).filter(|node| node.incarnation != 0 && node.state != NodeState::Leaving)?;
        let domains = self.failure_domains();
        let learners = self.learner_nodes();
        let can_vote = |other: &String, node: &Node| node.state == NodeState::Active && node.has_disk() && !learners.contains(other);
        let others = self.nodes.iter().filter(|(other, node)| *other != name && can_vote(other, node));
        let other_labels = Vec::from_iter(others.map(|(_, node)| node.region.as_str()));

        let depends_on_node = |namespace: &&Namespace| {
            let members = namespace.voters().into_iter().filter_map(|voter| self.nodes.get(&voter));
            let homes = BTreeSet::from_iter(members.map(|member| domains.region_of(&member.region)));
            let is_third_site = |label: &str| !label.is_empty() && !homes.contains(domains.region_of(label));
            homes.len() == 2 && is_third_site(&node.region) && !other_labels.iter().any(|label| is_third_site(label))
        };
        let namespaces = self.live_namespaces().map(|(_, namespace)| namespace);
        namespaces.filter(|namespace| namespace.spec.placement.survives_either_region()).find(depends_on_node)
    }

    /// The rule that keeps a namespace off its third site: the allowed labels in the regions that have one of its voters, or two nodes.
    pub(crate) fn possible_homes(&self, namespace: &Namespace) -> RegionRule {
        let domains = self.failure_domains();
        let voters = namespace.voters();
        let allowed = Vec::from_iter(self.nodes.iter().filter(|(name, _)| self.allows_node(&namespace.spec.regions, name)));
        let is_possible_home = |label: &&String| {
            let nodes = Vec::from_iter(allowed.iter().filter(|(_, node)| domains.region_of(&node.region) == domains.region_of(label)));
            nodes.len() >= 2 || nodes.iter().any(|(name, _)| voters.contains(*name))
        };
        let labels = BTreeSet::from_iter(allowed.iter().map(|(_, node)| &node.region));
        RegionRule::Regions(labels.into_iter().filter(is_possible_home).cloned().collect())
    }

    /// Checks that an existing namespace may survive either region.
    pub(crate) fn check_tie_break_is_possible(&self, id: GroupId, namespace: &Namespace) -> Result<(), DirectoryError> {
        let Namespace { name, configuration, .. } = namespace;
        if !configuration.directory_founders.is_empty() {
            return Err(Invalid(
                format!(
                    "`{name}` is the cluster's primary namespace, which cannot use either-region; create another namespace for this data"
                )
                .into(),
            ));
        }

        let ordered_quorums = self.quorum_orders.get(&id).map(|order| order.quorums);
        let mut all_quorums = [QuorumChoice::of(configuration)].into_iter().chain(ordered_quorums);
        if let Some(quorums) = all_quorums.find(|quorums| *quorums != QuorumChoice::Majority) {
            return Err(Invalid(Remedy::Reconfigure.with(format!(
                "surviving either region needs plain majorities, and `{name}` has other quorums ({quorums}); first change them with \
                 `concur quorums set`"
            ))));
        }
        if let Some(member) = configuration.members.iter().find(|member| member.weight != 1) {
            return Err(Invalid(Remedy::Reconfigure.with(format!(
                "surviving either region needs equal votes, and {} has the weight {} in `{name}`; first set it to 1 with `concur member weigh`",
                member.name, member.weight
            ))));
        }
        Ok(())
    }
}
