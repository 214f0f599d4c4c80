//! A chart of latency against throughput.

use crate::chart::{LineChart, finite_lines};
use crate::text::inline_name;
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
        let highest = lines.first().and_then(|line| Some((line, line.points.iter().max_by(|a, b| a.0.total_cmp(&b.0))?)));
        let Some((line, &(rate, median_ms))) = highest else { return "No load was measured.".into() };
        format!(
            "With {}, the highest throughput drawn is {}, at a median latency of {}.",
            inline_name(&line.name),
            Unit::PerSecond.text(rate),
            Unit::Milliseconds.text(median_ms)
        )
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let lines = finite_lines(&self.lines);
        let (x, y) = (Axis::new("throughput", Unit::PerSecond), Axis::new("median latency; p99 as a thin line", Unit::Milliseconds));
        let capacity_label = |line: &Line| match find_knee(line) {
            (rate, true) => format!("median doubles at {}", Unit::PerSecond.text(rate)),
            (rate, false) => format!("measured up to {}", Unit::PerSecond.text(rate)),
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
        assert_eq!(find_knee(&Line::new("epaxos", [(1e3, 2.0), (2e4, 3.0), (3e4, 5.0)])), (25_000.0, true));
        assert_eq!(find_knee(&Line::new("raft", [(1e3, 2.0), (1e4, 3.0)])), (10_000.0, false));
    }
}
