//! Where another strategy becomes the better one.

use crate::chart::{Chart, Mark, ascending};
use crate::scale::real;
use crate::text::name;
use crate::{Axis, Line, Palette, Picture};

/// When would the answer change?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Crossovers {
    /// What changes, such as the share of writes that meet on one key.
    pub axis: Axis,
    /// What is compared, such as the latency of a write. Rates are better when they are high, everything else when it is low.
    pub measure: Axis,
    /// The strategies.
    pub lines: Vec<Line>,
    /// Where the best one changes, from left to right. If empty, this is where the lines cross.
    pub flips: Vec<Crossing>,
    /// Where the user's workload is on the axis.
    pub today: Option<f64>,
}

/// From here on another one is best.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Crossing {
    /// Where on the axis.
    pub at: f64,
    /// The name of the line that is best from here on.
    pub winner: String,
}

/// [`Crossovers`] that reports its [`flips`](Crossovers::flips) alone, where other crossings of the lines may be noise.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConfirmedCrossovers(pub Crossovers);

impl Picture for ConfirmedCrossovers {
    fn question(&self) -> String {
        self.0.question()
    }

    fn answer(&self) -> String {
        let (Crossovers { lines, measure, flips, .. }, axis) = (&self.0, self.0.axis_name());
        let [first, _, ..] = &ascending(lines)[..] else { return self.0.answer() };
        let (own, measure) = (name(&first.name), name(&measure.name));
        let crossover = |flip: &Crossing| {
            let side = if self.0.today.is_some_and(|today| flip.at < today) { "below" } else { "above" };
            format!("With the {axis} {side} {}, {} has a better {measure} than {own}.", self.0.axis.unit.text(flip.at), name(&flip.winner))
        };
        if flips.is_empty() {
            return format!("No confirmed crossover: no other strategy overtakes {own} in {measure} as the {axis} changes.");
        }
        flips.iter().map(crossover).collect::<Vec<_>>().join(" ")
    }

    fn names(&self) -> Vec<String> {
        self.0.names()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let confirmed: Vec<Crossing> = self.0.flips.iter().filter(|flip| real(flip.at)).cloned().collect();
        self.0.draw_marked(&confirmed, |flip| format!("crossover at {}", self.0.axis.unit.text(flip.at)), width, palette, self)
    }
}

impl Picture for Crossovers {
    fn question(&self) -> String {
        "When would the answer change?".into()
    }

    fn answer(&self) -> String {
        let lines = ascending(&self.lines);
        let Some(first) = lines.first() else { return "No strategies were compared.".into() };
        let (axis, value) = (self.axis_name(), |at: f64| self.axis.unit.text(at));
        let flips = self.crossings(&lines);
        let today = self.today.filter(|today| real(*today));
        let next = flips.iter().position(|flip| today.is_none_or(|today| flip.at > today)).unwrap_or(flips.len());
        let current = if next == 0 { self.before(&lines, &flips) } else { flips[next - 1].winner.clone() };
        let mut parts = Vec::new();
        if let Some(flip) = flips.get(next) {
            parts.push(format!("With the {axis} above {}, {} is better than {}.", value(flip.at), name(&flip.winner), name(&current)));
        }
        if let Some(flip) = next.checked_sub(1).map(|last| &flips[last]) {
            let before = if next == 1 { self.before(&lines, &flips) } else { flips[next - 2].winner.clone() };
            parts.push(format!("With the {axis} below {}, {} is better than {}.", value(flip.at), name(&before), name(&current)));
        }
        if flips.is_empty() {
            let (low, high) = ends(&lines);
            if lines.len() == 1 {
                return format!("Only {} was tried.", name(&first.name));
            }
            parts.push(format!(
                "It would not: {} is best with the {axis} anywhere from {} to {}.",
                name(&current),
                value(low),
                value(high)
            ));
        }
        if let Some(today) = today {
            parts.push(format!("Today it is {}.", value(today)));
        }
        parts.join(" ")
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let label = |flip: &Crossing| format!("{} from {}", flip.winner, self.axis.unit.text(flip.at));
        self.draw_marked(&self.crossings(&ascending(&self.lines)), label, width, palette, self)
    }
}

impl Crossovers {
    fn draw_marked(
        &self,
        crossings: &[Crossing],
        label: impl Fn(&Crossing) -> String,
        width: u32,
        palette: &Palette,
        picture: &dyn Picture,
    ) -> String {
        // Lines that are level cross all the time.
        let crossings = crossings.iter().take(4).map(|flip| Mark::found(flip.at, label(flip)));
        let today =
            self.today.filter(|today| real(*today)).map(|today| Mark::given(today, format!("today {}", self.axis.unit.text(today))));
        let (lines, marks) = (ascending(&self.lines), today.into_iter().chain(crossings).collect());
        Chart { x: &self.axis, y: &self.measure, lines: &lines, values: Vec::new(), marks, levels: Vec::new(), spread: None }
            .draw(width, palette, picture)
    }

    fn axis_name(&self) -> String {
        if self.axis.name.is_empty() { "value".into() } else { name(&self.axis.name) }
    }

    /// The given ones that can be drawn, or where the best line changes.
    fn crossings(&self, lines: &[Line]) -> Vec<Crossing> {
        let mut given: Vec<Crossing> = self.flips.iter().filter(|flip| real(flip.at)).cloned().collect();
        given.sort_by(|a, b| a.at.total_cmp(&b.at));
        if given.is_empty() { envelope(lines, self.measure.unit.more_is_better()) } else { given }
    }

    /// Who is best before the first crossing.
    fn before(&self, lines: &[Line], flips: &[Crossing]) -> String {
        let (low, _) = ends(lines);
        let best = best_at(lines, low, self.measure.unit.more_is_better()).map(|index| lines[index].name.clone()).unwrap_or_default();
        match flips.first() {
            // What decided the flip is not what is drawn.
            Some(flip) if flip.winner == best => lines.iter().map(|line| line.name.clone()).find(|name| *name != best).unwrap_or(best),
            _ => best,
        }
    }
}

/// The least and the greatest place of any point.
fn ends(lines: &[Line]) -> (f64, f64) {
    let places = lines.iter().flat_map(|line| &line.points).map(|point| point.0);
    places.fold((f64::MAX, f64::MIN), |(low, high), at| (low.min(at), high.max(at)))
}

/// The line's value at a point or between two.
fn value_at(line: &Line, at: f64) -> Option<f64> {
    let next = line.points.partition_point(|point| point.0 < at);
    let (x, y) = *line.points.get(next)?;
    if x == at {
        return Some(y);
    }
    let (before, from) = *line.points.get(next.checked_sub(1)?)?;
    Some(from + (y - from) * (at - before) / (x - before))
}

fn best_at(lines: &[Line], at: f64, more: bool) -> Option<usize> {
    let sign = if more { -1.0 } else { 1.0 };
    let values = lines.iter().enumerate().filter_map(|(index, line)| Some((index, value_at(line, at)? * sign)));
    values.min_by(|a, b| a.1.total_cmp(&b.1)).map(|(index, _)| index)
}

/// Where the best line changes. Between two neighbouring points all lines are straight, so the best one at each end decides.
fn envelope(lines: &[Line], more: bool) -> Vec<Crossing> {
    let mut places: Vec<f64> = lines.iter().flat_map(|line| &line.points).map(|point| point.0).collect();
    places.sort_by(f64::total_cmp);
    places.dedup();
    let mut found: Vec<Crossing> = Vec::new();
    let Some(mut best) = places.first().and_then(|first| best_at(lines, *first, more)) else { return found };
    for pair in places.windows(2) {
        let Some(next) = best_at(lines, pair[1], more).filter(|next| *next != best) else { continue };
        let gap = |at: f64| Some(value_at(&lines[best], at)? - value_at(&lines[next], at)?);
        let (before, after) = (gap(pair[0]).unwrap_or(0.0), gap(pair[1]).unwrap_or(0.0));
        if after == 0.0 {
            continue;
        }
        let share = if before == after { 1.0 } else { (before / (before - after)).clamp(0.0, 1.0) };
        found.push(Crossing { at: pair[0] + (pair[1] - pair[0]) * share, winner: lines[next].name.clone() });
        best = next;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unit;

    fn flip() -> Crossovers {
        Crossovers {
            axis: Axis::new("share of writes on one key", Unit::Share),
            measure: Axis::new("latency of a write", Unit::Milliseconds),
            lines: vec![Line::new("epaxos", [(0.0, 100.0), (0.2, 200.0)]), Line::new("multipaxos", [(0.0, 150.0), (0.2, 150.0)])],
            ..Crossovers::default()
        }
    }

    #[test]
    fn lines_cross_where_the_best_one_changes() {
        let today = Crossovers { today: Some(0.01), ..flip() };
        let answer = "With the share of writes on one key above 10 %, multipaxos is better than epaxos. Today it is 1 %.";
        assert_eq!(today.answer(), answer);
        let later = Crossovers { today: Some(0.15), ..flip() };
        let answer = "With the share of writes on one key below 10 %, epaxos is better than multipaxos. Today it is 15 %.";
        assert_eq!(later.answer(), answer);
    }

    #[test]
    fn found_flips_count_more_than_lines() {
        let found = Crossovers { flips: vec![Crossing { at: 0.02, winner: "multipaxos".into() }], ..flip() };
        assert!(found.answer().contains("above 2 %"), "{}", found.answer());
    }

    #[test]
    fn lines_that_never_cross_change_nothing() {
        let mut apart = flip();
        apart.lines[1].points = vec![(0.0, 300.0), (0.2, 300.0)];
        assert_eq!(apart.answer(), "It would not: epaxos is best with the share of writes on one key anywhere from 0 % to 20 %.");
    }

    #[test]
    fn one_line_or_two_level_ones_never_flip() {
        let mut picture = flip();
        picture.lines[1].points = picture.lines[0].points.clone();
        assert_eq!(picture.answer(), "It would not: epaxos is best with the share of writes on one key anywhere from 0 % to 20 %.");
        picture.lines.truncate(1);
        assert_eq!(picture.answer(), "Only epaxos was tried.");
    }
}
