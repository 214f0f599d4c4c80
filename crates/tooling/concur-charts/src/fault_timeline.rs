//! A timeline of throughput during one or more faults.

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder};
use crate::chart::{Marker, area_polygon, downsample, draw_marker_labels, sorted_lines};
use crate::scale::{LABEL_OVERHANG, Scale, ScaleKind, is_drawable};
use crate::text::{self, TextStyle, inline_name};
use crate::{Line, Palette, Picture, Unit};

/// A timeline that shows how faults affect the throughput of each strategy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FaultTimeline {
    /// For each strategy, operations per second over time in seconds.
    pub lines: Vec<Line>,
    /// The faults, which are shaded.
    pub spans: Vec<Span>,
}

/// The time span of a fault.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Span {
    /// A description, such as "virginia is lost".
    pub name: String,
    /// The start time, in seconds.
    pub from_s: f64,
    /// The end time, in seconds; infinite for a permanent fault.
    pub to_s: f64,
}

/// The maximum number of strategies drawn.
const LINES_MAX: usize = 8;

impl Picture for FaultTimeline {
    fn question(&self) -> String {
        "What do clients notice when something fails?".into()
    }

    fn answer(&self) -> String {
        let (lines, spans) = (sorted_lines(&self.lines), self.spans());
        let Some(line) = lines.first() else { return "No operations were counted.".into() };
        let Some(span) = spans.first() else { return "Nothing failed in this run.".into() };
        let fault = if span.name.is_empty() { "the fault occurs".into() } else { inline_name(&span.name) };
        format!("When {fault}, {} {}.", inline_name(&line.name), self.describe_effect(line, span).0)
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let mut lines = sorted_lines(&self.lines);
        lines.truncate(LINES_MAX);
        if lines.is_empty() {
            return draw_placeholder(width, self);
        }
        const PLOT_HEIGHT: f64 = 58.0;
        const STRIP_HEIGHT: f64 = PLOT_HEIGHT + 40.0;
        let mut canvas = Canvas::new(width);
        let rates = lines.iter().flat_map(|line| &line.points).map(|point| point.1);
        let y = Scale::new(ScaleKind::Linear, rates.chain([0.0]), (PLOT_HEIGHT, 0.0));
        let top_tick = y.ticks(&Unit::PerSecond, false).pop().unwrap_or_default();
        let left = text::width(&top_tick.1, TextStyle::Muted) + 8.0;
        let times = lines.iter().flat_map(sample_intervals).flat_map(|(from, to)| [from * 1e3, to * 1e3]);
        let x = Scale::new(ScaleKind::Linear, times, (left, canvas.width - LABEL_OVERHANG));

        let spans = self.spans();
        let markers: Vec<Marker> = spans.iter().map(|span| Marker::computed(span.from_s * 1e3, span.name.clone())).collect();
        let (top, marker_tops) = draw_marker_labels(&mut canvas, &markers, &x, 0.0);
        let bottom = top + STRIP_HEIGHT * lines.len() as f64;
        for (span, from) in spans.iter().zip(marker_tops) {
            let (start_x, end_x) =
                (x.position(span.from_s * 1e3), x.position(if span.to_s.is_nan() { f64::INFINITY } else { span.to_s * 1e3 }));
            canvas.line("found", (start_x, from), (start_x, top + 4.0));
            for baseline in (1..=lines.len()).map(|count| top + STRIP_HEIGHT * count as f64) {
                canvas.rect("shade", Rect(start_x, baseline - PLOT_HEIGHT, end_x.max(start_x + 2.0), baseline), &span.name);
                canvas.line("found", (start_x, baseline - PLOT_HEIGHT), (start_x, baseline));
            }
        }
        for (index, line) in lines.iter().enumerate() {
            let baseline = top + STRIP_HEIGHT * (index + 1) as f64;
            let effect = spans.first().map(|span| self.describe_effect(line, span).0).unwrap_or_default();
            let class = palette.class(&line.name);
            canvas.legend(baseline - STRIP_HEIGHT + 9.0, &[(class.clone(), line.name.clone(), effect)]);
            let top_tick_y = baseline - PLOT_HEIGHT + y.position(top_tick.0);
            canvas.line("grid", (left, top_tick_y), (canvas.width, top_tick_y));
            canvas.text(left - 6.0, top_tick_y + 4.0, Anchor::End, TextStyle::Muted, &top_tick.1);
            canvas.text_if_free(left - 6.0, baseline, Anchor::End, TextStyle::Muted, "0");
            let steps = line.points.iter().zip(sample_intervals(line)).flat_map(|((_, rate), (from, to))| [(from, *rate), (to, *rate)]);
            let points = downsample(steps.map(|(at, rate)| (x.position(at * 1e3), baseline - PLOT_HEIGHT + y.position(rate))).collect());
            canvas.path(&format!("band {class}"), &area_polygon(&points, baseline), "");
            canvas.path(&format!("line thin {class}"), &points, &line.name);
            canvas.line("axis", (left, baseline), (canvas.width, baseline));
        }
        for (at, label) in x.ticks(&Unit::Milliseconds, true) {
            canvas.text(x.label_position(at, &label), bottom + 17.0, Anchor::Middle, TextStyle::Muted, &label);
        }
        canvas.finish(bottom + 24.0, self)
    }
}

impl FaultTimeline {
    /// Returns the faults with a finite start time, sorted by it.
    fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = self.spans.iter().filter(|span| is_drawable(span.from_s)).cloned().collect();
        spans.sort_by(|a, b| a.from_s.total_cmp(&b.from_s));
        spans
    }

    /// Returns the pause that the picture reports, in seconds: the longest time without any throughput that overlaps the first fault.
    pub fn pause_s(&self, line: &Line) -> f64 {
        let (lines, spans) = (sorted_lines(std::slice::from_ref(line)), self.spans());
        lines.first().zip(spans.first()).map_or(0.0, |(line, span)| self.describe_effect(line, span).1)
    }

    /// Describes the throughput during a fault, as in "stops for 1.2 s". Also returns the pause in seconds.
    fn describe_effect(&self, line: &Line, span: &Span) -> (String, f64) {
        let next_fault_s = self.spans().iter().map(|other| other.from_s).find(|from| *from > span.from_s).unwrap_or(f64::INFINITY);
        let end_s = if span.to_s > span.from_s { span.to_s.min(next_fault_s) } else { next_fault_s };
        let samples = Vec::from_iter(sample_intervals(line).into_iter().zip(line.points.iter().map(|point| point.1)));
        let overlap_s = |(from_s, to_s): (f64, f64)| (to_s.min(end_s) - from_s.max(span.from_s)).max(0.0);

        let baseline_rate = median(line.points.iter().filter(|point| point.0 < span.from_s).map(|point| point.1).collect());
        let measured_s: f64 = samples.iter().map(|(interval, _)| overlap_s(*interval)).sum();
        let Some(baseline_rate) = baseline_rate.filter(|rate| *rate > 0.0 && measured_s > 0.0) else {
            return ("was not measured".into(), 0.0);
        };

        // The longest unbroken interval in which the rate is at most `rate_max`.
        let longest_stall = |rate_max: f64| {
            let runs = samples.chunk_by(|a, b| (a.1 <= rate_max) == (b.1 <= rate_max)).filter(|run| run[0].1 <= rate_max);
            let stalls = runs.map(|run| (run[0].0.0, run[run.len() - 1].0.1)).filter(|stall| overlap_s(*stall) > 0.0);
            stalls.max_by(|a, b| (a.1 - a.0).total_cmp(&(b.1 - b.0)))
        };
        let describe_stall = |verb: &str, (from_s, to_s): (f64, f64)| match () {
            () if to_s >= end_s && overlap_s((from_s, to_s)) >= 0.9 * measured_s => format!("{verb} for the duration of the fault"),
            () if to_s >= samples[samples.len() - 1].0.1 => verb.to_owned(),
            () => format!("{verb} for {}", Unit::Milliseconds.text((to_s - from_s) * 1e3)),
        };
        if let Some(stall) = longest_stall(0.1 * baseline_rate) {
            let near_stop = describe_stall("nearly stops", stall);
            let Some(pause) = longest_stall(0.0) else { return (near_stop, 0.0) };
            let (stop, pause_s) = (describe_stall("stops", pause), pause.1 - pause.0);
            // The samples at the edges of a pause are low too, so only a clearly longer stall is mentioned.
            let is_stall_longer = stall.1 - stall.0 > 1.5 * pause_s;
            return (if is_stall_longer { format!("{near_stop} (and {stop})") } else { stop }, pause_s);
        }

        let operation_count: f64 = samples.iter().map(|(interval, rate)| overlap_s(*interval) * rate).sum();
        match operation_count / measured_s / baseline_rate {
            share if share < 0.95 => (format!("continues at {} of its throughput", Unit::Share.text(share)), 0.0),
            _ => ("continues".into(), 0.0),
        }
    }
}

/// Returns the interval that each sample covers, which extends halfway to its neighbours.
fn sample_intervals(line: &Line) -> Vec<(f64, f64)> {
    let at = |index: usize| line.points[index].0;
    let last = line.points.len() - 1;
    let middle = |index: usize| (at(index) + at(index + 1)) / 2.0;
    let span = |index: usize| match (index > 0, index < last) {
        (true, true) => (middle(index - 1), middle(index)),
        (true, false) => (middle(index - 1), 2.0 * at(index) - middle(index - 1)),
        // Do not extend the first interval below time 0.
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
    fn legend_reports_the_outage_duration() {
        let rate = |name: &str, gap: std::ops::Range<i32>, after: f64| {
            let rate = |at: i32| if gap.contains(&at) { 0.0 } else { if at < 50 { 100.0 } else { after } };
            Line::new(name, (0..100).map(|at| ((f64::from(at) + 0.5) / 10.0, rate(at))))
        };
        let lines = vec![rate("epaxos", 0..0, 80.0), rate("raft", 50..62, 100.0), rate("paxos", 50..100, 0.0)];
        let spans = vec![Span { name: "virginia is lost".into(), from_s: 5.0, to_s: f64::INFINITY }];
        let picture = FaultTimeline { lines, spans };
        let effects = Vec::from_iter(picture.lines.iter().map(|line| picture.describe_effect(line, &picture.spans[0]).0));
        assert_eq!(effects, ["continues at 80 % of its throughput", "stops for 1.2 s", "stops"]);
    }

    #[test]
    fn short_pause_does_not_hide_a_longer_stall() {
        let rate = |at: i32| match at {
            50 => 0.0,
            51..150 => 1.0,
            _ => 100.0,
        };
        let lines = vec![Line::new("raft", (0..200).map(|at| ((f64::from(at) + 0.5) / 10.0, rate(at))))];
        let spans = vec![Span { name: "ohio is lost".into(), from_s: 5.0, to_s: f64::INFINITY }];
        assert_eq!(FaultTimeline { lines, spans }.answer(), "When ohio is lost, raft nearly stops for 10 s (and stops for 100 ms).");
    }

    #[test]
    fn effect_covers_only_the_fault_interval() {
        // One sample per second. Throughput halves during the fault and recovers afterwards.
        let rate = |at: i32| if (4..8).contains(&at) { 50.0 } else { 100.0 };
        let lines = vec![Line::new("epaxos", (0..20).map(|at| (f64::from(at) + 0.5, rate(at))))];
        let answer = |spans: &[Span]| FaultTimeline { lines: lines.clone(), spans: spans.to_vec() }.answer();
        let span = |from_s, to_s| Span { name: "tokyo is lost".into(), from_s, to_s };
        assert_eq!(answer(&[span(4.0, 8.0)]), "When tokyo is lost, epaxos continues at 50 % of its throughput.");
        assert_eq!(answer(&[span(10.0, 12.0)]), "When tokyo is lost, epaxos continues.");
        assert_eq!(answer(&[span(30.0, 32.0)]), "When tokyo is lost, epaxos was not measured.");
        assert_eq!(answer(&[]), "Nothing failed in this run.");
    }
}
