//! A chart of latency against throughput.

use crate::chart::{LineChart, finite_lines};
use crate::text::{inline_name, join_with_and};
use crate::{Axis, Line, Palette, Picture, Unit};

/// A chart of latency against throughput, which shows how much load each strategy sustains.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LoadCurve {
    /// For each strategy, the median latency in ms by throughput. The top of the band is the p99.
    pub lines: Vec<Line>,
}

impl Picture for LoadCurve {
    fn question(&self) -> String {
        "How much load can it sustain?".into()
    }

    fn answer(&self) -> String {
        let lines = finite_lines(&self.lines);
        if lines.is_empty() {
            return "No load was measured.".into();
        }
        let (saturated, unsaturated): (Vec<&Line>, Vec<&Line>) = lines.iter().partition(|line| find_knee(line).1);
        let format_knees = |lines: Vec<&Line>| {
            join_with_and(
                &lines
                    .iter()
                    .map(|line| format!("{} with {}", Unit::PerSecond.text(find_knee(line).0), inline_name(&line.name)))
                    .collect::<Vec<_>>(),
            )
        };
        match (saturated.is_empty(), unsaturated.is_empty()) {
            (true, _) => format!("Load does not double the median latency up to {}, the highest load measured.", format_knees(unsaturated)),
            (_, true) => format!("Load doubles the median latency at {}.", format_knees(saturated)),
            _ => format!(
                "Load doubles the median latency at {}. It does not up to {}, the highest load measured.",
                format_knees(saturated),
                format_knees(unsaturated)
            ),
        }
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let lines = finite_lines(&self.lines);
        let (x, y) = (Axis::new("throughput", Unit::PerSecond), Axis::new("median latency; p99 as a thin line", Unit::Milliseconds));
        let capacity_label = |line: &Line| match find_knee(line) {
            (rate, true) => format!("doubles at {}", Unit::PerSecond.text(rate)),
            (rate, false) => format!("flat up to {}", Unit::PerSecond.text(rate)),
        };
        let legend_values = lines.iter().map(capacity_label).collect();
        LineChart { x: &x, y: &y, lines: &lines, legend_values, markers: Vec::new(), y_ticks: Vec::new(), x_scale_kind: None }
            .draw(width, palette, self)
    }
}

/// Returns the load at which latency reaches twice its minimum so far and `true`, or else the highest load and `false`.
fn find_knee(line: &Line) -> (f64, bool) {
    let load_max = line.points.iter().map(|point| point.0).fold(0.0, f64::max);
    let mut threshold = f64::MAX;
    for pair in line.points.windows(2) {
        threshold = threshold.min(2.0 * pair[0].1);
        if pair[0].1 <= threshold && pair[1].1 > threshold {
            return (pair[0].0 + (pair[1].0 - pair[0].0) * (threshold - pair[0].1) / (pair[1].1 - pair[0].1), true);
        }
    }
    (load_max, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn knee_is_where_latency_doubles() {
        let lines = vec![Line::new("epaxos", [(1e3, 2.0), (2e4, 3.0), (3e4, 5.0)]), Line::new("raft", [(1e3, 2.0), (1e4, 3.0)])];
        let answer = LoadCurve { lines }.answer();
        assert_eq!(
            answer,
            "Load doubles the median latency at 25k/s with epaxos. It does not up to 10k/s with raft, the highest load measured."
        );
    }

    #[test]
    fn flat_curve_has_no_knee() {
        let lines = vec![Line::new("epaxos", [(100.0, 140.0), (16_000.0, 144.0)]), Line::new("raft", [(100.0, 147.0), (13_000.0, 147.0)])];
        let answer = LoadCurve { lines }.answer();
        assert_eq!(
            answer,
            "Load does not double the median latency up to 16k/s with epaxos and 13k/s with raft, the highest load measured."
        );
    }
}
