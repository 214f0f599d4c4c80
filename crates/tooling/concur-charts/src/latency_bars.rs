//! A bar chart that compares a few systems for each group of clients.

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder};
use crate::scale::is_drawable;
use crate::table::ROWS_MAX;
use crate::text::{TextStyle, inline_name};
use crate::{Palette, Picture, Row, Unit};

/// The width of a bar's label and the height of its row, in pixels.
const LABEL_WIDTH: f64 = 64.0;
const ROW_HEIGHT: f64 = 18.0;
/// The number of tints in the style sheet, including the full colour.
const TINTS: usize = 3;

/// A bar chart that shows where the recommended system gains and loses against the second one.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct LatencyBars {
    /// The statistic, such as "mean latency".
    pub measure: String,
    /// The groups of operations, such as "writes in tokyo".
    pub groups: Vec<String>,
    /// For each system, the latency of each group in ms.
    pub rows: Vec<Row>,
}

impl LatencyBars {
    /// Creates a chart.
    pub fn new(measure: impl Into<String>, groups: Vec<String>, rows: Vec<Row>) -> Self {
        Self { measure: measure.into(), groups, rows }
    }

    /// A bar has no dashes, so further systems of one protocol get paler tints of its colour.
    fn bar_classes(&self, palette: &Palette) -> Vec<String> {
        let colours = Vec::from_iter(self.rows.iter().map(|row| palette.colour(&row.name)));
        let tint = |index: usize| colours[..index].iter().filter(|earlier| **earlier == colours[index]).count() % TINTS;
        colours.iter().enumerate().map(|(index, colour)| format!("{} tint{}", colour.class(), tint(index))).collect()
    }

    fn shown_groups(&self) -> &[String] {
        &self.groups[..self.groups.len().min(ROWS_MAX)]
    }
}

impl Picture for LatencyBars {
    fn question(&self) -> String {
        "What latency does each group of clients see?".into()
    }

    fn answer(&self) -> String {
        let first_bar = self.rows.first().and_then(|row| Some((row, self.groups.first()?, *row.values.first()?)));
        let Some((row, group, ms)) = first_bar.filter(|(.., ms)| is_drawable(*ms)) else { return "No latency is known.".into() };
        let [name, measure, group] = [&row.name, &self.measure, group].map(|text| inline_name(text));
        format!("With {name}, the {measure} of {group} is {}.", Unit::Milliseconds.text(ms))
    }

    fn names(&self) -> Vec<String> {
        self.rows.iter().map(|row| row.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        if self.groups.is_empty() || self.rows.is_empty() {
            return draw_placeholder(width, self);
        }
        let mut canvas = Canvas::new(width);
        let classes = self.bar_classes(palette);
        let legend_item = |(row, class): (&Row, &String)| (format!("swatch {class}"), row.name.clone(), String::new());
        let legend = Vec::from_iter(self.rows.iter().zip(&classes).map(legend_item));
        let mut y = canvas.legend(0.0, &legend) + 16.0;
        canvas.text(0.0, y, Anchor::Start, TextStyle::Muted, &self.measure);
        let longest_ms = self.rows.iter().flat_map(|row| &row.values).copied().filter(|ms| is_drawable(*ms)).fold(1e-9, f64::max);
        let px_per_ms = (canvas.width - LABEL_WIDTH) / longest_ms;

        for (index, group) in self.shown_groups().iter().enumerate() {
            canvas.text(0.0, y + 24.0, Anchor::Start, TextStyle::Bold, group);
            y += 30.0;
            for (row, class) in self.rows.iter().zip(&classes) {
                if let Some(ms) = row.values.get(index).copied().filter(|ms| is_drawable(*ms)) {
                    let (right, label) = (ms.max(0.0) * px_per_ms, Unit::Milliseconds.text(ms));
                    canvas.rect(&format!("dot {class}"), Rect(0.0, y, right, y + ROW_HEIGHT - 2.0), &row.name);
                    canvas.text(right + 6.0, y + 13.0, Anchor::Start, TextStyle::Plain, &label);
                }
                y += ROW_HEIGHT;
            }
        }
        canvas.finish(y + 4.0, self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_of_one_protocol_differ_in_their_tint() {
        let rows = ["Raft (recommended)", "Raft with direct votes", "Raft (today)"].map(|name| Row::new(name, [1.0]));
        let bars = LatencyBars::new("mean latency", vec!["writes".into()], rows.into());
        assert_eq!(bars.bar_classes(&Palette::new(bars.names())), ["p0 tint0", "p1 tint0", "p0 tint1"]);
    }
}
