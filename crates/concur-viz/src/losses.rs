//! Which losses stop reads or writes.

use crate::grid::{Cell, Grid};
use crate::scale::real;
use crate::text::{list, name};
use crate::{Palette, Picture, Unit};

/// What may fail?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Losses {
    /// The strategies.
    pub strategies: Vec<String>,
    /// What may be lost, with what happens then.
    pub losses: Vec<Loss>,
}

/// Something that may be lost.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loss {
    /// What, such as "virginia" or "virginia and ohio".
    pub name: String,
    /// What is left, for each of [`Losses::strategies`].
    pub outcomes: Vec<Outcome>,
}

/// What clients can still do.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Outcome {
    /// Whether linearizable reads go on.
    pub reads: bool,
    /// Whether writes go on.
    pub writes: bool,
    /// How long both wait first, in ms, such as for an election.
    pub pause_ms: f64,
}

impl Picture for Losses {
    fn question(&self) -> String {
        "Which losses stop reads or writes?".into()
    }

    fn answer(&self) -> String {
        let Some(first) = self.strategies.first().filter(|_| !self.losses.is_empty()) else { return "No losses were tried.".into() };
        let stops =
            |index: usize| self.losses.iter().filter(move |loss| loss.outcomes.get(index).is_some_and(|left| !left.writes || !left.reads));
        let names: Vec<String> = stops(0).take(3).map(|loss| name(&loss.name)).collect();
        let count = stops(0).count();
        let mut out = match count {
            0 => format!("With {}, reads and writes go on after each of these {} losses.", name(first), self.losses.len()),
            1 => format!("With {}, 1 of {} losses stops reads or writes: {}.", name(first), self.losses.len(), names[0]),
            2..=3 => format!("With {}, {count} of {} losses stop reads or writes: {}.", name(first), self.losses.len(), list(&names)),
            _ => format!("With {}, {count} of {} losses stop reads or writes, such as {}.", name(first), self.losses.len(), names[0]),
        };
        let others = (1..self.strategies.len()).map(|index| (index, stops(index).count()));
        if let Some((index, fewer)) = others.min_by_key(|(_, count)| *count).filter(|(_, fewer)| *fewer < count) {
            let fewer = if fewer == 0 { "none does".into() } else { format!("only {fewer}") };
            out += &format!(" With {}, {fewer}.", name(&self.strategies[index]));
        }
        out
    }

    fn names(&self) -> Vec<String> {
        self.strategies.clone()
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        self.grid().draw(width, self)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.grid().html(palette, self)
    }
}

impl Losses {
    fn grid(&self) -> Grid {
        let cell = |loss: &Loss, index: usize| match loss.outcomes.get(index) {
            Some(left) => left.cell(&loss.name, &self.strategies[index]),
            None => Cell { text: "?".into(), shade: "h1", says: "not known".into() },
        };
        let row = |loss: &Loss| (loss.name.clone(), (0..self.strategies.len()).map(|index| cell(loss, index)).collect());
        let caption = "Reads are linearizable ones. A time is how long both wait before they go on.";
        Grid {
            corner: "lost".into(),
            columns: self.strategies.clone(),
            rows: self.losses.iter().map(row).collect(),
            caption: caption.into(),
        }
    }
}

impl Outcome {
    fn cell(&self, loss: &str, strategy: &str) -> Cell {
        let waits = self.pause_ms >= 0.5 && real(self.pause_ms);
        let (text, shade) = match (self.reads, self.writes) {
            (true, true) if waits => (Unit::Milliseconds.text(self.pause_ms), "h2"),
            (true, true) => ("go on".into(), "h0"),
            (true, false) => ("no writes".into(), "h4"),
            (false, true) => ("no reads".into(), "h4"),
            (false, false) => ("stop".into(), "h5"),
        };
        let goes = |on: bool| if on { "go on" } else { "stop" };
        let says = format!("{strategy} without {loss}: reads {}, writes {}", goes(self.reads), goes(self.writes));
        Cell { text, shade, says }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_names_what_stops_writes() {
        let (on, off) = (Outcome { reads: true, writes: true, pause_ms: 0.0 }, Outcome::default());
        let loss = |name: &str, outcomes: [Outcome; 2]| Loss { name: name.into(), outcomes: outcomes.into() };
        let picture =
            Losses { strategies: vec!["raft".into(), "epaxos".into()], losses: vec![loss("tokyo", [on, on]), loss("virginia", [off, on])] };
        assert_eq!(picture.answer(), "With raft, 1 of 2 losses stops reads or writes: virginia. With epaxos, none does.");
    }

    #[test]
    fn losses_that_stop_nothing_are_counted() {
        let on = Outcome { reads: true, writes: true, pause_ms: 2300.0 };
        let losses = ["tokyo", "virginia"].map(|name| Loss { name: name.into(), outcomes: vec![on] }).into();
        let picture = Losses { strategies: vec!["raft".into()], losses };
        assert_eq!(picture.answer(), "With raft, reads and writes go on after each of these 2 losses.");
    }
}
