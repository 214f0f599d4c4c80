//! A chart of the crossovers at which another strategy becomes the best.

use std::cmp::Ordering;

use crate::chart::{LineChart, Marker, sorted_lines};
use crate::scale::is_drawable;
use crate::text::inline_name;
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

/// A [`Crossovers`] chart that reports only its explicit `crossings`, for data in which others may be noise.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConfirmedCrossovers(pub Crossovers);

/// A point at which another line is better than the recommended one.
struct Lead {
    name: String,
    at: f64,
    own: f64,
    recommended: f64,
}

impl Picture for ConfirmedCrossovers {
    fn question(&self) -> String {
        self.0.question()
    }

    fn answer(&self) -> String {
        let (Crossovers { lines, measure: metric, crossings: crossovers, .. }, axis) = (&self.0, self.0.axis_name());
        let [first, _, ..] = &sorted_lines(lines)[..] else { return self.0.answer() };
        let (recommended, metric) = (inline_name(&first.name), inline_name(&metric.name));
        let crossover = |crossing: &Crossing| {
            let side = if self.0.today.is_some_and(|current_value| crossing.at < current_value) { "below" } else { "above" };
            format!(
                "With the {axis} {side} {}, {} has a better {metric} than {recommended}.",
                self.0.axis.unit.text(crossing.at),
                inline_name(&crossing.winner)
            )
        };
        if crossovers.is_empty() {
            let (value, measured) = (|at: f64| self.0.axis.unit.text(at), |y: f64| self.0.measure.unit.text(y));
            return match self.0.largest_lead() {
                None => format!("No crossover: at every {axis} drawn, no other has a better {metric} than {recommended}."),
                Some(Lead { name, at, own, recommended: behind }) => format!(
                    "No crossover was confirmed. At most, {} leads with {} against {}, with the {axis} at {}.",
                    inline_name(&name),
                    measured(own),
                    measured(behind),
                    value(at)
                ),
            };
        }
        crossovers.iter().map(crossover).collect::<Vec<_>>().join(" ")
    }

    fn names(&self) -> Vec<String> {
        self.0.names()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let confirmed_crossovers: Vec<Crossing> = self.0.crossings.iter().filter(|crossing| is_drawable(crossing.at)).cloned().collect();
        self.0.draw_with_markers(
            &confirmed_crossovers,
            |crossing| format!("crossover at {}", self.0.axis.unit.text(crossing.at)),
            width,
            palette,
            self,
        )
    }
}

impl Picture for Crossovers {
    fn question(&self) -> String {
        "When would the answer change?".into()
    }

    fn answer(&self) -> String {
        let lines = sorted_lines(&self.lines);
        let Some(first) = lines.first() else { return "No strategies were compared.".into() };
        let (axis, value) = (self.axis_name(), |at: f64| self.axis.unit.text(at));
        let crossovers = self.crossings(&lines);
        let current_value = self.today.filter(|current_value| is_drawable(*current_value));
        let next_index = crossovers
            .iter()
            .position(|crossing| current_value.is_none_or(|current_value| crossing.at > current_value))
            .unwrap_or(crossovers.len());
        let current_winner =
            if next_index == 0 { self.initial_winner(&lines, &crossovers) } else { crossovers[next_index - 1].winner.clone() };
        // A winner holds only as far as the crossover beyond it.
        let range = |side: &str, near: &Crossing, far: Option<&Crossing>| match far {
            Some(far) => format!("between {} and {}", value(near.at.min(far.at)), value(near.at.max(far.at))),
            None => format!("{side} {}", value(near.at)),
        };
        let mut sentences = Vec::new();
        if let Some(crossing) = crossovers.get(next_index) {
            sentences.push(format!(
                "With the {axis} {}, {} is better than {}.",
                range("above", crossing, crossovers.get(next_index + 1)),
                inline_name(&crossing.winner),
                inline_name(&current_winner)
            ));
        }
        if let Some(crossing) = next_index.checked_sub(1).map(|last| &crossovers[last]) {
            let previous_winner =
                if next_index == 1 { self.initial_winner(&lines, &crossovers) } else { crossovers[next_index - 2].winner.clone() };
            sentences.push(format!(
                "With the {axis} {}, {} is better than {}.",
                range("below", crossing, next_index.checked_sub(2).map(|index| &crossovers[index])),
                inline_name(&previous_winner),
                inline_name(&current_winner)
            ));
        }
        if crossovers.is_empty() {
            let winning_line = lines.iter().find(|line| line.name == current_winner).unwrap_or(first);
            let (low, high) = x_range(std::slice::from_ref(winning_line));
            if lines.len() == 1 {
                return format!("Only {} was evaluated.", inline_name(&first.name));
            }
            sentences.push(format!(
                "It would not: {} is best with the {axis} anywhere from {} to {}.",
                inline_name(&current_winner),
                value(low),
                value(high)
            ));
        }
        if let Some(current_value) = current_value {
            sentences.push(format!("The current value is {}.", value(current_value)));
        }
        sentences.join(" ")
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let label = |crossing: &Crossing| format!("{} from {}", crossing.winner, self.axis.unit.text(crossing.at));
        self.draw_with_markers(&self.crossings(&sorted_lines(&self.lines)), label, width, palette, self)
    }
}

impl Crossovers {
    fn draw_with_markers(
        &self,
        crossings: &[Crossing],
        label: impl Fn(&Crossing) -> String,
        width: u32,
        palette: &Palette,
        picture: &dyn Picture,
    ) -> String {
        // Nearly equal lines cross many times, so limit the number of markers.
        let crossings = crossings.iter().take(4).map(|crossing| Marker::computed(crossing.at, label(crossing)));
        let current_value = self
            .today
            .filter(|current_value| is_drawable(*current_value))
            .map(|current_value| Marker::configured(current_value, format!("today {}", self.axis.unit.text(current_value))));
        let (lines, markers) = (sorted_lines(&self.lines), current_value.into_iter().chain(crossings).collect());
        LineChart {
            x: &self.axis,
            y: &self.measure,
            lines: &lines,
            legend_values: Vec::new(),
            markers,
            y_ticks: Vec::new(),
            x_scale_kind: None,
        }
        .draw(width, palette, picture)
    }

    /// Returns the point at which another line is furthest ahead of the recommended one.
    fn largest_lead(&self) -> Option<Lead> {
        let (lines, unit) = (sorted_lines(&self.lines), &self.measure.unit);
        let (first, others) = lines.split_first()?;
        let better = if unit.is_higher_better() { Ordering::Greater } else { Ordering::Less };
        let points = others.iter().flat_map(|line| line.points.iter().map(move |point| (line, *point)));
        let leads = points.filter_map(|(line, (at, own))| {
            let recommended = value_at(first, at)?;
            (unit.compare_shown(own, recommended) == better).then(|| Lead { name: line.name.clone(), at, own, recommended })
        });
        leads.max_by(|a, b| (a.own - a.recommended).abs().total_cmp(&(b.own - b.recommended).abs()))
    }

    fn axis_name(&self) -> String {
        if self.axis.name.is_empty() { "value".into() } else { inline_name(&self.axis.name) }
    }

    /// Returns the drawable explicit crossovers or, if there are none, those computed from the lines.
    fn crossings(&self, lines: &[Line]) -> Vec<Crossing> {
        let mut explicit_crossovers: Vec<Crossing> = self.crossings.iter().filter(|crossing| is_drawable(crossing.at)).cloned().collect();
        explicit_crossovers.sort_by(|a, b| a.at.total_cmp(&b.at));
        if explicit_crossovers.is_empty() { envelope_crossings(lines, self.measure.unit.is_higher_better()) } else { explicit_crossovers }
    }

    /// Returns the name of the best line before the first crossover.
    fn initial_winner(&self, lines: &[Line], crossovers: &[Crossing]) -> String {
        let (low, _) = x_range(lines);
        let best = best_at(lines, low, self.measure.unit.is_higher_better()).map(|index| lines[index].name.clone()).unwrap_or_default();
        match crossovers.first() {
            // The crossover was determined by a metric other than the plotted one.
            Some(crossing) if crossing.winner == best => {
                lines.iter().map(|line| line.name.clone()).find(|name| *name != best).unwrap_or(best)
            }
            _ => best,
        }
    }
}

/// Returns the minimum and maximum x of all points.
fn x_range(lines: &[Line]) -> (f64, f64) {
    let xs = lines.iter().flat_map(|line| &line.points).map(|point| point.0);
    xs.fold((f64::MAX, f64::MIN), |(low, high), at| (low.min(at), high.max(at)))
}

/// Returns the line's value at `at`, interpolating linearly between points.
fn value_at(line: &Line, at: f64) -> Option<f64> {
    let next_index = line.points.partition_point(|point| point.0 < at);
    let (x, y) = *line.points.get(next_index)?;
    if x == at {
        return Some(y);
    }
    let (previous_x, previous_y) = *line.points.get(next_index.checked_sub(1)?)?;
    Some(previous_y + (y - previous_y) * (at - previous_x) / (x - previous_x))
}

fn best_at(lines: &[Line], at: f64, higher_is_better: bool) -> Option<usize> {
    let sign = if higher_is_better { -1.0 } else { 1.0 };
    let values = lines.iter().enumerate().filter_map(|(index, line)| Some((index, value_at(line, at)? * sign)));
    values.min_by(|a, b| a.1.total_cmp(&b.1)).map(|(index, _)| index)
}

/// Finds where the best line changes. All lines are straight between adjacent x values, so it is enough to compare the best line at each
/// end.
fn envelope_crossings(lines: &[Line], higher_is_better: bool) -> Vec<Crossing> {
    let mut xs: Vec<f64> = lines.iter().flat_map(|line| &line.points).map(|point| point.0).collect();
    xs.sort_by(f64::total_cmp);
    xs.dedup();
    let mut crossovers: Vec<Crossing> = Vec::new();
    let Some(mut best) = xs.first().and_then(|first| best_at(lines, *first, higher_is_better)) else { return crossovers };
    for pair in xs.windows(2) {
        let Some(next_index) = best_at(lines, pair[1], higher_is_better).filter(|next_index| *next_index != best) else { continue };
        let gap = |at: f64| Some(value_at(&lines[best], at)? - value_at(&lines[next_index], at)?);
        let after = gap(pair[1]).unwrap_or(0.0);
        // A line that begins here is not known to be better any earlier.
        let before = gap(pair[0]).unwrap_or(after);
        if after == 0.0 {
            continue;
        }
        let fraction = if before == after { 1.0 } else { (before / (before - after)).clamp(0.0, 1.0) };
        crossovers.push(Crossing { at: pair[0] + (pair[1] - pair[0]) * fraction, winner: lines[next_index].name.clone() });
        best = next_index;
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

    #[test]
    fn crossover_is_where_the_best_line_changes() {
        let before_crossover = Crossovers { today: Some(0.01), ..sample_crossovers() };
        let answer = "With the share of writes on one key above 10 %, multipaxos is better than epaxos. The current value is 1 %.";
        assert_eq!(before_crossover.answer(), answer);
        let past_crossover = Crossovers { today: Some(0.15), ..sample_crossovers() };
        let answer = "With the share of writes on one key below 10 %, epaxos is better than multipaxos. The current value is 15 %.";
        assert_eq!(past_crossover.answer(), answer);
    }

    #[test]
    fn unconfirmed_lead_is_stated() {
        let mut picture = ConfirmedCrossovers(sample_crossovers());
        assert!(picture.answer().contains("multipaxos leads with 150 ms against 200 ms"), "{}", picture.answer());
        picture.0.lines[1].points = vec![(0.0, 300.0), (0.2, 199.9)];
        assert!(picture.answer().ends_with("no other has a better latency of a write than epaxos."), "{}", picture.answer());
    }

    #[test]
    fn explicit_crossovers_override_computed_ones() {
        let with_explicit_crossover =
            Crossovers { crossings: vec![Crossing { at: 0.02, winner: "multipaxos".into() }], ..sample_crossovers() };
        assert!(with_explicit_crossover.answer().contains("above 2 %"), "{}", with_explicit_crossover.answer());
    }

    #[test]
    fn non_crossing_lines_have_no_crossover() {
        let mut non_crossing = sample_crossovers();
        non_crossing.lines[1].points = vec![(0.0, 300.0), (0.2, 300.0)];
        assert_eq!(non_crossing.answer(), "It would not: epaxos is best with the share of writes on one key anywhere from 0 % to 20 %.");
    }

    #[test]
    fn single_or_identical_lines_have_no_crossover() {
        let mut picture = sample_crossovers();
        picture.lines[1].points = picture.lines[0].points.clone();
        assert_eq!(picture.answer(), "It would not: epaxos is best with the share of writes on one key anywhere from 0 % to 20 %.");
        picture.lines.truncate(1);
        assert_eq!(picture.answer(), "Only epaxos was evaluated.");
    }
}
