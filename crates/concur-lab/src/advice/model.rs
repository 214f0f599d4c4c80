//! [`Model`] predicts a namespace's latencies under any setup, with the lab's closed forms or its simulator.

use super::profile::{Demand, NEAREST_MARGIN_MS, Profile};
use super::steps::Setup;
use super::topology::Topology;
use crate::{Candidate, Conditions, SearchSpace, build_load};
use concur::Order;
use concur_simulator::load::{Keys, Load};

/// The number of keys over which a skew is fitted.
const SKEWED_KEYS: usize = 1_000;

/// The way in which simulated clients conflict.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeyDistribution {
    /// This share of the operations uses one key, and the others never conflict.
    HotKey(f64),
    /// All operations use shared keys, with this Zipf exponent.
    Zipf(f64),
}

pub(super) struct Model<'a> {
    pub(super) topology: &'a Topology,
    pub(super) profile: &'a Profile,
    pub(super) space: &'a SearchSpace<'a>,
    /// The lab's index of each site.
    places: Vec<usize>,
}

impl<'a> Model<'a> {
    pub(super) fn new(topology: &'a Topology, profile: &'a Profile, space: &'a SearchSpace<'a>) -> Self {
        let place = |site: &String| space.places.names.iter().position(|name| name == site).or_else(|| space.places.find(site));
        Self { topology, profile, space, places: topology.sites.iter().map(|site| place(site).unwrap_or_default()).collect() }
    }

    /// The lab's form of a setup.
    pub(super) fn candidate(&self, setup: &Setup) -> Option<Candidate> {
        let place = |node: &String| Some(self.places[self.topology.site_of(node)?]);
        let mut replicas = setup.voters.iter().map(place).collect::<Option<Vec<_>>>()?;
        replicas.sort_unstable();
        let leader = setup.leader.as_ref().and_then(place).and_then(|leader| replicas.iter().position(|place| *place == leader));
        let order = if self.profile.view.is_per_key { Order::PerKey } else { Order::Total };
        let candidate = Candidate { strategy: concur::find(&setup.strategy)?.into(), replicas, leader, quorums: None, order };
        Some(candidate.with_quorum_rule(setup.quorum_rule()))
    }

    /// The site through which a demand's clients send. They change it only if their member leaves, or if they follow the nearest member.
    pub(super) fn entry_site(&self, demand: &Demand, setup: &Setup) -> usize {
        let present = &self.profile.setup;
        if setup.voters == present.voters || !present.voters.contains(&demand.member) {
            return demand.site;
        }
        let nearest = |setup: &Setup| {
            let sites = setup.voters.iter().filter_map(|node| self.topology.site_of(node));
            sites.min_by(|a, b| demand.access_ms[*a].total_cmp(&demand.access_ms[*b])).unwrap_or(demand.site)
        };
        let is_nearer = |site: usize| demand.access_ms[site] + NEAREST_MARGIN_MS < demand.access_ms[demand.site];
        let follows_nearest = is_nearer(nearest(setup)) && !is_nearer(nearest(present));
        if follows_nearest || !setup.voters.contains(&demand.member) { nearest(setup) } else { demand.site }
    }

    /// Each demand's latency, from the round trips and one sync.
    pub(super) fn closed_form_ms(&self, setup: &Setup) -> Option<Vec<f64>> {
        self.closed_form_via_ms(setup, |demand| self.entry_site(demand, setup))
    }

    /// The same, if each demand's clients send through the given site.
    pub(super) fn closed_form_via_ms(&self, setup: &Setup, entry_site: impl Fn(&Demand) -> usize) -> Option<Vec<f64>> {
        let candidate = self.candidate(setup)?;
        let latency_ms = |demand: &Demand| {
            let site = entry_site(demand);
            let write_ms = self.space.write_ms(&candidate, self.places[site], &[]) + self.profile.sync_ms;
            let read_ms = if demand.read_share > 0.0 { self.space.read_ms(&candidate, self.places[site], &[]) } else { 0.0 };
            self.with_access(demand, site, write_ms, read_ms)
        };
        Some(self.profile.demands.iter().map(latency_ms).collect())
    }

    /// Each demand's latency when the real protocol runs in the simulator, with the measured syncs. The setup must keep the voters.
    pub(super) fn simulated_ms(&self, setup: &Setup, keys: KeyDistribution, seed: u64) -> Option<Vec<f64>> {
        let (candidate, closed_form_ms) = (self.candidate(setup)?, self.closed_form_ms(setup)?);
        let load_with = |conflicts| build_load(self.space, &candidate, &Conditions { conflicts, ..Conditions::of(self.space) }, seed);
        let mut load = match keys {
            KeyDistribution::HotKey(share) => load_with(share),
            KeyDistribution::Zipf(skew) => Load { keys: Keys { hot_per_million: 0, shared: SKEWED_KEYS, skew }, ..load_with(0.0) },
        };
        (load.thrifty, load.heartbeat) = (self.profile.view.is_thrifty, self.profile.heartbeat.min(load.election / 3));
        if setup.leader.is_none() {
            // The order of the ids decides the turns of Mencius, and the first voter coordinates Fast Paxos.
            let mut voters: Vec<_> = self.profile.view.members.iter().filter(|member| setup.voters.contains(&member.name)).collect();
            voters.sort_by_key(|voter| voter.id);
            load.replicas = voters.iter().map(|voter| Some(self.places[self.topology.site_of(&voter.name)?])).collect::<Option<_>>()?;
        }
        if self.profile.sync_ms > 0.0 {
            load.cost.sync = (self.profile.sync_ms * 1e6) as u64;
        }
        let answers = concur_simulator::load::run(&load).ok()?.answers;
        let latency_ms = |(demand, closed_form_ms): (&Demand, f64)| {
            let mean_ms = |is_read: bool| {
                let own = answers.iter().filter(|answer| answer.place == self.places[demand.site] && answer.read == is_read);
                let (count, total_ms) =
                    own.fold((0.0, 0.0), |(count, total), answer| (count + 1.0, total + answer.took.as_secs_f64() * 1e3));
                (count > 0.0).then(|| total_ms / count)
            };
            match (mean_ms(false).or(mean_ms(true)), mean_ms(true).or(mean_ms(false))) {
                (Some(write_ms), Some(read_ms)) => Some(self.with_access(demand, demand.site, write_ms, read_ms)),
                // A site with clients but without replies has starved.
                _ => (demand.count == 0).then_some(closed_form_ms),
            }
        };
        self.profile.demands.iter().zip(closed_form_ms).map(latency_ms).collect()
    }

    /// The lab's clients are one local round trip from their member. This replaces it by the real clients' round trip.
    fn with_access(&self, demand: &Demand, site: usize, write_ms: f64, read_ms: f64) -> f64 {
        let service_ms = write_ms * (1.0 - demand.read_share) + read_ms * demand.read_share - self.topology.round_trip_ms(site, site);
        service_ms.max(0.0) + demand.access_ms[site]
    }

    /// Whether `setup` survives as many failures as the present one: of nodes, of zones, of regions, and of each single region.
    pub(super) fn survives_as_much(&self, setup: &Setup) -> bool {
        let (Some(present), Some(next)) = (self.candidate(&self.profile.setup), self.candidate(setup)) else { return false };
        self.tolerance(&present).into_iter().zip(self.tolerance(&next)).all(|(present, next)| next >= present)
    }

    /// The most nodes, zones and regions whose loss a candidate always survives, and minus the number of regions that it depends on.
    fn tolerance(&self, candidate: &Candidate) -> [i64; 4] {
        let labels = self.space.labels(&candidate.replicas);
        let tolerance = self.space.domains.tolerance_of_quorums(&candidate.quorum_system(), |id| labels[usize::from(id.0)]);

        let regions = self.space.whole_regions(&candidate.regions());
        let critical_count = regions.iter().filter(|places| !candidate.survives(places)).count();
        [tolerance.nodes as i64, tolerance.zones as i64, tolerance.regions as i64, -(critical_count as i64)]
    }
}
