//! Every combination of strategy, transport, volume, execution and quorum rule has its effect in the simulator, or `validate` states why
//! not.
//!
//! Each system is written to a file and read back. The simulator then gets the settings that a node of that system would start with. It has
//! no transports, so the systems that differ only in their transport must give it the same settings.

use concur::{Execution, Fanout, Link, Member, Network, Prediction, Quorums, Region, Strategy, System, Transport};
use concur_base::QuorumRule;
use concur_node::ConfigureNode;
use concur_simulator::load::{Clients, Load, run};
use std::time::Duration;

const REGIONS: [&str; 4] = ["home", "near", "far", "farthest"];
const ROUND_TRIPS_MS: [[u64; 4]; 4] = [[4, 20, 40, 60], [20, 4, 50, 70], [40, 50, 4, 30], [60, 70, 30, 4]];
/// The region of each voter. The leader's round trips all differ, so each rule waits for another voter than majorities do.
const PLACES: [usize; 5] = [0, 0, 1, 2, 3];
/// The voters at which clients connect. The first is the leader.
const ENTRY_VOTERS: [usize; 3] = [0, 2, 4];
const OPERATIONS: usize = 12;
/// The largest allowed deviation from a predicted latency.
const DEVIATION_MAX: Duration = Duration::from_micros(500);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Rule {
    Majority,
    Weights,
    SmallAccept,
    SmallPrepare,
    ByRegion,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Choices {
    volume: Fanout,
    execution: Execution,
    rule: Rule,
}

/// The measurements of a lone client at each of the [`ENTRY_VOTERS`].
#[derive(Debug)]
struct Measurement {
    writes: [Duration; 3],
    reads: [Duration; 3],
    /// The messages between the voters during those writes, and while all these clients write at once.
    message_counts: [usize; 2],
}

/// All choices. Each comes after those that have a default in its place.
fn all_choices() -> impl Iterator<Item = Choices> {
    [Rule::Majority, Rule::Weights, Rule::SmallAccept, Rule::SmallPrepare, Rule::ByRegion].into_iter().flat_map(|rule| {
        [Execution::OnCommit, Execution::Everywhere]
            .into_iter()
            .flat_map(move |execution| [Fanout::Broadcast, Fanout::Thrifty].map(|volume| Choices { volume, execution, rule }))
    })
}

fn round_trip(a: usize, b: usize) -> Duration {
    Duration::from_millis(ROUND_TRIPS_MS[a][b])
}

fn build_system(strategy: Strategy, protocol: Transport, Choices { volume, execution, rule }: Choices) -> System {
    let member = |(voter, &place): (usize, &usize)| Member {
        region: REGIONS[place].into(),
        weight: if rule == Rule::Weights && place == 3 { 3 } else { 1 },
        ..Member::new(format!("n{voter}"), format!("127.0.0.1:{}", 2380 + voter), "")
    };
    let link = |a: usize, b: usize| Link { between: (REGIONS[a].into(), REGIONS[b].into()), round_trip: round_trip(a, b) };
    System {
        quorum_size: PLACES.len(),
        network: Network::Stream { protocol, volume },
        decision_making: strategy.into(),
        execution,
        quorums: match rule {
            Rule::Majority | Rule::Weights => Quorums::Majority,
            Rule::SmallAccept => Quorums::Counts { prepare: 4, accept: 2, fast: 4 },
            Rule::SmallPrepare => Quorums::Counts { prepare: 2, accept: 4, fast: 5 },
            Rule::ByRegion => Quorums::ByRegion,
        },
        lead: strategy.traits.has_leader.then(|| "n0".into()).into_iter().collect(),
        members: PLACES.iter().enumerate().map(member).collect(),
        regions: REGIONS.map(|name| (name.into(), Region::default())).into(),
        links: (0..REGIONS.len()).flat_map(|a| (a..REGIONS.len()).map(move |b| link(a, b))).collect(),
        ..System::default()
    }
}

/// The simulator's input for the options of a system's nodes.
fn build_load(system: &System) -> Load {
    let options = system.node_config("n0").expect("n0 is a member");
    let group = &options.groups[0];
    let round_trips = (0..REGIONS.len()).map(|a| (0..REGIONS.len()).map(|b| round_trip(a, b)).collect()).collect();
    let load = Load {
        replicas: PLACES.into(),
        leader: Some(0),
        ordering: concur_kv::Ordering::Total,
        thrifty: group.volume == Fanout::Thrifty,
        executes_everywhere: group.executes_everywhere,
        heartbeat: options.heartbeat_interval,
        election: options.election_timeout,
        warm_up: Duration::from_millis(400),
        cycle_min: Duration::from_millis(20),
        answers_max: OPERATIONS,
        record: true,
        ..Load::new(group.strategy, round_trips)
    };
    match group.quorums.rule.clone() {
        QuorumRule::Majority => load,
        QuorumRule::Counts { prepare, accept, fast } => Load { quorums: Some((prepare, accept, fast)), ..load },
        QuorumRule::Weighted { weights } => Load { weights, ..load },
        QuorumRule::Regions { .. } => Load { quorums_by_region: true, ..load },
    }
}

fn measure(load: &Load) -> Measurement {
    let run_client = |voter: usize, reads: f64| {
        let clients = vec![Clients { via: Some(voter), reads, ..Clients::at(PLACES[voter], 1) }];
        let result = run(&Load { clients, ..load.clone() }).expect("the simulator runs every valid system");
        let mut latencies: Vec<Duration> = result.answers.iter().map(|answer| answer.took).collect();
        assert_eq!(latencies.len(), OPERATIONS, "{load:?}");
        latencies.sort_unstable();
        // Predictions omit the client's own round trip.
        (latencies[OPERATIONS / 2] - round_trip(PLACES[voter], PLACES[voter]), result.messages.len())
    };
    let writes = ENTRY_VOTERS.map(|voter| run_client(voter, 0.0));
    let clients = ENTRY_VOTERS.map(|voter| Clients { via: Some(voter), ..Clients::at(PLACES[voter], 2) }).into();
    let concurrent = run(&Load { clients, answers_max: 6 * OPERATIONS, ..load.clone() }).expect("the simulator runs every valid system");
    Measurement {
        writes: writes.map(|(latency, _)| latency),
        reads: ENTRY_VOTERS.map(|voter| run_client(voter, 1.0).0),
        message_counts: [writes.iter().map(|(_, message_count)| message_count).sum(), concurrent.messages.len()],
    }
}

/// Validates the file of each transport. Returns a system and its prediction, or `None` if `validate` refuses these choices.
fn validate(strategy: Strategy, choices: Choices) -> Option<(System, Prediction)> {
    let [tcp, grpc] = [Transport::Tcp, Transport::Grpc].map(|transport| {
        let system = build_system(strategy, transport, choices);
        let report = system.validate();
        assert_eq!(System::from_toml(&system.to_toml()).ok().as_ref(), report.is_ok().then_some(&system));
        (system, report)
    });
    match (tcp.1, grpc.1) {
        (Ok(report), Ok(_)) => {
            assert_eq!(format!("{:?}", build_load(&tcp.0)), format!("{:?}", build_load(&grpc.0)));
            Some((tcp.0, report.prediction))
        }
        (Err(error), Err(_)) => {
            let mut errors = error.findings.iter().filter(|finding| finding.is_error());
            let names_choice = |field: &str| match field {
                "system.execution" => (choices.volume, choices.execution) == (Fanout::Thrifty, Execution::Everywhere),
                _ if field.ends_with(".weight") => choices.rule == Rule::Weights,
                _ => field.starts_with("quorums.") && choices.rule != Rule::Majority,
            };
            assert!(errors.all(|error| names_choice(&error.field) && !error.why.is_empty() && !error.fix.is_empty()), "{error}");
            None
        }
        (tcp, grpc) => panic!("the transport decides whether {strategy:?} with {choices:?} is valid: {tcp:?}, {grpc:?}"),
    }
}

/// The latencies that differ from their predictions.
fn mispredictions(system: &System, prediction: &Prediction, measured: &Measurement) -> Vec<String> {
    let mut problems = Vec::new();
    for (index, voter) in ENTRY_VOTERS.into_iter().enumerate() {
        let write = prediction.latencies[voter].usual;
        let read = prediction.strong_reads[&system.members[voter].name];
        for (operation, predicted, measured) in [("write", write, measured.writes[index]), ("read", read, measured.reads[index])] {
            if predicted.abs_diff(measured) > DEVIATION_MAX {
                problems.push(format!("a {operation} at n{voter} takes {measured:?}, and {predicted:?} was predicted"));
            }
        }
    }
    problems
}

/// The choices that make no difference from their defaults, unless `validate` reports that.
fn ignored_choices(choices: Choices, prediction: &Prediction, measured: &Measurement, earlier: &[(Choices, Measurement)]) -> Vec<String> {
    // A choice that is already the default has no earlier measurement.
    let baseline = |defaults: Choices| earlier.iter().find(|(other, _)| *other == defaults).map(|(_, measurement)| measurement);
    let mut problems = Vec::new();
    if let Some(broadcast) = baseline(Choices { volume: Fanout::Broadcast, ..choices }) {
        let is_reported = prediction.notes.iter().any(|note| note.contains("`thrifty` has no effect"));
        let (counts, broadcast_counts) = (measured.message_counts, broadcast.message_counts);
        // If a fast quorum consists of all voters, only colliding writes can save messages.
        let saves_messages = counts[0] < broadcast_counts[0] || (counts[0] == broadcast_counts[0] && counts[1] < broadcast_counts[1]);
        let is_as_reported = if is_reported { counts == broadcast_counts } else { saves_messages };
        if !is_as_reported {
            problems.push(format!("thrifty sends {counts:?} messages, broadcast {broadcast_counts:?}; notes: {:?}", prediction.notes));
        }
    }
    if let Some(on_commit) = baseline(Choices { execution: Execution::OnCommit, ..choices })
        && measured.writes.iter().zip(on_commit.writes).any(|(write, on_commit)| *write <= on_commit)
    {
        problems.push("a write is no slower than on commit".into());
    }
    if let Some(majority) = baseline(Choices { rule: Rule::Majority, ..choices })
        && (measured.writes, measured.reads) == (majority.writes, majority.reads)
    {
        problems.push("all latencies are those of majorities".into());
    }
    problems
}

/// Returns the choices that were simulated.
fn check_strategies(strategies: &[Strategy]) -> Vec<Choices> {
    let (mut problems, mut simulated_choices) = (Vec::new(), Vec::new());
    for &strategy in strategies {
        let mut measurements: Vec<(Choices, Measurement)> = Vec::new();
        for choices in all_choices() {
            let Some((system, prediction)) = validate(strategy, choices) else { continue };
            let measured = measure(&build_load(&system));
            let found = [mispredictions(&system, &prediction, &measured), ignored_choices(choices, &prediction, &measured, &measurements)];
            problems.extend(found.concat().into_iter().map(|problem| format!("{} with {choices:?}: {problem}", strategy.traits.name)));
            measurements.push((choices, measured));
        }
        let majority_count = measurements.iter().filter(|(choices, _)| choices.rule == Rule::Majority).count();
        assert_eq!(majority_count, 3, "with majorities, {strategy:?} refuses only `thrifty` together with `everywhere`");
        simulated_choices.extend(measurements.into_iter().map(|(choices, _)| choices));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    simulated_choices
}

#[test]
fn every_combination_takes_effect_or_is_refused() {
    check_strategies(&[System::default().decision_making.0]);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn every_combination_takes_effect_or_is_refused_matrix() {
    let simulated_choices = check_strategies(concur::all_strategies());
    for choices in all_choices().filter(|choices| (choices.volume, choices.execution) != (Fanout::Thrifty, Execution::Everywhere)) {
        assert!(simulated_choices.contains(&choices), "every strategy refuses {choices:?}");
    }
    println!("{} of {} combinations were simulated", simulated_choices.len(), concur::strategies().len() * all_choices().count());
}
