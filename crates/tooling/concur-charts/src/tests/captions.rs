//! The answer of each figure, on seeded data with several series, against a computation of its own.

use super::Generator;
use crate::{
    Axis, Candidate, Crossovers, FaultTimeline, LatencyBars, Line, LoadCurve, Loss, LossMatrix, Message, Outcome, ParetoFront, Picture,
    ReadLevels, RegionLatencies, RegionReads, RoundTripTable, Row, SequenceDiagram, Span, TailLatency, Unit, ValidationCurve,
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
fn answers_read_values_of_the_first_series_only() {
    for seed in 0..50 {
        let rows = distinct_rows(&mut Generator(seed));
        let (lines, values) = (lines_of(&rows), rows[0].values.clone());
        let regions = Vec::from(REGIONS.map(String::from));
        let (axis, measure) = (Axis::new("load", Unit::Count), Axis::new("latency", Unit::Milliseconds));
        let ((highest_at, highest), (lowest_at, lowest)) = (largest(values.clone()), smallest(values.clone()));
        let mut sorted = values.clone();
        sorted.sort_by(f64::total_cmp);

        let candidate =
            |row: &Row| Candidate { name: row.name.clone(), now_ms: row.values[0], after_ms: row.values[1], ..Candidate::default() };
        let loss = |(index, name): (usize, &String)| Loss {
            name: name.clone(),
            outcomes: rows.iter().map(|row| Outcome { reads: true, writes: true, pause_ms: row.values[index] }).collect(),
        };
        let answers = [
            (
                RegionLatencies { regions: regions.clone(), rows: rows.clone() }.answer(),
                format!("clients in {} wait longest: {highest} ms", regions[highest_at]),
            ),
            (
                TailLatency { rows: rows.clone(), goal_ms: Some(1.0) }.answer(),
                format!("the median is {} ms and the p99 is {highest} ms", sorted[1]),
            ),
            (LatencyBars::new("mean", regions.clone(), rows.clone()).answer(), format!("the mean of ohio is {} ms", values[0])),
            (
                LoadCurve { lines: lines.clone() }.answer(),
                format!("the highest throughput drawn is 4/s, at a median latency of {} ms", values[3]),
            ),
            (
                ValidationCurve { knob: axis.clone(), measure: measure.clone(), lines: lines.clone(), set: None }.answer(),
                format!("the latency is lowest at {}: {lowest} ms", lowest_at + 1),
            ),
            (
                Crossovers { axis, measure, lines, ..Crossovers::default() }.answer(),
                format!("the latency is {} ms at 1 and {} ms at 4", values[0], values[3]),
            ),
            (
                ParetoFront { candidates: rows.iter().map(candidate).collect(), ..ParetoFront::default() }.answer(),
                format!("the mean latency is {} ms when healthy and {} ms after the failure", values[0], values[1]),
            ),
            (
                LossMatrix { strategies: NAMES.map(String::from).into(), losses: regions.iter().enumerate().map(loss).collect() }.answer(),
                format!("the loss of {} pauses writes for {highest} ms", regions[highest_at]),
            ),
        ];
        for (answer, expected) in answers {
            assert_eq!(answer, format!("With raft, {expected}."), "seed {seed}");
        }
    }
}

#[test]
fn answers_report_operations_that_never_complete() {
    let rows = vec![Row::new("raft", [20.0, f64::INFINITY])];
    assert_says(&RegionLatencies { regions: vec!["ohio".into(), "paris".into()], rows: rows.clone() }, "paris get no reply", true);
    assert_says(&TailLatency { rows, goal_ms: None }, "the p99 is infinite", true);

    let losses = vec![Loss { name: "ohio".into(), outcomes: vec![Outcome::default()] }];
    assert_says(&LossMatrix { strategies: vec!["raft".into()], losses }, "the loss of ohio stops reads or writes", true);
}

#[test]
fn read_levels_give_the_region_with_the_slowest_strong_reads() {
    let region = |name: &str, strong_ms| RegionReads { name: name.into(), strong_ms, local_ms: 1.0, stale_ms: 10.0 };
    let picture = ReadLevels { regions: vec![region("ohio", 20.0), region("paris", 90.0)], caption: String::new() };
    assert_eq!(picture.answer(), "In paris, a strong read takes 90 ms and a weaker read 1 ms.");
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
            let alone = FaultTimeline { lines: vec![line.clone()], ..picture.clone() };
            assert_says(&alone, &format!("{} stops for {}", row.name, ms(gap_s * 1e3)), gap_s > 0.0);
            assert_says(&alone, &format!("{} continues", row.name), gap_s == 0.0);
            assert_says(&alone, &format!("{} continues at {}", row.name, Unit::Share.text(share)), gap_s == 0.0 && share < 1.0);
            situation = usize::from(gap_s > 0.0) + usize::from(share < 1.0);
        }
        situation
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
        assert_says(&picture, &format!("2 messages in a row, until {}", ms(2.0 * delays_ms[follower])), true);
        follower
    });
}
