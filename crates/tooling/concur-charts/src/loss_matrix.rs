//! A table of read and write availability after each *loss*: the failure of one or more regions.

use crate::scale::is_drawable;
use crate::table::{Cell, Table};
use crate::text::inline_name;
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
        let outcomes = self.losses.iter().filter_map(|loss| Some((inline_name(&loss.name), *loss.outcomes.first()?)));
        let name = inline_name(recommended);
        if let Some((loss, _)) = outcomes.clone().find(|(_, outcome)| !outcome.reads || !outcome.writes) {
            return format!("With {name}, the loss of {loss} stops reads or writes.");
        }

        let longest = outcomes.filter(|(_, outcome)| outcome.has_pause()).max_by(|a, b| a.1.pause_ms.total_cmp(&b.1.pause_ms));
        match longest {
            Some((loss, outcome)) => {
                format!("With {name}, the loss of {loss} pauses writes for {}.", Unit::Milliseconds.text(outcome.pause_ms))
            }
            None => format!("With {name}, the table shows no pause."),
        }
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
