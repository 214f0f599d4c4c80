//! Compares each protocol's write latency by site with its closed form and with published results.
//!
//! The *uncontended* latency is the median of a client's writes without conflicts; without jitter it equals the closed form. The
//! *contended* latencies are medians while all sites write one key in a loop: until the client's replica learns of the decision, which
//! papers call commit, and until the reply, which follows once the write is applied. The papers measured real machines, with processing
//! time and varying round trips.

use crate::latency::{Topology, WriteLatencies, measure_contended, measure_simultaneous, measure_uncontended, quorums};
use concur_base::Strategy;
use std::time::Duration;

/// The papers' results for each published table of round trips, by the table's name.
const PUBLISHED_RESULTS: &[(&str, &str)] = &[
    ("sosp13-3", include_str!("../topologies/sosp13-3.published.csv")),
    ("sosp13-5", include_str!("../topologies/sosp13-5.published.csv")),
];

/// A row of a paper's results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedLatency {
    /// The protocol's name.
    pub strategy: String,
    /// The leader's site, if there was a leader.
    pub leader: Option<String>,
    /// The site of the client.
    pub site: String,
    /// The latency without conflicts.
    pub alone: Option<Duration>,
    /// The latency when every command conflicts.
    pub contended: Option<Duration>,
}

/// The write latencies of one protocol at one site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteLatencies {
    /// The protocol.
    pub strategy: &'static str,
    /// The leader's site, if the protocol has a leader.
    pub leader: Option<String>,
    /// The site of the client.
    pub site: String,
    /// The uncontended latency until the reply: the median over writes and seeds.
    pub alone: Duration,
    /// The closed form of the uncontended latency.
    pub closed_form: Duration,
    /// The commit latency while all sites write one key in a loop: the median over writes and seeds.
    pub committed: Duration,
    /// The latency until the reply, in the same loop.
    pub answered: Duration,
    /// The published result.
    pub printed: Option<PublishedLatency>,
}

/// A measurement that deviates from the published result by more than [`tolerance_percent`], with the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exception {
    /// The table's name.
    pub topology: &'static str,
    /// The protocol's name.
    pub strategy: &'static str,
    /// The site of the client.
    pub site: &'static str,
    /// Whether it is the contended measurement.
    pub contended: bool,
    /// The reason for the deviation.
    pub why: &'static str,
}

/// Every measurement that deviates from the published result by more than [`tolerance_percent`].
pub fn exceptions() -> Vec<Exception> {
    let lines = include_str!("../topologies/exceptions.csv").lines().filter(|line| !line.starts_with('#')).skip(1);
    let exception = |line: &'static str| {
        let mut cells = line.splitn(5, ',');
        let mut next_cell = || cells.next();
        let (topology, strategy, site, cell, reason) = (next_cell()?, next_cell()?, next_cell()?, next_cell()?, next_cell()?);
        Some(Exception { topology, strategy, site, contended: cell == "contended", why: reason })
    };
    lines.filter_map(exception).collect()
}

/// The number of uncontended writes per client and seed.
const UNCONTENDED_WRITES: usize = 5;
/// The number of writes per site in the contended loop.
const CONTENDED_WRITES: usize = 41;
/// How many seeds are measured.
const MEASURED_SEEDS: usize = 3;
/// The most seeds that are tried to find those in which the required site leads.
const SEEDS_MAX: u64 = 2_000;

/// The allowed deviation from a published result, in percent. It is larger for the five-site topology, where some round trips were inferred
/// from the paper's figures.
pub fn tolerance_percent(topology: &Topology) -> u32 {
    if topology.sites.len() == 3 { 5 } else { 10 }
}

impl SiteLatencies {
    /// The measured and the published latency, with or without conflicts.
    pub fn measured_and_published(&self, contended: bool) -> Option<(Duration, Duration)> {
        let published = self.printed.as_ref()?;
        if contended { Some((self.committed, published.contended?)) } else { Some((self.alone, published.alone?)) }
    }
}

/// The published results for the table of this name.
pub fn published_results(name: &str) -> Vec<PublishedLatency> {
    let csv = PUBLISHED_RESULTS.iter().find(|(known_name, _)| *known_name == name).map_or("", |(_, csv)| csv);
    let lines = csv.lines().filter(|line| !line.starts_with('#')).skip(1);
    lines.filter_map(parse_published_row).collect()
}

fn parse_published_row(text: &str) -> Option<PublishedLatency> {
    let mut cells = text.split(',').map(str::trim);
    let mut next_cell = || cells.next().map(str::to_owned);
    let (strategy, leader, site) = (next_cell()?, next_cell()?, next_cell()?);
    let mut next_latency = || next_cell()?.parse().ok().map(Duration::from_millis);
    Some(PublishedLatency {
        strategy,
        leader: Some(leader).filter(|name| !name.is_empty()),
        site,
        alone: next_latency(),
        contended: next_latency(),
    })
}

/// Measures a protocol at every site. The leader is the paper's, or else the site that serves all sites best; if that site leads in no
/// seed, it is the leader of the first seed.
pub fn compare_latencies(strategy: Strategy, topology: &Topology, published: &[PublishedLatency]) -> Vec<SiteLatencies> {
    let traits = strategy.traits;
    let quorums = quorums(&strategy, topology);
    let own_results: Vec<&PublishedLatency> = published.iter().filter(|row| row.strategy == traits.name).collect();
    let published_leader = own_results.iter().find_map(|row| topology.sites.iter().position(|site| Some(site) == row.leader.as_ref()));
    let site_count = topology.sites.len();
    let has_formula = strategy.latency_formula().is_some();
    let worst_latency = |leader: usize, site: usize| match has_formula {
        true => topology.closed_form_latency(&strategy, leader, site),
        false => traits.delay.max_latency(&quorums, &topology.rtt, leader, site),
    };
    let total_latency = |leader: &usize| (0..site_count).map(|site| worst_latency(*leader, site)).sum::<Duration>();
    let leader = published_leader.or((0..site_count).min_by_key(total_latency)).unwrap_or(0);
    let mut seeds: Vec<u64> = seeds_led_by(strategy, topology, leader).take(MEASURED_SEEDS).collect();
    let mut leader = leader;
    if seeds.is_empty() {
        seeds.push(0);
        leader = measure_simultaneous(strategy, topology, &[leader], false, 0).leader.map_or(leader, |id| usize::from(id.0));
    }
    let contended_runs: Vec<Vec<WriteLatencies>> =
        seeds.iter().map(|&seed| measure_contended(strategy, topology, CONTENDED_WRITES, seed).1).collect();
    let site_latencies = |site: usize| {
        let uncontended_runs: Vec<WriteLatencies> =
            seeds.iter().map(|&seed| measure_uncontended(strategy, topology, site, UNCONTENDED_WRITES, seed).1).collect();
        SiteLatencies {
            strategy: traits.name,
            leader: traits.has_leader.then(|| topology.sites[leader].clone()),
            site: topology.sites[site].clone(),
            alone: median(uncontended_runs.iter().map(|latencies| &latencies.answered)),
            closed_form: topology.closed_form_latency(&strategy, leader, site),
            committed: median(contended_runs.iter().map(|seed_results| &seed_results[site].committed)),
            answered: median(contended_runs.iter().map(|seed_results| &seed_results[site].answered)),
            printed: own_results.iter().find(|row| row.site == topology.sites[site]).map(|&row| row.clone()),
        }
    };
    (0..site_count).map(site_latencies).collect()
}

fn median<'a>(latencies: impl Iterator<Item = &'a Vec<Duration>>) -> Duration {
    let mut sorted_latencies: Vec<Duration> = latencies.flatten().copied().collect();
    sorted_latencies.sort_unstable();
    sorted_latencies[sorted_latencies.len() / 2]
}

/// The seeds in which this site leads; all seeds for a leaderless protocol.
fn seeds_led_by(strategy: Strategy, topology: &Topology, leader: usize) -> impl Iterator<Item = u64> {
    let has_leader_at_site = move |seed: &u64| {
        let measure_write = || measure_simultaneous(strategy, topology, &[leader], false, *seed);
        !strategy.traits.has_leader || measure_write().leader.is_some_and(|id| usize::from(id.0) == leader)
    };
    (0..SEEDS_MAX).filter(has_leader_at_site)
}
