//! Scenarios: a system's clients, their workload, and the failures that it must survive.
//!
//! The scenario tables are part of the configuration file. A running system ignores them; `concur lab` searches for the system that
//! serves them best.

use crate::{Document, Level, Need, Order, Prices, Quorums, Regulation, System, ValidationError};
use concur_decision::DecisionMaking;
use std::collections::BTreeMap;
use std::time::Duration;

/// The environment and requirements of a system. Write a literal that ends in `..Scenario::default()`, or use [`Scenario::from_toml`].
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Scenario {
    /// The system settings from the file: goals, order, round trips and, optionally, members.
    pub system: System,
    /// The relative number of clients in each region.
    pub clients: Vec<(String, f64)>,
    /// The search space.
    pub candidates: Candidates,
    /// The clients' workload.
    pub workload: Workload,
    /// The failures to survive. If none is a region loss, the loss of any single region is assumed.
    pub failures: Vec<FailureScenario>,
    /// Per-namespace overrides of the clients and the workload.
    pub namespaces: Vec<NamespaceScenario>,
    /// By namespace, the regulation that the file names as its jurisdiction. The namespace has the suggested jurisdiction instead.
    pub regulations: BTreeMap<String, Regulation>,
    /// The bandwidth of links. A link without one is unlimited.
    pub bandwidths: Vec<Bandwidth>,
    /// Today's default namespace, with which the lab compares its recommendation.
    pub baseline: Option<Design>,
    /// The prices of nodes and traffic.
    pub prices: Prices,
}

/// The strategy and the placement of one namespace, by the names of regions.
#[derive(Debug, Clone, PartialEq)]
pub struct Design {
    /// The consensus protocol.
    pub strategy: DecisionMaking,
    /// The region of each voter.
    pub regions: Vec<String>,
    /// The leader's region; if `None`, the first. Leaderless strategies ignore it.
    pub leader: Option<String>,
    /// The region of each observer.
    pub observers: Vec<String>,
    /// Which sets of voters form a quorum.
    pub quorums: Quorums,
    /// The order; if `None`, the one that suits the strategy and the workload.
    pub order: Option<Order>,
}

impl Default for Design {
    fn default() -> Self {
        let System { decision_making: strategy, quorums, .. } = System::default();
        Self { strategy, regions: Vec::new(), leader: None, observers: Vec::new(), quorums, order: None }
    }
}

/// The quantity by which the lab ranks candidates. Latencies are those of reads and writes together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Objective {
    /// The mean latency.
    #[default]
    Mean,
    /// The median latency.
    Median,
    /// The 99th percentile of the latency.
    P99,
    /// The mean latency of the slowest region with clients.
    WorstRegion,
    /// The operations per second at saturation.
    Throughput,
    /// The monthly cost of nodes and traffic, at the scenario's [`Prices`].
    Cost,
}

impl Objective {
    /// All objectives.
    pub const ALL: &[Self] = &[Self::Mean, Self::Median, Self::P99, Self::WorstRegion, Self::Throughput, Self::Cost];

    /// Returns the name used in TOML.
    pub fn name(self) -> &'static str {
        ["mean", "median", "p99", "worst-region", "throughput", "cost"][self as usize]
    }
}

impl std::str::FromStr for Objective {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let objectives = || Self::ALL.iter().copied();
        let error = || format!("expected one of {}", objectives().map(Self::name).collect::<Vec<_>>().join(", "));
        objectives().find(|objective| objective.name() == name).ok_or_else(error)
    }
}

/// A group of machines that fail together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureDomain {
    /// An availability zone. The lab assumes that a region has three.
    Zone,
    /// A region with all its zones.
    Region,
}

impl FailureDomain {
    pub(crate) const NAMES: [(&str, Self); 2] = [("zone", Self::Zone), ("region", Self::Region)];

    /// Returns the name used in TOML.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// The clients and the workload of one namespace.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct NamespaceScenario {
    /// The name of one of [`System::namespaces`].
    pub name: String,
    /// The clients by region; if empty, the scenario's clients.
    pub clients: Vec<(String, f64)>,
    /// The workload; if `None`, the scenario's workload.
    pub workload: Option<Workload>,
    /// The order; if `None` and the namespace has its own workload, the lab may choose it.
    pub order: Option<Order>,
}

/// The bandwidth of a link, in each direction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Bandwidth {
    /// The two regions; if `None`, the default for all links between regions.
    pub between: Option<(String, String)>,
    /// The bandwidth, in bits per second.
    pub bits_per_second: u64,
}

/// The API that clients use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Api {
    /// etcd's API. Its watches, history, locks and elections need a total order, so the lab assumes one unless the order is stated.
    Etcd,
    /// Concur's own API, which serves either order.
    Native,
    /// ZooKeeper's protocol, which needs a tree. Its reads are local, so in a file the level is `causal` unless one is stated.
    ZooKeeper,
}

impl Api {
    pub(crate) const NAMES: [(&str, Self); 3] = [("etcd", Self::Etcd), ("native", Self::Native), ("zookeeper", Self::ZooKeeper)];

    /// Returns the name used in TOML.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// A feature that only a totally ordered namespace has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// Watches.
    Watch,
    /// One revision for all keys.
    Revision,
    /// Reads at earlier revisions.
    History,
}

impl Feature {
    pub(crate) const NAMES: [(&str, Self); 5] = [
        ("watch", Self::Watch),
        ("revision", Self::Revision),
        ("history", Self::History),
        ("watches", Self::Watch),
        ("revisions", Self::Revision),
    ];

    /// Returns the name used in TOML.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// The lab's search space. An empty list selects the default.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Candidates {
    /// The regions that may hold replicas; if empty, the regions in the file and the other regions of their provider.
    pub regions: Vec<String>,
    /// The replica counts; if empty, 3 to 5, and more where the goals or the clients call for it.
    pub replicas: Vec<usize>,
    /// The strategies; if empty, all.
    pub strategies: Vec<DecisionMaking>,
    /// The order of the default namespace; if `None`, the one that suits the strategy.
    pub order: Option<Order>,
    /// The quantity by which candidates are ranked.
    pub objective: Objective,
    /// The failure that every candidate survives; if `None`, that of a region where there are three or more.
    pub survive: Option<FailureDomain>,
    /// The most observers of a namespace; if `None`, 8.
    pub observers_max: Option<usize>,
    /// The highest p99 latency of all operations, while nothing fails.
    pub p99_max: Option<Duration>,
}

/// The combined workload of all clients.
#[derive(Debug, Clone, PartialEq)]
pub struct Workload {
    /// The number of clients. Without a `rate`, they run in a closed loop: each waits for a reply before its next request.
    pub clients: usize,
    /// The open-loop request rate, in operations per second.
    pub rate: Option<f64>,
    /// The fraction of operations that are reads, from 0 to 1.
    pub reads: f64,
    /// The read level; if `None`, the cheapest level that meets the `needs`, or `strong` without needs.
    pub level: Option<Level>,
    /// The fraction of operations on one shared hot key, from 0 to 1. The other operations use the [`keys`](Self::keys).
    pub conflicts: f64,
    /// The size of a value, in bytes.
    pub value_bytes: usize,
    /// The fraction of clients that use only the hot key, from 0 to 1.
    pub conflicting_clients: f64,
    /// The clients' API; if `None`, the lab reports on both.
    pub api: Option<Api>,
    /// The features that the clients need.
    pub required_features: Vec<Feature>,
    /// The application's needs. They determine the read level, unless `level` states one.
    pub needs: Vec<Need>,
    /// The number of keys that all clients share. With 0, each client has its own keys, unless there is a `skew`.
    pub keys: usize,
    /// The Zipf exponent of the shared keys: the k-th most popular is used in proportion to 1/k^skew. 0 is uniform.
    pub skew: f64,
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            clients: 20,
            rate: None,
            reads: 0.0,
            level: None,
            conflicts: 0.0,
            value_bytes: 256,
            conflicting_clients: 0.0,
            api: None,
            required_features: Vec::new(),
            needs: Vec::new(),
            keys: 0,
            skew: 0.0,
        }
    }
}

impl Workload {
    /// Returns the effective read level.
    pub fn read_level(&self) -> Level {
        self.level.unwrap_or_else(|| if self.needs.is_empty() { Level::Strong } else { Need::cheapest_level(&self.needs) })
    }

    /// Returns the fraction of all operations on the hot key, combining `conflicts` and `conflicting_clients`.
    pub fn conflict_rate(&self) -> f64 {
        self.conflicting_clients + (1.0 - self.conflicting_clients) * self.conflicts
    }

    /// Returns the effective number of shared keys: 10,000 if only their skew is given.
    pub fn shared_keys(&self) -> usize {
        if self.keys == 0 && self.skew > 0.0 { 10_000 } else { self.keys }
    }

    /// Returns whether the workload rules out per-key order.
    pub fn needs_total_order(&self) -> bool {
        !self.required_features.is_empty() || self.api == Some(Api::ZooKeeper)
    }
}

/// A failure that the system must survive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureScenario {
    /// These regions fail together.
    Lose(Vec<String>),
    /// The disks in this region are ten times slower.
    SlowDisk(String),
    /// The machines in this region are ten times slower.
    Slow(String),
    /// These two regions are partitioned from each other.
    Cut(String, String),
}

impl FailureScenario {
    /// Returns the regions involved.
    pub fn regions(&self) -> Vec<&String> {
        match self {
            Self::Lose(regions) => regions.iter().collect(),
            Self::Slow(region) | Self::SlowDisk(region) => vec![region],
            Self::Cut(a, b) => vec![a, b],
        }
    }
}

impl Scenario {
    /// Returns every region name in the scenario as it was spelt, possibly with duplicates. The system's regions come first.
    pub fn region_names(&self) -> impl Iterator<Item = &String> {
        let member_regions = self.system.members.iter().map(|member| &member.region).filter(|region| !region.is_empty());
        let clients = self.clients.iter().chain(self.namespaces.iter().flat_map(|namespace| &namespace.clients)).map(|(region, _)| region);
        let failure_regions = self.failures.iter().flat_map(FailureScenario::regions);
        let baseline_regions = self.baseline.iter().flat_map(|baseline| baseline.regions.iter().chain(&baseline.observers));
        let names = member_regions.chain(self.system.regions.keys()).chain(clients).chain(&self.candidates.regions);
        names.chain(failure_regions).chain(baseline_regions)
    }

    /// Parses a scenario. The system need not meet its goals or jurisdictions yet: they are kept as constraints for the lab, which chooses
    /// the members.
    ///
    /// # Errors
    ///
    /// Returns all findings if at least one is an error.
    pub fn from_toml(text: &str) -> Result<Self, ValidationError> {
        let (mut goals, mut jurisdictions, mut quorums) = Default::default();
        let document = Document::read_with_overrides(text, |system| {
            goals = std::mem::take(&mut system.goals);
            jurisdictions = system.namespaces.iter_mut().map(|namespace| std::mem::take(&mut namespace.jurisdiction)).collect::<Vec<_>>();
            quorums = (Some(system.quorums), system.namespaces.iter().map(|namespace| namespace.quorums).collect::<Vec<_>>());
            // Without members there are no regions to check yet: the lab places them.
            let namespace_quorums = system.namespaces.iter_mut().filter_map(|namespace| namespace.quorums.as_mut());
            for rule in
                namespace_quorums.chain([&mut system.quorums]).filter(|rule| **rule == Quorums::ByRegion && system.members.is_empty())
            {
                *rule = Quorums::Majority;
            }
        });
        let mut scenario = document.scenario().clone();
        scenario.candidates.order = document.place("system.order").map(|_| document.system().order);
        scenario.system = document.into_system().map_err(|error| restate_placement_errors(error, text))?;
        scenario.system.goals = goals;
        scenario.system.quorums = quorums.0.unwrap_or(Quorums::Majority);
        for (namespace, (jurisdiction, quorums)) in scenario.system.namespaces.iter_mut().zip(jurisdictions.into_iter().zip(quorums.1)) {
            (namespace.jurisdiction, namespace.quorums) = (jurisdiction, quorums);
        }

        for index in 0..scenario.system.namespaces.len() {
            if let Some(regulation) = scenario.system.regulation(&scenario.system.namespaces[index].jurisdiction) {
                let namespace = &mut scenario.system.namespaces[index];
                namespace.jurisdiction = regulation.jurisdiction.into();
                scenario.regulations.insert(namespace.name.clone(), regulation);
            }
        }
        Ok(scenario)
    }
}

/// A scenario is checked without its jurisdictions, so its errors of placement would count nodes as allowed that are not.
fn restate_placement_errors(mut error: ValidationError, text: &str) -> ValidationError {
    let stated = Document::read_with_overrides(text, |_| {});
    for finding in error.findings.iter_mut().filter(|finding| finding.code == "C093") {
        if let Some(exact) = stated.findings().iter().find(|other| other.code == finding.code && other.field == finding.field) {
            finding.clone_from(exact);
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCENARIO_TOML: &str = "
[goals]
write_latency = \"250 ms\"
regions_lost = 1

[clients]
us-east-1 = \"60 %\"
eu-west-1 = 0.4

[candidates]
replicas = [3, 5]
strategies = [\"raft\", \"EPaxos\"]

[workload]
rate = 2_000
reads = \"12,5 %\"
conflicts = 0.02
level = \"eventual\"

[[fear]]
lose = \"us-east-1\"

[[fear]]
cut = [\"us-east-1\", \"eu-west-1\"]
";

    #[test]
    fn scenario_is_parsed_from_system_file() {
        let scenario = Scenario::from_toml(SCENARIO_TOML).expect("a scenario may have goals without members");
        assert_eq!(scenario.clients, [("eu-west-1".into(), 0.4), ("us-east-1".into(), 0.6)]);
        assert_eq!((scenario.system.goals.write_latency, scenario.system.goals.regions_lost), (Some(Duration::from_millis(250)), 1));
        assert_eq!((&scenario.candidates.replicas[..], scenario.candidates.strategies.len()), (&[3, 5][..], 2));
        let Workload { rate, reads, conflicts, level, clients, .. } = scenario.workload;
        assert_eq!((rate, reads, conflicts, level, clients), (Some(2_000.0), 0.125, 0.02, Some(Level::Eventual), 20));
        assert_eq!(
            scenario.failures,
            [FailureScenario::Lose(vec!["us-east-1".into()]), FailureScenario::Cut("us-east-1".into(), "eu-west-1".into())]
        );
    }

    #[test]
    fn scenario_errors_have_locations() {
        for (invalid_toml, code) in [
            ("[workload]\nreads = \"many\"", "C004"),
            ("[workload]\nreads = 1.5", "C004"),
            ("[workload]\nclients = 0", "C004"),
            ("[workload]\nread = 1", "C002"),
            ("[candidates]\nreplicas = [3.5]", "C004"),
            ("[candidates]\nstrategies = [\"rafd\"]", "C005"),
            ("[[fear]]\nlose = []", "C080"),
            ("[[fear]]\nslow = \"a\"\nslow_disk = \"b\"", "C080"),
            ("[clients]\na = \"some\"", "C004"),
        ] {
            let findings = Scenario::from_toml(invalid_toml).expect_err(invalid_toml).findings;
            assert!(
                findings.iter().any(|finding| finding.code == code && finding.place.is_some_and(|place| place.line > 0)),
                "{findings:?}"
            );
        }
    }
}
