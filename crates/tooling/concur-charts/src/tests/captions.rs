//! The caption of each figure, on seeded data with several series, against a computation of its own.

use super::Generator;
use crate::{
    Axis, Candidate, ConfirmedCrossovers, Crossovers, FaultTimeline, LatencyBars, Line, LoadCurve, Loss, LossMatrix, Map, Message,
    NamespaceMap, NamespaceMaps, Outcome, ParetoFront, Picture, ReadLevels, RegionLatencies, RegionReads, RoundTripTable, Row,
    SequenceDiagram, Site, Span, TailLatency, Unit, ValidationCurve,
};
use std::collections::BTreeSet;

const NAMES: [&str; 4] = ["raft", "zab", "epaxos", "mencius"];
const REGIONS: [&str; 4] = ["ohio", "paris", "tokyo", "sydney"];

/// Checks 200 generated cases. Each returns the situation that it met, and all of `situation_count` must occur.
fn for_each_seed<T: Ord>(situation_count: usize, check: impl Fn(&mut Generator) -> T) {
    let situations = BTreeSet::from_iter((0..200).map(|seed| check(&mut Generator(seed))));
    assert_eq!(situations.len(), situation_count, "the seeds miss a situation");
}

/// Different whole numbers from 10 to 999, which are printed without rounding.
fn distinct_values(generator: &mut Generator, count: usize) -> Vec<f64> {
    let mut unused = Vec::from_iter((10..1000).map(f64::from));
    (0..count).map(|_| unused.swap_remove(generator.next_below(unused.len()))).collect()
}

fn distinct_rows(generator: &mut Generator) -> Vec<Row> {
    NAMES.iter().zip(distinct_values(generator, 16).chunks(4)).map(|(name, values)| Row::new(*name, values.iter().copied())).collect()
}

fn lines_of(rows: &[Row]) -> Vec<Line> {
    rows.iter().map(|row| Line::new(&row.name, (1..).map(f64::from).zip(row.values.iter().copied()))).collect()
}

/// The index and the value of the largest one.
fn largest(values: impl IntoIterator<Item = f64>) -> (usize, f64) {
    values.into_iter().enumerate().fold((0, f64::NEG_INFINITY), |best, next| if next.1 > best.1 { next } else { best })
}

fn smallest(values: impl IntoIterator<Item = f64>) -> (usize, f64) {
    let (index, negated) = largest(values.into_iter().map(|value| -value));
    (index, -negated)
}

fn ms(value: f64) -> String {
    Unit::Milliseconds.text(value)
}

#[track_caller]
fn assert_says(picture: &(impl Picture + std::fmt::Debug), fragment: &str, is_expected: bool) {
    let answer = picture.answer();
    assert_eq!(answer.contains(fragment), is_expected, "{fragment:?} in {answer:?}\n{picture:?}");
}

#[test]
fn fault_timeline_states_the_longest_gap_and_the_mean_rate_of_each_line() {
    for_each_seed(3, |generator| {
        // The fault covers the seconds 4 to 16. No line is idle in the last of them.
        let rows = NAMES.map(|name| {
            let choices = [&[100.0][..], &[100.0, 100.0, 20.0], &[100.0, 0.0]][generator.next_below(3)];
            let rate = |second| if (4..15).contains(&second) { choices[generator.next_below(choices.len())] } else { 100.0 };
            Row::new(name, (0..20).map(rate))
        });
        let lines = rows.iter().map(|row| Line::new(&row.name, (0..).map(|at| f64::from(at) + 0.5).zip(row.values.clone()))).collect();
        let picture = FaultTimeline { lines, spans: vec![Span { name: "ohio is lost".into(), from_s: 4.0, to_s: 16.0 }] };

        let mut situation = 0;
        for (row, line) in rows.iter().zip(&picture.lines) {
            let gap_s = row.values.split(|rate| *rate > 0.0).map(<[f64]>::len).max().unwrap() as f64;
            let share = row.values[4..16].iter().sum::<f64>() / 12.0 / 100.0;
            assert_eq!(picture.pause_s(line), gap_s);
            assert_says(&picture, &format!("{} stops for {}", row.name, ms(gap_s * 1e3)), gap_s > 0.0);
            assert_says(&picture, &format!("{} continues", row.name), gap_s == 0.0);
            assert_says(&picture, &format!("{} continues at {}", row.name, Unit::Share.text(share)), gap_s == 0.0 && share < 1.0);
            situation = usize::from(gap_s > 0.0) + usize::from(share < 1.0);
        }
        situation
    });
}

#[test]
fn loss_matrix_counts_every_outage_and_states_the_longest_pause() {
    for_each_seed(4, |generator| {
        let mut outcome = || match generator.next_below(6) {
            0 => Outcome::default(),
            1 => Outcome { reads: true, writes: true, pause_ms: 10.0 + generator.next_below(900) as f64 },
            _ => Outcome { reads: true, writes: true, pause_ms: 0.0 },
        };
        let mut losses = REGIONS.map(|name| Loss { name: name.into(), outcomes: NAMES.map(|_| outcome()).into() });
        // The last strategy was not evaluated under this loss, so nothing can be claimed for it.
        losses[0].outcomes.pop();
        let outages = |index: usize| losses.iter().filter(|loss| !loss.outcomes[index].writes).count();
        let (count, fewest) = (outages(0), outages(1).min(outages(2)));
        let (_, pause_ms) = largest(losses.iter().map(|loss| loss.outcomes[0].pause_ms));

        let picture = LossMatrix { strategies: NAMES.map(String::from).into(), losses: losses.into() };
        assert_says(&picture, "survive each loss", count == 0);
        assert_says(&picture, &format!("{count} of 4 losses"), count > 0);
        assert_says(&picture, &format!("up to {}", ms(pause_ms)), pause_ms > 0.0);
        assert_says(&picture, "none does", count > 0 && fewest == 0);
        assert_says(&picture, "mencius", false);
        (count > 0, pause_ms > 0.0)
    });
}

#[test]
fn region_latencies_count_a_region_without_replies_as_the_slowest() {
    for_each_seed(4, |generator| {
        let mut rows = distinct_rows(generator);
        rows[generator.next_below(4)].values[generator.next_below(4)] = f64::INFINITY;
        let worst = Vec::from_iter(rows.iter().map(|row| largest(row.values.clone())));
        let ((region, own_ms), (rival, rival_ms)) = (worst[0], smallest(worst[1..].iter().map(|(_, ms)| *ms)));

        let picture = RegionLatencies { regions: REGIONS.map(String::from).into(), rows };
        assert_says(&picture, &format!("{} wait longest: {}", REGIONS[region], ms(own_ms)), own_ms.is_finite());
        assert_says(&picture, &format!("{} get no reply", REGIONS[region]), own_ms.is_infinite());
        assert_says(&picture, &format!("With {}, no region waits longer than {}", NAMES[rival + 1], ms(rival_ms)), rival_ms < own_ms);
        assert_says(&picture, &format!("waits {} or longer", ms(rival_ms)), rival_ms > own_ms);
        if own_ms.is_infinite() { 2 + region % 2 } else { usize::from(rival_ms < own_ms) }
    });
}

#[test]
fn tail_latency_counts_operations_that_never_complete() {
    for_each_seed(4, |generator| {
        let rows = NAMES.map(|name| {
            let mut values = distinct_values(generator, 200);
            values[..generator.next_below(4)].fill(f64::INFINITY);
            Row::new(name, values)
        });
        // The p99 of 200 operations is the one that two others exceed.
        let p99 = |row: &Row| smallest(row.values.iter().copied().filter(|ms| row.values.iter().filter(|it| *it > ms).count() <= 2)).1;
        let (own_ms, (rival, rival_ms)) = (p99(&rows[0]), smallest(rows[1..].iter().map(p99)));

        let picture = TailLatency { rows: rows.into(), goal_ms: Some(990.0) };
        assert_says(&picture, &format!("{} (p99)", ms(own_ms)), true);
        assert_says(&picture, &format!("The tail of {} is shorter: {}", NAMES[rival + 1], ms(rival_ms)), rival_ms < own_ms);
        assert_says(&picture, "Every other tail is longer", rival_ms > own_ms);
        assert_says(&picture, "within the goal", own_ms <= 990.0);
        (own_ms <= 990.0, rival_ms < own_ms)
    });
}

#[test]
fn latency_bars_compare_groups_beyond_those_drawn() {
    for_each_seed(2, |generator| {
        let values = distinct_values(generator, 120);
        let (own, other) = values.split_at(60);
        let groups = (0..60).map(|group| format!("group {group}")).collect();
        let picture = LatencyBars::new("mean", groups, vec![Row::new("raft", own.to_vec()), Row::new("zab", other.to_vec())]);

        let gains = Vec::from_iter(other.iter().zip(own).map(|(other, own)| other - own));
        for (verb, (_, extreme)) in [("gains", largest(gains.clone())), ("loses", smallest(gains.clone()))] {
            let phrase = |group: usize| format!("{verb} most on group {group}: {} instead of {}", ms(own[group]), ms(other[group]));
            assert!((0..60).any(|group| gains[group] == extreme && picture.answer().contains(&phrase(group))), "{}", picture.answer());
        }
        largest(gains).0 >= crate::table::ROWS_MAX
    });
}

#[test]
fn read_levels_are_about_as_fast_only_if_they_are_in_every_region() {
    for_each_seed(2, |generator| {
        // The first region saves most in ms, and least as a share.
        let region = |(name, strong_ms): (&str, f64)| {
            let saved_ms = if strong_ms > 500.0 { 30.0 } else { generator.next_below(3) as f64 };
            RegionReads { name: name.into(), strong_ms, local_ms: strong_ms - saved_ms, stale_ms: 50.0 }
        };
        let regions = Vec::from_iter(REGIONS.into_iter().zip([900.0, 100.0, 30.0, 10.0]).map(region));
        let is_alike = regions.iter().all(|region| region.local_ms >= 0.95 * region.strong_ms);

        let picture = ReadLevels { regions, caption: String::new() };
        assert_says(&picture, "about as fast", is_alike);
        assert_says(&picture, "ohio save most: a weaker read takes 870 ms instead of 900 ms", !is_alike);
        is_alike
    });
}

#[test]
fn pareto_front_compares_candidates_beyond_those_drawn() {
    for_each_seed(2, |generator| {
        let values = distinct_values(generator, 45);
        let candidate = |(index, values): (usize, &[f64])| Candidate {
            name: format!("system {index}"),
            detail: String::new(),
            now_ms: values[0],
            after_ms: values[1],
            cost: values[2],
        };
        let candidates = values.chunks(3).enumerate().map(candidate).collect();
        let picture = ParetoFront { failure: String::new(), cost: Axis::new("cost", Unit::Count), candidates };

        let winners = [0, 1, 2].map(|metric| smallest(values.chunks(3).map(|values| values[metric])));
        for (label, (index, value)) in ["Faster when healthy", "Faster after the failure", "Cheaper"].into_iter().zip(winners) {
            assert_says(&picture, &format!("{label}: system {index} ({value}"), index > 0);
        }
        let names_undrawn = winners.iter().any(|(index, _)| *index >= picture.names().len());
        assert_says(&picture, "not drawn", names_undrawn);
        names_undrawn
    });
}

#[test]
fn load_curve_doubles_only_against_a_lower_load() {
    for_each_seed(2, |generator| {
        let rows = distinct_rows(generator);
        let picture = LoadCurve { lines: lines_of(&rows) };
        let answer = picture.answer();
        let doubling_part = answer.split("does not").next().unwrap();

        let doubles = |row: &Row| (0..4).any(|low| (low..4).any(|high| row.values[high] > 2.0 * row.values[low]));
        for row in &rows {
            assert_eq!(doubling_part.contains(&row.name), doubles(row), "{answer}\n{row:?}");
            assert!(doubles(row) || answer.contains(&format!("4/s with {}", row.name)), "{answer}");
        }
        doubles(&rows[0])
    });
}

#[test]
fn validation_curve_names_a_better_line() {
    for_each_seed(2, |generator| {
        let rows = distinct_rows(generator);
        let bests = Vec::from_iter(rows.iter().map(|row| smallest(row.values.clone())));
        let ((own_at, own_ms), (winner, winner_ms)) = (bests[0], smallest(bests.iter().map(|(_, ms)| *ms)));
        let (knob, measure) = (Axis::new("setting", Unit::Count), Axis::new("latency", Unit::Milliseconds));

        let picture = ValidationCurve { knob, measure, lines: lines_of(&rows), set: None };
        let is_beaten = own_ms > 1.05 * winner_ms;
        assert_says(&picture, &format!("With raft, the latency is lowest at {}: {}", own_at + 1, ms(own_ms)), true);
        assert_says(&picture, &format!("With {}, it reaches {} at {}.", NAMES[winner], ms(winner_ms), bests[winner].0 + 1), is_beaten);
        is_beaten
    });
}

#[test]
fn crossovers_hold_only_as_far_as_the_next_one() {
    for_each_seed(3, |generator| {
        let rows = distinct_rows(generator);
        let mut winners = Vec::from_iter((0..4).map(|at| smallest(rows.iter().map(|row| row.values[at])).0));
        winners.dedup();
        let (axis, measure) = (Axis::new("load", Unit::Count), Axis::new("latency", Unit::Milliseconds));
        let picture = Crossovers { axis, measure, lines: lines_of(&rows), ..Crossovers::default() };

        assert_says(&picture, &format!("{} is best with the load anywhere from 1 to 4", NAMES[winners[0]]), winners.len() == 1);
        assert_says(&picture, "above", winners.len() == 2);
        assert_says(&picture, "between", winners.len() > 2);
        if let [first, second, ..] = winners[..] {
            assert_says(&picture, &format!("{} is better than {}", NAMES[second], NAMES[first]), true);
        }

        let (_, lead_ms) = largest(rows[1..].iter().flat_map(|row| rows[0].values.iter().zip(&row.values).map(|(own, other)| own - other)));
        let answer = ConfirmedCrossovers(picture).answer();
        let numbers = Vec::from_iter(answer.split(' ').filter_map(|word| word.parse::<f64>().ok()));
        assert!(if lead_ms > 0.0 { numbers[1] - numbers[0] == lead_ms } else { answer.starts_with("No crossover:") }, "{answer}");
        winners.len().min(3)
    });
}

#[test]
fn round_trips_name_the_longest_in_either_direction() {
    for_each_seed(2, |generator| {
        let mut rows = distinct_rows(generator);
        (0..4).for_each(|index| rows[index].values[index] = 0.0);
        let (cell, longest_ms) = largest(rows.iter().flat_map(|row| row.values.clone()));
        let picture = RoundTripTable { rows, ..RoundTripTable::default() };
        assert_says(&picture, &format!("{} between {} and {}", ms(longest_ms), NAMES[cell / 4], NAMES[cell % 4]), true);
        cell / 4 < cell % 4
    });
}

#[test]
fn maps_name_every_region_with_a_copy() {
    for_each_seed(2, |generator| {
        let mut site = |name: &str| {
            let role = generator.next_below(3);
            Site { name: name.into(), replica_count: usize::from(role == 0), has_observer: role == 1, ..Site::default() }
        };
        let maps = REGIONS.chunks(2).map(|names| Map { strategy: "raft".into(), sites: names.iter().map(|name| site(name)).collect() });
        let picture = NamespaceMaps::new(maps.map(|map| NamespaceMap::new("carts", map)).collect());

        let sites = Vec::from_iter(picture.maps.iter().flat_map(|map| &map.map.sites));
        for site in &sites {
            assert_says(&picture, &site.name, site.replica_count > 0 || site.has_observer);
        }
        sites.iter().any(|site| site.has_observer)
    });
}

#[test]
fn sequence_diagram_follows_the_reply_that_completes_the_quorum() {
    for_each_seed(3, |generator| {
        let delays_ms = distinct_values(generator, 3);
        let round_trip = |(follower, &delay_ms): (usize, &f64)| {
            let message = |kind: &str, from, to, sent_ms: f64| Message {
                kind: kind.into(),
                text: String::new(),
                from,
                to,
                sent_ms,
                received_ms: sent_ms + delay_ms,
            };
            [message("Append", 0, follower + 1, 0.0), message("Ack", follower + 1, 0, delay_ms)]
        };
        // Three of four replicas are a quorum, so the write waits for the second-nearest follower.
        let follower = 3 - smallest(delays_ms.clone()).0 - largest(delays_ms.clone()).0;
        let picture = SequenceDiagram {
            replicas: REGIONS.map(String::from).into(),
            answered_ms: Some(2.0 * delays_ms[follower]),
            messages: delays_ms.iter().enumerate().flat_map(round_trip).collect(),
            ..SequenceDiagram::default()
        };
        assert_says(&picture, &format!("2 messages in a row: Append to {} ({})", REGIONS[follower + 1], ms(delays_ms[follower])), true);
        follower
    });
}

#[test]
fn superlatives_need_a_comparison() {
    let latencies = |values: &[f64]| RegionLatencies {
        regions: REGIONS[..values.len()].iter().map(|name| name.to_string()).collect(),
        rows: vec![Row::new("raft", values.to_vec())],
    };
    assert_eq!(latencies(&[20.0]).answer(), "With raft, clients in ohio wait 20 ms.");
    assert_eq!(latencies(&[20.0, 20.1]).answer(), "With raft, clients in every region wait 20 ms.");

    let bars = |own_ms: f64| LatencyBars::new("mean", vec!["writes".into()], vec![Row::new("raft", [own_ms]), Row::new("zab", [30.0])]);
    assert_eq!(bars(20.0).answer(), "Against zab, raft gains on writes: 20 ms instead of 30 ms.");
    assert_eq!(bars(f64::NAN).answer(), "No latency is known for both systems.");

    let regions = vec![RegionReads { name: "ohio".into(), strong_ms: 20.0, local_ms: 1.0, stale_ms: 10.0 }];
    assert_says(&ReadLevels { regions, caption: String::new() }, "In ohio, a weaker read takes 1 ms", true);
}
