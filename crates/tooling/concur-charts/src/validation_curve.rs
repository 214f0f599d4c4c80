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
        format!("What does the {} change?", self.knob.name_or("setting"))
    }

    fn answer(&self) -> String {
        let lines = sorted_lines(&self.lines);
        let Some(first) = lines.first() else { return "No values were evaluated.".into() };
        let (at, value) = self.best_point(first);
        let (name, metric, adjective) = (inline_name(&first.name), self.measure.name_or("result"), self.measure.unit.best_adjective());
        format!("With {name}, the {metric} is {adjective} at {}: {}.", self.knob.unit.text(at), self.measure.unit.text(value))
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
        let best = lines.first().filter(|line| line.points.len() > 1).and_then(|line| {
            let (at, _) = self.best_point(line);
            let label = format!("{} point of {}: {}", self.measure.unit.best_adjective(), line.name, self.knob.unit.text(at));
            (self.set != Some(at)).then(|| Marker::computed(at, label))
        });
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
    fn best_point(&self, line: &Line) -> (f64, f64) {
        let sign = if self.measure.unit.is_higher_better() { -1.0 } else { 1.0 };
        let best = line.points.iter().min_by(|a, b| (a.1 * sign).total_cmp(&(b.1 * sign)));
        best.copied().unwrap_or_default()
    }
}
