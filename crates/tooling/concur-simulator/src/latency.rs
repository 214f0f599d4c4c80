//! Measures commit latencies that consist of network delay alone.
//!
//! Without jitter, disk time and CPU time, a commit latency is a closed form of the round-trip matrix, and the measurement must equal it to
//! the nanosecond. Each *site* is a region with one replica. Let d(k, s) be the k-th smallest round trip from site s, counting its own 0
//! first. A leader at L commits the command of a client at s after rtt(s, L) + d(majority, L). A leaderless strategy commits a command
//! without conflicts after d(fast quorum, s).
//!
//! With rotating slot ownership, a command in slot k waits for its own majority and for all slots below k. In an otherwise idle system
//! these are the slots since the last used one, which their owners must skip: s commits after the greater of d(majority, s) and the longest
//! round trip to such an owner. If all sites propose at once, the lower slots hold other sites' proposals: s learns of r's after
//! d(majority, r) plus the one-way delay from r.
//!
//! This module does not model load: queues, disks and CPUs take no time here. It always runs the key-value store.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::kind::HistoryEntry;
use crate::panic_guard::catch_panic;
use crate::schedule;
use crate::schedule::{Network, Operation, OperationKind, Options, Schedule};
use crate::store::{Ordering, StoreKind};
use crate::world::World;
use crate::world::client::Client;
use concur_base::{BatchId, CommitPath, IdleWrite, Phase, QuorumSystem, ReplicaId, ReplicaSet, Strategy, Time, TraceEventKind};
use std::time::Duration;

/// Sites, and the round trips between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The sites' names.
    pub sites: Vec<String>,
    /// The round trips, in the order of the sites.
    pub rtt: Vec<Vec<Duration>>,
}

/// Published tables of round trips, by name.
pub const PUBLISHED_TOPOLOGIES: &[(&str, &str)] = &[
    ("sosp13-3", include_str!("../topologies/sosp13-3.csv")),
    ("sosp13-5", include_str!("../topologies/sosp13-5.csv")),
    ("aws-2021-5", include_str!("../topologies/aws-2021-5.csv")),
];

/// The latencies that one run measured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LatencyMeasurement {
    /// The leader, if there was one.
    pub leader: Option<ReplicaId>,
    /// For each client, in order: the time from its request to the reply.
    pub answered: Vec<Duration>,
    /// For each client, in order: the time from its request to the decision on the slow path, if it took that path.
    pub slow: Vec<Option<Duration>>,
}

/// The latencies of one client's writes, in order, each measured from its request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct WriteLatencies {
    /// The time until the client's replica learned that the write was decided, which papers call the commit latency.
    pub committed: Vec<Duration>,
    /// The time until the reply, which requires applying the write and everything ordered before it.
    pub answered: Vec<Duration>,
}

/// A row of a table of round trips.
#[derive(Debug, Clone, PartialEq)]
pub struct Row {
    /// Its line number, starting at 1.
    pub line: usize,
    /// The site in its first cell. If that is empty, the row belongs to the column at the same index.
    pub site: String,
    /// Its round trips in milliseconds, in the order of the columns.
    pub rtt_ms: Vec<f64>,
}

/// The longest round trip that a table may have.
const RTT_MS_MAX: f64 = 3_600_000.0;

impl Topology {
    /// Parses a table: a header row `site,A,B…`, then a row of milliseconds for each site, in any order. Lines that begin with `#` are
    /// comments.
    ///
    /// # Errors
    ///
    /// Fails if the table is empty, a cell is not a number, or [`from_rows`](Self::from_rows) fails. The message names the line.
    pub fn parse(csv: &str) -> Result<Self, String> {
        let lines = csv.lines().zip(1..).filter(|(line, _)| !line.starts_with('#') && !line.trim().is_empty());
        let mut lines = lines.map(|(text, line)| (line, text.split(',').map(str::trim)));
        let (_, header) = lines.next().ok_or("the table is empty: write `site,A,B`, then a line of milliseconds for each site")?;
        let sites = header.skip(1).map(str::to_owned).collect();
        let rows = lines.map(|(line, mut cells)| {
            let site = cells.next().unwrap_or_default().to_owned();
            let parse_millis = |cell: &str| cell.parse().map_err(|_| format!("line {line}: `{cell}` is not a number of milliseconds"));
            Ok(Row { line, site, rtt_ms: cells.map(parse_millis).collect::<Result<_, String>>()? })
        });
        Self::from_rows(sites, rows.collect::<Result<_, String>>()?)
    }

    /// Builds a topology from the sites of a header row and from rows in any order.
    ///
    /// # Errors
    ///
    /// Fails if a site is missing, repeated or unknown, or if a row has the wrong length or a round trip that is out of range. The message
    /// names the line.
    pub fn from_rows(sites: Vec<String>, rows: Vec<Row>) -> Result<Self, String> {
        if sites.is_empty() {
            return Err("the header row names no sites: write `site,A,B`, then a line of milliseconds for each site".into());
        }
        if let Some((_, duplicate)) = sites.iter().enumerate().find(|(i, site)| sites[..*i].contains(site)) {
            return Err(format!("the header row names `{duplicate}` twice: remove one of the two columns"));
        }
        let mut rtt: Vec<Option<Vec<Duration>>> = vec![None; sites.len()];
        for (index, Row { line, site, rtt_ms }) in rows.into_iter().enumerate() {
            let column = sites.iter().position(|column| *column == site).or(site.is_empty().then_some(index));
            let Some(site_index) = column.filter(|site_index| *site_index < sites.len()) else {
                return Err(format!("line {line}: `{site}` is not in the header row, which names {}", sites.join(", ")));
            };
            if rtt[site_index].is_some() {
                return Err(format!("line {line}: `{}` has a row already: remove one of the two", sites[site_index]));
            }
            if rtt_ms.len() != sites.len() {
                let (cell_count, site_count) = (rtt_ms.len(), sites.len());
                return Err(format!(
                    "line {line}: `{}` has {cell_count} round trips, and the header row names {site_count} sites",
                    sites[site_index]
                ));
            }
            let parse_rtt = |(to, rtt_millis): (&String, f64)| match rtt_millis {
                0.0..=RTT_MS_MAX => Ok(Duration::from_nanos((rtt_millis * 1e6).round() as u64)),
                _ => Err(format!("line {line}: the round trip to `{to}` is {rtt_millis}; write 0 to {RTT_MS_MAX} milliseconds")),
            };
            rtt[site_index] = Some(sites.iter().zip(rtt_ms).map(parse_rtt).collect::<Result<_, _>>()?);
        }
        let missing_row = |site: &String| format!("`{site}` is in the header row and has no row of its own: add a line of its round trips");
        let rtt = sites.iter().zip(rtt).map(|(site, row)| row.ok_or_else(|| missing_row(site))).collect::<Result<_, _>>()?;
        Ok(Self { sites, rtt })
    }

    /// The `k`-th smallest round trip from `site`, counting its own first.
    pub fn kth_smallest_rtt(&self, k: usize, site: usize) -> Duration {
        let mut row = self.rtt[site].clone();
        row.sort_unstable();
        row[k - 1]
    }

    /// The commit latency through a leader, for a client at `site`.
    pub fn leader_commit_latency(&self, quorums: &QuorumSystem, leader: usize, site: usize) -> Duration {
        CommitPath::Leader.min_latency(quorums, &self.rtt, leader, site)
    }

    /// The round trip from `site` to its nearest fast quorum.
    pub fn fast_path_latency(&self, quorums: &QuorumSystem, site: usize) -> Duration {
        CommitPath::Fast.min_latency(quorums, &self.rtt, site, site)
    }

    /// The latency of both phases of an uncontended proposal at `site`.
    pub fn two_phase_latency(&self, quorums: &QuorumSystem, site: usize) -> Duration {
        CommitPath::TwoRounds.min_latency(quorums, &self.rtt, site, site)
    }

    /// The write latency of a single client at `site` that has written before, with no other write in flight or in between. `leader`
    /// matters only if the strategy has one.
    pub fn uncontended_latency(&self, delay: CommitPath, quorums: &QuorumSystem, leader: usize, site: usize) -> Duration {
        match delay {
            CommitPath::Turns => self.rotating_idle_latency(quorums, Some(site), site),
            CommitPath::Leader | CommitPath::TwoRounds | CommitPath::Fast => delay.min_latency(quorums, &self.rtt, leader, site),
        }
    }

    /// Like [`uncontended_latency`](Self::uncontended_latency) with a strategy's own quorums, and with its own formula if it has one.
    pub fn closed_form_latency(&self, strategy: &Strategy, leader: usize, site: usize) -> Duration {
        let quorums = quorums(strategy, self);
        match strategy.latency_formula() {
            Some(formula) => formula(&IdleWrite::new(&quorums, &self.rtt, leader, site)),
            None => self.uncontended_latency(strategy.traits.delay, &quorums, leader, site),
        }
    }

    /// The slow-path latency at `site` when it and `other` propose conflicting commands at the same moment. The slow path begins with the
    /// first slow quorum that includes a reply that knows of `other`'s command.
    pub fn slow_path_latency(&self, quorums: &QuorumSystem, site: usize, other: usize) -> Duration {
        let slow_quorum_rtt = self.kth_smallest_rtt(quorums.size(Phase::Accept), site);
        let knows_other_command = |&voter: &usize| voter != site && self.rtt[other][voter] < self.rtt[site][voter];
        let first_conflict_rtt =
            (0..self.sites.len()).filter(knows_other_command).map(|voter| self.rtt[site][voter]).min().unwrap_or_default();
        slow_quorum_rtt.max(first_conflict_rtt) + slow_quorum_rtt
    }

    /// The commit latency at `site` with rotating slot ownership in an otherwise idle system. `last_proposer` is the site that proposed
    /// last, if any; the owners of the slots in between must confirm that they skip them.
    pub fn rotating_idle_latency(&self, quorums: &QuorumSystem, last_proposer: Option<usize>, site: usize) -> Duration {
        let site_count = self.sites.len();
        let next_owner = last_proposer.map_or(0, |last_proposer| last_proposer + 1);
        let skipped_owners = (next_owner..).map(|slot| slot % site_count).take_while(|&owner| owner != site);
        let skip_latency = skipped_owners.map(|owner| self.rtt[site][owner]).max().unwrap_or_default();
        skip_latency.max(CommitPath::Turns.min_latency(quorums, &self.rtt, site, site))
    }

    /// The commit latency at `site` with rotating slot ownership, if all sites make their first proposal at the same moment.
    pub fn rotating_concurrent_latency(&self, quorums: &QuorumSystem, site: usize) -> Duration {
        let majority_rtt = |site| CommitPath::Turns.min_latency(quorums, &self.rtt, site, site);
        let learn_latency = |earlier_site: usize| majority_rtt(earlier_site) + self.rtt[earlier_site][site] / 2;
        (0..site).map(learn_latency).max().unwrap_or_default().max(majority_rtt(site))
    }
}

/// Calls `measurement` and turns its panic into a violation.
///
/// # Errors
///
/// Returns the violation that kept the measurement from finishing. With long round trips, writes outlast the clients' timeouts.
pub fn catch_violation<T>(measurement: impl FnOnce() -> T) -> Result<T, Violation> {
    catch_panic(measurement)
}

/// Measures one simultaneous write by a client at each of `sites`, either all to one key or each to its own.
pub fn measure_simultaneous(strategy: Strategy, topology: &Topology, sites: &[usize], shares_key: bool, seed: u64) -> LatencyMeasurement {
    measure_schedule(&latency_schedule(strategy, topology, sites, shares_key, 1, seed), sites)
}

/// Measures one write by a client at each of `sites` sequentially, each after all replicas have applied the previous one.
pub fn measure_sequential(strategy: Strategy, topology: &Topology, sites: &[usize], seed: u64) -> LatencyMeasurement {
    let mut schedule = latency_schedule(strategy, topology, sites, false, 1, seed);
    for (client, position) in schedule.clients.iter_mut().zip(0..) {
        client.operations.iter_mut().for_each(|operation| operation.think += APPLY_EVERYWHERE_TIME * position);
    }
    measure_schedule(&schedule, sites)
}

/// The events from a single write's request to its reply, or to the end of a run that fails.
pub(crate) fn trace_single_write(strategy: Strategy, topology: &Topology, site: usize, seed: u64) -> crate::Trace {
    let schedule = latency_schedule(strategy, topology, &[site], false, 1, seed);
    let mut world = World::new(&StoreKind, &schedule, true);
    world.finish_with(World::run_events);
    let write = world.run.groups[0].clients[0].history.first();
    let start = write.map_or(Time(0), |write| write.invoked_at);
    let end = write.and_then(|write| write.returned_at).unwrap_or(world.now);
    world.trace.unwrap_or_default().during(start..=end)
}

fn measure_schedule(schedule: &Schedule, sites: &[usize]) -> LatencyMeasurement {
    let mut world = World::new(&StoreKind, schedule, true);
    let leader = run_to_end(&mut world);
    let first_entry = |client: &Client| client.history[0].clone();
    let history_entries: Vec<_> = world.run.groups[0].clients.iter().map(first_entry).collect();
    let response_latencies =
        history_entries.iter().map(|entry| entry.returned_at.expect("every write gets a reply").since(entry.invoked_at)).collect();
    let slow_path_at = |site: usize, after: Time| {
        let trace = world.trace.as_ref().expect("tracing is enabled");
        let site_events = trace.events().filter(|entry| entry.replica == ReplicaId(site as u8) && entry.at >= after);
        site_events.filter(|entry| matches!(entry.what, TraceEventKind::Transition { name: "slow path", .. })).map(|entry| entry.at).next()
    };
    let slow_path_latencies = |(entry, &site): (&HistoryEntry, &usize)| {
        let at = slow_path_at(site, entry.invoked_at)?;
        entry.returned_at.is_some_and(|returned_at| at <= returned_at).then(|| at.since(entry.invoked_at))
    };
    let slow_path_latencies = history_entries.iter().zip(sites).map(slow_path_latencies).collect();
    LatencyMeasurement { leader, answered: response_latencies, slow: slow_path_latencies }
}

/// Measures `write_count` consecutive writes to one key by a client at every site.
pub(crate) fn measure_contended(
    strategy: Strategy,
    topology: &Topology,
    write_count: usize,
    seed: u64,
) -> (Option<ReplicaId>, Vec<WriteLatencies>) {
    let sites: Vec<usize> = (0..topology.sites.len()).collect();
    measure_closed_loop_clients(&latency_schedule(strategy, topology, &sites, true, write_count, seed), write_count)
}

/// Measures `write_count` writes by a client at one site, each after all replicas have applied the previous one.
pub(crate) fn measure_uncontended(
    strategy: Strategy,
    topology: &Topology,
    site: usize,
    write_count: usize,
    seed: u64,
) -> (Option<ReplicaId>, WriteLatencies) {
    let mut schedule = latency_schedule(strategy, topology, &[site], true, write_count, seed);
    schedule.clients[0].operations.iter_mut().skip(1).for_each(|operation| operation.think = APPLY_EVERYWHERE_TIME);
    schedule.healed += APPLY_EVERYWHERE_TIME * write_count as u32;
    let (leader, mut latencies) = measure_closed_loop_clients(&schedule, write_count);
    (leader, latencies.remove(0))
}

fn measure_closed_loop_clients(schedule: &Schedule, write_count: usize) -> (Option<ReplicaId>, Vec<WriteLatencies>) {
    let mut world = World::new(&StoreKind, schedule, false);
    world.run.commit_times = Some(Vec::new());
    let leader = run_to_end(&mut world);
    let commits = world.run.commit_times.take().unwrap_or_default();
    let latencies = |(client, spec): (&Client, &schedule::Client)| client_latencies(&client.history[..write_count], spec.home, &commits);
    (leader, world.run.groups[0].clients.iter().zip(&schedule.clients).map(latencies).collect())
}

/// The latencies of a replica's only client. The replica makes one batch for each of its writes, in order.
fn client_latencies(history: &[HistoryEntry], home: ReplicaId, commits: &[(Time, BatchId)]) -> WriteLatencies {
    let mut own_commits: Vec<&(Time, BatchId)> = commits.iter().filter(|(_, batch)| batch.origin == home).collect();
    own_commits.dedup_by_key(|(_, batch)| *batch);
    assert!(own_commits.len() >= history.len(), "every write has its own decided batch");
    let mut latencies = WriteLatencies::default();
    for (entry, (committed_at, batch)) in history.iter().zip(own_commits) {
        let returned_at = entry.returned_at.expect("every write gets a reply");
        assert!((entry.invoked_at..=returned_at).contains(committed_at), "{batch:?} is the batch of {}", entry.id);
        latencies.committed.push(committed_at.since(entry.invoked_at));
        latencies.answered.push(returned_at.since(entry.invoked_at));
    }
    latencies
}

/// Runs the simulation to its end and returns the leader.
fn run_to_end(world: &mut World) -> Option<ReplicaId> {
    if let Err(violation) = world.run_events() {
        panic!("a run without faults violated {}: {}", violation.kind, violation.message);
    }
    world.nodes.iter().filter_map(|node| node.driver(0)).find_map(|driver| {
        let inspection = driver.replica.inspect();
        inspection.is_leader().then(|| driver.replica.settings().config.me)
    })
}

/// When the clients write: long after the group has stabilised.
const WRITE_AT: Duration = Duration::from_secs(20);

/// The time within which all replicas apply a write.
const APPLY_EVERYWHERE_TIME: Duration = Duration::from_secs(5);

fn latency_schedule(strategy: Strategy, topology: &Topology, sites: &[usize], shares_key: bool, write_count: usize, seed: u64) -> Schedule {
    let replicas = topology.sites.len();
    let faults: Vec<Fault> = Vec::new();
    let base_schedule =
        Schedule::generate(&Options { replicas: Some(replicas), ordering: Some(Ordering::PerKey), faults, ..Options::new(strategy) }, seed);
    let one_way = topology.rtt.iter().map(|row| row.iter().map(|rtt| *rtt / 2).collect()).collect();
    let network = Network { one_way, jitter: Duration::ZERO, loss_per_million: 0, client: Duration::ZERO };
    let mut tuning = base_schedule.tuning.clone();
    (tuning.heartbeat, tuning.election) = (Duration::from_millis(900), Duration::from_secs(4));
    (tuning.step_max, tuning.sync, tuning.engine) = Default::default();
    (tuning.window_max, tuning.batches_in_flight_max, tuning.retained_bytes_max) = (64, 1, 1 << 20);
    (tuning.volume, tuning.absence_max, tuning.unawaited_max) = (concur_network::Fanout::Broadcast, None, 0);
    let client = |(index, &site): (usize, &usize)| {
        let key = if shares_key { 0 } else { index as u8 };
        let think_time = |number: usize| if number == 0 { WRITE_AT } else { Duration::ZERO };
        let write =
            |number: usize| Operation { number: number as u32, act: OperationKind::Put, key, think: think_time(number), padding: 0 };
        schedule::Client { home: ReplicaId(site as u8), moves: false, session: false, operations: (0..write_count).map(write).collect() }
    };
    let clients = sites.iter().enumerate().map(client).collect();
    Schedule { network, tuning, sizes: None, clients, keys: 7, episodes: Vec::new(), healed: WRITE_AT * 2, ..base_schedule }
}

/// The quorums of a strategy among a topology's sites.
pub fn quorums(strategy: &Strategy, topology: &Topology) -> QuorumSystem {
    (strategy.quorums)(ReplicaSet::first(topology.sites.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topology_rows_are_matched_by_name() {
        let sorted = Topology::parse("site,A,B,C\nA,0,90,230\nB,90,0,150\nC,230,150,0\n");
        assert_eq!(Topology::parse("# ms\nsite,A,B,C\nC,230,150,0\n\nA,0,90,230\nB,90,0,150"), sorted);
        assert_eq!(Topology::parse("site,A,B,C\n,0,90,230\n,90,0,150\n,230,150,0\n"), sorted, "unnamed rows are matched by index");
        assert_eq!(sorted.map(|topology| topology.rtt[0][2]), Ok(Duration::from_millis(230)));
    }

    #[test]
    fn topology_errors_name_the_line() {
        for (table, part) in [
            ("", "the table is empty"),
            ("site\n", "names no sites"),
            ("site,A,A\nA,0,1\nA,1,0\n", "names `A` twice"),
            ("site,A,B\nA,0,1\nA,1,0\n", "line 3: `A` has a row already"),
            ("site,A,B\nA,0,1\nX,1,0\n", "line 3: `X` is not in the header row"),
            ("site,A,B\nA,0,1\n", "`B` is in the header row and has no row"),
            ("site,A,B\nA,0,1\nB,1\n", "line 3: `B` has 1 round trips"),
            ("site,A,B\nA,0,-1\nB,1,0\n", "line 2: the round trip to `B` is -1"),
            ("site,A,B\nA,0,inf\nB,1,0\n", "line 2: the round trip to `B` is inf"),
            ("site,A,B\nA,0,NaN\nB,1,0\n", "line 2: the round trip to `B` is NaN"),
            ("site,A,B\nA,0,x\nB,1,0\n", "line 2: `x` is not a number"),
        ] {
            let error = Topology::parse(table).expect_err(table);
            assert!(error.contains(part), "{table:?}: {error}");
        }
    }
}
