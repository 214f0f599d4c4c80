//! A chart of tail latency: the fraction of operations slower than a given time.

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
        format!("With {}, the median is {} and the p99 is {}.", inline_name(recommended), ms(latencies, 0.5), ms(latencies, 0.99))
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
