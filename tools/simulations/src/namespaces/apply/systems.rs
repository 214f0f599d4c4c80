//! `SystemGenerator` makes random systems for one list of nodes. They are valid by construction, and not by asking the planner.

use crate::namespaces::apply::zones::{CATALOG_ZONES, STATED_ZONES, true_region};
use crate::namespaces::operator::NAMES;
use crate::namespaces::residency::REGIONS;
use crate::namespaces::world::PRIMARY_NAME;
use concur_base::{Family, Ordering, ReplicaId, Rng, Strategy};
use concur_directory::apply::{ClusterSpec, DesiredGroup, DesiredKeyspace, DesiredNamespace, DesiredRoute, Voters};
use concur_directory::{QuorumChoice, RegionRule, Survival};
use concur_peers::{Configuration, Member};
use concur_simulator::{Schedule, accepts_custom_quorums, node_name};
use std::collections::{BTreeMap, BTreeSet};

/// The regions beyond [`REGIONS`]. No node declares their jurisdictions, so only a system does.
const UNDECLARED_REGIONS: [(&str, &str); 2] = [("sfo", "us"), ("dub", "eu")];
const KEYSPACE_NAME: &str = "k";
const QUOTA_BYTES: u64 = 1 << 30;

pub(super) struct SystemGenerator {
    rng: Rng,
    /// The strategy under test.
    strategy: Strategy,
    is_primary_per_key: bool,
    /// The region or the zone of each node.
    node_regions: Vec<&'static str>,
    /// The regions that have nodes, with the jurisdictions that a system has declared so far.
    regions: BTreeMap<String, BTreeSet<String>>,
}

/// What a group's choices depend on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupKind {
    Primary,
    Namespace { is_per_key: bool },
    Route,
}

impl SystemGenerator {
    pub(super) fn new(schedule: &Schedule, is_primary_per_key: bool, mut rng: Rng) -> Self {
        let further_labels: &[(&str, &str)] = match rng.below(10) {
            0..2 => &CATALOG_ZONES,
            2..4 => &STATED_ZONES,
            _ => &UNDECLARED_REGIONS[..rng.between(0, 2) as usize],
        };
        let names = Vec::from_iter(REGIONS.iter().chain(further_labels).map(|(name, _)| *name));
        let mut node_regions = names.clone();
        while node_regions.len() < schedule.replicas {
            node_regions.push(names[rng.below(names.len() as u64) as usize]);
        }

        let mut regions = BTreeMap::from_iter(names.iter().map(|name| (name.to_string(), BTreeSet::new())));
        for (name, jurisdiction) in REGIONS {
            regions.insert(name.into(), [jurisdiction.into()].into());
        }
        let mut generator = Self { rng, strategy: schedule.strategy, is_primary_per_key, node_regions: Vec::new(), regions };
        generator.node_regions = generator.sample(node_regions, schedule.replicas);
        generator
    }

    pub(super) fn node_regions(&self) -> &[&'static str] {
        &self.node_regions
    }

    pub(super) fn first_system(&mut self) -> ClusterSpec {
        self.declare_jurisdictions();
        let mut system = ClusterSpec { regions: self.regions.clone(), default_quota_bytes: QUOTA_BYTES, ..ClusterSpec::default() };
        for (zone, region) in STATED_ZONES.into_iter().filter(|(zone, _)| self.regions.contains_key(*zone)) {
            system.zones.insert(zone.into(), region.into());
        }
        system.namespaces.push(DesiredNamespace {
            name: PRIMARY_NAME.into(),
            kind: String::new(),
            is_per_key: self.is_primary_per_key,
            txn_scope: None,
            group: self.group(GroupKind::Primary),
        });
        system.namespaces.push(self.namespace(NAMES[0]));
        self.add_missing(&mut system, 400_000);
        system
    }

    /// An edit of a system: it changes most groups, and may add or omit some.
    pub(super) fn next_system(&mut self, previous: &ClusterSpec) -> ClusterSpec {
        self.declare_jurisdictions();
        let mut system = ClusterSpec { regions: self.regions.clone(), ..previous.clone() };
        for namespace in &mut system.namespaces {
            let is_primary = namespace.name == PRIMARY_NAME;
            let kind = if is_primary { GroupKind::Primary } else { GroupKind::Namespace { is_per_key: namespace.is_per_key } };
            self.edit_group(&mut namespace.group, kind);
            if namespace.kind.is_empty() && !namespace.is_per_key && self.rng.chance(150_000) {
                namespace.txn_scope = self.pick(&[None, Some("x".into()), Some("y".into())]);
            }
        }
        for route in system.keyspaces.iter_mut().flat_map(|keyspace| &mut keyspace.routes) {
            self.edit_group(&mut route.group, GroupKind::Route);
        }

        self.add_missing(&mut system, 200_000);
        if self.rng.chance(100_000) {
            system.namespaces.retain(|namespace| namespace.name != NAMES[0]);
        }
        system
    }

    /// Another edit of `first`, which often narrows the rule of a namespace that `second` moves under its previous rule.
    pub(super) fn rival_system(&mut self, first: &ClusterSpec, second: &ClusterSpec) -> ClusterSpec {
        let mut system = self.next_system(first);
        if self.rng.chance(300_000) {
            return system;
        }

        // The same steps keep both operators at the same namespace.
        system.namespaces.clone_from(&second.namespaces);
        for namespace in system.namespaces.iter_mut().filter(|namespace| namespace.name != PRIMARY_NAME) {
            let regions = self.sample(self.allowed_regions(&namespace.group), 2);
            namespace.group.regions = Some(RegionRule::Regions(BTreeSet::from_iter(regions).into_iter().collect()));
            self.place(&mut namespace.group, GroupKind::Namespace { is_per_key: namespace.is_per_key });
        }
        system
    }

    /// Sometimes makes an edit invalid, behind its valid changes. Returns whether it has.
    pub(super) fn maybe_invalidate(&mut self, system: &mut ClusterSpec) -> bool {
        let Some(namespace) = system.namespaces.iter_mut().find(|namespace| namespace.name == NAMES[0]) else { return false };
        match self.rng.below(40) {
            0 => namespace.kind = if namespace.kind.is_empty() { concur_tree::KIND.into() } else { String::new() },
            1 => {
                namespace.group.regions = Some(RegionRule::Regions(vec![self.node_regions[0].into()]));
                namespace.group.voters = Some(Voters::Pinned((0..self.node_regions.len()).map(node_name).collect()));
            }
            _ => return false,
        }
        true
    }

    /// Gives some regions their first jurisdiction. That widens the rules which name it.
    fn declare_jurisdictions(&mut self) {
        let zones = CATALOG_ZONES.into_iter().chain(STATED_ZONES).map(|(zone, _)| (zone, "eu"));
        for (name, jurisdiction) in UNDECLARED_REGIONS.into_iter().chain(zones) {
            if let Some(jurisdictions) = self.regions.get_mut(name)
                && self.rng.chance(800_000)
            {
                jurisdictions.insert(jurisdiction.into());
            }
        }
    }

    fn add_missing(&mut self, system: &mut ClusterSpec, per_million: u32) {
        if system.namespaces.iter().all(|namespace| namespace.name != NAMES[1]) && self.rng.chance(per_million) {
            system.namespaces.push(self.namespace(NAMES[1]));
        }
        if system.keyspaces.is_empty() && self.rng.chance(per_million / 2) {
            let route = DesiredRoute { prefix: "p/".into(), shard_count: 2, group: self.group(GroupKind::Route) };
            system.keyspaces.push(DesiredKeyspace { name: KEYSPACE_NAME.into(), routes: vec![route] });
        }
    }

    fn namespace(&mut self, name: &str) -> DesiredNamespace {
        let is_tree = self.rng.chance(200_000);
        let is_per_key = !is_tree && self.rng.chance(100_000);
        let has_scope = !is_tree && !is_per_key && self.rng.chance(200_000);
        DesiredNamespace {
            name: name.into(),
            kind: if is_tree { concur_tree::KIND.into() } else { String::new() },
            is_per_key,
            txn_scope: has_scope.then(|| "x".into()),
            group: self.group(GroupKind::Namespace { is_per_key }),
        }
    }

    fn group(&mut self, kind: GroupKind) -> DesiredGroup {
        let mut group = DesiredGroup::new(self.choose_strategy(kind).traits.name);
        group.settings.share = Some(self.rng.between(1, 2) as u32);
        group.settings.lead = Some(self.lead());
        if kind != GroupKind::Primary {
            group.regions = Some(self.rule());
        }
        self.place(&mut group, kind);
        if kind != GroupKind::Primary && self.rng.chance(300_000) {
            self.place_in_two_regions(&mut group, kind);
        }
        group
    }

    /// No preference, a label, or the region of a label. The group's rule may exclude it.
    fn lead(&mut self) -> Vec<String> {
        let label = self.pick(&self.node_regions.clone());
        match self.rng.below(10) {
            0..2 => vec![label.into()],
            2..4 => vec![true_region(label).into()],
            _ => Vec::new(),
        }
    }

    /// Lets a group survive either of two regions, if its strategy has a leader and two regions have two nodes each.
    fn place_in_two_regions(&mut self, group: &mut DesiredGroup, kind: GroupKind) {
        let mut sizes = BTreeMap::<&str, usize>::new();
        for label in &self.node_regions {
            *sizes.entry(true_region(label)).or_default() += 1;
        }
        let regions = self.sample(sizes.into_iter().filter(|(_, size)| *size >= 2).map(|(region, _)| region).collect(), 2);
        let has_leader = concur_decision::find(&group.strategy).unwrap_or(self.strategy).traits.has_leader;
        if regions.len() < 2 || !has_leader {
            return;
        }

        let labels = self.regions.keys().filter(|label| regions.contains(&true_region(label)));
        group.regions = Some(RegionRule::Regions(labels.cloned().collect()));
        group.voters = Some(Voters::Planned { replicas: 4, survive: Survival::EitherRegion });
        group.quorums = Some(QuorumChoice::Majority);
        group.observers = (kind != GroupKind::Route).then(BTreeSet::new);
    }

    fn edit_group(&mut self, group: &mut DesiredGroup, kind: GroupKind) {
        match self.rng.below(10) {
            0 if self.rng.chance(500_000) => group.settings.lead = Some(self.lead()),
            0 => {}
            1..4 => self.move_voters(group, kind),
            4..6 => self.place(group, kind),
            _ => *group = self.group(kind),
        }
    }

    /// Chooses as many other voters, and keeps the strategy and the rule.
    fn move_voters(&mut self, group: &mut DesiredGroup, kind: GroupKind) {
        let count = match &group.voters {
            Some(Voters::Pinned(names)) => names.len(),
            Some(Voters::Preferred(names)) if !names.is_empty() => names.len(),
            _ => return self.place(group, kind),
        };
        let voters = self.spread_nodes(self.allowed_nodes(group), count);
        self.name_voters(group, kind, &voters);
        if !self.are_valid_quorums(group, &voters) {
            group.quorums = Some(QuorumChoice::Majority);
        }
    }

    /// Chooses the voters, the observers and the quorums under the group's rule.
    fn place(&mut self, group: &mut DesiredGroup, kind: GroupKind) {
        let nodes = self.allowed_nodes(group);
        let counts: &[usize] = if kind == GroupKind::Primary { &[3, 3, 5] } else { &[1, 2, 3, 3, 3, 3, 3, 4, 5, 5] };
        let count = self.pick(counts).min(nodes.len());
        let voters = if self.rng.chance(600_000) { self.spread_nodes(nodes, count) } else { self.sample(nodes, count) };
        group.quorums = Some(self.quorums(count));
        if !self.are_valid_quorums(group, &voters) {
            group.quorums = Some(QuorumChoice::Majority);
        }

        if kind == GroupKind::Primary && self.rng.chance(200_000) {
            group.voters = Some(Voters::Preferred(Vec::new()));
            group.quorums = Some(QuorumChoice::Majority);
        } else if kind == GroupKind::Route || (kind != GroupKind::Primary && self.rng.chance(400_000)) {
            // In the zones of two regions, `Region` stands for `Zone`.
            let can_survive_zone = count == 3 && self.allowed_regions(group).len() >= 3;
            let survive = if can_survive_zone { self.pick(&[Survival::Node, Survival::Zone, Survival::Region]) } else { Survival::Node };
            group.voters = Some(Voters::Planned { replicas: count as u32, survive });
            group.observers = (kind != GroupKind::Route).then(BTreeSet::new);
        } else {
            self.name_voters(group, kind, &voters);
        }
    }

    fn name_voters(&mut self, group: &mut DesiredGroup, kind: GroupKind, voters: &[usize]) {
        if kind == GroupKind::Primary {
            let names_regions = self.rng.chance(300_000);
            let name = |&node: &usize| if names_regions { self.node_regions[node].into() } else { node_name(node) };
            group.voters = Some(Voters::Preferred(voters.iter().map(name).collect()));
            return;
        }

        let mut others = self.allowed_nodes(group);
        others.retain(|node| !voters.contains(node));
        let observer_count = self.pick(&[0, 0, 0, 1, 2]);
        group.voters = Some(Voters::Pinned(voters.iter().copied().map(node_name).collect()));
        group.observers = Some(self.sample(others, observer_count).into_iter().map(node_name).collect());
    }

    fn choose_strategy(&mut self, kind: GroupKind) -> Strategy {
        let is_per_key = kind == GroupKind::Namespace { is_per_key: true } || (kind == GroupKind::Primary && self.is_primary_per_key);
        let is_suitable = |strategy: &Strategy| !is_per_key || strategy.traits.order == Ordering::Partial;
        if is_suitable(&self.strategy) && self.rng.chance(400_000) {
            return self.strategy;
        }
        self.pick(&Vec::from_iter(concur_decision::registry().iter().copied().filter(is_suitable)))
    }

    fn quorums(&mut self, voter_count: usize) -> QuorumChoice {
        let voter_count = voter_count as u64;
        match self.rng.below(10) {
            0..3 if voter_count >= 3 => {
                let accept = self.rng.between(2, voter_count / 2 + 1);
                QuorumChoice::Sizes { prepare: voter_count + 1 - accept, accept, fast: (3 * voter_count).div_ceil(4) }
            }
            3..5 if voter_count >= 3 => QuorumChoice::ByRegion,
            _ => QuorumChoice::Majority,
        }
    }

    /// Whether a group with these voters would accept its quorums.
    fn are_valid_quorums(&self, group: &DesiredGroup, voters: &[usize]) -> bool {
        let strategy = concur_decision::find(&group.strategy).unwrap_or(self.strategy);
        let member = |(id, &node): (u8, &usize)| Member {
            id: ReplicaId(id),
            name: node_name(node),
            region: self.node_regions[node].into(),
            weight: 1,
            ..Member::default()
        };
        let mut configuration = Configuration::initial(&group.strategy, (0..).zip(voters).map(member).collect());
        match group.quorums {
            // Other sizes would cost a strategy its fast path.
            Some(QuorumChoice::Sizes { .. }) if !accepts_custom_quorums(&strategy) || strategy.traits.family == Family::Optimistic => {
                return false;
            }
            Some(QuorumChoice::Sizes { prepare, accept, fast }) => configuration.counts = Some((prepare, accept, fast)),
            Some(QuorumChoice::ByRegion) => configuration.quorums_by_region = true,
            _ => {}
        }
        configuration.check_strategy(&strategy).is_ok()
    }

    fn rule(&mut self) -> RegionRule {
        match self.rng.below(10) {
            0..4 => RegionRule::Anywhere,
            4..6 => RegionRule::Jurisdiction(self.pick(&["eu", "eu", "us"]).into()),
            _ => {
                let count = self.rng.between(2, 4) as usize;
                let mut regions = self.sample(self.regions.keys().cloned().collect(), count);
                regions.sort();
                RegionRule::Regions(regions)
            }
        }
    }

    fn allowed_regions(&self, group: &DesiredGroup) -> Vec<String> {
        let rule = group.regions.clone().unwrap_or_default();
        self.regions.iter().filter(|(name, jurisdictions)| rule.allows(name, *jurisdictions)).map(|(name, _)| name.clone()).collect()
    }

    fn allowed_nodes(&self, group: &DesiredGroup) -> Vec<usize> {
        let regions = self.allowed_regions(group);
        (0..self.node_regions.len()).filter(|&node| regions.iter().any(|region| region == self.node_regions[node])).collect()
    }

    /// Random nodes in as many regions as possible.
    fn spread_nodes(&mut self, nodes: Vec<usize>, count: usize) -> Vec<usize> {
        let mut others = self.sample(nodes, usize::MAX);
        let mut chosen: Vec<usize> = Vec::new();
        while chosen.len() < count {
            let crowding = |node: usize| chosen.iter().filter(|&&other| self.node_regions[other] == self.node_regions[node]).count();
            let Some(index) = (0..others.len()).min_by_key(|&index| crowding(others[index])) else { break };
            chosen.push(others.remove(index));
        }
        chosen
    }

    /// At most `count` of the items, in random order.
    fn sample<T>(&mut self, mut items: Vec<T>, count: usize) -> Vec<T> {
        (0..count.min(items.len())).map(|_| items.swap_remove(self.rng.below(items.len() as u64) as usize)).collect()
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.rng.below(items.len() as u64) as usize].clone()
    }
}

/// A system with the namespaces that it omits, as the previous one has left them.
pub(super) fn with_unmanaged(mut system: ClusterSpec, previous: Option<ClusterSpec>) -> ClusterSpec {
    for namespace in previous.into_iter().flat_map(|previous| previous.namespaces) {
        if system.namespaces.iter().all(|other| other.name != namespace.name) {
            system.namespaces.push(namespace);
        }
    }
    system
}

pub(super) fn has_preferred_voters(system: &ClusterSpec) -> bool {
    system.namespaces.iter().any(|namespace| matches!(&namespace.group.voters, Some(Voters::Preferred(names)) if !names.is_empty()))
}
