//! Measures what each operation costs in each role, as a multiple of the *floor*: one round trip to the nearest majority.
//!
//! Each site has a voter, the first site leads, and the last also has an observer. Only network delay takes time, and all commands are
//! ordered. One client is measured at a time: alone, and then beside a steady writer at another site.

use crate::latency::Topology;
use crate::load::{self, Clients, Load, LoadError};
use concur_base::Strategy;
use std::time::Duration;

/// The other writer's mean number of puts during the longest round trip.
const RIVAL_PUTS_PER_ROUND_TRIP: f64 = 3.0;

/// The median latency of one operation at one member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OperationCost {
    /// The strategy's name.
    pub strategy: &'static str,
    /// `put` or `strong read`.
    pub operation: &'static str,
    /// `leader`, `follower` or `observer`; without a leader, `voter` or `observer`.
    pub role: &'static str,
    /// The site of the member and of its client.
    pub site: String,
    /// The round trip from that site to the nearest majority.
    pub floor: Duration,
    /// The latency in an otherwise idle group; `None` if no operation completed.
    pub alone: Option<Duration>,
    /// The latency beside another writer; `None` if no operation completed.
    pub beside_writer: Option<Duration>,
}

impl OperationCost {
    /// The headings of [`cells`](Self::cells).
    pub const HEADINGS: &[&str] = &["STRATEGY", "OPERATION", "ROLE", "SITE", "FLOOR", "ALONE", "BESIDE A WRITER"];

    /// A row of a table. Each latency is a multiple of the floor, followed by its milliseconds.
    pub fn cells(&self) -> Vec<String> {
        let millis = |duration: Duration| format!("{:.0} ms", duration.as_secs_f64() * 1e3);
        let cost = |latency: Option<Duration>| match latency {
            None => "starved".to_owned(),
            Some(latency) if self.floor.is_zero() => millis(latency),
            Some(latency) => format!("{:.1} ({})", latency.div_duration_f64(self.floor), millis(latency)),
        };

        let labels = [self.strategy, self.operation, self.role, &self.site].map(str::to_owned);
        labels.into_iter().chain([millis(self.floor), cost(self.alone), cost(self.beside_writer)]).collect()
    }
}

/// Measures puts and strong reads at every member.
///
/// # Errors
///
/// Fails if the topology is not square, or if the strategy cannot run on that many sites.
pub fn measure(strategy: Strategy, topology: &Topology) -> Result<Vec<OperationCost>, LoadError> {
    let load = idle_load(strategy, topology);
    let voter_count = load.replicas.len();
    let rival_rate = RIVAL_PUTS_PER_ROUND_TRIP / load.heartbeat.as_secs_f64();

    let mut costs = Vec::new();
    for (operation, reads) in [("put", 0.0), ("strong read", 1.0)] {
        for (member, &place) in load.replicas.iter().chain(&load.observers).enumerate() {
            let client = Clients { via: Some(member), reads, ..Clients::at(place, 1) };
            let rival_place = usize::from(place == 0 && voter_count > 1);
            let rival = Clients { via: Some(rival_place), rate: Some(rival_rate), ..Clients::at(rival_place, 1) };
            let alone = median_of_first_client(&load, vec![client.clone()])?;
            let beside_writer = median_of_first_client(&load, vec![client, rival])?;

            let role = match member {
                _ if member >= voter_count => "observer",
                _ if !strategy.traits.has_leader => "voter",
                0 => "leader",
                _ => "follower",
            };
            let (site, floor) = (topology.sites[place].clone(), topology.kth_smallest_rtt(voter_count / 2 + 1, place));
            costs.push(OperationCost { strategy: strategy.traits.name, operation, role, site, floor, alone, beside_writer });
        }
    }
    Ok(costs)
}

/// The group without its clients. All periods grow with the longest round trip, so every topology takes about the same work.
fn idle_load(strategy: Strategy, topology: &Topology) -> Load {
    let heartbeat = topology.rtt.iter().flatten().copied().fold(Duration::from_millis(100), Duration::max);
    Load {
        replicas: (0..topology.sites.len()).collect(),
        observers: vec![topology.sites.len().saturating_sub(1)],
        leader: Some(0),
        ordering: crate::store::Ordering::Total,
        heartbeat,
        election: heartbeat * 10,
        // Operations neither overlap nor keep in step with the heartbeats.
        cycle_min: heartbeat * 33 / 10,
        warm_up: heartbeat * 15,
        lasts: heartbeat * 50,
        ..Load::new(strategy, topology.rtt.clone())
    }
}

fn median_of_first_client(load: &Load, clients: Vec<Clients>) -> Result<Option<Duration>, LoadError> {
    let answers = load::run(&Load { clients, ..load.clone() })?.answers;
    let mut latencies: Vec<Duration> = answers.iter().filter(|answer| answer.client == 0).map(|answer| answer.took).collect();
    latencies.sort_unstable();
    Ok(latencies.get(latencies.len() / 2).copied())
}
