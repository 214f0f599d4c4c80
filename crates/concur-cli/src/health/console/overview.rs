//! [`Overview`] joins the nodes' measurements with the directory's listing and the findings of the health model.
//!
//! Every state comes from one [`Listing`], so that headings, rows, the map and the verdict agree. The measurements, which arrive
//! separately, add only figures and leaders.

use crate::audit::evidence::{join, rule_text};
use crate::health::status::DIRECTORY_NAME;
use crate::terminal::output::state_name;
use concur_base::MemberState;
use concur_base::helpers::pluralise;
use concur_client::admin::Verdict;
use concur_client::directory::{ClusterView, KeyspaceView, NamespaceState, NamespaceView, NodeState, Placement, Survival};
use concur_directory::FailureDomains;
use concur_directory::health::{Cause, ReportedFinding};
use concur_measure::ClusterMeasurements;
use concur_measure::{Latencies, Merge, NamespaceMeasurements, NodeMeasurements};
use concur_proto::concur::admin::v1::{Finding, NamespaceHealth, NodeHealth, NodeStatus, StatusResponse};
use std::collections::BTreeMap;
use std::time::Duration;

/// The period that rates and latencies cover.
pub(super) const WINDOW: Duration = Duration::from_secs(10);

/// What the console shows of the directory, and of the cluster's health.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) findings: Vec<Finding>,
    pub(super) verdict: Verdict,
    pub(super) nodes: Vec<ListedNode>,
    pub(super) domains: FailureDomains,
    pub(super) namespaces: BTreeMap<String, ListedNamespace>,
    pub(super) keyspaces: Vec<KeyspaceView>,
}

#[derive(Debug)]
pub(super) struct ListedNode {
    pub(super) name: String,
    pub(super) region: String,
    /// `up`, `joining`, `draining` or `leaving`.
    pub(super) state: &'static str,
}

#[derive(Debug, Default)]
pub(super) struct ListedNamespace {
    pub(super) state: &'static str,
    pub(super) strategy: String,
    pub(super) voters: Vec<String>,
    pub(super) placement: String,
    /// The present move, and the planned ones.
    pub(super) moves: Vec<String>,
    pub(super) health: NamespaceHealth,
}

/// A cluster at one moment. Nodes and namespaces with a problem come first.
pub(super) struct Overview<'a> {
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) namespaces: Vec<Namespace<'a>>,
    pub(super) listing: &'a Listing,
    pub(super) listing_error: Option<String>,
}

pub(super) struct Node<'a> {
    pub(super) name: &'a str,
    pub(super) region: &'a str,
    pub(super) state: &'static str,
    /// Whether it takes part in the cluster.
    pub(super) is_up: bool,
    /// `None` if it is not up, or the survey has not reached it.
    pub(super) measured: Option<&'a NodeMeasurements>,
    pub(super) led_count: usize,
    pub(super) problem: Option<String>,
}

#[derive(Default)]
pub(super) struct Namespace<'a> {
    pub(super) name: &'a str,
    pub(super) strategy: &'a str,
    pub(super) epoch: u64,
    /// Empty if it has none, or its strategy is leaderless.
    pub(super) leader: &'a str,
    pub(super) voters: Vec<&'a str>,
    pub(super) listed: Option<&'a ListedNamespace>,
    /// The requests by client region.
    pub(super) clients: BTreeMap<&'a str, Requests>,
    pub(super) is_unavailable: bool,
    /// Whether it or one of its voters has a finding that is more than a warning.
    pub(super) has_error: bool,
    pub(super) problem: Option<String>,
}

#[derive(Default)]
pub(super) struct Requests {
    pub(super) writes: Latencies,
    pub(super) reads: Latencies,
    pub(super) per_s: f64,
    pub(super) failed_per_s: f64,
}

impl Listing {
    pub(super) fn of(view: &ClusterView, health: &StatusResponse) -> Self {
        // A node that has left the cluster may still be in a configuration file. Its absence is no finding.
        let has_finding = |name: &String| health.findings.iter().any(|finding| finding.node == *name);
        let members = health.nodes.iter().filter(|report| report.health() != NodeHealth::Unreachable || has_finding(&report.name));
        let nodes = Vec::from_iter(members.map(|report| ListedNode::of(view, report)));

        let mut listing = Self {
            verdict: Verdict::of(health, nodes.len()),
            findings: health.findings.clone(),
            nodes,
            domains: view.failure_domains(),
            keyspaces: view.keyspaces.clone(),
            ..Self::default()
        };
        let namespaces = view.namespaces.iter().filter(|namespace| namespace.state != NamespaceState::Abandoned);
        listing.namespaces = namespaces.map(|namespace| (namespace.name.clone(), ListedNamespace::of(namespace))).collect();
        for planned in &view.moves {
            let [from, to] = [("from", &planned.from), ("to", &planned.to)].map(|(word, node)| Some(format!(" {word} {}", node.as_ref()?)));
            let text = format!("planned{}{}: {}", from.unwrap_or_default(), to.unwrap_or_default(), planned.reason);
            listing.namespaces.entry(planned.namespace.clone()).and_modify(|namespace| namespace.moves.push(text));
        }
        for namespace in health.namespaces.iter().filter(|namespace| namespace.name != DIRECTORY_NAME) {
            let listed = listing.namespaces.entry(namespace.name.clone()).or_default();
            listed.state = state_name(view.namespace(&namespace.name).map_or(NamespaceState::Ready, |it| it.state), namespace.health());
            listed.health = namespace.health();
            listed.voters.clone_from(&namespace.voters);
        }
        listing
    }

    pub(super) fn has_error(&self) -> bool {
        self.findings.iter().any(ReportedFinding::is_error)
    }

    /// The findings of a node itself and of its replicas, the most severe first.
    fn findings_at<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Finding> {
        self.findings.iter().filter(move |finding| finding.node == node)
    }

    fn is_up(&self, node: &str) -> bool {
        !self.findings_at(node).any(|finding| finding.known_cause().is_some_and(Cause::is_absence))
    }

    /// The worst error of each node that has one of its own, in a few words.
    fn node_errors(&self) -> BTreeMap<&str, String> {
        let errors = self.findings.iter().filter(|finding| finding.is_error() && finding.namespace.is_empty());
        errors.rev().map(|finding| (finding.node.as_str(), describe_cause(finding))).collect()
    }
}

impl ListedNode {
    fn of(view: &ClusterView, report: &NodeStatus) -> Self {
        let listed = view.node(&report.name);
        let state = listed.map_or("up", |node| match node.state {
            NodeState::Active if node.has_joined || !view.has_directory => "up",
            NodeState::Active => "joining",
            NodeState::Draining => "draining",
            _ => "leaving",
        });
        let region = listed.map(|node| &node.region).filter(|region| !region.is_empty()).unwrap_or(&report.region);
        Self { name: report.name.clone(), region: region.clone(), state }
    }
}

impl ListedNamespace {
    fn of(namespace: &NamespaceView) -> Self {
        let chooser = match namespace.spec.placement {
            Placement::Planned { replicas, survive: Survival::Node } => pluralise(replicas as usize, "replica"),
            Placement::Planned { .. } => namespace.spec.placement.to_string(),
            _ => "pinned".into(),
        };
        Self {
            state: namespace.state.as_str(),
            strategy: namespace.strategy.clone(),
            voters: namespace.voters.clone(),
            placement: format!("{chooser}, in {}", rule_text(&namespace.spec.regions)),
            moves: (!namespace.target.is_empty()).then(|| format!("to {}", join(&namespace.target))).into_iter().collect(),
            ..Self::default()
        }
    }
}

impl<'a> Overview<'a> {
    pub(super) fn new(measurements: &'a ClusterMeasurements, listing: &'a Listing, listing_error: Option<&str>) -> Self {
        let mut views = measurements.namespaces();
        let node_errors = listing.node_errors();
        let namespace = |(name, listed): (&'a String, &'a ListedNamespace)| {
            let findings = Vec::from_iter(listing.findings.iter().filter(|finding| finding.namespace == *name));
            let voter_error = |voter: &String| Some(format!("its voter {voter}: {}", node_errors.get(voter.as_str())?));
            let voter_errors = Vec::from_iter(listed.voters.iter().filter_map(voter_error));
            let has_error = !voter_errors.is_empty() || findings.iter().any(|finding| finding.is_error());

            // The finding of an outage names the absent voters itself.
            let has_outage = findings.iter().any(|finding| finding.known_cause().is_some_and(Cause::is_outage));
            let texts = findings.iter().map(|finding| finding.text()).chain(voter_errors.into_iter().filter(|_| !has_outage));
            let problem = texts.reduce(|first, next| format!("{first}; {next}"));

            let views = views.remove(name.as_str()).unwrap_or_default();
            Namespace { problem, has_error, ..Namespace::new(name, &views, Some(listed), |node| !listing.is_up(node)) }
        };
        let mut namespaces: Vec<_> = listing.namespaces.iter().map(namespace).collect();
        namespaces.sort_by_key(|it| (!it.is_unavailable, it.problem.is_none(), it.listed.is_none_or(|listed| listed.moves.is_empty())));

        let node = |ListedNode { name, region, state }: &'a ListedNode| {
            let is_up = listing.is_up(name);
            Node {
                name,
                region,
                state,
                is_up,
                measured: measurements.nodes.iter().find(|measured| is_up && measured.name == *name),
                led_count: namespaces.iter().filter(|namespace| namespace.leader == name).count(),
                problem: listing.findings_at(name).next().map(describe_cause),
            }
        };
        let mut nodes: Vec<_> = listing.nodes.iter().map(node).collect();
        nodes.sort_by_key(|node| (node.is_up, node.problem.is_none(), node.name.len()));

        let listing_error = listing_error.map(|error| format!("the states on this page may be old: {error}"));
        Self { nodes, namespaces, listing, listing_error }
    }
}

impl<'a> Namespace<'a> {
    /// The namespaces as a survey alone shows them.
    pub(super) fn measured(measurements: &'a ClusterMeasurements) -> Vec<Self> {
        let is_down = |name: &str| measurements.unreachable.iter().any(|node| node.name == name);
        measurements.namespaces().into_iter().map(|(name, views)| Self::new(name, &views, None, is_down)).collect()
    }

    fn new(
        name: &'a str,
        views: &[(&'a NodeMeasurements, &'a NamespaceMeasurements)],
        listed: Option<&'a ListedNamespace>,
        is_down: impl Fn(&str) -> bool,
    ) -> Self {
        let mut namespace = Self { name, listed, ..Self::default() };
        if let Some(listed) = listed {
            (namespace.strategy, namespace.voters) = (&listed.strategy, listed.voters.iter().map(String::as_str).collect());
        }
        let has_leader = |view: &NamespaceMeasurements| !view.leader.is_empty() && !is_down(&view.leader);
        let newest = views.iter().max_by_key(|(node, view)| (view.epoch, has_leader(view), view.leader == node.name));
        if let Some((_, view)) = newest {
            let is_leaderless =
                crate::start::serve::parse_strategy(Some(&view.strategy)).is_ok_and(|strategy| !strategy.0.traits.has_leader);
            namespace.strategy = &view.strategy;
            namespace.epoch = view.epoch;
            namespace.leader = if has_leader(view) && !is_leaderless { &view.leader } else { "" };
            namespace.voters =
                view.members.iter().filter(|member| member.role == MemberState::Voter).map(|member| member.name.as_str()).collect();
        }
        for (node, view) in views {
            let failure_count = view.traffic.refused + view.traffic.failed;
            if failure_count > 0 {
                namespace.clients.entry(&node.region).or_default().failed_per_s += per_second(failure_count, view.window_ms);
            }
            for row in &view.traffic.regions {
                let requests = namespace.clients.entry(if row.region.is_empty() { &node.region } else { &row.region }).or_default();
                requests.writes.merge(&row.writes);
                requests.reads.merge(&row.reads);
                requests.per_s += per_second(row.request_count(), view.window_ms);
            }
        }
        namespace.is_unavailable = listed.is_some_and(|listed| matches!(listed.health, NamespaceHealth::NoQuorum | NamespaceHealth::Lost));
        namespace
    }

    pub(super) fn state(&self) -> &'static str {
        match self.listed.map_or("ready", |listed| listed.state) {
            _ if self.is_unavailable => "unavailable",
            "ready" if self.has_error => "degraded",
            state => state,
        }
    }

    /// Whether it is known to accept all requests.
    pub(super) fn is_available(&self) -> bool {
        self.listed.is_some_and(|listed| listed.health == NamespaceHealth::Available)
    }

    pub(super) fn requests_per_s(&self) -> f64 {
        self.clients.values().map(|requests| requests.per_s).sum()
    }

    pub(super) fn failures_per_s(&self) -> f64 {
        self.clients.values().map(|requests| requests.failed_per_s).sum()
    }
}

impl Requests {
    pub(super) fn add(&mut self, other: &Self) {
        self.writes.merge(&other.writes);
        self.reads.merge(&other.reads);
        self.per_s += other.per_s;
        self.failed_per_s += other.failed_per_s;
    }
}

pub(super) fn per_second(count: u64, window_ms: u64) -> f64 {
    count as f64 * 1e3 / window_ms.max(1000) as f64
}

fn describe_cause(finding: &Finding) -> String {
    finding.cause.trim_start_matches("node_").replace('_', " ")
}
