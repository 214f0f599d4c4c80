//! Operations a second over time, through one or more faults.

use crate::chart::{Mark, ascending, filled, flags, thin};
use crate::draw::{Anchor, Area, Drawing, nothing};
use crate::scale::{OVERHANG, Scale, Spread, real};
use crate::text::{self, Face, list, name};
use crate::{Line, Palette, Picture, Unit};

/// What do clients notice when something fails?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Fault {
    /// For each strategy the operations a second, by the time in seconds.
    pub lines: Vec<Line>,
    /// The faults, which are shaded.
    pub spans: Vec<Span>,
}

/// Something that is broken for a while.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Span {
    /// What, such as "virginia is lost".
    pub name: String,
    /// When it begins, in seconds.
    pub from_s: f64,
    /// When it ends, in seconds; infinite if it stays.
    pub to_s: f64,
}

/// So many strategies are drawn.
const SHOWN_MAX: usize = 8;

impl Picture for Fault {
    fn question(&self) -> String {
        "What do clients notice when something fails?".into()
    }

    fn answer(&self) -> String {
        let lines = ascending(&self.lines);
        if lines.is_empty() {
            return "No operations were counted.".into();
        }
        let spans = self.spans();
        if spans.is_empty() {
            return "Nothing failed in this run.".into();
        }
        let sentences = spans.iter().take(3).map(|span| {
            let effects: Vec<String> = lines.iter().map(|line| format!("{} {}", name(&line.name), self.effect(line, span).0)).collect();
            format!("When {}, {}.", if span.name.is_empty() { "it fails".into() } else { name(&span.name) }, list(&effects))
        });
        sentences.collect::<Vec<_>>().join(" ")
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let mut lines = ascending(&self.lines);
        lines.truncate(SHOWN_MAX);
        if lines.is_empty() {
            return nothing(width, self);
        }
        const PLOT: f64 = 58.0;
        const STRIP: f64 = PLOT + 40.0;
        let mut drawing = Drawing::new(width);
        let rates = lines.iter().flat_map(|line| &line.points).map(|point| point.1);
        let most = Scale::new(Spread::Even, rates.chain([0.0]), (PLOT, 0.0));
        let level = most.ticks(&Unit::PerSecond, false).pop().unwrap_or_default();
        let left = text::width(&level.1, Face::Soft) + 8.0;
        let times = lines.iter().flat_map(lasting).flat_map(|(from, to)| [from * 1e3, to * 1e3]);
        let x = Scale::new(Spread::Even, times, (left, drawing.width - OVERHANG));

        let spans = self.spans();
        let marks: Vec<Mark> = spans.iter().map(|span| Mark::found(span.from_s * 1e3, span.name.clone())).collect();
        let (top, tops) = flags(&mut drawing, &marks, &x, 0.0);
        let bottom = top + STRIP * lines.len() as f64;
        for (span, from) in spans.iter().zip(tops) {
            let (begins, ends) = (x.at(span.from_s * 1e3), x.at(if span.to_s.is_nan() { f64::INFINITY } else { span.to_s * 1e3 }));
            drawing.line("found", (begins, from), (begins, top + 4.0));
            for floor in (1..=lines.len()).map(|count| top + STRIP * count as f64) {
                drawing.rect("shade", Area(begins, floor - PLOT, ends.max(begins + 2.0), floor), &span.name);
                drawing.line("found", (begins, floor - PLOT), (begins, floor));
            }
        }
        for (index, line) in lines.iter().enumerate() {
            let floor = top + STRIP * (index + 1) as f64;
            let effect = spans.first().map(|span| self.effect(line, span).0).unwrap_or_default();
            let class = palette.class(&line.name);
            drawing.legend(floor - STRIP + 9.0, &[(class.clone(), line.name.clone(), effect)]);
            let high = floor - PLOT + most.at(level.0);
            drawing.line("grid", (left, high), (drawing.width, high));
            drawing.text(left - 6.0, high + 4.0, Anchor::End, Face::Soft, &level.1);
            let steps = line.points.iter().zip(lasting(line)).flat_map(|((_, rate), (from, to))| [(from, *rate), (to, *rate)]);
            let points = thin(steps.map(|(at, rate)| (x.at(at * 1e3), floor - PLOT + most.at(rate))).collect());
            drawing.path(&format!("band {class}"), &filled(&points, floor), "");
            drawing.path(&format!("line thin {class}"), &points, &line.name);
            drawing.line("axis", (left, floor), (drawing.width, floor));
        }
        for (at, label) in x.ticks(&Unit::Milliseconds, true) {
            drawing.text(x.label_at(at, &label), bottom + 17.0, Anchor::Middle, Face::Soft, &label);
        }
        drawing.end(bottom + 24.0, self)
    }
}

impl Fault {
    /// The faults that have a beginning, in order.
    fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = self.spans.iter().filter(|span| real(span.from_s)).cloned().collect();
        spans.sort_by(|a, b| a.from_s.total_cmp(&b.from_s));
        spans
    }

    /// For how long a line is below a tenth of its earlier rate after the first fault, in seconds: the pause that the picture states.
    pub fn pause_s(&self, line: &Line) -> f64 {
        let (lines, spans) = (ascending(std::slice::from_ref(line)), self.spans());
        lines.first().zip(spans.first()).map_or(0.0, |(line, span)| self.effect(line, span).1)
    }

    /// What becomes of the operations from the beginning of the fault to the next one's: "stops for 1.2 s", and that time in seconds.
    fn effect(&self, line: &Line, span: &Span) -> (String, f64) {
        let next = self.spans().iter().map(|other| other.from_s).find(|from| *from > span.from_s).unwrap_or(f64::INFINITY);
        let before = line.points.iter().filter(|point| point.0 < span.from_s).map(|point| point.1);
        let before = median(before.collect());
        let during: Vec<usize> = (0..line.points.len()).filter(|index| (span.from_s..next).contains(&line.points[*index].0)).collect();
        let (Some(before), false) = (before.filter(|before| *before > 0.0), during.is_empty()) else {
            return ("was not measured".into(), 0.0);
        };
        let rate = |index: &usize| line.points[*index].1 / before;
        let lasts = lasting(line);
        let still: Vec<usize> = during.iter().copied().filter(|index| rate(index) < 0.1).collect();
        let time: f64 = still.iter().map(|index| lasts[*index].1 - lasts[*index].0).sum();
        let ends = if span.to_s > span.from_s { span.to_s } else { f64::INFINITY };
        let left = median(during.iter().filter(|index| line.points[**index].0 < ends).map(rate).collect()).unwrap_or(1.0);
        let stops = if still.iter().all(|index| rate(index) < 0.02) { "stops" } else { "nearly stops" };
        let effect = match () {
            () if still.len() == during.len() => stops.into(),
            () if left < 0.02 && time >= 0.9 * (ends - span.from_s) => "stops for as long as that lasts".into(),
            () if !still.is_empty() => format!("{stops} for {}", Unit::Milliseconds.text(time * 1e3)),
            () if left < 0.95 => format!("goes on at {} of its rate", Unit::Share.text(left)),
            () => "goes on".into(),
        };
        (effect, time)
    }
}

/// From when to when each count holds: half way to its neighbours.
fn lasting(line: &Line) -> Vec<(f64, f64)> {
    let at = |index: usize| line.points[index].0;
    let last = line.points.len() - 1;
    let middle = |index: usize| (at(index) + at(index + 1)) / 2.0;
    let span = |index: usize| match (index > 0, index < last) {
        (true, true) => (middle(index - 1), middle(index)),
        (true, false) => (middle(index - 1), 2.0 * at(index) - middle(index - 1)),
        // Time begins at 0.
        (false, true) if at(0) >= 0.0 => ((2.0 * at(0) - middle(0)).max(0.0), middle(0)),
        (false, true) => (2.0 * at(0) - middle(0), middle(0)),
        (false, false) => (at(0), at(0)),
    };
    (0..=last).map(span).collect()
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_says_how_long_answers_stop() {
        let rate = |name: &str, gap: std::ops::Range<i32>, after: f64| {
            let rate = |at: i32| if gap.contains(&at) { 0.0 } else { if at < 50 { 100.0 } else { after } };
            Line::new(name, (0..100).map(|at| (f64::from(at) / 10.0, rate(at))))
        };
        let lines = vec![rate("epaxos", 0..0, 80.0), rate("raft", 50..62, 100.0), rate("paxos", 50..100, 0.0)];
        let spans = vec![Span { name: "virginia is lost".into(), from_s: 5.0, to_s: f64::INFINITY }];
        let answer = "When virginia is lost, epaxos goes on at 80 % of its rate, raft stops for 1.2 s and paxos stops.";
        assert_eq!(Fault { lines, spans }.answer(), answer);
    }

    #[test]
    fn only_what_happens_during_the_fault_is_its_effect() {
        // A second each: the rate falls to a half, and comes back with the end of the fault.
        let rate = |at: i32| if (4..8).contains(&at) { 50.0 } else { 100.0 };
        let lines = vec![Line::new("epaxos", (0..20).map(|at| (f64::from(at) + 0.5, rate(at))))];
        let answer = |spans: &[Span]| Fault { lines: lines.clone(), spans: spans.to_vec() }.answer();
        let span = |from_s, to_s| Span { name: "tokyo is lost".into(), from_s, to_s };
        assert_eq!(answer(&[span(4.0, 8.0)]), "When tokyo is lost, epaxos goes on at 50 % of its rate.");
        assert_eq!(answer(&[span(10.0, 12.0)]), "When tokyo is lost, epaxos goes on.");
        assert_eq!(answer(&[span(30.0, 32.0)]), "When tokyo is lost, epaxos was not measured.");
        assert_eq!(answer(&[]), "Nothing failed in this run.");
    }
}
