//! Compares published measurements with a [`Load`] of the same set-up. `crates/concur-sim/README.md` has the table.

use concur_simulator::latency::{PUBLISHED_TOPOLOGIES, Topology};
use concur_simulator::load::{Clients, Cost, Keys, Load, LoadResult, run};
use std::time::Duration;

/// A row of the table.
struct Row {
    source: &'static str,
    description: &'static str,
    /// The published results: one range for each measurement, or one for all of them.
    published_ranges: Vec<(f64, f64)>,
    measurements: Vec<f64>,
    /// The allowed deviation, in percent.
    tolerance_percent: f64,
    /// The reason for a larger deviation.
    exception: Option<&'static str>,
}

impl Row {
    fn is_within_tolerance(&self) -> bool {
        let deviation = self.tolerance_percent / 100.0;
        let ranges = self.published_ranges.iter().cycle();
        self.measurements
            .iter()
            .zip(ranges)
            .all(|(measured, (low, high))| (low * (1.0 - deviation)..=high * (1.0 + deviation)).contains(measured))
    }

    fn to_markdown(&self) -> String {
        let number = |number: f64| match number {
            0.0..10.0 => format!("{number:.2}"),
            10.0..1_000.0 => format!("{number:.0}"),
            _ => format!("{:.0},{:03.0}", (number / 1_000.0).floor(), number % 1_000.0),
        };
        let range = |&(low, high): &(f64, f64)| if low == high { number(low) } else { format!("{}–{}", number(low), number(high)) };
        let published: Vec<String> = self.published_ranges.iter().map(range).collect();
        let measured: Vec<String> = self.measurements.iter().copied().map(number).collect();
        let tolerance_cell = self.exception.map_or(format!("{:.0} %", self.tolerance_percent), str::to_owned);
        format!("| {} | {} | {} | {} | {tolerance_cell} |", self.source, self.description, published.join(" "), measured.join(" "))
    }
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn load(strategy: &str, round_trips: Vec<Vec<Duration>>) -> Load {
    Load::new(concur_decision::find(strategy).expect("the strategy is registered"), round_trips)
}

fn measure(load: &Load) -> LoadResult {
    run(load).expect("the load is valid")
}

/// The median latency at each place, in milliseconds.
fn medians(load: &Load) -> Vec<f64> {
    let answers = measure(load).answers;
    let median_at = |place: usize| {
        let mut latencies: Vec<Duration> = answers.iter().filter(|answer| answer.place == place).map(|answer| answer.took).collect();
        latencies.sort_unstable();
        latencies[latencies.len() / 2].as_secs_f64() * 1e3
    };
    (0..load.round_trips.len()).map(median_at).collect()
}

/// Replicas in one data centre, with the constants of Ailijiang, Charapko and Demirbas 2019: 13 µs per incoming message, 2 µs per outgoing
/// one, and so 15 µs for a request with its reply. Each command is its own batch, as in the papers' measurements. That holds for up to 64
/// clients: a leader with more unacknowledged messages puts several commands into the next one.
fn cpu_bound_load(strategy: &str, replicas: usize, clients: Clients) -> Load {
    Load {
        replicas: vec![0; replicas],
        leader: Some(0),
        clients: vec![clients],
        cost: Cost { message_in: 13_000, message_out: 2_000, request: 15_000, ..Cost::default() },
        batches_in_flight_max: Some(64),
        batch_commands_max: Some(1),
        warm_up: ms(20),
        lasts: ms(100),
        ..load(strategy, vec![vec![Duration::from_micros(203)]])
    }
}

/// Ten clients at each site write one key, and nothing is batched.
fn contended_medians(strategy: &str, table: &str) -> Vec<f64> {
    let (_, csv) = PUBLISHED_TOPOLOGIES.iter().find(|(name, _)| *name == table).expect("the topology is published");
    let round_trips = Topology::parse(csv).expect("the table is valid").rtt;
    medians(&Load {
        clients: (0..round_trips.len()).map(|place| Clients::at(place, 10)).collect(),
        keys: Keys { hot_per_million: 1_000_000, ..Keys::default() },
        batches_in_flight_max: Some(64),
        batch_commands_max: Some(1),
        lasts: ms(5_000),
        ..load(strategy, round_trips)
    })
}

fn rows() -> Vec<Row> {
    let at_leader = |count| Clients { via: Some(0), ..Clients::at(0, count) };
    let throughput_max = |replicas| measure(&cpu_bound_load("multipaxos", replicas, at_leader(64))).throughput;
    let utilisation = measure(&cpu_bound_load("multipaxos", 3, Clients::at(0, 60))).busy;
    let ratio = measure(&cpu_bound_load("epaxos", 3, Clients::at(0, 50))).throughput
        / measure(&cpu_bound_load("multipaxos", 3, at_leader(50))).throughput;
    // us-west2, us-east4, us-west1, asia-northeast1 and europe-west2 on 2 June 2020, as fantoch has them.
    let cloud_rtts = [
        [0.0, 60.2, 25.0, 98.2, 128.8],
        [60.2, 0.0, 62.0, 146.4, 75.6],
        [25.0, 62.0, 0.0, 88.3, 126.0],
        [98.2, 146.4, 88.3, 0.0, 214.7],
        [128.8, 75.6, 126.0, 214.7, 0.0],
    ];
    let cloud_rtts = cloud_rtts.iter().map(|row| row.iter().map(|millis| Duration::from_secs_f64(millis / 1e3)).collect()).collect();
    let exact = |values: &[f64]| values.iter().map(|&value| (value, value)).collect();
    vec![
        Row {
            source: "Paxi, SIGMOD 2019",
            description: "Multi-Paxos throughput in writes per second, with 3, 5, 7 and 9 replicas",
            published_ranges: exact(&[23_256.0, 14_493.0, 10_526.0, 8_264.0]),
            measurements: [3, 5, 7, 9].map(throughput_max).to_vec(),
            tolerance_percent: 10.0,
            exception: None,
        },
        Row {
            source: "Mencius, OSDI 2008",
            description: "CPU utilisation of three saturated Multi-Paxos replicas, leader first, in percent",
            published_ranges: exact(&[100.0, 50.0, 50.0]),
            measurements: utilisation.iter().map(|share| share * 100.0).collect(),
            tolerance_percent: 15.0,
            exception: None,
        },
        Row {
            source: "frankenpaxos",
            description: "throughput of EPaxos relative to Multi-Paxos, three replicas, 50 clients",
            published_ranges: vec![(1.17, 1.27)],
            measurements: vec![ratio],
            tolerance_percent: 15.0,
            exception: None,
        },
        Row {
            source: "EPaxos Revisited, NSDI 2021",
            description: "Multi-Paxos with the leader in CA, latency in ms from CA, VA, OR, JP and EU",
            published_ranges: exact(&[64.0, 128.0, 90.0, 162.0, 201.0]),
            measurements: medians(&Load { leader: Some(0), ..load("multipaxos", cloud_rtts) }),
            tolerance_percent: 6.0,
            exception: None,
        },
        Row {
            source: "EPaxos, SOSP 2013",
            description: "EPaxos, five sites, 100% conflicts, execution latency in ms",
            published_ranges: vec![(304.0, 319.0)],
            measurements: contended_medians("epaxos", "sosp13-5"),
            tolerance_percent: 5.0,
            exception: None,
        },
        Row {
            source: "EPaxos, SOSP 2013",
            description: "the same with three sites",
            published_ranges: vec![(125.0, 139.0)],
            measurements: contended_medians("epaxos", "sosp13-3"),
            tolerance_percent: 5.0,
            exception: Some(
                "the paper's three replicas always commit after one round trip; the corrected protocol takes a second one if a voter adds a dependency",
            ),
        },
        Row {
            source: "EPaxos, SOSP 2013",
            description: "Mencius, five sites, 100% conflicts, execution latency in ms",
            published_ranges: vec![(274.0, 296.0)],
            measurements: contended_medians("mencius", "sosp13-5"),
            tolerance_percent: 5.0,
            exception: Some(
                "the paper's owner announces a commit only once it has learned every earlier slot, Concur's once a majority has voted; with the paper's rule Concur takes 264–278 ms too",
            ),
        },
    ]
}

#[test]
fn published_results_match_or_have_a_listed_exception() {
    let docs = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/concur-sim/README.md")).unwrap();
    let rows = rows();
    let lines: Vec<String> = rows.iter().map(Row::to_markdown).collect();
    println!("{}", lines.join("\n"));
    for (row, line) in rows.iter().zip(&lines) {
        assert_eq!(row.is_within_tolerance(), row.exception.is_none(), "{line}");
    }
    assert!(docs.contains(&lines.join("\n")), "crates/concur-sim/README.md does not contain this table:\n{}", lines.join("\n"));
}
