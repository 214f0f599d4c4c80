//! The validation curve of a setting.

use crate::chart::{Chart, Mark, ascending};
use crate::scale::real;
use crate::text::name;
use crate::{Axis, Line, Palette, Picture};

/// What does a setting change?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ValidationCurve {
    /// The setting, such as "batches in flight".
    pub knob: Axis,
    /// What it is judged by. Rates are better when they are high, everything else when it is low.
    pub measure: Axis,
    /// The strategies.
    pub lines: Vec<Line>,
    /// The value that is set.
    pub set: Option<f64>,
}

impl Picture for ValidationCurve {
    fn question(&self) -> String {
        format!("What does the {} change?", self.name())
    }

    fn answer(&self) -> String {
        let lines = ascending(&self.lines);
        let Some(first) = lines.first() else { return "No values were tried.".into() };
        let (value, measure) = (|at: f64| self.knob.unit.text(at), |it: f64| self.measure.unit.text(it));
        let what = if self.measure.name.trim().is_empty() { "result".into() } else { name(&self.measure.name) };
        let best = self.best(first);
        if first.points.len() == 1 {
            return format!("Only {} was tried: with {}, the {what} is {}.", value(best.0), name(&first.name), measure(best.1));
        }
        // The neighbours of the best value that are as good.
        let level = first.points.chunk_by(|a, b| self.close(a.1, best.1) == self.close(b.1, best.1)).find(|run| run.contains(&best));
        let level = level.unwrap_or_default();
        if level.len() == first.points.len() {
            return format!("With {}, hardly anything: the {what} is about {} for all values.", name(&first.name), measure(best.1));
        }
        let mut out = format!("With {}, the {what} is {} at {}: {}.", name(&first.name), self.most(), value(best.0), measure(best.1));
        if let Some(set) = self.set.and_then(|set| first.points.iter().find(|point| point.0 == set)).filter(|set| set.0 != best.0) {
            out += &format!(" At {}, as it is set, it is {}.", value(set.0), measure(set.1));
        }
        if let [low, .., high] = level {
            out += &format!(" From {} to {} it differs by less than 5 %.", value(low.0), value(high.0));
        }
        out
    }

    fn names(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.name.clone()).collect()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        let lines = ascending(&self.lines);
        let set = self.set.filter(|set| real(*set)).map(|set| Mark::given(set, format!("set: {}", self.knob.unit.text(set))));
        let best = lines.first().filter(|line| line.points.len() > 1).map(|line| self.best(line));
        let best = best
            .filter(|best| self.set != Some(best.0))
            .map(|best| Mark::found(best.0, format!("{} at {}", self.most(), self.knob.unit.text(best.0))));
        let marks = set.into_iter().chain(best).collect();
        Chart { x: &self.knob, y: &self.measure, lines: &lines, values: Vec::new(), marks, levels: Vec::new(), spread: None }
            .draw(width, palette, self)
    }
}

impl ValidationCurve {
    fn name(&self) -> String {
        if self.knob.name.trim().is_empty() { "setting".into() } else { name(&self.knob.name) }
    }

    /// What the best value is called.
    fn most(&self) -> &'static str {
        if self.measure.unit.more_is_better() { "highest" } else { "lowest" }
    }

    fn best(&self, line: &Line) -> (f64, f64) {
        let sign = if self.measure.unit.more_is_better() { -1.0 } else { 1.0 };
        let best = line.points.iter().min_by(|a, b| (a.1 * sign).total_cmp(&(b.1 * sign)));
        best.copied().unwrap_or_default()
    }

    fn close(&self, value: f64, best: f64) -> bool {
        (value - best).abs() <= best.abs() * 0.05
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unit;

    #[test]
    fn values_that_are_as_good_are_said() {
        let picture = ValidationCurve {
            knob: Axis::new("batches in flight", Unit::Count),
            measure: Axis::new("latency of a write", Unit::Milliseconds),
            lines: vec![Line::new("multipaxos", [(1.0, 286.0), (2.0, 145.0), (4.0, 143.0), (8.0, 160.0)])],
            set: Some(1.0),
        };
        let answer = "With multipaxos, the latency of a write is lowest at 4: 143 ms. At 1, as it is set, it is 286 ms. From 2 to 4 it differs by less than 5 %.";
        assert_eq!(picture.answer(), answer);
    }

    #[test]
    fn a_setting_may_change_nothing_or_have_one_value() {
        let answer = |points: &[(f64, f64)], measure: Unit| {
            let lines = vec![Line::new("raft", points.iter().copied())];
            let knob = Axis::new("number of replicas", Unit::Of("replicas".into()));
            ValidationCurve { knob, measure: Axis::new("rate", measure), lines, set: Some(3.0) }.answer()
        };
        let ms = Unit::Milliseconds;
        assert_eq!(answer(&[(1.0, 70.0)], ms.clone()), "Only 1 replica was tried: with raft, the rate is 70 ms.");
        assert_eq!(answer(&[(1.0, 70.0), (3.0, 71.0)], ms), "With raft, hardly anything: the rate is about 70 ms for all values.");
        // More is better, and what is as good is not beside the best.
        let answer = answer(&[(1.0, 90.0), (3.0, 50.0), (5.0, 91.0)], Unit::PerSecond);
        assert_eq!(answer, "With raft, the rate is highest at 5 replicas: 91/s. At 3 replicas, as it is set, it is 50/s.");
    }
}
