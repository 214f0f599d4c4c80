//! What to expect of a system before it runs: losses survived, and latencies where round trips are known.
//!
//! Latencies are the closed forms at rest of the strategy's [`Delay`](concur_core::Delay): no queueing, disk or processor time, a
//! stable leader, no collisions unless said. Load is not predicted.

use crate::check::DURATION_MAX;
use crate::regions::identity;
use crate::{RoundTripSource, RoundTrips, System};
use concur_core::{Phase, QuorumSystem, ReplicaSet};
use std::collections::BTreeMap;
use std::time::Duration;

/// What to expect of a system.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Prediction {
    /// Replicas that vote.
    pub voters: usize,
    /// The size of the smallest quorum that commits a write.
    pub quorum: usize,
    /// How many members may fail, whichever they are.
    pub failures_survived: usize,
    /// The system survives the loss of any one of these regions.
    pub regions_survived: Vec<String>,
    /// The system stops without any one of these regions.
    pub regions_needed: Vec<String>,
    /// Each other namespace that stops without a region whose loss the default one survives, with those regions.
    pub namespaces_needing: Vec<(String, Vec<String>)>,
    /// Write latencies; empty unless the round trips between all members' regions are known.
    pub latencies: Vec<Latency>,
    /// The member that leads for these latencies, if the strategy has leaders: the one that the system prefers, or else the best one.
    pub leader: Option<String>,
    /// Whether [`System::lead`] makes that member lead. Otherwise whoever is elected leads.
    pub leader_preferred: bool,
    /// The least reliable source of the round trips behind the latencies.
    pub source: Option<RoundTripSource>,
}

/// How long a write takes from one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Latency {
    /// The region of the client and of the member that it connects to.
    pub region: String,
    /// The member that it connects to.
    pub member: String,
    /// Without concurrent writes.
    pub usual: Duration,
    /// With conflicting writes at the same time.
    pub collided: Duration,
}

pub(crate) fn predict(system: &System) -> Prediction {
    let quorums = system.quorum_system();
    let mut prediction = Prediction {
        voters: quorums.voters.len(),
        quorum: quorums.size(Phase::Accept),
        failures_survived: quorums.tolerates(),
        ..Prediction::default()
    };
    for (region, lost) in regions(system) {
        let left = quorums.voters.minus(lost);
        let survives = quorums.is_quorum(Phase::Prepare, left) && quorums.is_quorum(Phase::Accept, left);
        if survives { &mut prediction.regions_survived } else { &mut prediction.regions_needed }.push(region);
    }
    for namespace in &system.namespaces {
        let own = system.namespace_quorums(namespace);
        let stops = |lost: &ReplicaSet| [Phase::Prepare, Phase::Accept].iter().any(|phase| !own.is_quorum(*phase, own.voters.minus(*lost)));
        let needed = regions(system).into_iter().filter(|(region, lost)| prediction.regions_survived.contains(region) && stops(lost));
        let needed: Vec<String> = needed.map(|(region, _)| region).collect();
        prediction.namespaces_needing.extend((!needed.is_empty()).then(|| (namespace.name.clone(), needed)));
    }
    if let Some((table, source)) = round_trips(system) {
        prediction.source = Some(source);
        latencies(system, &quorums, &table, &mut prediction);
    }
    prediction
}

/// Which replicas are in which region.
pub(crate) fn regions(system: &System) -> BTreeMap<String, ReplicaSet> {
    let mut regions: BTreeMap<String, ReplicaSet> = BTreeMap::new();
    for (i, member) in system.numbered_members().iter().enumerate().take(concur_core::REPLICAS_MAX) {
        if !member.region.is_empty() {
            let spelling = regions.keys().find(|name| identity(name) == identity(&member.region)).unwrap_or(&member.region);
            regions.entry(spelling.clone()).or_default().insert(concur_core::ReplicaId(i as u8));
        }
    }
    regions
}

/// Round trips between members, if all are known, and their least reliable source. Within a region 0 unless a link says otherwise.
pub(crate) fn round_trips(system: &System) -> Option<(Vec<Vec<Duration>>, RoundTripSource)> {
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

fn latencies(system: &System, quorums: &QuorumSystem, table: &[Vec<Duration>], prediction: &mut Prediction) {
    let members = system.numbered_members();
    let traits = system.decision_making.0.traits;
    let most = |leader: usize, site: usize| traits.delay.most(quorums, table, leader, site);
    let sum = |leader: &usize| (0..members.len()).map(|site| most(*leader, site)).fold(Duration::ZERO, Duration::saturating_add);
    let place = |leader: usize| system.preference(&members[leader]).unwrap_or(usize::MAX);
    let preferred = (0..members.len()).filter(|&leader| place(leader) < usize::MAX).min_by_key(|&leader| place(leader));
    let leader = preferred.or_else(|| (0..members.len()).min_by_key(sum)).unwrap_or(0);
    for (site, member) in members.iter().enumerate() {
        let (usual, collided) = (traits.delay.least(quorums, table, leader, site), most(leader, site));
        prediction.latencies.push(Latency { region: member.region.clone(), member: member.name.clone(), usual, collided });
    }
    prediction.leader = members.get(leader).filter(|_| traits.has_leader).map(|member| member.name.clone());
    prediction.leader_preferred = traits.has_leader && preferred.is_some();
}

/// The least time in which any strategy can decide for each member: until the nearest quorum could answer.
pub(crate) fn physical_bounds(system: &System) -> Option<(Vec<(String, Duration)>, RoundTripSource)> {
    let (table, source) = round_trips(system)?;
    let quorums = system.quorum_system();
    let bound = |i: usize| concur_core::nearest(&quorums, Phase::Accept, &table[i]);
    Some((system.numbered_members().iter().enumerate().map(|(i, m)| (m.name.clone(), bound(i))).collect(), source))
}

impl System {
    /// What to expect: latencies where round trips are known, and the losses survived.
    pub fn predict(&self) -> Prediction {
        crate::predict::predict(self)
    }
}
