//! Validates the requests that create, update and remove namespaces.

use super::{Environment, NAME_CHARS_MAX, NamespaceUpdate, REGIONS_MAX, check_name};
use crate::DirectoryError::{self, AlreadyExists, Impossible, Invalid, NotFound, NotReady};
use crate::placement::extensions::NamespaceNeeds;
use crate::placement::planner::choose_voters;
use crate::placement::survival::check_survival;
use crate::placement::withdrawal::placement_command;
use crate::request::history::HistoryTarget;
use crate::request::local_reads::LocalReadsTarget;
use crate::{
    AuditEvent, Command, Directory, Lifecycle, NAMESPACES_MAX, NAMESPACES_PER_NODE_MAX, NODES_MAX, Namespace, NamespaceSettings,
    NamespaceSpec, Node, NodeState, Placement, REPLICAS_PER_NAMESPACE_MAX, RegionRule, keyspace_of_shard,
};
use concur_base::{GroupId, Level, Ordering, Remedy, ReplicaId};
use concur_peers::{Configuration, GEOGRAPHY_LEVEL, Member, Role, SAFE_DEFAULTS_LEVEL, SHORTCUT_LEVEL};
use std::collections::BTreeSet;

const OBSERVERS_MAX: usize = 32;
const SHARE_MAX: u32 = 100;

impl Directory {
    pub(crate) fn require_namespace(&self, name: &str) -> Result<(GroupId, &Namespace), DirectoryError> {
        self.namespace(name).ok_or_else(|| {
            NotFound(Remedy::ListNamespaces.with(format!("there is no namespace `{name}`; `concur namespace list` lists them")))
        })
    }

    pub(crate) fn check_new_namespace(&self, id: GroupId, name: &str) -> Result<(), DirectoryError> {
        check_name("namespace", name, NAME_CHARS_MAX)?;
        match self.namespace(name) {
            Some((_, namespace)) if namespace.is_live() => {
                return Err(AlreadyExists(format!("the namespace `{name}` already exists").into()));
            }
            Some((_, namespace)) => {
                let holders = Vec::from_iter(namespace.holders.keys().cloned()).join(", ");
                return Err(NotReady(Remedy::ForceRemoval.with(format!(
                    "the namespace `{name}` is still being erased on {holders}; wait, or run `concur namespace remove {name} --force`"
                ))));
            }
            None => {}
        }
        self.check_no_succession(name)?;
        if id.0 == 0 || self.is_id_used(id) {
            return Err(AlreadyExists("the id of the new namespace has been used before".into()));
        }
        if self.namespaces.len() >= NAMESPACES_MAX {
            return Err(Impossible(format!("the cluster has reached its limit of {NAMESPACES_MAX} namespaces").into()));
        }
        // A node that came with the cluster may hold a namespace of that name.
        let is_silent = |node: &Node| node.incarnation == 0 && !node.is_explicit && node.state != NodeState::Leaving;
        match self.nodes.iter().find(|(_, node)| is_silent(node)) {
            Some((node, _)) => {
                Err(NotReady(format!("{node} has not reported its namespaces yet; start it, or remove it from the cluster").into()))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn check_spec(&self, id: GroupId, spec: &NamespaceSpec, environment: &Environment) -> Result<(), DirectoryError> {
        let settings = &spec.settings;
        match &spec.regions {
            RegionRule::Regions(regions) if regions.is_empty() || regions.len() > REGIONS_MAX => {
                return Err(Invalid(format!("a namespace's list of regions must have 1 to {REGIONS_MAX} entries").into()));
            }
            RegionRule::Regions(regions) => regions.iter().try_for_each(|region| self.require_region(region))?,
            RegionRule::Jurisdiction(name) if self.allowed_regions(&spec.regions).is_some_and(|regions| regions.is_empty()) => {
                return Err(NotFound(
                    Remedy::AddRegion
                        .with(format!("no region is in the jurisdiction `{name}`; add one with `concur region add NAME --jurisdiction`")),
                ));
            }
            RegionRule::Anywhere | RegionRule::Jurisdiction(_) => {}
        }
        if matches!(spec.placement, Placement::Planned { replicas, .. } if !(1..=REPLICAS_PER_NAMESPACE_MAX).contains(&(replicas as usize)))
        {
            return Err(Invalid(format!("a namespace must have 1 to {REPLICAS_PER_NAMESPACE_MAX} replicas").into()));
        }
        if settings.share.is_some_and(|share| !(1..=SHARE_MAX).contains(&share)) {
            return Err(Invalid(format!("a share must be between 1 and {SHARE_MAX}").into()));
        }
        if settings.open.is_some() && environment.feature_level < SAFE_DEFAULTS_LEVEL {
            return Err(NotReady(format!("`open` needs feature level {SAFE_DEFAULTS_LEVEL}; upgrade and start every node").into()));
        }
        if settings.quota_bytes == Some(0) {
            return Err(Invalid("a quota must be above zero".into()));
        }
        if let Some(level) = settings.reads.as_ref().filter(|level| level.len() > NAME_CHARS_MAX || level.parse::<Level>().is_err()) {
            return Err(Invalid(format!("`{level}` is not a read level").into()));
        }
        let leaders = settings.lead.as_deref().unwrap_or_default();
        if let Some(name) = leaders.iter().take(NODES_MAX + 1).find(|name| !self.is_known_leader(name, environment)) {
            return Err(NotFound(
                Remedy::ListNodes
                    .with(format!("the preferred leader `{name}` is neither a node nor a region; {}", self.suggest_node(name))),
            ));
        }
        if leaders.len() > NODES_MAX {
            return Err(Invalid(format!("at most {NODES_MAX} leaders can be preferred").into()));
        }
        let has_port = |(other_id, other): &(GroupId, &Namespace)| *other_id != id && other.spec.settings.own_port() == settings.own_port();
        match settings.own_port().zip(self.live_namespaces().find(has_port)) {
            Some((port, (_, other))) => {
                Err(AlreadyExists(format!("the port {port} is already used by the namespace `{}`", other.name).into()))
            }
            None => Ok(()),
        }
    }

    /// Whether an entry of `lead` names a node or a label. Once every node resolves it, it may also name the region of a zone.
    fn is_known_leader(&self, entry: &str, environment: &Environment) -> bool {
        if self.nodes.contains_key(entry) || self.regions.contains_key(entry) {
            return true;
        }
        if environment.feature_level < GEOGRAPHY_LEVEL || entry.len() > NAME_CHARS_MAX {
            return false;
        }
        let domains = self.failure_domains();
        self.regions.keys().any(|label| domains.names(entry, label))
    }

    /// Checks the voters that an operator has named. `current` are those that the namespace has.
    pub(crate) fn check_members(
        &self,
        members: &[String],
        spec: &NamespaceSpec,
        current: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, DirectoryError> {
        let voters: BTreeSet<String> = members.iter().cloned().collect();
        if voters.len() != members.len() || !(1..=REPLICAS_PER_NAMESPACE_MAX).contains(&voters.len()) {
            return Err(Invalid(format!("a namespace must have 1 to {REPLICAS_PER_NAMESPACE_MAX} different members").into()));
        }
        self.check_nodes(&voters, spec, current)?;
        Ok(voters)
    }

    /// Checks the observers that an operator has named. `current` are the members that the namespace has.
    pub(super) fn check_observers(&self, spec: &NamespaceSpec, current: &BTreeSet<String>) -> Result<(), DirectoryError> {
        match &spec.observers {
            Some(observers) if observers.len() > OBSERVERS_MAX => {
                Err(Invalid(format!("a namespace has at most {OBSERVERS_MAX} observers").into()))
            }
            Some(observers) => self.check_nodes(observers, spec, current),
            None => Ok(()),
        }
    }

    fn check_nodes(&self, names: &BTreeSet<String>, spec: &NamespaceSpec, current: &BTreeSet<String>) -> Result<(), DirectoryError> {
        for name in names {
            let node = self.require_node(name)?;
            let obstacle = match () {
                () if !self.allows_node(&spec.regions, name) => format!("is outside the allowed regions ({})", spec.regions),
                () if current.contains(name) => continue,
                () if !node.has_disk() => "has not started yet".into(),
                () if node.state != NodeState::Active => format!("is {}", node.state.as_str()),
                () if self.namespaces_on(name).count() >= NAMESPACES_PER_NODE_MAX => {
                    format!("has {NAMESPACES_PER_NODE_MAX} namespaces, the limit")
                }
                () => continue,
            };
            return Err(Impossible(format!("{name} cannot be a member: it {obstacle}").into()));
        }
        Ok(())
    }

    pub(crate) fn first_configuration(
        &self,
        kind: &str,
        strategy_name: &str,
        is_per_key: bool,
        spec: &NamespaceSpec,
        members: &[String],
        environment: &Environment,
    ) -> Result<Configuration, DirectoryError> {
        let unknown_strategy =
            || NotFound(Remedy::ListStrategies.with(format!("there is no strategy `{strategy_name}`; `concur strategy list` lists them")));
        let strategy = (environment.find_strategy)(strategy_name).ok_or_else(unknown_strategy)?;
        if strategy.has_direct_votes() && environment.feature_level < SHORTCUT_LEVEL {
            return Err(NotReady(
                format!("the strategy {strategy_name} needs feature level {SHORTCUT_LEVEL}; upgrade and start every node").into(),
            ));
        }
        if is_per_key && strategy.traits.order == Ordering::Total {
            return Err(Invalid(
                format!("{} orders all commands totally; per-key order needs a strategy such as EPaxos", strategy.traits.title).into(),
            ));
        }
        self.check_spec(GroupId(0), &NamespaceSpec { settings: NamespaceSettings::default(), ..spec.clone() }, environment)?;
        check_survival(spec, strategy_name, environment)?;
        let needs = NamespaceNeeds::new(kind, strategy_name);
        let voters = match spec.placement {
            Placement::Pinned => self.check_members(members, spec, &BTreeSet::new())?,
            Placement::Planned { .. } if !members.is_empty() => return Err(Invalid("name either the members or their number".into())),
            Placement::Planned { .. } => {
                environment.availability.among_fit_nodes(&needs, |nodes| choose_voters(self, spec, &BTreeSet::new(), nodes))?
            }
        };
        environment.availability.missing_extensions.check(&needs, voters.iter().chain(spec.observers.iter().flatten()))?;

        let member = |(id, name): (u8, String)| {
            let Node { peer, client, region, incarnation, .. } = self.nodes[&name].clone();
            Member { id: ReplicaId(id), name, role: Role::Voter, weight: 1, incarnation, peer, client, region, member_id: 0 }
        };
        let mut configuration = Configuration::initial(strategy.traits.name, (0..).zip(voters).map(member).collect());
        configuration.kind = kind.into();
        configuration.cluster_id = environment.cluster_id;
        configuration.level = environment.feature_level;
        configuration.allowed_regions = self.allowed_regions(&spec.regions).map(Vec::from_iter);
        configuration.check_strategy(&strategy).map_err(|error| Impossible(error.to_string().into()))?;
        Ok(configuration)
    }

    /// Whether a new namespace or keyspace of this name must take its epoch from the clock, because resources may have seen the fencing
    /// tokens of an earlier one.
    pub(crate) fn needs_provisional_epoch(&self, name: &str, environment: &Environment) -> bool {
        if environment.feature_level < SAFE_DEFAULTS_LEVEL {
            return false;
        }

        // The audit log of a restored or recovered cluster may lack the name.
        let is_primary_restored =
            self.namespaces.get(&environment.primary_group).is_some_and(|primary| primary.configuration.history.0 > 0);
        if is_primary_restored || self.recovery.history.0 > 0 {
            return true;
        }

        let mut removals = self.audit.entries_from(0).filter(|entry| entry.event == AuditEvent::NamespaceRemoved);
        !self.removed_ids.is_empty() && removals.any(|entry| keyspace_of_shard(&entry.namespace).unwrap_or(&entry.namespace) == name)
    }

    pub(crate) fn prepare_update(
        &self,
        name: &str,
        mut update: NamespaceUpdate,
        environment: &Environment,
    ) -> Result<Command, DirectoryError> {
        let (id, namespace) = self.require_namespace(name)?;
        if !namespace.is_live() {
            return Err(NotReady(format!("the namespace `{name}` is being erased").into()));
        }
        self.check_primary_update(id, name, &update)?;
        let is_primary = id == self.primary_namespace().map_or(environment.primary_group, |(id, _)| id);
        if is_primary && update.settings.open.is_some() {
            return Err(Invalid(
                format!("`{name}` is the primary namespace, so it is open only while its authentication is disabled").into(),
            ));
        }
        let reader = LocalReadsTarget { id, name, is_per_key: namespace.is_per_key, configuration: &namespace.configuration };
        self.check_local_reads(&reader, &mut update.settings, environment)?;
        let store = HistoryTarget { name, kind: &namespace.configuration.kind, is_per_key: namespace.is_per_key };
        store.check(&mut update.settings, environment)?;
        if self.is_on_every_node(id) {
            // An empty list asks for no observers of the operator's own. The nodes that do not vote still observe.
            update.observers = None;
        }
        self.check_no_succession(name)?;
        if update.members.is_some() && update.placement.as_ref().is_some_and(|placement| *placement != Placement::Pinned) {
            return Err(Invalid("name either the members or their number".into()));
        }
        let states_placement = update.placement.is_some() || update.regions.is_some() || update.settings.lead.is_some();
        let placement = update.members.as_ref().map(|_| Placement::Pinned).or(update.placement);
        let mut spec = NamespaceSpec {
            observers: update.observers.map(BTreeSet::from_iter),
            placement: placement.unwrap_or_else(|| namespace.spec.placement.clone()),
            regions: update.regions.unwrap_or_else(|| namespace.spec.regions.clone()),
            settings: update.settings.or(&namespace.spec.settings),
        };
        check_kind(&namespace.configuration.kind, namespace.is_per_key, &spec.settings)?;
        self.check_spec(id, &spec, environment)?;
        let voters = namespace.voters();
        let is_placed_alike = (&spec.placement, &spec.regions) == (&namespace.spec.placement, &namespace.spec.regions);
        if spec.placement != namespace.spec.placement {
            check_survival(&spec, &namespace.configuration.strategy, environment)?;
            if spec.placement.survives_either_region() {
                self.check_tie_break_is_possible(id, namespace)?;
            }
        }
        self.check_observers(&spec, &namespace.holders.keys().cloned().collect())?;
        // A pinned namespace forgets its list of observers once all are members, so it would lose such a voter.
        let loses_vote = |node: &&String| voters.contains(*node) && update.members.as_ref().is_some_and(|members| !members.contains(node));
        if let Some(node) = spec.observers.iter().flatten().find(loses_vote) {
            return Err(Invalid(format!("{node} is a voter of `{name}`; first change the members, and then make it an observer").into()));
        }
        if spec.observers.is_none() {
            spec.observers.clone_from(&namespace.spec.observers);
            // A new placement keeps the observers that its rule allows.
            if !is_placed_alike {
                let observers = spec.observers.take().unwrap_or_else(|| namespace.observers());
                spec.observers = Some(observers.into_iter().filter(|name| self.allows_node(&spec.regions, name)).collect());
            }
        }
        let needs = NamespaceNeeds::of(&namespace.configuration);
        let named_nodes = update.members.iter().flatten().chain(spec.observers.iter().flatten());
        let newcomers = named_nodes.filter(|name| namespace.configuration.member_by_name(name).is_none());
        environment.availability.missing_extensions.check(&needs, newcomers)?;

        let target = match (update.members, &spec.placement) {
            (Some(members), _) => Some(self.check_members(&members, &spec, &voters)?),
            (None, _) if is_placed_alike => namespace.target.clone(),
            (None, Placement::Pinned) => self.check_members(&Vec::from_iter(voters.clone()), &spec, &voters).map(|_| None)?,
            (None, Placement::Planned { .. }) => {
                // The planner moves it step by step. This only proves that a placement exists.
                let mut configuration = namespace.configuration.clone();
                let voter = |(id, name): (u8, String)| Member {
                    id: ReplicaId(id),
                    region: self.nodes[&name].region.clone(),
                    name,
                    weight: 1,
                    ..Member::default()
                };
                let chosen = environment.availability.among_fit_nodes(&needs, |nodes| choose_voters(self, &spec, &voters, nodes))?;
                configuration.members = (0..).zip(chosen).map(voter).collect();
                if let Some(strategy) = (environment.find_strategy)(&configuration.strategy) {
                    configuration.check_strategy(&strategy).map_err(|error| Impossible(error.to_string().into()))?;
                }
                None
            }
        };
        if states_placement && self.needs_replanning(id, &spec, environment) {
            return Ok(Command::Replan { id, spec, target });
        }
        let changes_only_settings = is_placed_alike && (&target, &spec.observers) == (&namespace.target, &namespace.spec.observers);
        Ok(if changes_only_settings { Command::Update { id, spec, target } } else { placement_command(id, spec, target, environment) })
    }

    pub(super) fn prepare_removal(&self, name: &str, force: bool, environment: &Environment) -> Result<Command, DirectoryError> {
        let (id, namespace) = self.require_namespace(name)?;
        if id == self.primary_namespace().map_or(environment.primary_group, |(id, _)| id) {
            return Err(Invalid(format!("`{name}` is the cluster's primary namespace, and cannot be removed").into()));
        }
        let unreachable: Vec<String> =
            namespace.holders.keys().filter(|node| environment.availability.unreachable.contains(*node)).cloned().collect();
        if !force && !unreachable.is_empty() && namespace.lifecycle != Lifecycle::Erasing {
            return Err(NotReady(Remedy::ForceRemoval.with(format!(
                "{} cannot be reached, and would keep a copy of `{name}`; add --force to have it erased when the node returns",
                unreachable.join(", ")
            ))));
        }
        if !force && namespace.is_live() {
            self.check_drained(id, name)?;
        }
        Ok(Command::Remove { id, frees_name: force })
    }
}

/// Checks the choices that depend on whether a namespace is a store.
pub(super) fn check_kind(kind: &str, is_per_key: bool, settings: &NamespaceSettings) -> Result<(), DirectoryError> {
    if kind.is_empty() || kind == crate::STORE_KIND {
        let error = || Invalid("ZooKeeper's clients need a tree, but the namespace is a store; create one with --kind tree".into());
        return settings.zookeeper_port().map_or(Ok(()), |_| Err(error()));
    }
    check_name("kind", kind, NAME_CHARS_MAX)?;
    if kind != "tree" {
        let has_unused_setting = settings.quota_bytes.is_some() || settings.own_port().is_some();
        let error = || Invalid(format!("the kind `{kind}` is a custom state machine, which has no quota and no port of its own").into());
        return if has_unused_setting { Err(error()) } else { Ok(()) };
    }
    if is_per_key {
        return Err(Invalid(format!("a {kind} is ordered totally, under every strategy; omit --order").into()));
    }
    let error = || Invalid(format!("etcd's clients need a store, but the namespace is a {kind}; use --zookeeper-port").into());
    settings.etcd_port().map_or(Ok(()), |_| Err(error()))
}
