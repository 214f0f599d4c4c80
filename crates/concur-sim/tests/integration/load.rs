//! The simulator of loads: what it measures follows from distances and costs.

use concur_core::{Level, Rng, Strategy};
use concur_decision::{find, registry};
use concur_kv::Ordering;
use concur_sim::latency::{PUBLISHED, Topology, quorums};
use concur_sim::load::{Answer, Bench, Clients, Cost, FittedCost, Keys, Load, Measured, Trouble, run};
use std::time::Duration;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn strategy(name: &str) -> Strategy {
    find(name).expect("a registered strategy")
}

/// So many places at one distance from each other.
fn even(places: usize, rtt: Duration) -> Vec<Vec<Duration>> {
    (0..places).map(|a| (0..places).map(|b| if a == b { Duration::ZERO } else { rtt }).collect()).collect()
}

fn measured(load: &Load) -> Measured {
    run(load).expect("the load makes sense")
}

fn quantile(answers: &[Answer], share: f64) -> Duration {
    let mut took: Vec<Duration> = answers.iter().map(|answer| answer.took).collect();
    took.sort_unstable();
    took[((took.len() - 1) as f64 * share) as usize]
}

/// What a lone client at `place` waits for each write, from the round trips alone.
fn closed_form(load: &Load, place: usize) -> Duration {
    let places = &load.replicas;
    let rtt = places.iter().map(|&a| places.iter().map(|&b| load.round_trips[a][b]).collect()).collect();
    let topology = Topology { sites: places.iter().map(usize::to_string).collect(), rtt };
    let near = (0..places.len()).min_by_key(|&replica| load.round_trips[place][places[replica]]).expect("there are replicas");
    let leader = load.leader.unwrap_or_default();
    load.round_trips[place][places[near]] + topology.lone(load.strategy.traits.delay, &quorums(&load.strategy, &topology), leader, near)
}

/// Places somewhere on a map, and the round trips between them.
fn drawn(places: u64, rng: &mut Rng) -> Vec<Vec<Duration>> {
    let on_map: Vec<(u64, u64)> = (0..places).map(|_| (rng.below(200), rng.below(200))).collect();
    let between = |a: &(u64, u64), b: &(u64, u64)| ms(2 * (a.0.abs_diff(b.0).pow(2) + a.1.abs_diff(b.1).pow(2)).isqrt());
    on_map.iter().map(|a| on_map.iter().map(|b| between(a, b)).collect()).collect()
}

#[test]
fn latency_without_load_equals_the_closed_form() {
    let mut rng = Rng::new(7);
    let published = PUBLISHED.iter().map(|(_, csv)| Topology::parse(csv).expect("a published table").rtt);
    let mut tables: Vec<(Vec<Vec<Duration>>, usize)> = published.flat_map(|table| [(table.clone(), table.len()), (table, 3)]).collect();
    tables.extend((0..12).map(|turn| (drawn(9, &mut rng), [3, 5, 7][turn % 3])));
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
            let answers = measured(&load).answers;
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
            ..Load::new(strategy, even(3, ms(20)))
        };
        let first = measured(&load);
        assert!(first.answers.len() > 50 && first.messages.len() > 100, "{}", strategy.traits.name);
        assert!(first == measured(&load), "{}", strategy.traits.name);
        assert!(first != measured(&Load { seed: 2, ..load }), "{}", strategy.traits.name);
    }
}

#[test]
fn open_loop_ends_with_more_offered_than_served() {
    let clients = |rate| vec![Clients { rate: Some(rate), ..Clients::at(0, 10) }];
    let cost = Cost { request: 1_000_000, ..Cost::default() };
    let load = |rate| Load { clients: clients(rate), cost, lasts: ms(2_000), ..Load::new(strategy("raft"), even(3, ms(1))) };
    let served = measured(&load(300.0));
    assert!((250.0..350.0).contains(&served.throughput) && served.unanswered < 10, "{} {}", served.throughput, served.unanswered);
    let swamped = measured(&load(4_000.0));
    assert!((900.0..1_100.0).contains(&swamped.throughput) && swamped.unanswered > 4_000, "{} {}", swamped.throughput, swamped.unanswered);
}

#[test]
fn troubles_strike_while_they_last() {
    let (from, lasts) = (ms(4_000), ms(4_000));
    let plain = Load {
        leader: Some(0),
        clients: (0..4).map(|place| Clients::at(place, 2)).collect(),
        replicas: vec![0, 1, 2],
        cost: Cost { request: 100_000, sync: 1_000_000, ..Cost::default() },
        election: ms(500),
        heartbeat: ms(100),
        warm_up: ms(1_000),
        lasts: ms(11_000),
        ..Load::new(strategy("raft"), even(4, ms(10)))
    };
    let during = |trouble: Trouble| {
        let measured = measured(&Load { troubles: vec![trouble], ..plain.clone() });
        let between =
            |from, until| measured.answers.iter().filter(move |answer| (from..until).contains(&answer.asked)).copied().collect::<Vec<_>>();
        (between(ms(1_000), ms(3_900)), between(ms(4_000), ms(8_000)), between(ms(9_000), ms(12_000)), measured.leader)
    };
    let (before, amid, after, leader) = during(Trouble::Down { replicas: vec![0], from, lasts });
    let longest = amid.iter().map(|answer| answer.took).max().expect("the others go on");
    assert!(leader.is_some_and(|leader| leader != 0), "{leader:?}");
    assert!(longest > ms(500) && longest < ms(3_000), "{longest:?}");
    assert!(amid.iter().all(|answer| answer.by != 0) && after.iter().any(|answer| answer.by == 0));
    assert!(before.len() / 2 < amid.len() && before.len() / 2 < after.len(), "{} {} {}", before.len(), amid.len(), after.len());

    // A follower's slow disk delays only its own clients; a slow leader delays all.
    let slower = |trouble: Trouble, place: usize| {
        let (before, amid, after, _) = during(trouble);
        let [before, amid, after] = [before, amid, after].map(|mut answers| {
            answers.retain(|answer| answer.place == place);
            quantile(&answers, 0.5)
        });
        assert!(after < before * 2, "{before:?} {after:?}");
        amid > before * 2
    };
    let disk = Trouble::SlowDisk { replica: 1, factor: 100, from, lasts };
    assert!(slower(disk.clone(), 1) && !slower(disk, 2));
    let processor = Trouble::SlowProcessor { replica: 0, factor: 200, from, lasts };
    assert!(slower(processor.clone(), 1) && slower(processor, 2));
    // Both followers are near their clients, and one of them is near the client without a replica.
    let (_, amid, ..) = during(Trouble::Cut { places: (0, 1), from, lasts });
    assert!(amid.iter().filter(|answer| answer.place == 1).count() < amid.iter().filter(|answer| answer.place == 2).count());
}

#[test]
fn replicas_on_one_machine_share_its_cores_and_disk() {
    let load = Load {
        clients: vec![Clients::at(0, 60)],
        cost: Cost { step: 20_000, message_in: 10_000, request: 50_000, sync: 200_000, ..Cost::default() },
        replicas: vec![0; 3],
        lasts: ms(200),
        warm_up: ms(50),
        ..Load::new(strategy("epaxos"), even(1, Duration::ZERO))
    };
    let throughput = |one_machine| measured(&Load { one_machine, ..load.clone() }).throughput;
    let (one, two, apart) = (throughput(Some(1)), throughput(Some(2)), throughput(None));
    assert!(one * 1.1 < two && two * 1.1 < apart, "{one} {two} {apart}");
}

#[test]
fn messages_and_bytes_tell_what_a_write_takes() {
    let clients = vec![Clients::at(3, 1)];
    let load = Load {
        leader: Some(1),
        clients,
        replicas: vec![0, 1, 2],
        value_bytes: 1_000,
        record: true,
        ..Load::new(strategy("multipaxos"), even(4, ms(10)))
    };
    let measured = measured(&load);
    let answer = measured.answers[3];
    assert_eq!((answer.place, answer.by, answer.took), (3, 0, ms(30)));
    let of_it =
        |sent: &&concur_sim::load::Sent| sent.left >= answer.asked && sent.arrived <= answer.asked + answer.took && sent.bytes > 1_000;
    let way: Vec<_> = measured.messages.iter().filter(of_it).map(|sent| (sent.what.as_str(), sent.from, sent.to)).collect();
    assert_eq!(way, [("Forward", 0, 1), ("Accept", 1, 0), ("Accept", 1, 2)]);
    let writes = measured.answers.len() as u64;
    assert!((1_000..1_200).contains(&(measured.bytes[3][0] / writes)), "{:?}", measured.bytes);
}

#[test]
fn reads_cost_what_their_level_says() {
    let took = |level, name| {
        let clients = vec![Clients { reads: 1.0, level, ..Clients::at(0, 1) }];
        let load = Load { clients, leader: Some(1), warm_up: ms(50), lasts: ms(50), ..Load::new(strategy(name), even(3, ms(10))) };
        quantile(&measured(&Load { cost: Cost { request: 1_000, ..Cost::default() }, ..load }).answers, 0.5)
    };
    assert!(took(Level::Eventual, "raft") < ms(1));
    assert!((ms(10)..ms(21)).contains(&took(Level::Strong, "raft")));
    assert!((ms(10)..ms(11)).contains(&took(Level::Strong, "epaxos")));
}

#[test]
fn load_errors_say_what_to_change() {
    let sound = Load::new(strategy("raft"), even(3, ms(10)));
    let check = |load: Load, part: &str| {
        let error = run(&load).expect_err(part).to_string();
        assert!(error.contains(part), "{error}");
    };
    check(Load { replicas: vec![0, 3], ..sound.clone() }, "there is no place 3");
    check(Load { replicas: vec![0; 14], ..sound.clone() }, "choose 1 to 13");
    check(Load { leader: Some(3), ..sound.clone() }, "there is no replica 3");
    check(Load { quorums: Some((1, 1, 3)), ..sound.clone() }, "would never meet");
    check(Load { heartbeat: ms(9_000), ..sound.clone() }, "shorter than the election timeout");
    check(Load { clients: vec![Clients { rate: Some(1e9), ..Clients::at(0, 1) }], ..sound.clone() }, "lower the rates");
    check(Load { replicas: vec![0], clients: vec![Clients::at(0, 1)], ..sound.clone() }, "time stands still");
    let total = Load { ordering: Ordering::Total, ..sound };
    assert!(run(&total).is_ok());
}

#[test]
fn cost_file_round_trips() {
    let fitted =
        FittedCost { machine: "2 cores".into(), date: "2026-12-31".into(), cost: Cost { step: 1, client: 12_000, ..Cost::machine() } };
    assert_eq!(FittedCost::parse(&fitted.to_string()), Ok(fitted));
    for (text, part) in
        [("step = 1\nstep 2", "line 2: write"), ("stop = 1", "`stop` is none of"), ("step = 1.5", "`1.5` is no whole number")]
    {
        let error = FittedCost::parse(text).expect_err(text).to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn fit_recovers_the_costs_of_a_simulated_bench() {
    let (raft, cores) = (strategy("raft"), 2);
    let cost =
        Cost { step: 35_000, message_in: 4_000, request: 14_000, sync: 300_000, client_step: 9_000, client: 6_000, ..Cost::default() };
    let bench = |cost, clients| Bench::of(clients, &measured(&Load::of_bench(raft, clients, cores, cost)));
    let nothing = Bench { throughput: 0.0, ..bench(cost, 1) };
    assert!(Cost::fit(&[nothing], raft, cores).is_err_and(|error| error.to_string().contains("above 0")));
    let found = Cost::fit(&[1, 32].map(|clients| bench(cost, clients)), raft, cores).expect("there is something to fit");
    // What was not measured is predicted.
    let (is, predicted) = (bench(cost, 8), bench(found, 8));
    assert!((0.9..1.1).contains(&(predicted.throughput / is.throughput)), "{is:?} {predicted:?} {found:?}");
    assert!((0.9..1.1).contains(&(predicted.p50_us / is.p50_us)), "{is:?} {predicted:?} {found:?}");
}
