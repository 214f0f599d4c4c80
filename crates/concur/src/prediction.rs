//! Predicts a system's fault tolerance and, where round trips are known, its write latencies.
//!
//! Latencies come from the *closed form* of the strategy's [`CommitPath`](concur_base::CommitPath), or from its own formula, over round-trip times and
//! without simulation. It assumes an idle system: no queueing, disk or CPU time, a stable leader, and no conflicts unless stated. Behaviour under
//! load is not predicted.

pub(crate) mod comparison;
pub(crate) mod local_reads;
pub(crate) mod prices;
pub(crate) mod round_trips;

use crate::system::group_spec::GroupSpec;
use crate::system::{DURATION_MAX, VOTERS_MAX};
use crate::validation::placement::Placements;
use crate::{Execution, Fanout, Member, Network, RoundTripSource, RoundTrips, System, Transport};
use concur_base::{CommitPath, DirectWrite, IdleWrite, Phase, QuorumSystem, ReplicaId, ReplicaSet, nearest_quorum_rtt};
use concur_directory::Survival;
use concur_regions::canonical_name;
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::time::Duration;

const GRPC_NOTE: &str = "gRPC between members is slightly slower than TCP, the default; choose it only if a proxy needs HTTP/2";
/// Direct votes are suggested if they save this much of a member's write, and at least a tenth.
const SUGGESTED_GAIN_MIN: Duration = Duration::from_millis(10);

/// The predicted fault tolerance and latencies of a system.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
#[non_exhaustive]
pub struct Prediction {
    /// The number of voters.
    pub voters: usize,
    /// The size of the smallest quorum that commits a write.
    pub quorum: usize,
    /// The number of arbitrary member failures that the system tolerates.
    pub failures_survived: usize,
    /// The number of arbitrary zones whose loss it tolerates; `None` unless some voter's label is a zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zones_survived: Option<usize>,
    /// The system survives the loss of any one of these regions. A region includes all its zones.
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
    /// The latency of a strong read at each of those members, while no write is in flight.
    #[serde(rename = "strong_reads_ms", serialize_with = "serialize_values_as_ms", skip_serializing_if = "BTreeMap::is_empty")]
    pub strong_reads: BTreeMap<String, Duration>,
    /// A variant of the strategy that would shorten some member's writes considerably, as a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suggestion: Option<String>,
    /// The numbers of simultaneous failures that the system survives only if they hit certain voters. Empty unless quorums are counted by
    /// weight or by region.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partly_survived: Vec<FailureOutcomes>,
    /// Whether a write waits for every member, so that its latency includes the round trip to the farthest.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_all_members: bool,
    /// The predictions for the namespaces that have their own execution, quorums, preferred leaders or local reads, and for all in a node list.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub namespaces: BTreeMap<String, Prediction>,
    /// Remarks on the cost or the effect of a setting. Unlike warnings, they do not suggest a mistake.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// How a system fares when a given number of its voters fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FailureOutcomes {
    /// The number of failed voters.
    pub failures: usize,
    /// The number of ways to choose them.
    pub combinations: usize,
    /// The number of those after which a quorum remains.
    pub survived: usize,
}

/// The predicted write latency from one region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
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

fn serialize_values_as_ms<S: Serializer>(durations: &BTreeMap<String, Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(durations.iter().map(|(name, duration)| (name, duration.as_secs_f64() * 1e3)))
}

/// The round trips between all members, and their least reliable source.
type RoundTripMatrix = (Vec<Vec<Duration>>, RoundTripSource);

/// What the predictions of all of a system's namespaces share.
struct Predictor<'s> {
    placements: Placements<'s>,
    nodes_by_region: BTreeMap<String, ReplicaSet>,
    round_trips: Option<RoundTripMatrix>,
}

pub(crate) fn predict(system: &System) -> Prediction {
    let predictor = Predictor::new(system);
    let mut prediction = predictor.predict_group(&system.default_group());
    let has_own_latencies = |namespace: &crate::Namespace| {
        namespace.execution.is_some() || namespace.quorums.is_some() || !namespace.lead.is_empty() || namespace.local_reads.is_some()
    };

    for (namespace, group) in system.namespaces.iter().zip(system.groups().skip(1)) {
        let own = predictor.predict_group(&group);
        let required_regions: Vec<String> =
            own.regions_needed.iter().filter(|region| !prediction.regions_needed.contains(region)).cloned().collect();
        if !required_regions.is_empty() {
            prediction.namespaces_needing.push((namespace.name.clone(), required_regions));
        }
        if system.node_list || has_own_latencies(namespace) {
            prediction.namespaces.insert(namespace.name.clone(), own);
        }
    }
    prediction.notes = notes(system);
    prediction
}

/// Remarks on the transport's cost, and on the namespaces in which `thrifty` changes nothing.
fn notes(system: &System) -> Vec<String> {
    let members = system.numbered_members();
    let thrifty_notes = system.groups().filter(|group| group.volume == Fanout::Thrifty).filter_map(|group| {
        let reason = concur_network::check_thrifty(&group.strategy.0, &group.quorum_system(&members)).err()?;
        Some(format!("`thrifty` has no effect in the namespace `{}`: with {}, {reason}", group.name, group.strategy.0.traits.title))
    });
    let is_grpc = matches!(system.network, Network::Stream { protocol: Transport::Grpc, .. });
    is_grpc
        .then(|| GRPC_NOTE.to_owned())
        .into_iter()
        .chain(thrifty_notes)
        .chain(local_reads::notes(system))
        .chain(third_site_note(system))
        .chain(placement_note(system))
        .collect()
}

/// Says what a node at the third site holds, if a namespace or a route survives either region and has a residency rule.
fn third_site_note(system: &System) -> Option<String> {
    let namespaces = system.namespaces.iter().map(|namespace| (namespace.survive, &namespace.regions, &namespace.jurisdiction));
    let routes = system.keyspaces.iter().flat_map(|keyspace| &keyspace.routes);
    let mut rules = namespaces.chain(routes.map(|route| (route.survive, &route.regions, &route.jurisdiction)));

    let members = system.numbered_members();
    let outsider = rules.find_map(|(survive, regions, jurisdiction)| {
        let allowed = (survive == Survival::EitherRegion).then(|| system.nodes_allowed_by(regions, jurisdiction))?;
        ReplicaSet::first(members.len().min(concur_base::REPLICAS_MAX)).minus(allowed).iter().next()
    })?;
    Some(format!(
        "a third site outside a residency rule, such as {}, gets none of the restricted keys; like every node, it holds `{}`, the names of \
         namespaces, the audit log and the operators' password hashes",
        members[usize::from(outsider.0)].name,
        system.primary_name()
    ))
}

/// Says which predictions rest on voters that the file does not name.
fn placement_note(system: &System) -> Option<String> {
    if system.has_unknown_nodes() {
        return Some(format!("the file lists no nodes, so the predictions assume {}", system.numbered_members().len()));
    }

    let is_planned = |namespace: &crate::Namespace| namespace.members.is_empty() && namespace.name != system.primary_name();
    let has_choice = system.voters.is_empty() || system.primary_name() != "default" || system.namespaces.iter().any(is_planned);
    let has_spare_nodes = system.members.len() > Survival::Node.default_replicas() as usize;
    let note = "the cluster chooses the voters that the file does not name, so their predictions are examples";
    (system.node_list && has_choice && has_spare_nodes).then(|| note.into())
}

pub(crate) fn predict_group(system: &System, group: &GroupSpec) -> Prediction {
    Predictor::new(system).predict_group(group)
}

impl<'s> Predictor<'s> {
    fn new(system: &'s System) -> Self {
        let placements = Placements::new(system);
        Self { nodes_by_region: placements.nodes_by_region(), placements, round_trips: round_trip_matrix(system) }
    }

    fn predict_group(&self, group: &GroupSpec) -> Prediction {
        let Placements { nodes, domains, .. } = &self.placements;
        let quorums = group.quorum_system(nodes);
        let labels = self.placements.labels(quorums.voters);
        let tolerance = domains.tolerance_of_quorums(&quorums, |id| &nodes[usize::from(id.0)].region);
        let is_protected = group.has_tie_break
            && domains.meets(labels.iter().copied(), Survival::EitherRegion)
            && self.placements.region_without_arbiter(quorums.voters).is_none();

        let mut prediction = Prediction {
            voters: quorums.voters.len(),
            quorum: quorums.size(Phase::Accept),
            failures_survived: tolerance.nodes,
            zones_survived: labels.iter().any(|label| domains.is_zone(label)).then_some(if is_protected { 1 } else { tolerance.zones }),
            partly_survived: partly_survived_failures(&quorums),
            waits_for_all_members: group.execution == Execution::Everywhere,
            ..Prediction::default()
        };
        for (region, lost) in self.nodes_by_region.iter().filter(|(_, nodes)| !nodes.intersection(quorums.voters).is_empty()) {
            let is_tolerated = is_protected || survives_without(&quorums, *lost);
            if is_tolerated { &mut prediction.regions_survived } else { &mut prediction.regions_needed }.push(region.clone());
        }

        if let Some((rtt_matrix, source)) = &self.round_trips {
            prediction.source = Some(*source);
            predict_latencies(&self.placements, group, &quorums, rtt_matrix, &mut prediction);
            if let Some(lease) = group.local_reads {
                local_reads::add_lease(&mut prediction, lease);
            }
        }
        prediction
    }
}

fn survives_without(quorums: &QuorumSystem, failed: ReplicaSet) -> bool {
    [Phase::Prepare, Phase::Accept].into_iter().all(|phase| quorums.is_quorum(phase, quorums.voters.minus(failed)))
}

/// Tries every set of failed voters, and returns the numbers of failures whose outcome depends on the set.
fn partly_survived_failures(quorums: &QuorumSystem) -> Vec<FailureOutcomes> {
    let voters: Vec<ReplicaId> = quorums.voters.iter().collect();
    if voters.len() > VOTERS_MAX {
        return Vec::new();
    }
    let mut outcomes: Vec<_> = (0..=voters.len()).map(|failures| FailureOutcomes { failures, combinations: 0, survived: 0 }).collect();
    for bits in 0..1_u32 << voters.len() {
        let failed: ReplicaSet = voters.iter().enumerate().filter(|(index, _)| bits >> index & 1 == 1).map(|(_, id)| *id).collect();
        outcomes[failed.len()].combinations += 1;
        outcomes[failed.len()].survived += usize::from(survives_without(quorums, failed));
    }
    outcomes.retain(|outcome| (1..outcome.combinations).contains(&outcome.survived));
    outcomes
}

/// Returns the round trips between members and their least reliable source, if all are known. Within a region, the round trip is 0 unless a
/// link sets it.
pub(crate) fn round_trip_matrix(system: &System) -> Option<RoundTripMatrix> {
    let (members, round_trips) = (system.numbered_members(), RoundTrips::new(&system.links));
    let domains = system.failure_domains();
    let mut round_trips_by_labels = BTreeMap::new();

    let mut source = (!system.links.is_empty()).then_some(RoundTripSource::Configured);
    let mut rtt_matrix = vec![vec![Duration::ZERO; members.len()]; members.len()];
    for (i, a) in members.iter().enumerate() {
        for (j, b) in members.iter().enumerate().filter(|(j, _)| *j != i) {
            let (a, b) = (a.region.as_str(), b.region.as_str());
            match *round_trips_by_labels.entry((a, b)).or_insert_with(|| round_trips.between_labels(&domains, a, b)) {
                Some(round_trip) => {
                    rtt_matrix[i][j] = round_trip.time.min(DURATION_MAX);
                    source = source.max(Some(round_trip.source));
                }
                None if a == b || canonical_name(a) == canonical_name(b) => {}
                None => return None,
            }
        }
    }
    Some((rtt_matrix, source?))
}

fn predict_latencies(
    placements: &Placements<'_>,
    group: &GroupSpec,
    quorums: &QuorumSystem,
    rtt_matrix: &[Vec<Duration>],
    prediction: &mut Prediction,
) {
    let Placements { system, nodes: members, domains, .. } = placements;
    let traits = group.strategy.0.traits;
    let sites = || quorums.voters.iter().map(|id| usize::from(id.0));
    // Only voters delay a commit.
    let voter_rtts = |row: &Vec<Duration>| {
        let mut rtts = vec![Duration::ZERO; row.len()];
        for site in sites() {
            rtts[site] = row[site];
        }
        rtts
    };
    let confirmation_delay = |site: usize| match group.execution {
        Execution::OnCommit => Duration::ZERO,
        Execution::Everywhere => {
            let round_trips = group.voters.union(group.observers).iter().map(|id| rtt_matrix[site][usize::from(id.0)]);
            round_trips.max().unwrap_or_default().min(system.timeouts.election)
        }
    };
    let rtt_matrix: Vec<Vec<Duration>> = rtt_matrix.iter().map(voter_rtts).collect();
    let direct_latency = |leader: usize, site: usize| {
        let [from_leader, from_origin] = [leader, site].map(|from| Vec::from_iter(rtt_matrix[from].iter().copied().map(to_nanos)));
        let write = DirectWrite {
            from_leader: &from_leader,
            from_origin: &from_origin,
            origin: site,
            leader_round: to_nanos(nearest_quorum_rtt(quorums, Phase::Accept, &rtt_matrix[leader])),
            is_thrifty: group.volume == Fanout::Thrifty,
        };
        let arrivals = Vec::from_iter((0..rtt_matrix.len()).map(|voter| from_nanos(write.vote_arrival(voter))));
        let commit = from_nanos(write.commit_latency(to_nanos(nearest_quorum_rtt(quorums, Phase::Accept, &arrivals))));

        // Waiting for confirmations may use up the gain.
        let confirmers = sites().filter(|&voter| group.execution == Execution::Everywhere && voter != site);
        let last_confirmation = confirmers.map(|voter| from_nanos(write.confirmation_arrival(voter))).max();
        commit.max(last_confirmation.unwrap_or_default().saturating_sub(confirmation_delay(site)))
    };
    let formula = group.strategy.0.latency_formula();
    let lone_latency = |leader: usize, site: usize| match (formula, traits.delay) {
        (Some(formula), _) => formula(&IdleWrite::new(quorums, &rtt_matrix, leader, site)),
        _ if group.strategy.0.has_direct_votes() => direct_latency(leader, site),
        // A lone write waits until the idle voters have skipped their slots.
        (None, CommitPath::Turns) => traits.delay.max_latency(quorums, &rtt_matrix, leader, site),
        (None, path) => path.min_latency(quorums, &rtt_matrix, leader, site),
    };
    let conflict_delay = |leader: usize, site: usize| match traits.delay {
        CommitPath::Turns | CommitPath::Leader => Duration::ZERO,
        path => path.max_latency(quorums, &rtt_matrix, leader, site) - path.min_latency(quorums, &rtt_matrix, leader, site),
    };
    let worst_case_latency = |leader: usize, site: usize| lone_latency(leader, site).saturating_add(conflict_delay(leader, site));
    let total_latency =
        |leader: &usize| sites().map(|site| worst_case_latency(*leader, site)).fold(Duration::ZERO, Duration::saturating_add);
    let preference = |leader: usize| {
        let Member { name, region: label, .. } = &members[leader];
        // A region stands for its zones only where the directory has the preference.
        let names_zones = system.node_list;
        let is_named = |entry: &String| {
            entry == name || canonical_name(entry) == canonical_name(label) || (names_zones && domains.names(entry, label))
        };
        group.lead.as_ref().unwrap_or(&system.lead).iter().position(is_named).unwrap_or(usize::MAX)
    };
    let preferred_leader = sites().filter(|&leader| preference(leader) < usize::MAX).min_by_key(|&leader| preference(leader));
    let Some(leader) = preferred_leader.or_else(|| sites().min_by_key(total_latency)) else { return };
    for site in sites() {
        let [usual, collided] = [lone_latency(leader, site), worst_case_latency(leader, site)]
            .map(|commit_latency| commit_latency.saturating_add(confirmation_delay(site)));
        prediction.latencies.push(Latency { region: members[site].region.clone(), member: members[site].name.clone(), usual, collided });

        let mut read = nearest_quorum_rtt(quorums, Phase::Prepare, &rtt_matrix[site]);
        if traits.delay == CommitPath::Leader {
            read = read.min(traits.delay.min_latency(quorums, &rtt_matrix, leader, site));
        }
        prediction.strong_reads.insert(members[site].name.clone(), read);
    }

    if let Some(direct) = group.strategy.with_direct_votes() {
        let describe_gain = |(site, latency): (usize, &Latency)| {
            let gain = worst_case_latency(leader, site).saturating_sub(direct_latency(leader, site));
            (gain >= SUGGESTED_GAIN_MIN.max(latency.usual / 10)).then(|| format!("{} ms at {}", gain.as_millis(), latency.member))
        };
        let gains: Vec<String> = sites().zip(&prediction.latencies).filter_map(describe_gain).collect();
        prediction.suggestion =
            (!gains.is_empty()).then(|| format!("`{}` would shorten writes by {}", direct.0.traits.name, gains.join(", ")));
    }
    prediction.leader = traits.has_leader.then(|| members[leader].name.clone());
    prediction.leader_preferred = traits.has_leader && preferred_leader.is_some();
}

/// Whole nanoseconds add up without rounding errors.
fn to_nanos(duration: Duration) -> f64 {
    duration.as_nanos() as f64
}

fn from_nanos(nanos: f64) -> Duration {
    Duration::from_nanos(nanos as u64)
}

/// Returns each member's round trip to its nearest quorum, which bounds the write latency of every strategy from below.
pub(crate) fn latency_lower_bounds(system: &System) -> Option<(Vec<(String, Duration)>, RoundTripSource)> {
    let (rtt_matrix, source) = round_trip_matrix(system)?;
    let quorums = system.quorum_system();
    let lower_bound = |i: usize| nearest_quorum_rtt(&quorums, Phase::Accept, &rtt_matrix[i]);
    let members = system.numbered_members();
    let voters = quorums.voters.iter().map(|id| usize::from(id.0));
    Some((voters.map(|i| (members[i].name.clone(), lower_bound(i))).collect(), source))
}

impl System {
    /// Predicts the system's fault tolerance and, where round trips are known, its write latencies.
    pub fn predict(&self) -> Prediction {
        crate::prediction::predict(self)
    }
}
