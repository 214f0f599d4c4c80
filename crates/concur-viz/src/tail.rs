//! The share of operations that take longer than a given time.

use crate::chart::{Chart, Mark};
use crate::scale::{Spread, real};
use crate::text::name;
use crate::{Axis, Line, Palette, Picture, Row, Unit};

/// How slow are the slowest operations?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tail {
    /// For each strategy the latencies of its operations, in ms, in any order.
    pub rows: Vec<Row>,
    /// The goal for the p99 latency, in ms.
    pub goal_ms: Option<f64>,
}

impl Picture for Tail {
    fn question(&self) -> String {
        "How slow are the slowest operations?".into()
    }

    fn answer(&self) -> String {
        let known: Vec<(&str, Vec<f64>)> = self.sorted();
        let Some((first, writes)) = known.first() else { return "No operations were measured.".into() };
        let ms = |writes: &[f64], share: f64| Unit::Milliseconds.text(within(writes, share));
        let mut out = format!("With {}, operations take {} (median)", name(first), ms(writes, 0.5));
        out += &format!(" and {} (p99).", ms(writes, 0.99));
        if writes.len() < 100 {
            out += &format!(" These are only {} operations.", writes.len());
        }
        let others = known[1..].iter().map(|(name, writes)| (name, within(writes, 0.99)));
        if let Some((other, least)) = others.min_by(|a, b| a.1.total_cmp(&b.1)) {
            let own = within(writes, 0.99);
            let (other, ms) = (name(other), Unit::Milliseconds.text(least));
            out += &match least / own {
                ratio if ratio < 0.995 => format!(" The tail of {other} is shorter: {ms}."),
                ratio if ratio > 1.005 => format!(" Every other tail is longer; {other} is next with {ms}."),
                _ => format!(" The tail of {other} is as long."),
            };
        }
        if let Some(goal) = self.goal_ms.filter(|goal| real(*goal)) {
            let kept = within(writes, 0.99) <= goal;
            out += &format!(" The goal of {} is {}.", Unit::Milliseconds.text(goal), if kept { "kept" } else { "missed" });
        }
        out
    }

    fn names(&self) -> Vec<String> {
        self.rows.iter().map(|row| row.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let known = self.sorted();
        let lines: Vec<Line> = known.iter().map(|(name, writes)| Line::new(*name, steps(writes))).collect();
        let values = known.iter().map(|(_, writes)| format!("p99 {}", Unit::Milliseconds.text(within(writes, 0.99)))).collect();
        let goal = self.goal_ms.filter(|goal| real(*goal)).map(|goal| Mark::given(goal, format!("goal {}", Unit::Milliseconds.text(goal))));
        let (x, y) = (Axis::new("latency", Unit::Milliseconds), Axis::new("share of slower operations", Unit::Share));
        let ends = known.iter().map(|(_, writes)| (writes[0], writes[writes.len() - 1]));
        let (low, high) = ends.fold((f64::MAX, 0.0), |(low, high), (first, last)| (low.min(first), f64::max(high, last)));
        let spread = if low > 0.0 && high / low > 8.0 { Spread::Log } else { Spread::Even };
        let levels = [(1.0, "all"), (0.5, "half"), (0.1, "1 in 10"), (0.01, "1 in 100"), (0.001, "1 in 1,000")];
        let levels = levels.map(|(at, label)| (at, label.to_owned())).to_vec();
        Chart { x: &x, y: &y, lines: &lines, values, marks: goal.into_iter().collect(), levels, spread: Some(spread) }
            .draw(width, palette, self)
    }
}

impl Tail {
    /// Each strategy's operations from the fastest to the slowest; without those that were never answered.
    fn sorted(&self) -> Vec<(&str, Vec<f64>)> {
        let sorted = self.rows.iter().map(|row| {
            let mut writes: Vec<f64> = row.values.iter().copied().filter(|ms| real(*ms)).collect();
            writes.sort_by(f64::total_cmp);
            (row.name.as_str(), writes)
        });
        sorted.filter(|(_, writes)| !writes.is_empty()).collect()
    }
}

/// How long this share of the operations takes at most, if they are sorted.
fn within(writes: &[f64], share: f64) -> f64 {
    let rank = (writes.len() as f64 * share).ceil() as usize;
    writes[rank.clamp(1, writes.len()) - 1]
}

/// The share of operations that take longer than each of them, as a staircase, down to one in a thousand.
fn steps(writes: &[f64]) -> Vec<(f64, f64)> {
    let count = writes.len() as f64;
    let mut points = Vec::new();
    let mut share = 1.0;
    for (index, ms) in writes.iter().enumerate() {
        let left = (count - index as f64 - 1.0) / count;
        // A step too small to see is drawn with the next one.
        if left > share * 0.985 && index + 1 < writes.len() {
            continue;
        }
        points.push((*ms, share));
        if left < 0.001 {
            break;
        }
        points.push((*ms, left));
        share = left;
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_counted_from_the_fastest() {
        let writes = (1..=1000).rev().map(f64::from);
        let tail = Tail { rows: vec![Row::new("raft", writes)], goal_ms: Some(900.0) };
        assert_eq!(tail.answer(), "With raft, operations take 500 ms (median) and 990 ms (p99). The goal of 900 ms is missed.");
    }

    #[test]
    fn tails_are_compared_by_what_99_of_100_keep() {
        let answer = |others: &[(&str, f64)]| {
            let row = |(name, most): &(&str, f64)| Row::new(*name, (1..=100).map(|at| f64::from(at) * most));
            Tail { rows: [("raft", 1.0)].iter().chain(others).map(row).collect(), goal_ms: None }.answer()
        };
        let own = "With raft, operations take 50 ms (median) and 99 ms (p99).";
        assert_eq!(answer(&[]), own);
        assert_eq!(answer(&[("paxos", 1.0)]), format!("{own} The tail of paxos is as long."));
        assert_eq!(answer(&[("paxos", 3.0), ("epaxos", 2.0)]), format!("{own} Every other tail is longer; epaxos is next with 198 ms."));
        assert_eq!(answer(&[("paxos", 3.0), ("epaxos", 0.5)]), format!("{own} The tail of epaxos is shorter: 50 ms."));
    }
}
