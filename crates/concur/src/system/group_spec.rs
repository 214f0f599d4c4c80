//! `GroupSpec` holds the effective choices of one namespace, after inheritance from its system.

use crate::validation::placement::Placements;
use crate::{DecisionMaking, Execution, Fanout, Member, Namespace, NamespaceKind, Network, Order, Quorums, System};
use concur_base::{Level, Ordering, QuorumRule, QuorumSystem, REPLICAS_MAX, ReplicaId, ReplicaSet};
use concur_directory::{NamespaceSettings, Survival};
use concur_regions::canonical_name;
use std::time::Duration;

/// As the only entry of a namespace's `lead`, this overrides the system's preferred leaders with none.
pub(crate) const ANY_LEADER: &str = "any";

/// How one namespace reaches consensus.
#[derive(Debug, Clone)]
pub(crate) struct GroupSpec {
    pub(crate) name: String,
    /// The name of the kind; empty for the node's default.
    pub(crate) kind: String,
    pub(crate) strategy: DecisionMaking,
    pub(crate) order: Order,
    pub(crate) volume: Fanout,
    pub(crate) execution: Execution,
    pub(crate) quorums: Quorums,
    pub(crate) share: u32,
    reads: Level,
    pub(crate) local_reads: Option<Duration>,
    open: Option<bool>,
    /// That of the default namespace is also the cluster's default, so it stays under any order.
    pub(crate) history: Option<Duration>,
    quota_bytes: Option<u64>,
    etcd_port: Option<u16>,
    zookeeper_port: Option<u16>,
    /// The voters, as indexes into [`System::numbered_members`].
    pub(crate) voters: ReplicaSet,
    pub(crate) observers: ReplicaSet,
    /// Whether it asks the directory to break a tie between its two regions.
    pub(crate) has_tie_break: bool,
    /// The preferred leaders, unless they are the system's.
    pub(crate) lead: Option<Vec<String>>,
}

impl GroupSpec {
    /// The settings that the directory may override.
    pub(crate) fn settings(&self) -> NamespaceSettings {
        let mut settings = NamespaceSettings::default();
        (settings.share, settings.quota_bytes, settings.etcd_port) = (Some(self.share), self.quota_bytes, self.etcd_port);
        (settings.zookeeper_port, settings.lead) = (self.zookeeper_port, self.lead.clone());
        settings.reads = (self.reads != Level::Strong).then(|| self.reads.to_string());
        settings.local_reads_ms = self.local_reads.map(|lease| u64::try_from(lease.as_millis()).unwrap_or(u64::MAX));
        settings.open = self.open;
        settings.history_ms = self.history.map(|period| u64::try_from(period.as_millis()).unwrap_or(u64::MAX));
        settings
    }

    /// The order that the group runs with.
    pub(crate) fn ordering(&self) -> Ordering {
        match self.order {
            Order::Total => Ordering::Total,
            // A strategy with a single lane is totally ordered even if per-key order is requested.
            Order::PerKey => self.strategy.0.traits.order,
        }
    }

    /// Whether it is a store with a total order.
    pub(crate) fn can_keep_history(&self) -> bool {
        self.kind.is_empty() && self.ordering() == Ordering::Total
    }

    /// The quorum system. `members` are the system's numbered members.
    pub(crate) fn quorum_system(&self, members: &[Member]) -> QuorumSystem {
        let voters = self.voters;
        let region_of = |id: ReplicaId| (id, canonical_name(&members[usize::from(id.0)].region));
        let rule = match self.quorums {
            Quorums::Counts { prepare, accept, fast } => QuorumRule::Counts { prepare, accept, fast },
            Quorums::ByRegion => QuorumRule::by_region(voters.iter().map(region_of)),
            Quorums::Majority if members.iter().any(|member| member.weight != 1) => {
                QuorumRule::Weighted { weights: members.iter().map(|member| member.weight).collect() }
            }
            Quorums::Majority => return (self.strategy.0.quorums)(voters),
        };
        QuorumSystem { voters, rule }
    }
}

impl System {
    /// Returns the quorum system of the default namespace.
    pub fn quorum_system(&self) -> QuorumSystem {
        self.default_group().quorum_system(&self.numbered_members())
    }

    /// Returns the quorum system of a namespace.
    pub fn namespace_quorums(&self, namespace: &Namespace) -> QuorumSystem {
        self.namespace_group(namespace).quorum_system(&self.numbered_members())
    }

    pub(crate) fn default_group(&self) -> GroupSpec {
        let (voters, observers) = if self.node_list {
            Placements::new(self).of_namespace(&Namespace::new("default"))
        } else {
            let observers = self.members_named(&self.observers);
            (ReplicaSet::first(self.numbered_members().len().min(REPLICAS_MAX)).minus(observers), observers)
        };
        GroupSpec {
            name: "default".into(),
            kind: String::new(),
            strategy: self.decision_making,
            order: self.order,
            volume: match self.network {
                Network::Stream { volume, .. } => volume,
                Network::InProcess => Fanout::Broadcast,
            },
            execution: self.execution,
            quorums: self.quorums,
            share: self.share,
            reads: self.reads.unwrap_or(Level::Strong),
            local_reads: None,
            open: None,
            history: self.history,
            quota_bytes: None,
            etcd_port: None,
            zookeeper_port: None,
            voters,
            observers,
            has_tie_break: false,
            lead: None,
        }
    }

    pub(crate) fn namespace_group(&self, namespace: &Namespace) -> GroupSpec {
        self.inherit_group(&self.default_group(), &Placements::new(self), namespace)
    }

    fn inherit_group(&self, default: &GroupSpec, placements: &Placements<'_>, namespace: &Namespace) -> GroupSpec {
        let (voters, observers) = if self.node_list {
            placements.of_namespace(namespace)
        } else {
            let voters = if namespace.members.is_empty() { default.voters } else { self.members_named(&namespace.members) };
            (voters, self.members_named(&namespace.observers).minus(voters))
        };
        let strategy = namespace.decision_making.unwrap_or(default.strategy);
        let inherits_quorums = !self.node_list && namespace.members.is_empty() && strategy == default.strategy;
        let mut group = GroupSpec {
            name: namespace.name.clone(),
            kind: match namespace.kind {
                NamespaceKind::Store => namespace.machine.clone(),
                NamespaceKind::Tree => concur_tree::KIND.into(),
            },
            strategy,
            order: namespace.order,
            volume: namespace.volume.unwrap_or(default.volume),
            execution: namespace.execution.unwrap_or(default.execution),
            quorums: namespace.quorums.unwrap_or(if inherits_quorums { default.quorums } else { Quorums::Majority }),
            share: namespace.share,
            reads: namespace.reads,
            local_reads: namespace.local_reads,
            open: namespace.open,
            history: namespace.history.or(self.history),
            quota_bytes: namespace.quota_bytes,
            etcd_port: namespace.etcd_port,
            zookeeper_port: namespace.zookeeper_port,
            voters,
            observers,
            has_tie_break: namespace.survive == Survival::EitherRegion,
            lead: self.own_lead(namespace),
        };
        if !group.can_keep_history() {
            group.history = None;
        }
        group
    }

    fn own_lead(&self, namespace: &Namespace) -> Option<Vec<String>> {
        if self.allows_any_leader(namespace) {
            return Some(Vec::new());
        }
        Some(namespace.lead.clone()).filter(|lead| !lead.is_empty())
    }

    /// Whether a namespace has `lead = "any"`, and no member or region has that name.
    pub(crate) fn allows_any_leader(&self, namespace: &Namespace) -> bool {
        let is_taken = self.regions.contains_key(ANY_LEADER) || self.members.iter().any(|member| member.name == ANY_LEADER);
        namespace.lead == [ANY_LEADER] && !is_taken
    }

    pub(crate) fn members_named(&self, names: &[String]) -> ReplicaSet {
        if names.is_empty() {
            return ReplicaSet::EMPTY;
        }
        let members = self.numbered_members().into_iter().take(REPLICAS_MAX).enumerate();
        members.filter(|(_, member)| names.contains(&member.name)).map(|(index, _)| ReplicaId(index as u8)).collect()
    }

    /// The default namespace, followed by the others.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupSpec> {
        let default = self.default_group();
        let placements = Placements::new(self);
        std::iter::once(default.clone())
            .chain(self.namespaces.iter().map(move |namespace| self.inherit_group(&default, &placements, namespace)))
    }

    /// A system whose default namespace has the strategy, the number of voters and the quorums of `namespace`. The keys of `[quorums]`
    /// apply to it as they do to `[namespace.quorums]`.
    pub(crate) fn quorum_view(&self, namespace: &Namespace) -> Self {
        let GroupSpec { strategy, voters, quorums, .. } = self.namespace_group(namespace);
        let quorum_size = if self.node_list { self.listed_voter_count(namespace) } else { voters.len() };
        Self { decision_making: strategy, quorum_size, quorums, ..Self::default() }
    }
}
