//! The validation curve of a setting.

use crate::chart::{LineChart, Marker, sorted_lines};
use crate::scale::is_drawable;
use crate::text::inline_name;
use crate::{Axis, Line, Palette, Picture};

/// A chart of one metric against the values of one setting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ValidationCurve {
    /// The setting, such as "batches in flight".
    pub knob: Axis,
    /// The metric. Higher is better for rates, and lower for everything else.
    pub measure: Axis,
    /// One line per strategy.
    pub lines: Vec<Line>,
    /// The currently configured value.
    pub set: Option<f64>,
}

impl Picture for ValidationCurve {
    fn question(&self) -> String {
        format!("What does the {} change?", self.setting_name())
    }

    fn answer(&self) -> String {
        let lines = sorted_lines(&self.lines);
        let Some(first) = lines.first() else { return "No values were evaluated.".into() };
        self.describe_line(first) + &self.describe_better_line(&lines).unwrap_or_default()
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let lines = sorted_lines(&self.lines);
        let configured = self
            .set
            .filter(|configured| is_drawable(*configured))
            .map(|configured| Marker::configured(configured, format!("configured: {}", self.knob.unit.text(configured))));
        let best = lines.first().filter(|line| line.points.len() > 1).map(|line| self.best_point(line));
        let best = best
            .filter(|best| self.set != Some(best.0))
            .map(|best| Marker::computed(best.0, format!("{} at {}", self.best_adjective(), self.knob.unit.text(best.0))));
        let markers = configured.into_iter().chain(best).collect();
        LineChart {
            x: &self.knob,
            y: &self.measure,
            lines: &lines,
            legend_values: Vec::new(),
            markers,
            y_ticks: Vec::new(),
            x_scale_kind: None,
        }
        .draw(width, palette, self)
    }
}

impl ValidationCurve {
    fn describe_line(&self, first: &Line) -> String {
        let (format_value, format_metric) = (|at: f64| self.knob.unit.text(at), |metric_value: f64| self.measure.unit.text(metric_value));
        let metric = if self.measure.name.trim().is_empty() { "result".into() } else { inline_name(&self.measure.name) };
        let best = self.best_point(first);
        if first.points.len() == 1 {
            return format!(
                "Only {} was evaluated: with {}, the {metric} is {}.",
                format_value(best.0),
                inline_name(&first.name),
                format_metric(best.1)
            );
        }
        // Find the run of values around the best one that are within 5% of it.
        let plateau =
            first.points.chunk_by(|a, b| self.is_near_best(a.1, best.1) == self.is_near_best(b.1, best.1)).find(|run| run.contains(&best));
        let plateau = plateau.unwrap_or_default();
        if plateau.len() == first.points.len() {
            return format!(
                "With {}, the setting has little effect: the {metric} is about {} for all values.",
                inline_name(&first.name),
                format_metric(best.1)
            );
        }
        let mut answer = format!(
            "With {}, the {metric} is {} at {}: {}.",
            inline_name(&first.name),
            self.best_adjective(),
            format_value(best.0),
            format_metric(best.1)
        );
        if let Some(configured) = self
            .set
            .and_then(|configured| first.points.iter().find(|point| point.0 == configured))
            .filter(|configured| configured.0 != best.0)
        {
            answer += &format!(" At the configured value of {}, it is {}.", format_value(configured.0), format_metric(configured.1));
        }
        if let [low, .., high] = plateau {
            answer += &format!(" From {} to {} it differs by less than 5 %.", format_value(low.0), format_value(high.0));
        }
        answer
    }

    /// Returns a sentence on the best point of the other lines, if it is clearly better than the best of the first.
    fn describe_better_line(&self, lines: &[Line]) -> Option<String> {
        let sign = if self.measure.unit.is_higher_better() { -1.0 } else { 1.0 };
        let best_points = lines.iter().map(|line| (line, self.best_point(line)));
        let (line, (at, value)) = best_points.min_by(|a, b| (a.1.1 * sign).total_cmp(&(b.1.1 * sign)))?;
        (!self.is_near_best(self.best_point(lines.first()?).1, value)).then(|| {
            format!(" With {}, it reaches {} at {}.", inline_name(&line.name), self.measure.unit.text(value), self.knob.unit.text(at))
        })
    }

    fn setting_name(&self) -> String {
        if self.knob.name.trim().is_empty() { "setting".into() } else { inline_name(&self.knob.name) }
    }

    /// Returns "highest" or "lowest", whichever describes the best value.
    fn best_adjective(&self) -> &'static str {
        if self.measure.unit.is_higher_better() { "highest" } else { "lowest" }
    }

    fn best_point(&self, line: &Line) -> (f64, f64) {
        let sign = if self.measure.unit.is_higher_better() { -1.0 } else { 1.0 };
        let best = line.points.iter().min_by(|a, b| (a.1 * sign).total_cmp(&(b.1 * sign)));
        best.copied().unwrap_or_default()
    }

    fn is_near_best(&self, value: f64, best: f64) -> bool {
        (value - best).abs() <= best.abs() * 0.05
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unit;

    #[test]
    fn answer_reports_the_near_optimal_range() {
        let picture = ValidationCurve {
            knob: Axis::new("batches in flight", Unit::Count),
            measure: Axis::new("latency of a write", Unit::Milliseconds),
            lines: vec![Line::new("multipaxos", [(1.0, 286.0), (2.0, 145.0), (4.0, 143.0), (8.0, 160.0)])],
            set: Some(1.0),
        };
        let answer = "With multipaxos, the latency of a write is lowest at 4: 143 ms. At the configured value of 1, it is 286 ms. From 2 to 4 it differs by less than 5 %.";
        assert_eq!(picture.answer(), answer);
    }

    #[test]
    fn answer_covers_flat_single_and_non_adjacent_optima() {
        let answer = |points: &[(f64, f64)], metric_unit: Unit| {
            let lines = vec![Line::new("raft", points.iter().copied())];
            let setting = Axis::new("number of replicas", Unit::Of("replicas".into()));
            ValidationCurve { knob: setting, measure: Axis::new("rate", metric_unit), lines, set: Some(3.0) }.answer()
        };
        let ms = Unit::Milliseconds;
        assert_eq!(answer(&[(1.0, 70.0)], ms.clone()), "Only 1 replica was evaluated: with raft, the rate is 70 ms.");
        assert_eq!(
            answer(&[(1.0, 70.0), (3.0, 71.0)], ms),
            "With raft, the setting has little effect: the rate is about 70 ms for all values."
        );
        // Higher is better here, and the near-optimal value is not adjacent to the best.
        let answer = answer(&[(1.0, 90.0), (3.0, 50.0), (5.0, 91.0)], Unit::PerSecond);
        assert_eq!(answer, "With raft, the rate is highest at 5 replicas: 91/s. At the configured value of 3 replicas, it is 50/s.");
    }
}
