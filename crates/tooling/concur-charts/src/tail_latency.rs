//! A chart of tail latency: the fraction of operations slower than a given time.

use std::cmp::Ordering;

use crate::chart::{LineChart, Marker};
use crate::scale::{ScaleKind, is_drawable};
use crate::text::inline_name;
use crate::{Axis, Line, Palette, Picture, Row, Unit};

/// A chart of the complementary cumulative distribution of each strategy's latencies.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TailLatency {
    /// For each strategy, the latencies of its operations in ms, in any order.
    pub rows: Vec<Row>,
    /// The goal for the p99 latency, in ms.
    pub goal_ms: Option<f64>,
}

impl Picture for TailLatency {
    fn question(&self) -> String {
        "How slow are the slowest operations?".into()
    }

    fn answer(&self) -> String {
        // An operation that never completed is not drawn, but it is the slowest of all.
        let series = self.sorted_latencies_where(|ms| is_drawable(ms) || ms == f64::INFINITY);
        let Some((recommended, latencies)) = series.first() else { return "No operations were measured.".into() };
        let ms = |latencies: &[f64], share: f64| Unit::Milliseconds.text(quantile(latencies, share));
        let mut answer = format!("With {}, operations take {} (median)", inline_name(recommended), ms(latencies, 0.5));
        answer += &format!(" and {} (p99).", ms(latencies, 0.99));
        if latencies.len() < 100 {
            answer += &format!(" The sample has only {} operations.", latencies.len());
        }
        let other_p99s = series[1..].iter().map(|(name, latencies)| (name, quantile(latencies, 0.99)));
        if let Some((other, best_p99)) = other_p99s.min_by(|a, b| a.1.total_cmp(&b.1)) {
            let own_p99 = quantile(latencies, 0.99);
            let (other, ms) = (inline_name(other), Unit::Milliseconds.text(best_p99));
            answer += &match Unit::Milliseconds.compare_shown(best_p99, own_p99) {
                Ordering::Less => format!(" The tail of {other} is shorter: {ms}."),
                Ordering::Greater => format!(" Every other tail is longer; {other} is next with {ms}."),
                Ordering::Equal => format!(" The tail of {other} is equally long."),
            };
        }
        if let Some(goal) = self.goal_ms.filter(|goal| is_drawable(*goal)) {
            let relation = if quantile(latencies, 0.99) <= goal { "within" } else { "above" };
            answer += &format!(" The p99 of {} is {relation} the goal of {}.", inline_name(recommended), Unit::Milliseconds.text(goal));
        }
        answer
    }

    fn names(&self) -> Vec<String> {
        self.rows.iter().map(|row| row.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let series = self.sorted_latencies();
        let lines: Vec<Line> = series.iter().map(|(name, latencies)| Line::new(*name, ccdf_points(latencies))).collect();
        let ms = |latencies: &[f64], share: f64| Unit::Milliseconds.text(quantile(latencies, share));
        let legend_values = series.iter().map(|(_, latencies)| format!("{}, p99 {}", ms(latencies, 0.5), ms(latencies, 0.99))).collect();
        let goal = self
            .goal_ms
            .filter(|goal| is_drawable(*goal))
            .map(|goal| Marker::configured(goal, format!("goal {}", Unit::Milliseconds.text(goal))));
        let (x, y) = (Axis::new("latency", Unit::Milliseconds), Axis::new("share of slower operations", Unit::Share));
        let extremes = series.iter().map(|(_, latencies)| (latencies[0], latencies[latencies.len() - 1]));
        let (low, high) = extremes.fold((f64::MAX, 0.0), |(low, high), (recommended, last)| (low.min(recommended), f64::max(high, last)));
        let x_scale_kind = if low > 0.0 && high / low > 8.0 { ScaleKind::Log } else { ScaleKind::Linear };
        let y_ticks = [(1.0, "all"), (0.5, "half"), (0.1, "1 in 10"), (0.01, "1 in 100"), (0.001, "1 in 1,000")];
        let y_ticks = y_ticks.map(|(at, label)| (at, label.to_owned())).to_vec();
        LineChart {
            x: &x,
            y: &y,
            lines: &lines,
            legend_values,
            markers: goal.into_iter().collect(),
            y_ticks,
            x_scale_kind: Some(x_scale_kind),
        }
        .draw(width, palette, self)
    }
}

impl TailLatency {
    /// Returns each strategy's latencies in ascending order, without operations that never completed.
    fn sorted_latencies(&self) -> Vec<(&str, Vec<f64>)> {
        self.sorted_latencies_where(is_drawable)
    }

    fn sorted_latencies_where(&self, is_included: fn(f64) -> bool) -> Vec<(&str, Vec<f64>)> {
        let sorted = self.rows.iter().map(|row| {
            let mut latencies: Vec<f64> = row.values.iter().copied().filter(|ms| is_included(*ms)).collect();
            latencies.sort_by(f64::total_cmp);
            (row.name.as_str(), latencies)
        });
        sorted.filter(|(_, latencies)| !latencies.is_empty()).collect()
    }
}

/// Returns a nearest-rank quantile of sorted latencies.
fn quantile(latencies: &[f64], share: f64) -> f64 {
    let rank = (latencies.len() as f64 * share).ceil() as usize;
    latencies[rank.clamp(1, latencies.len()) - 1]
}

/// Returns the complementary cumulative distribution as a step function, down to 0.001.
fn ccdf_points(latencies: &[f64]) -> Vec<(f64, f64)> {
    let count = latencies.len() as f64;
    let mut points = Vec::new();
    let mut share = 1.0;
    for (index, ms) in latencies.iter().enumerate() {
        let remaining_share = (count - index as f64 - 1.0) / count;
        // Merge a step that is too small to see with the next one.
        if remaining_share > share * 0.985 && index + 1 < latencies.len() {
            continue;
        }
        points.push((*ms, share));
        if remaining_share < 0.001 {
            break;
        }
        points.push((*ms, remaining_share));
        share = remaining_share;
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_reports_median_p99_and_goal() {
        let latencies = (1..=1000).rev().map(f64::from);
        let tail = TailLatency { rows: vec![Row::new("raft", latencies)], goal_ms: Some(900.0) };
        assert_eq!(
            tail.answer(),
            "With raft, operations take 500 ms (median) and 990 ms (p99). The p99 of raft is above the goal of 900 ms."
        );
    }

    #[test]
    fn tails_are_compared_by_p99() {
        let answer = |other_p99s: &[(&str, f64)]| {
            let row = |(name, factor): &(&str, f64)| Row::new(*name, (1..=100).map(|at| f64::from(at) * factor));
            TailLatency { rows: [("raft", 1.0)].iter().chain(other_p99s).map(row).collect(), goal_ms: None }.answer()
        };
        let first_sentence = "With raft, operations take 50 ms (median) and 99 ms (p99).";
        assert_eq!(answer(&[]), first_sentence);
        assert_eq!(answer(&[("paxos", 1.0)]), format!("{first_sentence} The tail of paxos is equally long."));
        assert_eq!(
            answer(&[("paxos", 3.0), ("epaxos", 2.0)]),
            format!("{first_sentence} Every other tail is longer; epaxos is next with 198 ms.")
        );
        assert_eq!(answer(&[("paxos", 3.0), ("epaxos", 0.5)]), format!("{first_sentence} The tail of epaxos is shorter: 50 ms."));
    }
}
