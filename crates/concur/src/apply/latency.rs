//! Predicts the write latency of a namespace in each region of its cluster, before and after a change. Local reads trade it for the
//! latency of strong reads, so a namespace that has them gets both.

use super::{PlannedChange, Subject};
use crate::prediction::local_reads::leased_read;
use crate::system::DURATION_MAX;
use crate::{Execution, Latency, Link, Member, Namespace, Network, Prediction, RoundTripSource, RoundTrips, System};
use concur_directory::apply::{Layout, Replica};
use concur_directory::{ClusterView, local_reads_wait};
use concur_regions::canonical_name;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The predicted write latencies of a namespace or a route, before and after a change.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct LatencyChange {
    /// The namespace or the route.
    pub subject: Subject,
    /// The present latencies; `None` for a creation, or if the round trips between the voters are unknown.
    pub before: Option<WriteLatency>,
    /// The latencies after the change; `None` if the round trips between the voters are unknown.
    pub after: Option<WriteLatency>,
}

/// The write latency of an idle namespace, without disk time and without conflicts between writes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct WriteLatency {
    /// The latency in each region that has a node, unless its round trips are unknown. In a region without a replica, clients write
    /// through the nearest one.
    pub regions: BTreeMap<String, Duration>,
    /// The latency of a strong read in those regions while nobody writes. It is empty unless the namespace has
    /// [local reads](Namespace::local_reads) before or after the change.
    pub strong_reads: BTreeMap<String, Duration>,
    /// The assumed leader, if the strategy has one.
    pub leader: Option<String>,
    /// Whether `lead` prefers that leader. Otherwise it is the best-placed voter, and the cluster may elect any other.
    pub is_leader_preferred: bool,
    /// The least reliable source of the round trips; `None` if no latency depends on one.
    pub source: Option<RoundTripSource>,
}

impl LatencyChange {
    /// Returns `None` for a subject without replicas.
    pub(super) fn predict(change: &PlannedChange, system: &System, view: &ClusterView) -> Option<Self> {
        let client_regions = view.nodes.iter().map(|node| node.region.as_str()).filter(|region| !region.is_empty()).collect();
        let base = inherited_settings(system, &change.subject);
        let (lease_before, lease_after) = leases(&change.subject, system, view);
        let predict = |layout: &Layout, lease: Option<Duration>| {
            let mut latency = WriteLatency::predict(layout, lease, &base, &client_regions)?;
            if lease_before.is_none() && lease_after.is_none() {
                latency.strong_reads.clear();
            }
            Some(latency)
        };

        let before = change.before.as_ref().and_then(|layout| predict(layout, lease_before));
        let after = predict(change.after.as_ref()?, lease_after);
        Some(Self { subject: change.subject.clone(), before, after })
    }
}

/// The leases of a subject's local reads, before and after its change.
fn leases(subject: &Subject, system: &System, view: &ClusterView) -> (Option<Duration>, Option<Duration>) {
    let Subject::Namespace(name) = subject else { return (None, None) };
    let before = view.namespace(name).and_then(|namespace| namespace.ordered_local_reads());
    // The default namespace has no table, and keeps its value.
    let table = system.namespaces.iter().find(|namespace| namespace.name == *name);
    (before, table.map_or(before, |namespace| namespace.local_reads))
}

impl WriteLatency {
    /// The latency of a write at the voter where it is lowest, which is the leader if there is one.
    pub(super) fn of_quorum(layout: &Layout, system: &System, subject: &Subject) -> Option<Duration> {
        let prediction = layout_system(layout, &inherited_settings(system, subject))?.predict();
        prediction.latencies.iter().map(|voter| voter.usual).min()
    }

    fn predict(layout: &Layout, lease: Option<Duration>, base: &System, client_regions: &BTreeSet<&str>) -> Option<Self> {
        let system = layout_system(layout, base)?;
        let prediction = system.predict();
        if prediction.latencies.is_empty() {
            return None;
        }

        let mut paths = WritePaths { layout, prediction: &prediction, round_trips: RoundTrips::new(&base.links), source: None };
        let mut regions = BTreeMap::new();
        let mut strong_reads = BTreeMap::new();
        let wait = lease.map(local_reads_wait).unwrap_or_default();
        let read_at = |voter: &Latency| prediction.strong_reads.get(&voter.member).copied().unwrap_or_default();
        for &region in client_regions {
            if let Some(path) = paths.nearest_path(region, &|voter| voter.usual) {
                regions.insert(region.to_owned(), path.latency().saturating_add(wait));
            }
            if let Some(Path { hop, commit: barrier }) = paths.nearest_path(region, &read_at) {
                let at_replica = lease.map_or(barrier, |lease| leased_read(barrier, lease));
                strong_reads.insert(region.to_owned(), hop.saturating_add(at_replica));
            }
        }

        let has_own_link = system.links.len() > base.links.len();
        let source = paths.source.max(prediction.source.filter(|_| !has_own_link));
        Some(Self { regions, strong_reads, leader: prediction.leader.clone(), is_leader_preferred: prediction.leader_preferred, source })
    }
}

/// A system without members, which has the links of `system`, and the volume and the execution that `subject` has in it.
fn inherited_settings(system: &System, subject: &Subject) -> System {
    let mut base = System { network: system.network, execution: system.execution, timeouts: system.timeouts, ..System::default() };
    base.links.clone_from(&system.links);
    base.regions.clone_from(&system.regions);

    let is_subject = |namespace: &&Namespace| matches!(subject, Subject::Namespace(name) if *name == namespace.name);
    if let Some(namespace) = system.namespaces.iter().find(is_subject) {
        base.execution = namespace.execution.unwrap_or(base.execution);
        if let Network::Stream { volume, .. } = &mut base.network {
            *volume = namespace.volume.unwrap_or(*volume);
        }
    }
    base
}

/// A system whose default namespace has this layout; `None` if its strategy or its voters' regions are unknown.
fn layout_system(layout: &Layout, base: &System) -> Option<System> {
    let mut system = base.clone();
    system.decision_making = crate::find(&layout.strategy)?.into();
    system.quorums = super::desired::stated_quorums(layout.quorums);

    system.members = layout.voters.iter().map(member).collect();
    // Otherwise observers delay no write, and an unknown round trip to one would only prevent the prediction.
    if system.execution == Execution::Everywhere {
        system.members.extend(layout.observers.iter().map(member));
        system.observers = layout.observers.iter().map(|observer| observer.name.clone()).collect();
    }
    system.quorum_size = system.members.len();
    if system.members.len() > concur_base::REPLICAS_MAX || system.members.iter().any(|member| member.region.is_empty()) {
        return None;
    }

    // A region in `lead` stands for its zones, but not among fixed members, as which this system describes the layout.
    let domains = system.failure_domains();
    for entry in &layout.lead {
        let named_voters = layout.voters.iter().filter(|voter| domains.names(entry, &voter.region));
        system.lead.push(entry.clone());
        system.lead.extend(named_voters.map(|voter| voter.name.clone()));
    }

    // Members in a single region get no prediction without a link.
    let first_region = &system.members.first()?.region;
    let has_one_region = system.members.iter().all(|member| canonical_name(&member.region) == canonical_name(first_region));
    if has_one_region && system.links.is_empty() {
        system.links.push(Link { between: (first_region.clone(), first_region.clone()), round_trip: Duration::ZERO });
    }
    Some(system)
}

fn member(replica: &Replica) -> Member {
    Member { region: replica.region.clone(), weight: replica.weight, ..Member::new(&replica.name, "", "") }
}

/// Extends the voters' latencies to other regions.
struct WritePaths<'a> {
    layout: &'a Layout,
    prediction: &'a Prediction,
    round_trips: RoundTrips<'a>,
    /// The least reliable source of the round trips that were looked up.
    source: Option<RoundTripSource>,
}

impl WritePaths<'_> {
    /// The way of a client that uses the nearest replica, and prefers a voter to an equally near observer. `at_voter` is the latency of
    /// its request at a voter.
    fn nearest_path(&mut self, region: &str, at_voter: &dyn Fn(&Latency) -> Duration) -> Option<Path> {
        let through_voter = self.through_nearest_voter(region, at_voter)?;

        let mut nearest = through_voter;
        for observer in &self.layout.observers {
            let hop = self.round_trip(region, &observer.region).filter(|hop| *hop < nearest.hop);
            if let Some(hop) = hop {
                nearest = Path { hop, commit: self.observer_latency(&observer.region, at_voter)? };
            }
        }
        Some(nearest)
    }

    /// An observer forwards a request to the leader, or else to a voter.
    fn observer_latency(&mut self, region: &str, at_voter: &dyn Fn(&Latency) -> Duration) -> Option<Duration> {
        let prediction = self.prediction;
        let leader = prediction.latencies.iter().find(|voter| prediction.leader.as_ref() == Some(&voter.member));
        let path = match leader {
            Some(leader) => Path { hop: self.round_trip(region, &leader.region)?, commit: at_voter(leader) },
            None => self.through_nearest_voter(region, at_voter)?,
        };
        Some(path.latency())
    }

    fn through_nearest_voter(&mut self, region: &str, at_voter: &dyn Fn(&Latency) -> Duration) -> Option<Path> {
        let voters = &self.prediction.latencies;
        let paths = voters.iter().map(|voter| Some(Path { hop: self.round_trip(region, &voter.region)?, commit: at_voter(voter) }));
        paths.flatten().min()
    }

    /// The round trip from a client to a replica. Like the prediction, it ignores the hop within the client's region.
    fn round_trip(&mut self, from: &str, to: &str) -> Option<Duration> {
        if canonical_name(from) == canonical_name(to) {
            return Some(Duration::ZERO);
        }

        let round_trip = self.round_trips.between(from, to)?;
        self.source = self.source.max(Some(round_trip.source));
        Some(round_trip.time.min(DURATION_MAX))
    }
}

/// The way of a request through one replica. The nearest replica is the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Path {
    /// The round trip to the replica.
    hop: Duration,
    /// The latency of the request at the replica.
    commit: Duration,
}

impl Path {
    fn latency(self) -> Duration {
        self.hop.saturating_add(self.commit)
    }
}
