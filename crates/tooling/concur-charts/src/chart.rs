//! A line chart. The legend and the marker labels are laid out in rows above the plot, so that text never covers data.

use crate::canvas::{Anchor, Canvas, draw_placeholder};
use crate::scale::{LABEL_OVERHANG, Scale, ScaleKind, is_drawable};
use crate::text::{TextStyle, width};
use crate::{Axis, Line, Palette, Picture};

/// The lines, axes and markers of a chart.
#[derive(Debug)]
pub(crate) struct LineChart<'a> {
    pub(crate) x: &'a Axis,
    pub(crate) y: &'a Axis,
    pub(crate) lines: &'a [Line],
    /// The text after each name in the legend.
    pub(crate) legend_values: Vec<String>,
    /// Labelled positions on the x axis.
    pub(crate) markers: Vec<Marker>,
    /// Explicit y-axis ticks, which make the axis logarithmic. If empty, round values are chosen.
    pub(crate) y_ticks: Vec<(f64, String)>,
    /// The kind of x scale; `None` chooses one from the data.
    pub(crate) x_scale_kind: Option<ScaleKind>,
}

/// A vertical line with a label.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Marker {
    pub(crate) x: f64,
    pub(crate) label: String,
    pub(crate) class: &'static str,
}

impl Marker {
    /// A marker for a value derived from the data.
    pub(crate) fn computed(x: f64, label: String) -> Self {
        Self { x, label, class: "found" }
    }

    /// A marker for the user's current value or goal.
    pub(crate) fn configured(x: f64, label: String) -> Self {
        Self { x, label, class: "given" }
    }
}

/// Returns the lines without their non-finite points, dropping lines that become empty.
pub(crate) fn finite_lines(lines: &[Line]) -> Vec<Line> {
    let keep_finite_points = |line: &Line| {
        let has_band = line.band.len() == line.points.len();
        let (mut points, mut band) = (Vec::new(), Vec::new());
        for (index, &(x, y)) in line.points.iter().enumerate().filter(|(_, (x, y))| is_drawable(*x) && is_drawable(*y)) {
            points.push((x, y));
            let (low, high) = if has_band { line.band[index] } else { (y, y) };
            band.push((if is_drawable(low) { low.min(y) } else { y }, if is_drawable(high) { high.max(y) } else { y }));
        }
        Line { name: line.name.clone(), points, band: if has_band { band } else { Vec::new() } }
    };
    lines.iter().map(keep_finite_points).filter(|line| !line.points.is_empty()).collect()
}

/// Like [`finite_lines`], but also sorts each line's points by x.
pub(crate) fn sorted_lines(lines: &[Line]) -> Vec<Line> {
    let sort_points = |line: Line| {
        let mut order: Vec<usize> = (0..line.points.len()).collect();
        order.sort_by(|a, b| line.points[*a].0.total_cmp(&line.points[*b].0));
        let band = if line.band.is_empty() { Vec::new() } else { order.iter().map(|index| line.band[*index]).collect() };
        Line { points: order.iter().map(|index| line.points[*index]).collect(), band, name: line.name }
    };
    finite_lines(lines).into_iter().map(sort_points).collect()
}

/// Returns the line's value at `at`, interpolating linearly between points.
pub(crate) fn value_at(line: &Line, at: f64) -> Option<f64> {
    let next_index = line.points.partition_point(|point| point.0 < at);
    let (x, y) = *line.points.get(next_index)?;
    if x == at {
        return Some(y);
    }
    let (previous_x, previous_y) = *line.points.get(next_index.checked_sub(1)?)?;
    Some(previous_y + (y - previous_y) * (at - previous_x) / (x - previous_x))
}

impl LineChart<'_> {
    pub(crate) fn draw<P: Picture + ?Sized>(&self, width_px: u32, palette: &Palette, picture: &P) -> String {
        if self.lines.is_empty() {
            return draw_placeholder(width_px, picture);
        }
        let mut canvas = Canvas::new(width_px);
        let legend_items = self.lines.iter().enumerate();
        let legend_items = legend_items.map(|(index, line)| {
            (palette.class(&line.name), line.name.clone(), self.legend_values.get(index).cloned().unwrap_or_default())
        });
        let top = canvas.legend(0.0, &legend_items.collect::<Vec<_>>());

        // Marker labels need the x scale, which depends on the width of the y tick labels. Measure those on a provisional y scale.
        let provisional_y = self.y_scale((220.0, 0.0));
        canvas.text(0.0, top + 18.0, Anchor::Start, TextStyle::Muted, &provisional_y.axis_label(&self.y.name));
        let left = self.y_ticks_for(&provisional_y).iter().map(|(_, label)| width(label, TextStyle::Muted)).fold(0.0, f64::max) + 8.0;
        let left = left.min(canvas.width / 3.0);
        let xs = self.lines.iter().flat_map(|line| &line.points).map(|point| point.0);
        let marker_xs = self.markers.iter().map(|marker| marker.x);
        let x = Scale::new(
            self.x_scale_kind.unwrap_or_else(|| Scale::choose_kind(xs.clone())),
            xs.chain(marker_xs),
            (left + 4.0, canvas.width - LABEL_OVERHANG),
        );
        let (top, marker_tops) = draw_marker_labels(&mut canvas, &self.markers, &x, top + 25.0);
        let bottom = top + 210.0;
        let y = self.y_scale((bottom, top + 10.0));

        self.draw_axes(&mut canvas, &x, &y, (left, bottom));
        for (marker, from) in self.markers.iter().zip(marker_tops) {
            canvas.line(marker.class, (x.position(marker.x), from), (x.position(marker.x), bottom));
        }
        // Draw in reverse, so that the first (recommended) line is on top.
        for (index, line) in self.lines.iter().enumerate().rev() {
            let class = palette.class(&line.name);
            self.draw_band(&mut canvas, line, (&x, &y), &format!("{}{class}", if index == 0 { "" } else { "faint " }));
            self.draw_line(&mut canvas, line, (&x, &y), &class);
        }
        canvas.finish(bottom + 40.0, picture)
    }

    fn y_scale(&self, ends: (f64, f64)) -> Scale {
        let points = self.lines.iter().flat_map(|line| line.points.iter().map(|point| point.1));
        let values: Vec<f64> =
            points.chain(self.lines.iter().flat_map(|line| line.band.iter().flat_map(|(low, high)| [*low, *high]))).collect();
        let low = values.iter().copied().fold(f64::MAX, f64::min);
        let high = values.iter().copied().fold(f64::MIN, f64::max);
        if !self.y_ticks.is_empty() || (low > 0.0 && high / low > 25.0) {
            let lower_margin = if self.y_ticks.is_empty() { Some(low / 1.2) } else { None };
            return Scale::new(ScaleKind::Log, values.into_iter().chain(self.y_ticks.iter().map(|(at, _)| *at)).chain(lower_margin), ends);
        }
        Scale::new(ScaleKind::Linear, values.into_iter().chain([0.0, high * 1.04]), ends)
    }

    fn y_ticks_for(&self, y: &Scale) -> Vec<(f64, String)> {
        if self.y_ticks.is_empty() { y.ticks(&self.y.unit, false) } else { self.y_ticks.clone() }
    }

    /// Returns the x values as ticks, if all lines share them and they are few and round.
    fn shared_x_ticks(&self, x: &Scale) -> Option<Vec<(f64, String)>> {
        let xs = |line: &Line| line.points.iter().map(|point| point.0).collect::<Vec<f64>>();
        let first = xs(self.lines.first()?);
        let are_shared_and_few = (2..=12).contains(&first.len()) && self.lines.iter().all(|line| xs(line) == first);
        let are_round = first.iter().copied().all(is_round);
        let ticks: Vec<(f64, String)> =
            first.into_iter().map(|value| (value, if value == 0.0 { "0".into() } else { self.x.unit.format_bare(value) })).collect();
        (are_shared_and_few && are_round).then(|| x.thin_ticks(ticks))?
    }

    fn draw_axes(&self, canvas: &mut Canvas, x: &Scale, y: &Scale, (left, bottom): (f64, f64)) {
        let right = canvas.width;
        for (value, label) in self.y_ticks_for(y) {
            canvas.line("grid", (left, y.position(value)), (right, y.position(value)));
            canvas.text_within(left - 6.0, y.position(value) + 4.0, Anchor::End, TextStyle::Muted, &label, left - 6.0);
        }
        for (value, label) in self.shared_x_ticks(x).unwrap_or_else(|| x.ticks(&self.x.unit, true)) {
            let at = x.position(value);
            canvas.line("tick", (at, bottom), (at, bottom + 4.0));
            canvas.text(x.label_position(value, &label), bottom + 17.0, Anchor::Middle, TextStyle::Muted, &label);
        }
        canvas.line("axis", (left, bottom), (right, bottom));
        canvas.text(right, bottom + 34.0, Anchor::End, TextStyle::Muted, &x.axis_label(&self.x.name));
    }

    /// Draws a line's band with thin edges.
    fn draw_band(&self, canvas: &mut Canvas, line: &Line, (x, y): (&Scale, &Scale), class: &str) {
        let edge = |end: fn(&(f64, f64)) -> f64| {
            let xs = line.points.iter().zip(&line.band).map(|(point, band)| (x.position(point.0), y.position(end(band))));
            downsample(xs.collect())
        };
        let (lows, highs) = (edge(|band| band.0), edge(|band| band.1));
        let shape: Vec<(f64, f64)> = lows.iter().chain(highs.iter().rev()).copied().collect();
        canvas.path(&format!("band {class}"), &shape, "");
        canvas.path(&format!("edge {class}"), &lows, "");
        canvas.path(&format!("edge {class}"), &highs, "");
    }

    fn draw_line(&self, canvas: &mut Canvas, line: &Line, (x, y): (&Scale, &Scale), class: &str) {
        let position = |(at, value): (f64, f64)| (x.position(at), y.position(value));

        // On a scale that is not linear, a straight segment would miss the value that a marker was computed from.
        let mut path = line.points.clone();
        if path.is_sorted_by(|a, b| a.0 < b.0) {
            path.extend(self.markers.iter().filter_map(|marker| Some((marker.x, value_at(line, marker.x)?))));
            path.sort_by(|a, b| a.0.total_cmp(&b.0));
            path.dedup();
        }
        canvas.path(&format!("line {class}"), &downsample(path.into_iter().map(position).collect()), &line.name);
        if line.points.len() > 40 {
            return;
        }
        for (index, point) in line.points.iter().enumerate() {
            let mut tooltip = format!("{}, {}: {}", line.name, self.x.unit.text(point.0), self.y.unit.text(point.1));
            if let Some((low, high)) = line.band.get(index).filter(|(low, high)| low < high) {
                tooltip += &format!(" ({} to {})", self.y.unit.text(*low), self.y.unit.text(*high));
            }
            canvas.circle(&format!("dot {class}"), position(*point), 2.8, &tooltip);
        }
    }
}

/// Returns whether a person would choose this value, as for 12, 300, 0.75 and 256, but not for 117 or 470.
fn is_round(value: f64) -> bool {
    let is_small_count = value.fract() == 0.0 && value.abs() <= 20.0;
    let is_power_of_two = value.fract() == 0.0 && (value as u64).is_power_of_two();
    let halves = 2.0 * value.abs() / 10f64.powf(value.abs().log10().floor());
    is_small_count || is_power_of_two || (halves - halves.round()).abs() < 1e-6
}

/// Draws the marker labels in rows, each next to its line. Returns the top of the plot and the top of each marker's line.
pub(crate) fn draw_marker_labels(canvas: &mut Canvas, markers: &[Marker], x: &Scale, top: f64) -> (f64, Vec<f64>) {
    const ROW_HEIGHT: f64 = 17.0;
    let mut row_count = 0;
    let mut marker_tops = vec![top; markers.len()];
    let mut order: Vec<usize> = (0..markers.len()).collect();
    order.sort_by(|a, b| markers[*a].x.total_cmp(&markers[*b].x));
    for index in order {
        let marker = &markers[index];
        let (at, label_width) = (x.position(marker.x), width(&marker.label, TextStyle::Plain));
        let (position, anchor) = match () {
            () if at + 5.0 + label_width <= canvas.width => (at + 5.0, Anchor::Start),
            () if at - 5.0 - label_width >= 0.0 => (at - 5.0, Anchor::End),
            () => (0.0, Anchor::Start),
        };
        let row = (0..=markers.len()).find(|row| {
            let y = top + ROW_HEIGHT * *row as f64 + 12.0;
            canvas.text_if_free(position, y, anchor, TextStyle::Plain, &marker.label)
        });
        let row = row.unwrap_or_else(|| {
            canvas.text(position, top + ROW_HEIGHT * row_count as f64 + 12.0, anchor, TextStyle::Plain, &marker.label);
            row_count
        });
        row_count = row_count.max(row + 1);
        marker_tops[index] = top + ROW_HEIGHT * row as f64 + 2.0;
    }
    (top + ROW_HEIGHT * row_count as f64, marker_tops)
}

/// Keeps only the lowest and the highest point in each two-pixel column.
pub(crate) fn downsample(points: Vec<(f64, f64)>) -> Vec<(f64, f64)> {
    let mut kept_points: Vec<(f64, f64)> = Vec::new();
    for column in points.chunk_by(|a, b| (a.0 / 2.0).floor() == (b.0 / 2.0).floor()) {
        let lowest = (0..column.len()).min_by(|a, b| column[*a].1.total_cmp(&column[*b].1)).unwrap_or(0);
        let highest = (0..column.len()).max_by(|a, b| column[*a].1.total_cmp(&column[*b].1)).unwrap_or(0);
        let extreme_indices = [lowest.min(highest), lowest.max(highest)];
        kept_points.extend(if column.len() > 2 { extreme_indices.map(|index| column[index]).to_vec() } else { column.to_vec() });
    }
    kept_points
}

/// Returns the polygon between a line and the bottom of its plot.
pub(crate) fn area_polygon(points: &[(f64, f64)], bottom: f64) -> Vec<(f64, f64)> {
    let (Some(first), Some(last)) = (points.first(), points.last()) else { return Vec::new() };
    [(first.0, bottom)].into_iter().chain(points.iter().copied()).chain([(last.0, bottom)]).collect()
}
