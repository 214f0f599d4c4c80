//! Predicts a system's fault tolerance and, where round trips are known, its write latencies.
//!
//! Latencies come from the closed forms of the strategy's [`Delay`](concur_core::Delay) for an idle system: no queueing, disk or CPU time,
//! a stable leader, and no conflicts unless stated. Behaviour under load is not predicted.

use crate::regions::identity;
use crate::validation::DURATION_MAX;
use crate::{RoundTripSource, RoundTrips, System};
use concur_core::{Phase, QuorumSystem, ReplicaSet};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::time::Duration;

/// The predicted fault tolerance and latencies of a system.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct Prediction {
    /// The number of voters.
    pub voters: usize,
    /// The size of the smallest quorum that commits a write.
    pub quorum: usize,
    /// The number of arbitrary member failures that the system tolerates.
    pub failures_survived: usize,
    /// The system survives the loss of any one of these regions.
    pub regions_survived: Vec<String>,
    /// The system is unavailable if any one of these regions is lost.
    pub regions_needed: Vec<String>,
    /// The other namespaces that depend on regions whose loss the default namespace survives, each with those regions.
    #[serde(serialize_with = "serialize_as_map")]
    pub namespaces_needing: Vec<(String, Vec<String>)>,
    /// The leader that the latencies assume, if the strategy has one: the preferred leader, or else the best-placed member.
    pub leader: Option<String>,
    /// Whether [`System::lead`] prefers that leader. Otherwise any member may be elected.
    pub leader_preferred: bool,
    /// The least reliable source of the round trips behind the latencies.
    #[serde(rename = "round_trips")]
    pub source: Option<RoundTripSource>,
    /// Write latencies; empty unless the round trips between all members' regions are known.
    pub latencies: Vec<Latency>,
}

/// The predicted write latency from one region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Latency {
    /// The region of the client and of the member that it connects to.
    pub region: String,
    /// The member that the client connects to.
    pub member: String,
    /// The latency without concurrent writes.
    #[serde(rename = "write_ms", serialize_with = "serialize_as_ms")]
    pub usual: Duration,
    /// The latency with concurrent conflicting writes.
    #[serde(rename = "collided_write_ms", serialize_with = "serialize_as_ms")]
    pub collided: Duration,
}

fn serialize_as_map<S: Serializer>(entries: &[(String, Vec<String>)], serializer: S) -> Result<S::Ok, S::Error> {
    entries.iter().map(|(name, regions)| (name, regions)).collect::<BTreeMap<_, _>>().serialize(serializer)
}

fn serialize_as_ms<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(duration.as_secs_f64() * 1e3)
}

pub(crate) fn predict(system: &System) -> Prediction {
    let quorums = system.quorum_system();
    let mut prediction = Prediction {
        voters: quorums.voters.len(),
        quorum: quorums.size(Phase::Accept),
        failures_survived: quorums.tolerates(),
        ..Prediction::default()
    };
    for (region, lost) in replicas_by_region(system) {
        let survivors = quorums.voters.minus(lost);
        let survives = quorums.is_quorum(Phase::Prepare, survivors) && quorums.is_quorum(Phase::Accept, survivors);
        if survives { &mut prediction.regions_survived } else { &mut prediction.regions_needed }.push(region);
    }
    for namespace in &system.namespaces {
        let own = system.namespace_quorums(namespace);
        let loses_quorum =
            |lost: &ReplicaSet| [Phase::Prepare, Phase::Accept].iter().any(|phase| !own.is_quorum(*phase, own.voters.minus(*lost)));
        let needed = replicas_by_region(system)
            .into_iter()
            .filter(|(region, lost)| prediction.regions_survived.contains(region) && loses_quorum(lost));
        let needed: Vec<String> = needed.map(|(region, _)| region).collect();
        prediction.namespaces_needing.extend((!needed.is_empty()).then(|| (namespace.name.clone(), needed)));
    }
    if let Some((table, source)) = round_trip_matrix(system) {
        prediction.source = Some(source);
        predict_latencies(system, &quorums, &table, &mut prediction);
    }
    prediction
}

/// Groups the replicas by region.
pub(crate) fn replicas_by_region(system: &System) -> BTreeMap<String, ReplicaSet> {
    let mut regions: BTreeMap<String, ReplicaSet> = BTreeMap::new();
    for (i, member) in system.numbered_members().iter().enumerate().take(concur_core::REPLICAS_MAX) {
        if !member.region.is_empty() {
            let spelling = regions.keys().find(|name| identity(name) == identity(&member.region)).unwrap_or(&member.region);
            regions.entry(spelling.clone()).or_default().insert(concur_core::ReplicaId(i as u8));
        }
    }
    regions
}

/// Returns the round trips between members and their least reliable source, if all are known. Within a region, the round trip is 0 unless a
/// link sets it.
pub(crate) fn round_trip_matrix(system: &System) -> Option<(Vec<Vec<Duration>>, RoundTripSource)> {
    let (members, known) = (system.numbered_members(), RoundTrips::new(&system.links));
    let mut source = (!system.links.is_empty()).then_some(RoundTripSource::Given);
    let mut table = vec![vec![Duration::ZERO; members.len()]; members.len()];
    for (i, a) in members.iter().enumerate() {
        for (j, b) in members.iter().enumerate().filter(|(j, _)| *j != i) {
            match known.between(&a.region, &b.region) {
                Some(round_trip) => {
                    table[i][j] = round_trip.time.min(DURATION_MAX);
                    source = source.max(Some(round_trip.source));
                }
                None if identity(&a.region) == identity(&b.region) => {}
                None => return None,
            }
        }
    }
    Some((table, source?))
}

fn predict_latencies(system: &System, quorums: &QuorumSystem, table: &[Vec<Duration>], prediction: &mut Prediction) {
    let members = system.numbered_members();
    let traits = system.decision_making.0.traits;
    let worst_case = |leader: usize, site: usize| traits.delay.max_latency(quorums, table, leader, site);
    let sum = |leader: &usize| (0..members.len()).map(|site| worst_case(*leader, site)).fold(Duration::ZERO, Duration::saturating_add);
    let preference = |leader: usize| system.leader_preference(&members[leader]).unwrap_or(usize::MAX);
    let preferred = (0..members.len()).filter(|&leader| preference(leader) < usize::MAX).min_by_key(|&leader| preference(leader));
    let leader = preferred.or_else(|| (0..members.len()).min_by_key(sum)).unwrap_or(0);
    for (site, member) in members.iter().enumerate() {
        let (usual, collided) = (traits.delay.min_latency(quorums, table, leader, site), worst_case(leader, site));
        prediction.latencies.push(Latency { region: member.region.clone(), member: member.name.clone(), usual, collided });
    }
    prediction.leader = members.get(leader).filter(|_| traits.has_leader).map(|member| member.name.clone());
    prediction.leader_preferred = traits.has_leader && preferred.is_some();
}

/// Returns each member's round trip to its nearest quorum, which bounds the write latency of every strategy from below.
pub(crate) fn latency_lower_bounds(system: &System) -> Option<(Vec<(String, Duration)>, RoundTripSource)> {
    let (table, source) = round_trip_matrix(system)?;
    let quorums = system.quorum_system();
    let bound = |i: usize| concur_core::nearest_quorum_rtt(&quorums, Phase::Accept, &table[i]);
    Some((system.numbered_members().iter().enumerate().map(|(i, m)| (m.name.clone(), bound(i))).collect(), source))
}

impl System {
    /// Predicts the system's fault tolerance and, where round trips are known, its write latencies.
    pub fn predict(&self) -> Prediction {
        crate::prediction::predict(self)
    }
}
