//! The commands that change the directory.
//!
//! A logged command never changes its meaning, so a command carries decisions, such as the planner's, and does not make them. Each checks
//! only the conditions under which it was prepared.

use crate::{
    Directory, DirectoryError, Holder, Lifecycle, Namespace, NamespaceSettings, NamespaceSpec, Node, NodeState, Placement, Region,
    RegionRule,
};
use bytes::Bytes;
use concur_core::{Epoch, GroupId, Wire, wire_enum, wire_struct};
use concur_peers::{Configuration, Newcomer};
use std::collections::{BTreeMap, BTreeSet};

/// A change of the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum Command {
    /// Adds a region, or sets its jurisdictions.
    SetRegion { name: String, jurisdictions: BTreeSet<String> },
    /// Adds a node, or makes a known one an active node in its own right.
    AddNode(Newcomer),
    /// Sets whether a node takes namespaces.
    SetNodeState { name: String, state: NodeState },
    /// Declares a node's disk lost.
    DeclareDiskLost { name: String, incarnation: u64 },
    /// Deletes a leaving node that is no longer a member of the directory.
    ForgetNode { name: String },
    /// A node has started with this disk. It holds these groups, and its configuration has these regions.
    Register { node: Newcomer, incarnation: u64, groups: Vec<GroupReport>, regions: BTreeMap<String, BTreeSet<String>> },
    /// Creates a namespace with its first configuration. Its leader executes `initial_commands` before any client's.
    Create { group: GroupReport, spec: NamespaceSpec, initial_commands: Vec<Bytes> },
    /// Replaces a namespace's specification and target.
    Update { id: GroupId, spec: NamespaceSpec, target: Option<BTreeSet<String>> },
    /// Sets the target that the planner computed for this generation of a namespace.
    Place { id: GroupId, generation: u64, target: BTreeSet<String> },
    /// Orders all holders to erase a namespace. With `frees_name`, the name may be used again before they have.
    Remove { id: GroupId, frees_name: bool },
    /// A quorum of a group has started the epoch of this configuration.
    Report(GroupReport),
    /// A node has carried out the erase order of this epoch.
    ConfirmErase { id: GroupId, node: String, epoch: Epoch },
    /// Lists a namespace that was restored or recovered with these settings. They apply unless its specification has changed since.
    Adopt { group: GroupReport, settings: NamespaceSettings },
    /// Gives a namespace that existed before the directory the placement and the rule of its configuration file or backup, where an operator
    /// has chosen none. The rule may refer to these regions.
    AdoptPlacement { id: GroupId, placement: Placement, rule: RegionRule, regions: BTreeMap<String, BTreeSet<String>> },
    /// A namespace's leader has found its auth enabled, or disabled.
    ReportProtection { id: GroupId, is_protected: bool },
}

/// A group, and one of its configurations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupReport {
    /// The group's id.
    pub id: GroupId,
    /// Its namespace.
    pub name: String,
    /// Whether it is ordered per key.
    pub is_per_key: bool,
    /// The configuration.
    pub configuration: Configuration,
}

/// The epoch of the erase orders for a removed namespace. It follows every real epoch.
pub(crate) const FINAL_EPOCH: Epoch = Epoch(u64::MAX);

/// A ready namespace whose members are all holders of this kind.
fn new_namespace(group: GroupReport, spec: NamespaceSpec, holder: Holder) -> Namespace {
    Namespace {
        name: group.name,
        is_per_key: group.is_per_key,
        spec,
        generation: 0,
        lifecycle: Lifecycle::Ready,
        target: None,
        holders: group.configuration.members.iter().map(|member| (member.name.clone(), holder)).collect(),
        configuration: group.configuration,
        first_configuration: None,
        has_adopted_placement: false,
        is_protected: false,
    }
}

impl Directory {
    /// Applies a command. Repeating a command has no further effect.
    ///
    /// # Errors
    ///
    /// [`DirectoryError::Conflict`] if the conditions under which the command was prepared no longer hold.
    pub fn execute(&mut self, command: Command) -> Result<(), DirectoryError> {
        match command {
            Command::SetRegion { name, jurisdictions } => drop(self.regions.insert(name, Region { jurisdictions })),
            Command::AddNode(newcomer) => {
                let node = self.ensure_node(newcomer);
                (node.state, node.is_explicit) = (NodeState::Active, true);
            }
            Command::SetNodeState { name, state } => self.nodes.get_mut(&name).ok_or(DirectoryError::Conflict)?.state = state,
            Command::DeclareDiskLost { name, incarnation } => {
                self.nodes.get_mut(&name).ok_or(DirectoryError::Conflict)?.lost_incarnation = Some(incarnation)
            }
            Command::ForgetNode { name } => self.forget_node(&name)?,
            Command::Register { node, incarnation, groups, regions } => self.register(node, incarnation, groups, regions)?,
            Command::Create { group, spec, initial_commands } => self.create(group, spec, initial_commands)?,
            Command::Update { id, spec, target } => {
                self.set_target(id, target)?;
                self.live_namespace_mut(id)?.spec = spec;
            }
            Command::Place { id, generation, target } if self.live_namespace_mut(id)?.generation == generation => {
                self.set_target(id, Some(target))?
            }
            Command::Place { .. } => return Err(DirectoryError::Conflict),
            Command::Remove { id, frees_name } => self.remove(id, frees_name),
            Command::Report(report) => self.record_report(report),
            Command::ConfirmErase { id, node, epoch } => self.confirm_erase(id, &node, epoch),
            Command::Adopt { group, settings } => self.adopt_with_settings(group, settings),
            Command::AdoptPlacement { id, placement, rule, regions } => self.adopt_placement(id, placement, rule, regions),
            Command::ReportProtection { id, is_protected } => self.live_namespace_mut(id)?.is_protected = is_protected,
        }
        self.version += 1;
        Ok(())
    }

    /// A hash of everything that operators decide, and on which their requests are validated. Reports and the planner's targets do not
    /// change it, so a busy cluster does not starve a request.
    pub fn fingerprint(&self) -> u64 {
        let mut bytes = self.regions.to_bytes().to_vec();
        for (name, node) in &self.nodes {
            name.put(&mut bytes);
            (node.state, node.incarnation).put(&mut bytes);
        }
        for (id, namespace) in self.live_namespaces() {
            id.put(&mut bytes);
            namespace.spec.put(&mut bytes);
        }
        crate::machine::hash_bytes(&bytes)
    }

    /// Whether the directory has never listed a group, and its name is free.
    pub fn is_unknown(&self, group: &GroupReport) -> bool {
        !self.namespaces.contains_key(&group.id) && !self.removed_ids.contains(&group.id) && self.namespace(&group.name).is_none()
    }

    fn live_namespace_mut(&mut self, id: GroupId) -> Result<&mut Namespace, DirectoryError> {
        self.namespaces.get_mut(&id).filter(|namespace| namespace.is_live()).ok_or(DirectoryError::Conflict)
    }

    fn ensure_node(&mut self, Newcomer { name, peer, client, region }: Newcomer) -> &mut Node {
        if !region.is_empty() {
            self.regions.entry(region.clone()).or_default();
        }
        self.nodes.entry(name).or_insert(Node { peer, client, region, ..Node::default() })
    }

    fn forget_node(&mut self, name: &str) -> Result<(), DirectoryError> {
        if self.nodes.get(name).is_some_and(|node| node.state != NodeState::Leaving) || self.namespaces_on(name).next().is_some() {
            return Err(DirectoryError::Conflict);
        }
        self.nodes.remove(name);
        for namespace in self.namespaces.values_mut() {
            namespace.holders.remove(name);
        }
        self.namespaces.retain(|_, namespace| namespace.is_live() || !namespace.holders.is_empty());
        Ok(())
    }

    fn register(
        &mut self,
        newcomer: Newcomer,
        incarnation: u64,
        groups: Vec<GroupReport>,
        regions: BTreeMap<String, BTreeSet<String>>,
    ) -> Result<(), DirectoryError> {
        // A node that was forgotten must not add itself again, unless it is the first to report a namespace.
        if !self.nodes.contains_key(&newcomer.name) && !groups.iter().any(|group| self.is_unknown(group)) {
            return Err(DirectoryError::Conflict);
        }
        // A node's own copy may be old, so it only makes a namespace known. The leader's report follows.
        groups.into_iter().for_each(|group| self.adopt(group));
        self.adopt_regions(regions);
        let client = newcomer.client.clone();
        let node = self.ensure_node(newcomer);
        // A new disk implies that the previous one is lost. A disk that was declared lost and is running is not.
        if ![0, incarnation].contains(&node.incarnation) {
            node.lost_incarnation = Some(node.incarnation);
        }
        node.lost_incarnation.take_if(|lost| *lost == incarnation);
        node.incarnation = incarnation;
        if !client.is_empty() {
            node.client = client;
        }
        Ok(())
    }

    /// Lists a namespace that existed before the directory, with its members as nodes. Its placement is pinned.
    fn adopt(&mut self, group: GroupReport) {
        if !self.is_unknown(&group) {
            return;
        }
        let spec = NamespaceSpec { placement: Placement::Pinned, ..NamespaceSpec::default() };
        self.add_members_as_nodes(&group.configuration);
        self.namespaces.insert(group.id, new_namespace(group, spec, Holder::Member));
    }

    fn adopt_with_settings(&mut self, group: GroupReport, settings: NamespaceSettings) {
        let id = group.id;
        self.adopt(group);
        if let Some(namespace) = self.namespaces.get_mut(&id).filter(|namespace| namespace.generation == 0) {
            (namespace.generation, namespace.spec.settings) = (1, settings);
        }
    }

    /// The generation stays, because generation 0 means that the namespace's settings may still be adopted.
    fn adopt_placement(&mut self, id: GroupId, placement: Placement, rule: RegionRule, regions: BTreeMap<String, BTreeSet<String>>) {
        let Some(namespace) = self.namespaces.get_mut(&id).filter(|namespace| !namespace.has_adopted_placement) else { return };
        namespace.has_adopted_placement = true;
        if namespace.spec.placement == Placement::Pinned && namespace.target.is_none() {
            namespace.spec.placement = placement;
        }
        if namespace.spec.regions == RegionRule::Anywhere {
            namespace.spec.regions = rule;
        }
        self.adopt_regions(regions);
    }

    /// Adds regions. Jurisdictions that the directory knows take precedence.
    fn adopt_regions(&mut self, regions: BTreeMap<String, BTreeSet<String>>) {
        for (name, jurisdictions) in regions {
            let region = self.regions.entry(name).or_default();
            if region.jurisdictions.is_empty() {
                region.jurisdictions = jurisdictions;
            }
        }
    }

    fn add_members_as_nodes(&mut self, configuration: &Configuration) {
        for concur_peers::Member { name, peer, client, region, .. } in configuration.members.iter().cloned() {
            self.ensure_node(Newcomer { name, peer, client, region });
        }
    }

    fn create(&mut self, group: GroupReport, spec: NamespaceSpec, initial_commands: Vec<Bytes>) -> Result<(), DirectoryError> {
        let id = group.id;
        if self.namespaces.contains_key(&id) || self.removed_ids.contains(&id) {
            return Ok(());
        }
        if self.namespace(&group.name).is_some() {
            return Err(DirectoryError::Conflict);
        }
        let (lifecycle, first_configuration) = (Lifecycle::Creating(initial_commands), Some(group.configuration.clone()));
        self.namespaces
            .insert(id, Namespace { generation: 1, lifecycle, first_configuration, ..new_namespace(group, spec, Holder::Founder) });
        Ok(())
    }

    fn set_target(&mut self, id: GroupId, target: Option<BTreeSet<String>>) -> Result<(), DirectoryError> {
        if target.iter().flatten().any(|name| !self.nodes.contains_key(name)) {
            return Err(DirectoryError::Conflict);
        }
        let namespace = self.live_namespace_mut(id)?;
        namespace.generation += 1;
        namespace.target = target;
        namespace.add_holders();
        Ok(())
    }

    fn remove(&mut self, id: GroupId, frees_name: bool) {
        let Some(namespace) = self.namespaces.get_mut(&id).filter(|namespace| namespace.lifecycle != Lifecycle::Abandoned) else { return };
        (namespace.lifecycle, namespace.target) = (if frees_name { Lifecycle::Abandoned } else { Lifecycle::Erasing }, None);
        namespace.holders.values_mut().for_each(|holder| *holder = Holder::Leaver(FINAL_EPOCH));
        self.removed_ids.insert(id);
    }

    fn record_report(&mut self, report: GroupReport) {
        let (id, configuration) = (report.id, report.configuration.clone());
        self.adopt(report);
        let Ok(namespace) = self.live_namespace_mut(id) else { return };
        namespace.lifecycle = Lifecycle::Ready;
        if configuration.epoch <= namespace.configuration.epoch {
            return;
        }
        let previous = std::mem::replace(&mut namespace.configuration, configuration.clone());
        let is_operators_change = namespace.spec.placement == Placement::Pinned && namespace.target.is_none();
        namespace.release_holders(&previous);
        namespace.add_holders();
        self.add_members_as_nodes(&configuration);
        for member in &configuration.members {
            let has_moved = previous.member_by_name(&member.name).map_or(is_operators_change, |previous| previous.peer != member.peer);
            if let Some(node) = self.nodes.get_mut(&member.name).filter(|_| has_moved) {
                node.peer.clone_from(&member.peer);
            }
        }
        // An operator who uses only `member remove` expects the machine to leave the cluster.
        for member in previous.members.iter().filter(|_| is_operators_change) {
            if self.namespaces_on(&member.name).all(|namespace| namespace.spec.placement != Placement::Pinned)
                && let Some(node) = self.nodes.get_mut(&member.name).filter(|node| !node.is_explicit)
            {
                node.state = NodeState::Leaving;
            }
        }
    }

    fn confirm_erase(&mut self, id: GroupId, node: &str, epoch: Epoch) {
        let Some(namespace) = self.namespaces.get_mut(&id) else { return };
        if namespace.holders.get(node) == Some(&Holder::Leaver(epoch)) {
            namespace.holders.remove(node);
        }
        if namespace.is_live() {
            namespace.add_holders();
        } else if namespace.holders.is_empty() {
            self.namespaces.remove(&id);
        }
    }
}

impl Namespace {
    /// Orders the holders that have left to erase their copies, and drops a target that is reached. `previous` is the configuration that
    /// the current one has just replaced.
    ///
    /// Only a new epoch allows this. Until then, a change toward an earlier target may still commit.
    fn release_holders(&mut self, previous: &Configuration) {
        let configuration = &self.configuration;
        let has_only_voters = configuration.members.iter().all(|member| !matches!(member.role, concur_peers::Role::Promised { .. }));
        let voters = self.voters();
        self.target.take_if(|target| *target == voters && has_only_voters);
        let is_recovered = previous.history != configuration.history;
        for (name, holder) in self.holders.iter_mut().filter(|(_, holder)| matches!(holder, Holder::Founder | Holder::Member)) {
            let member_id = |configuration: &Configuration| configuration.member_by_name(name).map(|member| member.member_id);
            // A node that left and returned between two reports has another member id, and its old copy is of no use.
            let has_left = member_id(previous).is_some_and(|previous_id| member_id(configuration) != Some(previous_id));
            let is_wanted = member_id(configuration).is_some() || self.target.iter().flatten().any(|wanted| wanted == name);
            if has_left || !is_wanted {
                *holder = if is_recovered { Holder::Diverged } else { Holder::Leaver(configuration.epoch) };
            }
        }
    }

    /// Lists the members and the target as holders.
    fn add_holders(&mut self) {
        let configuration = &self.configuration;
        for member in &configuration.members {
            // An operator has added a diverged node again, which takes a new disk.
            if self.holders.get(&member.name) == Some(&Holder::Diverged) {
                self.holders.remove(&member.name);
            }
        }
        for name in configuration.members.iter().map(|member| &member.name).chain(self.target.iter().flatten()) {
            self.holders.entry(name.clone()).or_insert(Holder::Member);
        }
    }
}

wire_struct!(GroupReport { id, name, is_per_key, configuration });
wire_enum!(Command {
    0 => SetRegion { name, jurisdictions },
    1 => AddNode(newcomer),
    2 => SetNodeState { name, state },
    3 => DeclareDiskLost { name, incarnation },
    4 => ForgetNode { name },
    5 => Register { node, incarnation, groups, regions },
    6 => Create { group, spec, initial_commands },
    7 => Update { id, spec, target },
    8 => Place { id, generation, target },
    9 => Remove { id, frees_name },
    10 => Report(report),
    11 => ConfirmErase { id, node, epoch },
    12 => Adopt { group, settings },
    13 => AdoptPlacement { id, placement, rule, regions },
    14 => ReportProtection { id, is_protected },
});
