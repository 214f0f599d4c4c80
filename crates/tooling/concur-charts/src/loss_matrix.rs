//! A table of read and write availability after each *loss*: the failure of one or more regions.

use crate::scale::is_drawable;
use crate::table::{Cell, Table};
use crate::text::{inline_name, join_with_and};
use crate::{Palette, Picture, Unit};

/// A table that shows which losses stop reads or writes under each strategy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LossMatrix {
    /// The strategies.
    pub strategies: Vec<String>,
    /// The losses and their outcomes.
    pub losses: Vec<Loss>,
}

/// The loss of one or more regions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loss {
    /// The lost regions, such as "virginia" or "virginia and ohio".
    pub name: String,
    /// The outcome for each of [`LossMatrix::strategies`].
    pub outcomes: Vec<Outcome>,
}

/// The availability of reads and writes after a loss.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Outcome {
    /// Whether linearizable reads remain available.
    pub reads: bool,
    /// Whether writes remain available.
    pub writes: bool,
    /// The longest gap between acknowledged writes, in ms, such as for an election. It is 0 without a pause, and NaN if unknown.
    pub pause_ms: f64,
}

impl Picture for LossMatrix {
    fn question(&self) -> String {
        "Which losses stop reads or writes?".into()
    }

    fn answer(&self) -> String {
        let Some(recommended) = self.strategies.first().filter(|_| !self.losses.is_empty()) else {
            return "No losses were evaluated.".into();
        };
        let outages = |index: usize| {
            self.losses.iter().filter(move |loss| loss.outcomes.get(index).is_some_and(|outcome| !outcome.writes || !outcome.reads))
        };
        let names: Vec<String> = outages(0).take(3).map(|loss| inline_name(&loss.name)).collect();
        let count = outages(0).count();
        let is_complete = |index: usize| self.losses.iter().all(|loss| index < loss.outcomes.len());
        let scope = if is_complete(0) { "loss" } else { "evaluated loss" };
        let mut answer = match count {
            0 => format!("With {}, reads and writes survive each {scope}.", inline_name(recommended)),
            1 => format!("With {}, 1 of {} losses stops reads or writes: {}.", inline_name(recommended), self.losses.len(), names[0]),
            2..=3 => format!(
                "With {}, {count} of {} losses stop reads or writes: {}.",
                inline_name(recommended),
                self.losses.len(),
                join_with_and(&names)
            ),
            _ => {
                format!(
                    "With {}, {count} of {} losses stop reads or writes, such as {}.",
                    inline_name(recommended),
                    self.losses.len(),
                    names[0]
                )
            }
        };
        let other_outage_counts =
            (1..self.strategies.len()).filter(|index| is_complete(*index)).map(|index| (index, outages(index).count()));
        if let Some((index, fewest_outages)) =
            other_outage_counts.min_by_key(|(_, count)| *count).filter(|(_, fewest_outages)| *fewest_outages < count)
        {
            let fewest_outages = if fewest_outages == 0 { "none does".into() } else { format!("only {fewest_outages}") };
            answer += &format!(" With {}, {fewest_outages}.", inline_name(&self.strategies[index]));
        }
        answer + &self.pause_sentence(recommended, count > 0)
    }

    fn names(&self) -> Vec<String> {
        self.strategies.clone()
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        self.table().draw(width, self)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.table().html(palette, self)
    }
}

impl LossMatrix {
    /// Returns a sentence on the longest pause of the recommended strategy in the losses that it survives, if it has any.
    fn pause_sentence(&self, recommended: &str, has_outages: bool) -> String {
        let outcomes = self.losses.iter().filter_map(|loss| loss.outcomes.first()).filter(|outcome| outcome.reads && outcome.writes);
        let exception = match outcomes.clone().filter(|outcome| !is_drawable(outcome.pause_ms)).count() {
            0 => String::new(),
            1 => ", not counting 1 loss whose pause is unknown".into(),
            count => format!(", not counting {count} losses whose pauses are unknown"),
        };
        let longest_ms = outcomes.filter(|outcome| outcome.has_pause()).map(|outcome| outcome.pause_ms).reduce(f64::max);
        match longest_ms.map(|ms| Unit::Milliseconds.text(ms)) {
            None => String::new(),
            Some(pause) if has_outages => {
                format!(" Other losses pause the writes of {} for up to {pause}{exception}.", inline_name(recommended))
            }
            Some(pause) => format!(" Writes pause for up to {pause}{exception}."),
        }
    }

    fn table(&self) -> Table {
        let cell = |loss: &Loss, index: usize| match loss.outcomes.get(index) {
            Some(outcome) => outcome.cell(&loss.name, &self.strategies[index]),
            None => Cell { text: "?".into(), shade: "h1", tooltip: "unknown".into() },
        };
        let row = |loss: &Loss| (loss.name.clone(), (0..self.strategies.len()).map(|index| cell(loss, index)).collect());
        let caption = "A time is the longest gap between acknowledged writes.";
        Table {
            corner_header: "lost".into(),
            columns: self.strategies.clone(),
            rows: self.losses.iter().map(row).collect(),
            caption: caption.into(),
        }
    }
}

impl Outcome {
    fn has_pause(&self) -> bool {
        self.pause_ms >= 0.5 && is_drawable(self.pause_ms)
    }

    fn cell(&self, loss: &str, strategy: &str) -> Cell {
        let (text, shade) = match (self.reads, self.writes) {
            (true, true) if self.has_pause() => (Unit::Milliseconds.text(self.pause_ms), "h2"),
            (true, true) if !is_drawable(self.pause_ms) => ("?".into(), "h1"),
            (true, true) => ("continue".into(), "h0"),
            (true, false) => ("no writes".into(), "h4"),
            (false, true) => ("no reads".into(), "h4"),
            (false, false) => ("stop".into(), "h5"),
        };
        let describe = |available: bool| match available {
            true if self.pause_ms < 0.5 => "continue",
            true => "resume",
            false => "stop",
        };
        let tooltip = format!("{strategy} without {loss}: reads {}, writes {}", describe(self.reads), describe(self.writes));
        Cell { text, shade, tooltip }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_names_the_losses_that_stop_writes() {
        let (available, unavailable) = (Outcome { reads: true, writes: true, pause_ms: 0.0 }, Outcome::default());
        let loss = |name: &str, outcomes: [Outcome; 2]| Loss { name: name.into(), outcomes: outcomes.into() };
        let picture = LossMatrix {
            strategies: vec!["raft".into(), "epaxos".into()],
            losses: vec![loss("tokyo", [available, available]), loss("virginia", [unavailable, available])],
        };
        assert_eq!(picture.answer(), "With raft, 1 of 2 losses stops reads or writes: virginia. With epaxos, none does.");
    }

    #[test]
    fn answer_states_the_longest_pause() {
        let available = Outcome { reads: true, writes: true, pause_ms: 2300.0 };
        let losses = ["tokyo", "virginia"].map(|name| Loss { name: name.into(), outcomes: vec![available] }).into();
        let mut picture = LossMatrix { strategies: vec!["raft".into()], losses };
        assert_eq!(picture.answer(), "With raft, reads and writes survive each loss. Writes pause for up to 2.3 s.");

        picture.losses[0].outcomes[0].pause_ms = f64::NAN;
        assert!(picture.answer().ends_with("up to 2.3 s, not counting 1 loss whose pause is unknown."), "{}", picture.answer());
    }
}
