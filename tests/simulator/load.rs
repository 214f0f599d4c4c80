//! The load simulator's measurements follow from round trips and costs.

use concur_base::{Level, Rng, Strategy};
use concur_decision::{find, registry};
use concur_kv::Ordering;
use concur_simulator::latency::{PUBLISHED_TOPOLOGIES, Topology, quorums};
use concur_simulator::load::{Answer, Bench, Clients, Cost, FittedCost, Keys, Load, LoadFault, LoadResult, run};
use std::time::Duration;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn strategy(name: &str) -> Strategy {
    find(name).expect("the strategy is registered")
}

/// The round trips between `places` equidistant places.
fn equidistant(places: usize, rtt: Duration) -> Vec<Vec<Duration>> {
    (0..places).map(|a| (0..places).map(|b| if a == b { Duration::ZERO } else { rtt }).collect()).collect()
}

fn measure(load: &Load) -> LoadResult {
    run(load).expect("the load is valid")
}

fn quantile(answers: &[Answer], share: f64) -> Duration {
    let mut latencies: Vec<Duration> = answers.iter().map(|answer| answer.took).collect();
    latencies.sort_unstable();
    latencies[((latencies.len() - 1) as f64 * share) as usize]
}

/// The write latency of a single client at `place`, from the round trips alone.
fn closed_form(load: &Load, place: usize) -> Duration {
    let places = &load.replicas;
    let rtt = places.iter().map(|&a| places.iter().map(|&b| load.round_trips[a][b]).collect()).collect();
    let topology = Topology { sites: places.iter().map(usize::to_string).collect(), rtt };
    let nearest_replica = (0..places.len()).min_by_key(|&replica| load.round_trips[place][places[replica]]).expect("there are replicas");
    let leader = load.leader.unwrap_or_default();
    load.round_trips[place][places[nearest_replica]]
        + topology.uncontended_latency(load.strategy.traits.delay, &quorums(&load.strategy, &topology), leader, nearest_replica)
}

/// The round trips between random points in a plane.
fn random_topology(places: u64, rng: &mut Rng) -> Vec<Vec<Duration>> {
    let coordinates: Vec<(u64, u64)> = (0..places).map(|_| (rng.below(200), rng.below(200))).collect();
    let between = |a: &(u64, u64), b: &(u64, u64)| ms(2 * (a.0.abs_diff(b.0).pow(2) + a.1.abs_diff(b.1).pow(2)).isqrt());
    coordinates.iter().map(|a| coordinates.iter().map(|b| between(a, b)).collect()).collect()
}

#[test]
fn latency_without_load_equals_the_closed_form() {
    let mut rng = Rng::new(7);
    let published = PUBLISHED_TOPOLOGIES.iter().map(|(_, csv)| Topology::parse(csv).expect("a published topology parses").rtt);
    let mut tables: Vec<(Vec<Vec<Duration>>, usize)> = published.flat_map(|table| [(table.clone(), table.len()), (table, 3)]).collect();
    tables.extend((0..12).map(|index| (random_topology(9, &mut rng), [3, 5, 7][index % 3])));
    for (round_trips, count) in tables {
        for &strategy in registry() {
            let mut replicas: Vec<usize> = (0..round_trips.len()).collect();
            while replicas.len() > count {
                replicas.remove(rng.below(replicas.len() as u64) as usize);
            }
            let leader = Some(rng.below(count as u64) as usize);
            let place = rng.below(round_trips.len() as u64) as usize;
            let clients = vec![Clients::at(place, 1)];
            let load = Load { replicas, leader, clients, answers_max: 4, ..Load::new(strategy, round_trips.clone()) };
            let answers = measure(&load).answers;
            assert_eq!(answers.len(), 4, "{}", strategy.traits.name);
            for answer in answers {
                assert_eq!(answer.took, closed_form(&load, place), "{}: {load:?}", strategy.traits.name);
            }
        }
    }
}

#[test]
fn run_is_deterministic() {
    for &strategy in registry() {
        let load = Load {
            clients: (0..3).map(|place| Clients { reads: 0.3, ..Clients::at(place, 3) }).collect(),
            keys: Keys { hot_per_million: 100_000, shared: 100, skew: 0.9 },
            cost: Cost { step: 5_000, message_in: 3_000, request: 9_000, sync: 300_000, card_kib: 800, ..Cost::default() },
            jitter: ms(2),
            lasts: ms(1_000),
            record: true,
            ..Load::new(strategy, equidistant(3, ms(20)))
        };
        let first = measure(&load);
        assert!(first.answers.len() > 50 && first.messages.len() > 100, "{}", strategy.traits.name);
        assert!(first == measure(&load), "{}", strategy.traits.name);
        assert!(first != measure(&Load { seed: 2, ..load }), "{}", strategy.traits.name);
    }
}

#[test]
fn overloaded_open_loop_terminates() {
    let clients = |rate| vec![Clients { rate: Some(rate), ..Clients::at(0, 10) }];
    let cost = Cost { request: 1_000_000, ..Cost::default() };
    let load = |rate| Load { clients: clients(rate), cost, lasts: ms(2_000), ..Load::new(strategy("raft"), equidistant(3, ms(1))) };
    let light_result = measure(&load(300.0));
    assert!(
        (250.0..350.0).contains(&light_result.throughput) && light_result.unanswered < 10,
        "{} {}",
        light_result.throughput,
        light_result.unanswered
    );
    let overloaded_result = measure(&load(4_000.0));
    assert!(
        (900.0..1_100.0).contains(&overloaded_result.throughput) && overloaded_result.unanswered > 4_000,
        "{} {}",
        overloaded_result.throughput,
        overloaded_result.unanswered
    );
}

#[test]
fn faults_take_effect_only_while_active() {
    let (from, lasts) = (ms(4_000), ms(4_000));
    let base_load = Load {
        leader: Some(0),
        clients: (0..4).map(|place| Clients::at(place, 2)).collect(),
        replicas: vec![0, 1, 2],
        cost: Cost { request: 100_000, sync: 1_000_000, ..Cost::default() },
        election: ms(500),
        heartbeat: ms(100),
        warm_up: ms(1_000),
        lasts: ms(11_000),
        ..Load::new(strategy("raft"), equidistant(4, ms(10)))
    };
    let run_with_fault = |fault: LoadFault| {
        let result = measure(&Load { faults: vec![fault], ..base_load.clone() });
        let between =
            |from, until| result.answers.iter().filter(move |answer| (from..until).contains(&answer.asked)).copied().collect::<Vec<_>>();
        (between(ms(1_000), ms(3_900)), between(ms(4_000), ms(8_000)), between(ms(9_000), ms(12_000)), result.leader)
    };
    let (before, in_fault, after, leader) = run_with_fault(LoadFault::Down { replicas: vec![0], from, lasts });
    let longest_latency = in_fault.iter().map(|answer| answer.took).max().expect("the other replicas keep serving");
    assert!(leader.is_some_and(|leader| leader != 0), "{leader:?}");
    assert!(longest_latency > ms(500) && longest_latency < ms(3_000), "{longest_latency:?}");
    assert!(in_fault.iter().all(|answer| answer.by != 0) && after.iter().any(|answer| answer.by == 0));
    assert!(before.len() / 2 < in_fault.len() && before.len() / 2 < after.len(), "{} {} {}", before.len(), in_fault.len(), after.len());

    // A follower's slow disk delays only its own clients; a slow leader delays all.
    let is_slower = |fault: LoadFault, place: usize| {
        let (before, in_fault, after, _) = run_with_fault(fault);
        let [before, in_fault, after] = [before, in_fault, after].map(|mut answers| {
            answers.retain(|answer| answer.place == place);
            quantile(&answers, 0.5)
        });
        assert!(after < before * 2, "{before:?} {after:?}");
        in_fault > before * 2
    };
    let disk = LoadFault::SlowDisk { replica: 1, factor: 100, from, lasts };
    assert!(is_slower(disk.clone(), 1) && !is_slower(disk, 2));
    let processor = LoadFault::SlowProcessor { replica: 0, factor: 200, from, lasts };
    assert!(is_slower(processor.clone(), 1) && is_slower(processor, 2));
    // Both followers are near their clients, and one of them is near the client without a replica.
    let (_, in_fault, ..) = run_with_fault(LoadFault::Cut { places: (0, 1), from, lasts });
    assert!(in_fault.iter().filter(|answer| answer.place == 1).count() < in_fault.iter().filter(|answer| answer.place == 2).count());
}

#[test]
fn replicas_on_one_machine_share_its_cores_and_disk() {
    let load = Load {
        clients: vec![Clients::at(0, 60)],
        cost: Cost { step: 20_000, message_in: 10_000, request: 50_000, sync: 200_000, ..Cost::default() },
        replicas: vec![0; 3],
        lasts: ms(200),
        warm_up: ms(50),
        ..Load::new(strategy("epaxos"), equidistant(1, Duration::ZERO))
    };
    let throughput = |one_machine| measure(&Load { one_machine, ..load.clone() }).throughput;
    let (one, two, separate_machines) = (throughput(Some(1)), throughput(Some(2)), throughput(None));
    assert!(one * 1.1 < two && two * 1.1 < separate_machines, "{one} {two} {separate_machines}");
}

#[test]
fn recorded_messages_and_bytes_match_a_write() {
    let clients = vec![Clients::at(3, 1)];
    let load = Load {
        leader: Some(1),
        clients,
        replicas: vec![0, 1, 2],
        value_bytes: 1_000,
        record: true,
        ..Load::new(strategy("multipaxos"), equidistant(4, ms(10)))
    };
    let result = measure(&load);
    let answer = result.answers[3];
    assert_eq!((answer.place, answer.by, answer.took), (3, 0, ms(30)));
    let belongs_to_write = |message: &&concur_simulator::load::MessageRecord| {
        message.left >= answer.asked && message.arrived <= answer.asked + answer.took && message.bytes > 1_000
    };
    let path: Vec<_> =
        result.messages.iter().filter(belongs_to_write).map(|message| (message.what.as_str(), message.from, message.to)).collect();
    assert_eq!(path, [("Forward", 0, 1), ("Accept", 1, 0), ("Accept", 1, 2)]);
    let writes = result.answers.len() as u64;
    assert!((1_000..1_200).contains(&(result.bytes[3][0] / writes)), "{:?}", result.bytes);
}

#[test]
fn read_latency_depends_on_the_level() {
    let latencies = |level, name| {
        let clients = vec![Clients { reads: 1.0, level, ..Clients::at(0, 1) }];
        let load = Load { clients, leader: Some(1), warm_up: ms(50), lasts: ms(50), ..Load::new(strategy(name), equidistant(3, ms(10))) };
        quantile(&measure(&Load { cost: Cost { request: 1_000, ..Cost::default() }, ..load }).answers, 0.5)
    };
    assert!(latencies(Level::Eventual, "raft") < ms(1));
    assert!((ms(10)..ms(21)).contains(&latencies(Level::Strong, "raft")));
    assert!((ms(10)..ms(11)).contains(&latencies(Level::Strong, "epaxos")));
}

#[test]
fn load_errors_name_the_remedy() {
    let valid_load = Load::new(strategy("raft"), equidistant(3, ms(10)));
    let check = |load: Load, fragment: &str| {
        let error = run(&load).expect_err(fragment).to_string();
        assert!(error.contains(fragment), "{error}");
    };
    check(Load { replicas: vec![0, 3], ..valid_load.clone() }, "there is no place 3");
    check(Load { replicas: vec![0; 14], ..valid_load.clone() }, "choose 1 to 13");
    check(Load { leader: Some(3), ..valid_load.clone() }, "there is no replica 3");
    check(Load { quorums: Some((1, 1, 3)), ..valid_load.clone() }, "do not intersect");
    check(Load { heartbeat: ms(9_000), ..valid_load.clone() }, "shorter than the election timeout");
    check(Load { clients: vec![Clients { rate: Some(1e9), ..Clients::at(0, 1) }], ..valid_load.clone() }, "lower the rates");
    check(Load { replicas: vec![0], clients: vec![Clients::at(0, 1)], ..valid_load.clone() }, "virtual time does not advance");
    let total_order_load = Load { ordering: Ordering::Total, ..valid_load };
    assert!(run(&total_order_load).is_ok());
}

#[test]
fn cost_file_round_trips() {
    let fitted =
        FittedCost { machine: "2 cores".into(), date: "2026-12-31".into(), cost: Cost { step: 1, client: 12_000, ..Cost::machine() } };
    assert_eq!(FittedCost::parse(&fitted.to_string()), Ok(fitted));
    for (text, fragment) in
        [("step = 1\nstep 2", "line 2: write"), ("stop = 1", "`stop` is not a valid key"), ("step = 1.5", "`1.5` is not a whole number")]
    {
        let error = FittedCost::parse(text).expect_err(text).to_string();
        assert!(error.contains(fragment), "{error}");
    }
}

#[test]
fn fit_recovers_the_costs_of_a_simulated_bench() {
    let (raft, cores) = (strategy("raft"), 2);
    let cost =
        Cost { step: 35_000, message_in: 4_000, request: 14_000, sync: 300_000, client_step: 9_000, client: 6_000, ..Cost::default() };
    let bench = |cost, clients| Bench::of(clients, &measure(&Load::of_bench(raft, clients, cores, cost)));
    let zero_throughput = Bench { throughput: 0.0, ..bench(cost, 1) };
    assert!(Cost::fit(&[zero_throughput], raft, cores).is_err_and(|error| error.to_string().contains("above 0")));
    let fitted = Cost::fit(&[1, 32].map(|clients| bench(cost, clients)), raft, cores).expect("the fit succeeds");
    // The fit predicts a client count that was not measured.
    let (actual, predicted) = (bench(cost, 8), bench(fitted, 8));
    assert!((0.9..1.1).contains(&(predicted.throughput / actual.throughput)), "{actual:?} {predicted:?} {fitted:?}");
    assert!((0.9..1.1).contains(&(predicted.p50_us / actual.p50_us)), "{actual:?} {predicted:?} {fitted:?}");
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_fit_reproduces_a_real_bench_on_slower_and_faster_machines() {
    let rows = [
        (1, 1155.0, 753.7, 735.7, 72.7),
        (8, 2911.0, 2529.0, 365.5, 47.4),
        (64, 17735.0, 3305.0, 59.7, 16.1),
        (256, 26021.0, 9355.0, 40.4, 15.8),
    ];
    for slowdown in [0.9, 1.0, 1.35] {
        let measured = rows.map(|(clients, throughput, p50_us, servers_us, generator_us)| {
            let [p50_us, servers_us, generator_us] = [p50_us, servers_us, generator_us].map(|time| time * slowdown);
            Bench { clients, throughput: throughput / slowdown, p50_us, servers_us, generator_us }
        });
        let cost = Cost::fit(&measured, strategy("raft"), 2).unwrap();
        for Bench { clients, throughput, .. } in measured {
            let ratio = measure(&Load::of_bench(strategy("raft"), clients, 2, cost)).throughput / throughput;
            assert!((0.85..1.15).contains(&ratio), "{clients} clients, {slowdown} times slower: {ratio} {cost:?}");
        }
    }
}

/// Fails when a change to the replica or its settings calls for a new fit.
#[test]
fn default_costs_reproduce_the_measured_throughput() {
    for (clients, measured) in [(1, 1_202.0), (8, 3_035.0), (64, 15_876.0), (256, 24_664.0)] {
        let simulated = measure(&Load::of_bench(strategy("raft"), clients, 2, Cost::machine())).throughput;
        assert!((simulated / measured - 1.0).abs() < 0.07, "{clients} clients: simulated {simulated}, measured {measured}");
    }
}
