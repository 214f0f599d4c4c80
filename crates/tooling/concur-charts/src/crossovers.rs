//! A chart of the crossovers at which another strategy becomes the best.

use crate::chart::{LineChart, Marker, sorted_lines, value_at};
use crate::scale::is_drawable;
use crate::text::{inline_name, join_with_and};
use crate::{Axis, Line, Palette, Picture};

/// A line chart that shows where the best strategy changes as one parameter varies.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Crossovers {
    /// The parameter that varies, such as the conflict rate.
    pub axis: Axis,
    /// The compared metric, such as write latency. Higher is better for rates, and lower for everything else.
    pub measure: Axis,
    /// One line per strategy.
    pub lines: Vec<Line>,
    /// The crossovers, from left to right. If empty, they are computed from the lines.
    pub crossings: Vec<Crossing>,
    /// The parameter's value in the user's current workload.
    pub today: Option<f64>,
}

/// A crossover: a point above which another strategy is best.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Crossing {
    /// The position on the x axis.
    pub at: f64,
    /// The name of the line that is best above this position.
    pub winner: String,
}

/// Nearly equal lines cross many times, so only this many crossovers are marked.
const MARKERS_MAX: usize = 4;

impl Picture for Crossovers {
    fn question(&self) -> String {
        format!("How does the {} change with the {}?", self.measure.name_or("result"), self.axis.name_or("value"))
    }

    fn answer(&self) -> String {
        let lines = sorted_lines(&self.lines);
        let Some(first) = lines.first() else { return "No strategies were compared.".into() };
        let describe = |&(at, value): &(f64, f64)| format!("{} at {}", self.measure.unit.text(value), self.axis.unit.text(at));
        let ends = first.points.first().into_iter().chain(first.points[1..].last());
        let values = join_with_and(&Vec::from_iter(ends.map(describe)));
        format!("With {}, the {} is {values}.", inline_name(&first.name), self.measure.name_or("result"))
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let lines = sorted_lines(&self.lines);
        let value = |at: f64| self.axis.unit.text(at);
        let today = self.today.filter(|today| is_drawable(*today));
        let mut markers = Vec::from_iter(today.map(|today| Marker::configured(today, format!("today {}", value(today)))));
        for Crossing { at, winner } in self.marked_crossings().into_iter().take(MARKERS_MAX) {
            markers.push(Marker::computed(at, format!("{winner} is {} from {}", self.measure.unit.best_adjective(), value(at))));
        }

        LineChart {
            x: &self.axis,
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

impl Crossovers {
    /// Returns the drawable explicit crossovers or, if there are none, those computed from the lines.
    fn marked_crossings(&self) -> Vec<Crossing> {
        let mut explicit: Vec<Crossing> = self.crossings.iter().filter(|crossing| is_drawable(crossing.at)).cloned().collect();
        explicit.sort_by(|a, b| a.at.total_cmp(&b.at));
        if explicit.is_empty() { envelope_crossings(&sorted_lines(&self.lines), self.measure.unit.is_higher_better()) } else { explicit }
    }
}

fn best_at(lines: &[Line], at: f64, higher_is_better: bool) -> Option<usize> {
    let sign = if higher_is_better { -1.0 } else { 1.0 };
    let values = lines.iter().enumerate().filter_map(|(index, line)| Some((index, value_at(line, at)? * sign)));
    values.min_by(|a, b| a.1.total_cmp(&b.1)).map(|(index, _)| index)
}

/// Finds where the best line changes. All lines are straight between adjacent x values.
fn envelope_crossings(lines: &[Line], higher_is_better: bool) -> Vec<Crossing> {
    let mut xs: Vec<f64> = lines.iter().flat_map(|line| &line.points).map(|point| point.0).collect();
    xs.sort_by(f64::total_cmp);
    xs.dedup();

    let sign = if higher_is_better { -1.0 } else { 1.0 };
    let mut crossovers = Vec::new();
    let Some(mut best) = xs.first().and_then(|first| best_at(lines, *first, higher_is_better)) else { return crossovers };
    for pair in xs.windows(2) {
        // The line that first overtakes the best one takes its place, and may be overtaken in turn.
        loop {
            let overtaking_fraction = |other: usize| {
                let lead = |at: f64| Some(sign * (value_at(&lines[best], at)? - value_at(&lines[other], at)?));
                let after = lead(pair[1]).filter(|after| *after > 0.0)?;
                // A line that begins here is not known to be better any earlier.
                let fraction = lead(pair[0]).map_or(1.0, |before| if before < 0.0 { before / (before - after) } else { 0.0 });
                Some((fraction, other))
            };
            let Some((fraction, other)) = (0..lines.len()).filter_map(overtaking_fraction).min_by(|a, b| a.0.total_cmp(&b.0)) else {
                break;
            };
            crossovers.push(Crossing { at: pair[0] + (pair[1] - pair[0]) * fraction, winner: lines[other].name.clone() });
            best = other;
        }
    }
    crossovers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unit;

    fn sample_crossovers() -> Crossovers {
        Crossovers {
            axis: Axis::new("share of writes on one key", Unit::Share),
            measure: Axis::new("latency of a write", Unit::Milliseconds),
            lines: vec![Line::new("epaxos", [(0.0, 100.0), (0.2, 200.0)]), Line::new("multipaxos", [(0.0, 150.0), (0.2, 150.0)])],
            ..Crossovers::default()
        }
    }

    fn crossing(at: f64, winner: &str) -> Crossing {
        Crossing { at, winner: winner.into() }
    }

    #[test]
    fn crossover_is_where_the_best_line_changes() {
        let mut picture = sample_crossovers();
        assert_eq!(picture.marked_crossings(), [crossing(0.1, "multipaxos")]);
        assert!(crate::svg(&picture).contains(">multipaxos is lowest from 10 %<"));

        // This line is lowest only between two points.
        picture.lines.push(Line::new("mencius", [(0.0, 112.5), (0.2, 162.5)]));
        let winners =
            Vec::from_iter(picture.marked_crossings().into_iter().map(|crossing| (Unit::Share.text(crossing.at), crossing.winner)));
        assert_eq!(winners, [("5 %".into(), "mencius".into()), ("15 %".into(), "multipaxos".into())]);
    }

    #[test]
    fn explicit_crossovers_override_computed_ones() {
        let picture = Crossovers { crossings: vec![crossing(0.02, "multipaxos")], ..sample_crossovers() };
        assert_eq!(picture.marked_crossings(), picture.crossings);
    }

    #[test]
    fn distant_or_identical_lines_have_no_crossover() {
        let mut picture = sample_crossovers();
        for points in [vec![(0.0, 300.0), (0.2, 300.0)], picture.lines[0].points.clone()] {
            picture.lines[1].points = points;
            assert_eq!(picture.marked_crossings(), []);
        }
    }
}
