//! Lines over two axes, with names above and labels in rows between the names and the plot, so that no text covers data.

use crate::draw::{Anchor, Drawing, nothing};
use crate::scale::{OVERHANG, Scale, Spread, real};
use crate::text::{Face, width};
use crate::{Axis, Line, Palette, Picture};

/// Lines and what is marked among them.
#[derive(Debug)]
pub(crate) struct Chart<'a> {
    pub(crate) x: &'a Axis,
    pub(crate) y: &'a Axis,
    pub(crate) lines: &'a [Line],
    /// What the legend says after each name.
    pub(crate) values: Vec<String>,
    /// Places on the horizontal axis, each with a label.
    pub(crate) marks: Vec<Mark>,
    /// Marks on the vertical axis, where they are not the round ones. The axis is logarithmic then.
    pub(crate) levels: Vec<(f64, String)>,
    /// How values are spread on the horizontal axis, if the data shall not decide.
    pub(crate) spread: Option<Spread>,
}

/// A vertical line with a label.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Mark {
    pub(crate) at: f64,
    pub(crate) label: String,
    pub(crate) class: &'static str,
}

impl Mark {
    /// What the data shows.
    pub(crate) fn found(at: f64, label: String) -> Self {
        Self { at, label, class: "found" }
    }

    /// What the user has or wants.
    pub(crate) fn given(at: f64, label: String) -> Self {
        Self { at, label, class: "given" }
    }
}

/// The lines with what can be drawn of them: a point that is not finite is left out.
pub(crate) fn drawable(lines: &[Line]) -> Vec<Line> {
    let kept = |line: &Line| {
        let banded = line.band.len() == line.points.len();
        let (mut points, mut band) = (Vec::new(), Vec::new());
        for (index, &(x, y)) in line.points.iter().enumerate().filter(|(_, (x, y))| real(*x) && real(*y)) {
            points.push((x, y));
            let (low, high) = if banded { line.band[index] } else { (y, y) };
            band.push((if real(low) { low.min(y) } else { y }, if real(high) { high.max(y) } else { y }));
        }
        Line { name: line.name.clone(), points, band: if banded { band } else { Vec::new() } }
    };
    lines.iter().map(kept).filter(|line| !line.points.is_empty()).collect()
}

/// The same for lines that have one value at each place: their points in order.
pub(crate) fn ascending(lines: &[Line]) -> Vec<Line> {
    let sorted = |line: Line| {
        let mut order: Vec<usize> = (0..line.points.len()).collect();
        order.sort_by(|a, b| line.points[*a].0.total_cmp(&line.points[*b].0));
        let band = if line.band.is_empty() { Vec::new() } else { order.iter().map(|index| line.band[*index]).collect() };
        Line { points: order.iter().map(|index| line.points[*index]).collect(), band, name: line.name }
    };
    drawable(lines).into_iter().map(sorted).collect()
}

impl Chart<'_> {
    pub(crate) fn draw<P: Picture + ?Sized>(&self, pixels: u32, palette: &Palette, picture: &P) -> String {
        if self.lines.is_empty() {
            return nothing(pixels, picture);
        }
        let mut drawing = Drawing::new(pixels);
        let names = self.lines.iter().enumerate();
        let names =
            names.map(|(index, line)| (palette.class(&line.name), line.name.clone(), self.values.get(index).cloned().unwrap_or_default()));
        let top = drawing.legend(0.0, &names.collect::<Vec<_>>());

        // The labels need the horizontal scale, and that needs to know how wide the marks of the vertical one are.
        let sketch = self.vertical((220.0, 0.0));
        drawing.text(0.0, top + 18.0, Anchor::Start, Face::Soft, &sketch.label(&self.y.name));
        let left = self.levels_of(&sketch).iter().map(|(_, label)| width(label, Face::Soft)).fold(0.0, f64::max) + 8.0;
        let left = left.min(drawing.width / 3.0);
        let xs = self.lines.iter().flat_map(|line| &line.points).map(|point| point.0);
        let given = self.marks.iter().map(|mark| mark.at);
        let x = Scale::new(
            self.spread.unwrap_or_else(|| Scale::spread_of(xs.clone())),
            xs.chain(given),
            (left + 4.0, drawing.width - OVERHANG),
        );
        let (top, tops) = flags(&mut drawing, &self.marks, &x, top + 25.0);
        let bottom = top + 210.0;
        let y = self.vertical((bottom, top + 10.0));

        self.frame(&mut drawing, &x, &y, (left, bottom));
        for (mark, from) in self.marks.iter().zip(tops) {
            drawing.line(mark.class, (x.at(mark.at), from), (x.at(mark.at), bottom));
        }
        // The first is the recommended one and lies on top.
        for (index, line) in self.lines.iter().enumerate().rev() {
            let class = palette.class(&line.name);
            self.band(&mut drawing, line, (&x, &y), &format!("{}{class}", if index == 0 { "" } else { "faint " }));
            self.line(&mut drawing, line, (&x, &y), &class);
        }
        drawing.end(bottom + 40.0, picture)
    }

    fn vertical(&self, ends: (f64, f64)) -> Scale {
        let points = self.lines.iter().flat_map(|line| line.points.iter().map(|point| point.1));
        let values: Vec<f64> =
            points.chain(self.lines.iter().flat_map(|line| line.band.iter().flat_map(|(low, high)| [*low, *high]))).collect();
        let low = values.iter().copied().fold(f64::MAX, f64::min);
        let high = values.iter().copied().fold(f64::MIN, f64::max);
        if !self.levels.is_empty() || (low > 0.0 && high / low > 25.0) {
            let below = if self.levels.is_empty() { Some(low / 1.2) } else { None };
            return Scale::new(Spread::Log, values.into_iter().chain(self.levels.iter().map(|(at, _)| *at)).chain(below), ends);
        }
        Scale::new(Spread::Even, values.into_iter().chain([0.0, high * 1.04]), ends)
    }

    fn levels_of(&self, y: &Scale) -> Vec<(f64, String)> {
        if self.levels.is_empty() { y.ticks(&self.y.unit, false) } else { self.levels.clone() }
    }

    /// The values that all lines have in common, if they are few enough to be marks.
    fn tried(&self, x: &Scale) -> Option<Vec<(f64, String)>> {
        let places = |line: &Line| line.points.iter().map(|point| point.0).collect::<Vec<f64>>();
        let first = places(self.lines.first()?);
        let few = (2..=12).contains(&first.len()) && self.lines.iter().all(|line| places(line) == first);
        let ticks: Vec<(f64, String)> =
            first.into_iter().map(|value| (value, if value == 0.0 { "0".into() } else { self.x.unit.short(value) })).collect();
        few.then(|| x.spaced(ticks))?
    }

    fn frame(&self, drawing: &mut Drawing, x: &Scale, y: &Scale, (left, bottom): (f64, f64)) {
        let right = drawing.width;
        for (value, label) in self.levels_of(y) {
            drawing.line("grid", (left, y.at(value)), (right, y.at(value)));
            drawing.text_within(left - 6.0, y.at(value) + 4.0, Anchor::End, Face::Soft, &label, left - 6.0);
        }
        for (value, label) in self.tried(x).unwrap_or_else(|| x.ticks(&self.x.unit, true)) {
            let at = x.at(value);
            drawing.line("tick", (at, bottom), (at, bottom + 4.0));
            drawing.text(x.label_at(value, &label), bottom + 17.0, Anchor::Middle, Face::Soft, &label);
        }
        drawing.line("axis", (left, bottom), (right, bottom));
        drawing.text(right, bottom + 34.0, Anchor::End, Face::Soft, &x.label(&self.x.name));
    }

    /// The band, between thin lines.
    fn band(&self, drawing: &mut Drawing, line: &Line, (x, y): (&Scale, &Scale), class: &str) {
        let edge = |end: fn(&(f64, f64)) -> f64| {
            let places = line.points.iter().zip(&line.band).map(|(point, band)| (x.at(point.0), y.at(end(band))));
            thin(places.collect())
        };
        let (lows, highs) = (edge(|band| band.0), edge(|band| band.1));
        let shape: Vec<(f64, f64)> = lows.iter().chain(highs.iter().rev()).copied().collect();
        drawing.path(&format!("band {class}"), &shape, "");
        drawing.path(&format!("edge {class}"), &lows, "");
        drawing.path(&format!("edge {class}"), &highs, "");
    }

    fn line(&self, drawing: &mut Drawing, line: &Line, (x, y): (&Scale, &Scale), class: &str) {
        let place = |(at, value): (f64, f64)| (x.at(at), y.at(value));
        drawing.path(&format!("line {class}"), &thin(line.points.iter().copied().map(place).collect()), &line.name);
        if line.points.len() > 40 {
            return;
        }
        for (index, point) in line.points.iter().enumerate() {
            let mut says = format!("{}, {}: {}", line.name, self.x.unit.text(point.0), self.y.unit.text(point.1));
            if let Some((low, high)) = line.band.get(index).filter(|(low, high)| low < high) {
                says += &format!(" ({} to {})", self.y.unit.text(*low), self.y.unit.text(*high));
            }
            drawing.circle(&format!("dot {class}"), place(*point), 2.8, &says);
        }
    }
}

/// Writes the labels of the marks in rows, each beside its own line, and gives back where the plot begins and where each line does.
pub(crate) fn flags(drawing: &mut Drawing, marks: &[Mark], x: &Scale, top: f64) -> (f64, Vec<f64>) {
    const ROW: f64 = 17.0;
    let mut rows = 0;
    let mut tops = vec![top; marks.len()];
    let mut order: Vec<usize> = (0..marks.len()).collect();
    order.sort_by(|a, b| marks[*a].at.total_cmp(&marks[*b].at));
    for index in order {
        let mark = &marks[index];
        let (at, wide) = (x.at(mark.at), width(&mark.label, Face::Plain));
        let (place, anchor) = match () {
            () if at + 5.0 + wide <= drawing.width => (at + 5.0, Anchor::Start),
            () if at - 5.0 - wide >= 0.0 => (at - 5.0, Anchor::End),
            () => (0.0, Anchor::Start),
        };
        let row = (0..=marks.len()).find(|row| {
            let y = top + ROW * *row as f64 + 12.0;
            drawing.text_if_free(place, y, anchor, Face::Plain, &mark.label)
        });
        let row = row.unwrap_or_else(|| {
            drawing.text(place, top + ROW * rows as f64 + 12.0, anchor, Face::Plain, &mark.label);
            rows
        });
        rows = rows.max(row + 1);
        tops[index] = top + ROW * row as f64 + 2.0;
    }
    (top + ROW * rows as f64, tops)
}

/// Of the points that share a column of two pixels, the lowest and the highest.
pub(crate) fn thin(points: Vec<(f64, f64)>) -> Vec<(f64, f64)> {
    let mut kept: Vec<(f64, f64)> = Vec::new();
    for column in points.chunk_by(|a, b| (a.0 / 2.0).floor() == (b.0 / 2.0).floor()) {
        let lowest = (0..column.len()).min_by(|a, b| column[*a].1.total_cmp(&column[*b].1)).unwrap_or(0);
        let highest = (0..column.len()).max_by(|a, b| column[*a].1.total_cmp(&column[*b].1)).unwrap_or(0);
        let chosen = [lowest.min(highest), lowest.max(highest)];
        kept.extend(if column.len() > 2 { chosen.map(|index| column[index]).to_vec() } else { column.to_vec() });
    }
    kept
}

/// A shape between a line and the bottom of its plot.
pub(crate) fn filled(points: &[(f64, f64)], bottom: f64) -> Vec<(f64, f64)> {
    let (Some(first), Some(last)) = (points.first(), points.last()) else { return Vec::new() };
    [(first.0, bottom)].into_iter().chain(points.iter().copied()).chain([(last.0, bottom)]).collect()
}
