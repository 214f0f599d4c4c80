//! The recent latency of a running cluster, with its events.

use crate::canvas::{Anchor, Canvas, Rect};
use crate::chart::downsample;
use crate::scale::{LABEL_OVERHANG, Scale, ScaleKind};
use crate::text::TextStyle;
use crate::{Line, Palette, Picture, Unit};

const PLOT_LEFT: f64 = 58.0;
const PLOT_HEIGHT: f64 = 140.0;

/// A plot of each region's latency. Times are minutes before now.
#[derive(Clone, Debug)]
pub struct LatencyHistory {
    /// The name of the latency.
    pub title: &'static str,
    /// The time at the left edge.
    pub span_min: f64,
    /// A line breaks between points that are further apart.
    pub gap_min: f64,
    /// Each region's latency in milliseconds, oldest first.
    pub lines: Vec<Line>,
    /// Each event's time, CSS class and description.
    pub events: Vec<(f64, &'static str, String)>,
}

impl Picture for LatencyHistory {
    fn question(&self) -> String {
        self.title.into()
    }

    fn answer(&self) -> String {
        let latest = |line: &Line| Some(format!("{}: {}", line.name, Unit::Milliseconds.text(line.points.last()?.1)));
        self.lines.iter().filter_map(latest).collect::<Vec<_>>().join(", ")
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let mut canvas = Canvas::new(width);
        let points = || self.lines.iter().flat_map(|line| &line.points);
        canvas.name_with_detail(0.0, 24.0, self.title, if points().next().is_some() { "log scale" } else { "no requests" }, canvas.width);
        let legend = Vec::from_iter(self.lines.iter().map(|line| (palette.class(&line.name), line.name.clone(), String::new())));
        let top = canvas.legend(30.0, &legend) + 10.0;

        let (right, bottom) = (canvas.width - LABEL_OVERHANG, top + PLOT_HEIGHT);
        let x = Scale::new(ScaleKind::Linear, [-self.span_min, 0.0], (PLOT_LEFT, right));
        let y = Scale::new(ScaleKind::Log, points().flat_map(|(_, ms)| [ms / 2.0, ms * 2.0]), (bottom, top));
        for (ms, label) in y.ticks(&Unit::Milliseconds, false) {
            canvas.line("grid", (PLOT_LEFT, y.position(ms)), (right, y.position(ms)));
            canvas.text(PLOT_LEFT - 6.0, y.position(ms) + 4.0, Anchor::End, TextStyle::Muted, &label);
        }
        canvas.line("axis", (PLOT_LEFT, bottom), (right, bottom));
        for age in (0..=3).map(|third| self.span_min * f64::from(third) / 3.0) {
            let label = if age == 0.0 { "now".into() } else { format!("{age} min ago") };
            canvas.text(x.label_position(-age, &label), bottom + 18.0, Anchor::Middle, TextStyle::Muted, &label);
        }

        for (age, class, description) in &self.events {
            let at = x.position(-age);
            canvas.line(class, (at, top), (at, bottom));
            canvas.rect(class, Rect(at - 4.0, top - 8.0, at + 4.0, top), description);
        }
        for (line, (class, ..)) in self.lines.iter().zip(&legend) {
            for run in line.points.chunk_by(|older, newer| older.0 - newer.0 <= self.gap_min) {
                let positions = downsample(run.iter().map(|(age, ms)| (x.position(-age), y.position(*ms))).collect());
                match positions[..] {
                    [only] => canvas.circle(&format!("dot {class}"), only, 3.0, &line.name),
                    _ => canvas.path(&format!("line thin {class}"), &positions, &line.name),
                }
            }
        }
        canvas.finish(bottom + 24.0, self)
    }
}
