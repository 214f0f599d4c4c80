//! Latency by load.

use crate::chart::{Chart, drawable};
use crate::text::{list, name};
use crate::{Axis, Line, Palette, Picture, Unit};

/// How much load can it carry?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Knee {
    /// For each strategy the median latency in ms, by throughput. The top of the band is the p99.
    pub lines: Vec<Line>,
}

impl Picture for Knee {
    fn question(&self) -> String {
        "How much load can it carry?".into()
    }

    fn answer(&self) -> String {
        let lines = drawable(&self.lines);
        if lines.is_empty() {
            return "No load was tried.".into();
        }
        let (bent, free): (Vec<&Line>, Vec<&Line>) = lines.iter().partition(|line| bend(line).1);
        let rates = |lines: Vec<&Line>| {
            list(&lines.iter().map(|line| format!("{} with {}", Unit::PerSecond.text(bend(line).0), name(&line.name))).collect::<Vec<_>>())
        };
        match (bent.is_empty(), free.is_empty()) {
            (true, _) => format!("Load does not double the median latency up to {}, the most that was tried.", rates(free)),
            (_, true) => format!("Load doubles the median latency at {}.", rates(bent)),
            _ => format!("Load doubles the median latency at {}. It does not up to {}, the most that was tried.", rates(bent), rates(free)),
        }
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let lines = drawable(&self.lines);
        let (x, y) = (Axis::new("throughput", Unit::PerSecond), Axis::new("median latency; p99 as a thin line", Unit::Milliseconds));
        let carries = |line: &Line| match bend(line) {
            (rate, true) => format!("up to {}", Unit::PerSecond.text(rate)),
            (rate, false) => format!("{} or more", Unit::PerSecond.text(rate)),
        };
        let values = lines.iter().map(carries).collect();
        Chart { x: &x, y: &y, lines: &lines, values, marks: Vec::new(), levels: Vec::new(), spread: None }.draw(width, palette, self)
    }
}

/// The load at which the latency is twice the least one, and whether it gets there.
fn bend(line: &Line) -> (f64, bool) {
    let twice = 2.0 * line.points.iter().map(|point| point.1).fold(f64::MAX, f64::min);
    let most = line.points.iter().map(|point| point.0).fold(0.0, f64::max);
    for pair in line.points.windows(2) {
        if pair[0].1 <= twice && pair[1].1 > twice {
            return (pair[0].0 + (pair[1].0 - pair[0].0) * (twice - pair[0].1) / (pair[1].1 - pair[0].1), true);
        }
    }
    (most, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_is_free_until_latency_doubles() {
        let lines = vec![Line::new("epaxos", [(1e3, 2.0), (2e4, 3.0), (3e4, 5.0)]), Line::new("raft", [(1e3, 2.0), (1e4, 3.0)])];
        let answer = Knee { lines }.answer();
        assert_eq!(
            answer,
            "Load doubles the median latency at 25k/s with epaxos. It does not up to 10k/s with raft, the most that was tried."
        );
    }

    #[test]
    fn a_load_that_changes_nothing_has_no_knee() {
        let lines = vec![Line::new("epaxos", [(100.0, 140.0), (16_000.0, 144.0)]), Line::new("raft", [(100.0, 147.0), (13_000.0, 147.0)])];
        let answer = Knee { lines }.answer();
        assert_eq!(answer, "Load does not double the median latency up to 16k/s with epaxos and 13k/s with raft, the most that was tried.");
    }
}
