//! Writes a report with every picture, from synthetic data: `cargo run -p concur-viz --example report -- report.html`.
//!
//! The round-trip times roughly match the real regions. Everything else comes from simple formulas and a seeded generator.

use concur_viz::{
    Axis, Candidate, Crossovers, FaultTimeline, Line, LoadCurve, Loss, LossMatrix, Message, Outcome, Page, ParetoFront, ReadLevels,
    RegionLatencies, RegionReads, Row, Section, SequenceDiagram, Span, TailLatency, Unit, ValidationCurve,
};

const REGIONS: [&str; 5] = ["virginia", "oregon", "ireland", "tokyo", "são paulo"];
/// One-way delays between the regions.
const ONE_WAY_MS: [[f64; 5]; 5] = [
    [0.0, 36.0, 35.0, 76.0, 57.0],
    [36.0, 0.0, 64.0, 50.0, 90.0],
    [35.0, 64.0, 0.0, 102.0, 92.0],
    [76.0, 50.0, 102.0, 0.0, 134.0],
    [57.0, 90.0, 92.0, 134.0, 0.0],
];

fn main() -> std::io::Result<()> {
    let path = std::env::args().nth(1).unwrap_or_else(|| "report.html".into());
    std::fs::write(&path, page().html())?;
    println!("wrote {path}");
    Ok(())
}

fn page() -> Page {
    Page {
        title: "shop.toml: a shop with clients in five regions".into(),
        verdict: "Run EPaxos on 5 replicas: writes take 104 ms (median) and 184 ms (p99).".into(),
        summary: vec![
            "It survives the loss of any 2 replicas. Next best is Multi-Paxos led from virginia, with 148 and 230 ms.".into(),
            "The numbers on this page are synthetic.".into(),
        ],
        run: vec!["concur serve --config lab/system.toml".into()],
        sections: vec![
            pareto_front().into(),
            crossovers().into(),
            region_latencies().into(),
            tail_latency().into(),
            fault_timeline().into(),
            load_curve().into(),
            Section { note: "One write on an otherwise idle system.".into(), ..sequence_diagram().into() },
            validation_curve().into(),
            loss_matrix().into(),
            read_levels().into(),
        ],
        made: [
            ("scenario", "shop.toml"),
            ("candidates", "476,748 predicted, 8 simulated"),
            ("seeds", "10 for each of the last two"),
            ("program", "concur 0.1.0"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into(),
    }
}

fn pareto_front() -> ParetoFront {
    let candidate = |name: &str, detail: &str, healthy_ms, after_failure_ms, cost| Candidate {
        name: name.into(),
        detail: detail.into(),
        now_ms: healthy_ms,
        after_ms: after_failure_ms,
        cost,
    };
    ParetoFront {
        failure: "virginia is lost".into(),
        cost: Axis::new("replicas", Unit::Of("replicas".into())),
        candidates: vec![
            candidate("epaxos", "no leader", 104.0, 152.0, 5.0),
            candidate("multipaxos", "led from virginia", 148.0, 186.0, 5.0),
            candidate("multipaxos in 3", "led from virginia, with oregon and ireland", 143.0, 274.0, 3.0),
            candidate("mencius", "no leader", 204.0, 268.0, 5.0),
            candidate("raft in 2 regions", "led from virginia", 92.0, f64::INFINITY, 3.0),
        ],
    }
}

fn crossovers() -> Crossovers {
    let conflict_rates = [0.0, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.7, 1.0];
    let line = |name: &str, ms: fn(f64) -> f64| Line {
        band: conflict_rates.map(|conflict_rate| (ms(conflict_rate) * 0.97, ms(conflict_rate) * 1.04)).into(),
        ..Line::new(name, conflict_rates.map(|conflict_rate| (conflict_rate, ms(conflict_rate))))
    };
    Crossovers {
        axis: Axis::new("conflict rate", Unit::Share),
        measure: Axis::new("p99 latency", Unit::Milliseconds),
        lines: vec![
            line("epaxos", |conflict_rate| 184.0 + 330.0 * conflict_rate.sqrt()),
            line("multipaxos", |_| 230.0),
            line("mencius", |conflict_rate| 300.0 + 60.0 * conflict_rate),
        ],
        crossings: Vec::new(),
        today: Some(0.005),
    }
}

/// The latency of a write through a leader that waits for its two nearest peers.
fn leader_write_ms(leader: usize, client: usize) -> f64 {
    let mut delays = ONE_WAY_MS[leader];
    delays.sort_by(f64::total_cmp);
    2.0 * (ONE_WAY_MS[client][leader] + delays[2])
}

/// The latency of a write that the client's local replica commits with its `peer_count` nearest peers.
fn leaderless_write_ms(client: usize, peer_count: usize) -> f64 {
    let mut delays = ONE_WAY_MS[client];
    delays.sort_by(f64::total_cmp);
    2.0 * delays[peer_count]
}

fn region_latencies() -> RegionLatencies {
    RegionLatencies {
        regions: REGIONS.map(String::from).into(),
        rows: vec![
            Row::new("epaxos", (0..5).map(|client| leaderless_write_ms(client, 2))),
            Row::new("multipaxos", (0..5).map(|client| leader_write_ms(0, client))),
            Row::new("mencius", (0..5).map(|client| leaderless_write_ms(client, 4))),
            Row::new("fastpaxos", (0..5).map(|client| leaderless_write_ms(client, 3))),
            Row::new("paxos", (0..5).map(|client| 2.0 * leaderless_write_ms(client, 2))),
        ],
    }
}

/// A linear congruential generator of reproducible numbers from 0 to 1.
struct Lcg(u64);

impl Lcg {
    fn next_f64(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 11) as f64 / (1u64 << 53) as f64
    }
}

fn tail_latency() -> TailLatency {
    let mut rng = Lcg(7);
    let mut row = |name: &str, ms: fn(usize) -> f64, slow_fraction: f64, extra_ms_max: f64| {
        let writes = (0..5000).map(|index| {
            let extra_ms = if rng.next_f64() < slow_fraction { extra_ms_max * rng.next_f64() } else { 0.0 };
            ms(index % 5) * (1.0 + 0.06 * rng.next_f64()) + extra_ms
        });
        Row::new(name, writes.collect::<Vec<_>>())
    };
    let rows = vec![
        row("epaxos", |client| leaderless_write_ms(client, 2), 0.03, 240.0),
        row("multipaxos", |client| leader_write_ms(0, client), 0.005, 60.0),
        row("fastpaxos", |client| leaderless_write_ms(client, 3), 0.02, 900.0),
    ];
    TailLatency { rows, goal_ms: Some(400.0) }
}

fn fault_timeline() -> FaultTimeline {
    let mut rng = Lcg(11);
    let mut line = |name: &str, before: f64, pause: f64, after: f64| {
        let rate = |time_s: f64| match time_s {
            _ if time_s < 10.0 => before,
            _ if time_s < 10.0 + pause => 0.0,
            _ => after,
        };
        Line::new(
            name,
            (0..150)
                .map(|index| 0.1 + f64::from(index) / 5.0)
                .map(|time_s| (time_s, rate(time_s) * (0.94 + 0.12 * rng.next_f64())))
                .collect::<Vec<_>>(),
        )
    };
    FaultTimeline {
        lines: vec![line("epaxos", 1900.0, 0.0, 1450.0), line("multipaxos", 1350.0, 1.6, 1100.0), line("mencius", 1000.0, 3.2, 800.0)],
        spans: vec![Span { name: "virginia is lost".into(), from_s: 10.0, to_s: 22.0 }],
    }
}

fn load_curve() -> LoadCurve {
    let line = |name: &str, capacity: f64, idle_ms: f64| {
        let loads = [0.05, 0.15, 0.3, 0.5, 0.65, 0.78, 0.88, 0.95]
            .map(|utilisation: f64| (utilisation, idle_ms * (1.0 + 0.35 * utilisation / (1.0 - utilisation))));
        Line {
            band: loads.map(|(utilisation, ms)| (ms, ms * (1.6 + 2.0 * utilisation))).into(),
            ..Line::new(name, loads.map(|(utilisation, ms)| (utilisation * capacity, ms)))
        }
    };
    LoadCurve { lines: vec![line("epaxos", 31_000.0, 104.0), line("multipaxos", 23_000.0, 148.0), line("mencius", 38_000.0, 204.0)] }
}

fn sequence_diagram() -> SequenceDiagram {
    let mut messages = Vec::new();
    let mut send = |kind: &str, text: &str, from: usize, to: usize, sent_ms: f64| {
        let received_ms = sent_ms + ONE_WAY_MS[from][to];
        messages.push(Message { kind: kind.into(), text: text.into(), from, to, sent_ms, received_ms });
        received_ms
    };
    let mut replies = Vec::new();
    for to in [0, 1, 2, 4] {
        let arrived_ms = send("PreAccept", "instance 3.17, ballot 0, no dependencies", 3, to, 0.0);
        replies.push(send("PreAcceptOk", "instance 3.17, no new dependencies", to, 3, arrived_ms + 0.2));
    }
    replies.sort_by(f64::total_cmp);
    for to in [0, 1, 2, 4] {
        send("Commit", "instance 3.17", 3, to, replies[1] + 0.1);
    }
    let replicas = REGIONS.map(String::from).into();
    SequenceDiagram { strategy: "epaxos".into(), replicas, client_at: 3, begins_ms: 0.0, answered_ms: Some(replies[1] + 0.1), messages }
}

fn validation_curve() -> ValidationCurve {
    let curve = |name: &str, values: [f64; 6]| Line {
        band: values.map(|ms| (ms * 0.95, ms * 1.06)).into(),
        ..Line::new(name, [1.0, 2.0, 4.0, 8.0, 16.0, 32.0].into_iter().zip(values))
    };
    ValidationCurve {
        knob: Axis::new("number of batches in flight", Unit::Count),
        measure: Axis::new("median latency", Unit::Milliseconds),
        lines: vec![
            curve("epaxos", [131.0, 108.0, 104.0, 104.0, 107.0, 118.0]),
            curve("multipaxos", [286.0, 152.0, 148.0, 149.0, 151.0, 166.0]),
        ],
        set: Some(1.0),
    }
}

fn loss_matrix() -> LossMatrix {
    let available = Outcome { reads: true, writes: true, pause_ms: 0.0 };
    let with_pause = |pause_ms| Outcome { pause_ms, ..available };
    let unavailable = Outcome::default();
    let loss = |name: &str, outcomes: [Outcome; 4]| Loss { name: name.into(), outcomes: outcomes.into() };
    LossMatrix {
        strategies: ["epaxos", "multipaxos", "mencius", "raft in 2 regions"].map(String::from).into(),
        losses: vec![
            loss("virginia", [available, with_pause(1600.0), with_pause(3200.0), unavailable]),
            loss("oregon", [available, available, with_pause(3200.0), with_pause(900.0)]),
            loss("ireland", [available, available, with_pause(3200.0), available]),
            loss("virginia and oregon", [available, with_pause(1700.0), with_pause(3300.0), unavailable]),
            loss("all of eastern North America, with ireland", [unavailable; 4]),
        ],
    }
}

fn read_levels() -> ReadLevels {
    let region = |name: &str, strong_ms, stale_ms| RegionReads { name: name.into(), strong_ms, local_ms: 1.2, stale_ms };
    ReadLevels {
        regions: vec![region("virginia", 72.0, 76.0), region("tokyo", 152.0, 128.0)],
        caption: "The nearest replica serves weaker reads locally.".into(),
    }
}
