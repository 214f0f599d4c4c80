//! What a system is for: its clients, their workload, and the failures that it must survive.
//!
//! These tables stand in the system's own file. Running a system ignores them; `concur lab` looks for the system that serves them best.

use crate::{Document, Freshness, Invalid, Level, Order, System};
use concur_decision::DecisionMaking;

/// A system's surroundings. Write a literal that ends in `..Scenario::default()`, or read one with [`Scenario::from_toml`].
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Scenario {
    /// What the file says of the system itself: its goals, its order, round trips, and perhaps members.
    pub system: System,
    /// Where clients are, and how many of them compared with the other regions.
    pub clients: Vec<(String, f64)>,
    /// What may be chosen.
    pub candidates: Candidates,
    /// What the clients do.
    pub workload: Workload,
    /// The failures to survive. Without a loss among them, the loss of any one region.
    pub fears: Vec<FailureScenario>,
    /// The clients and workloads of the system's namespaces, where they differ from the above.
    pub namespaces: Vec<NamespaceScenario>,
    /// The bandwidth of links. A link without one is unlimited.
    pub bandwidths: Vec<Bandwidth>,
}

/// The clients and the workload of one namespace.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct NamespaceScenario {
    /// The name of one of [`System::namespaces`].
    pub name: String,
    /// Its clients by region; if empty, those of the scenario.
    pub clients: Vec<(String, f64)>,
    /// Its workload; if `None`, that of the scenario.
    pub workload: Option<Workload>,
    /// Its order; if `None`, the lab may choose it for a workload of its own.
    pub order: Option<Order>,
}

/// The bandwidth of a link, in each direction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Bandwidth {
    /// The two regions; if `None`, every link between regions that has no bandwidth of its own.
    pub between: Option<(String, String)>,
    /// The bandwidth.
    pub bits_per_second: u64,
}

/// The API that clients use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Api {
    /// etcd's API, which needs a total order.
    Etcd,
    /// Concur's own API, which serves either order.
    Native,
}

impl Api {
    pub(crate) const NAMES: [(&str, Self); 2] = [("etcd", Self::Etcd), ("native", Self::Native)];

    /// Its name in a file.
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

    /// Its name in a file.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// What may be chosen for a system. Where a list is empty, there is no restriction.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Candidates {
    /// The regions that may hold replicas; if empty, those of the clients and of the file.
    pub regions: Vec<String>,
    /// How many replicas; if empty, 3 and 5.
    pub replicas: Vec<usize>,
    /// The strategies; if empty, all.
    pub strategies: Vec<DecisionMaking>,
    /// The order of the default namespace; if `None`, the one that suits the strategy.
    pub order: Option<Order>,
}

/// What all clients together do.
#[derive(Debug, Clone, PartialEq)]
pub struct Workload {
    /// How many clients there are. Each waits for its answer before it asks again, unless there is a rate.
    pub clients: usize,
    /// Operations a second, whether or not earlier ones were answered.
    pub rate: Option<f64>,
    /// The share of reads among operations, 0 to 1.
    pub reads: f64,
    /// The consistency of reads.
    pub level: Level,
    /// The share of operations, 0 to 1, on one key that everybody uses. The others are on keys of the client's own.
    pub conflicts: f64,
    /// The size of a value.
    pub value_bytes: usize,
    /// Any of the six levels, in place of `level`.
    pub freshness: Option<Freshness>,
    /// The share of clients, 0 to 1, whose every operation is on the key that everybody uses.
    pub conflicting_clients: f64,
    /// The API of the clients; if `None`, the lab answers for both.
    pub api: Option<Api>,
    /// The features that the clients need.
    pub needs: Vec<Feature>,
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            clients: 20,
            rate: None,
            reads: 0.0,
            level: Level::Strong,
            conflicts: 0.0,
            value_bytes: 256,
            freshness: None,
            conflicting_clients: 0.0,
            api: None,
            needs: Vec::new(),
        }
    }
}

impl Workload {
    /// The level of its reads.
    pub fn read_level(&self) -> Freshness {
        self.freshness.unwrap_or(self.level.into())
    }

    /// The share of all operations on the hot key, from `conflicts` and `conflicting_clients` together.
    pub fn conflict_rate(&self) -> f64 {
        self.conflicting_clients + (1.0 - self.conflicting_clients) * self.conflicts
    }

    /// Whether its clients rule out an order per key.
    pub fn needs_total_order(&self) -> bool {
        self.api == Some(Api::Etcd) || !self.needs.is_empty()
    }
}

/// A failure that the system must survive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureScenario {
    /// These regions fail together.
    Lose(Vec<String>),
    /// The disks of this region take ten times as long.
    SlowDisk(String),
    /// The machines of this region take ten times as long.
    Slow(String),
    /// These two regions do not reach each other.
    Cut(String, String),
}

impl FailureScenario {
    /// The regions that it names.
    pub fn regions(&self) -> Vec<&String> {
        match self {
            Self::Lose(regions) => regions.iter().collect(),
            Self::Slow(region) | Self::SlowDisk(region) => vec![region],
            Self::Cut(a, b) => vec![a, b],
        }
    }
}

impl Scenario {
    /// Every name of a region that the scenario uses, in any spelling and perhaps more than once. The names of the system come first.
    pub fn region_names(&self) -> impl Iterator<Item = &String> {
        let members = self.system.members.iter().map(|member| &member.region).filter(|region| !region.is_empty());
        let clients = self.clients.iter().chain(self.namespaces.iter().flat_map(|namespace| &namespace.clients)).map(|(region, _)| region);
        let failures = self.fears.iter().flat_map(FailureScenario::regions);
        members.chain(self.system.regions.keys()).chain(clients).chain(&self.candidates.regions).chain(failures)
    }

    /// Reads a scenario. Its system need not be able to run: the lab chooses the members, and keeps the goals and the jurisdictions.
    ///
    /// # Errors
    /// Returns every finding if one of them is an error.
    pub fn from_toml(text: &str) -> Result<Self, Invalid> {
        let (mut goals, mut jurisdictions) = Default::default();
        let document = Document::read_under(text, |system| {
            goals = std::mem::take(&mut system.goals);
            jurisdictions = system.namespaces.iter_mut().map(|namespace| std::mem::take(&mut namespace.jurisdiction)).collect::<Vec<_>>();
        });
        let mut scenario = document.scenario().clone();
        scenario.candidates.order = document.place("system.order").map(|_| document.system().order);
        scenario.system = document.into_system()?;
        scenario.system.goals = goals;
        for (namespace, jurisdiction) in scenario.system.namespaces.iter_mut().zip(jurisdictions) {
            namespace.jurisdiction = jurisdiction;
        }
        Ok(scenario)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const FILE: &str = "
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
    fn a_scenario_is_read_from_a_systems_file() {
        let scenario = Scenario::from_toml(FILE).expect("goals without members are for whoever chooses them");
        assert_eq!(scenario.clients, [("eu-west-1".into(), 0.4), ("us-east-1".into(), 0.6)]);
        assert_eq!((scenario.system.goals.write_latency, scenario.system.goals.regions_lost), (Some(Duration::from_millis(250)), 1));
        assert_eq!((&scenario.candidates.replicas[..], scenario.candidates.strategies.len()), (&[3, 5][..], 2));
        let Workload { rate, reads, conflicts, level, clients, .. } = scenario.workload;
        assert_eq!((rate, reads, conflicts, level, clients), (Some(2_000.0), 0.125, 0.02, Level::Eventual, 20));
        assert_eq!(
            scenario.fears,
            [FailureScenario::Lose(vec!["us-east-1".into()]), FailureScenario::Cut("us-east-1".into(), "eu-west-1".into())]
        );
    }

    #[test]
    fn a_scenarios_mistakes_have_their_places() {
        for (wrong, code) in [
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
            let found = Scenario::from_toml(wrong).expect_err(wrong).findings;
            assert!(found.iter().any(|finding| finding.code == code && finding.place.is_some_and(|place| place.line > 0)), "{found:?}");
        }
    }
}
