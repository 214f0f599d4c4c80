//! The inputs of a comparison as they were understood: the scenario, and the round trips.

use crate::draw::{Anchor, Drawing, nothing};
use crate::grid::{Cell, Grid};
use crate::scale::real;
use crate::text::{Face, escape, name, sentence, wrap};
use crate::{Palette, Picture, Row, Unit};

/// How was the scenario understood?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Inputs {
    /// Each topic, such as "Clients", and what was assumed about it.
    pub entries: Vec<(String, String)>,
}

/// Which round trips were assumed?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoundTripTable {
    /// For each region, its round trips in ms to the regions of all rows.
    pub rows: Vec<Row>,
    /// The row and column of each estimate.
    pub estimated: Vec<(usize, usize)>,
    /// A sentence about the sources of the figures.
    pub sources: String,
}

impl Picture for Inputs {
    fn question(&self) -> String {
        "How was the scenario understood?".into()
    }

    fn answer(&self) -> String {
        if self.entries.is_empty() { "No inputs were given." } else { "Every figure rests on these inputs, defaults included." }.into()
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        if self.entries.is_empty() {
            return nothing(width, self);
        }
        let (mut drawing, mut y) = (Drawing::new(width), 0.0);
        let left = (drawing.width / 3.0).min(150.0);
        for (topic, value) in &self.entries {
            drawing.text_within(0.0, y + 18.0, Anchor::Start, Face::Bold, topic, left - 8.0);
            let lines = wrap(value, Face::Plain, drawing.width - left, 20);
            for (index, line) in lines.iter().enumerate() {
                drawing.text(left, y + 18.0 * (index + 1) as f64, Anchor::Start, Face::Plain, line);
            }
            y += 18.0 * lines.len().max(1) as f64 + 4.0;
        }
        drawing.end(y + 4.0, self)
    }

    fn fragment(&self, _palette: &Palette) -> String {
        let entry = |(topic, value): &(String, String)| format!("<dt>{}</dt><dd>{}</dd>\n", escape(topic), sentence(value));
        format!("<dl>\n{}</dl>\n", self.entries.iter().map(entry).collect::<String>())
    }
}

impl Picture for RoundTripTable {
    fn question(&self) -> String {
        "Which round trips were assumed?".into()
    }

    fn answer(&self) -> String {
        let pairs = self.rows.iter().enumerate().flat_map(|(index, from)| {
            from.values.iter().zip(&self.rows).skip(index + 1).filter(|(ms, _)| real(**ms)).map(move |(ms, to)| (*ms, from, to))
        });
        let longest = pairs.max_by(|a, b| a.0.total_cmp(&b.0)).map_or("No two regions were compared.".into(), |(ms, from, to)| {
            format!("The longest is {} between {} and {}.", Unit::Milliseconds.text(ms), name(&from.name), name(&to.name))
        });
        format!("{longest} {}", self.sources).trim_end().into()
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        self.grid().draw(width, self)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.grid().html(palette, self)
    }
}

impl RoundTripTable {
    fn grid(&self) -> Grid {
        let cell = |from: usize, to: usize| {
            let text = self.rows[from].values.get(to).filter(|ms| real(**ms)).map_or("?".into(), |ms| Unit::Count.text(*ms));
            let (text, shade) = if self.estimated.contains(&(from, to)) { (format!("≈{text}"), "h2") } else { (text, "h1") };
            Cell { says: format!("{} to {}: {text} ms", self.rows[from].name, self.rows[to].name), text, shade }
        };
        let row = |(from, row): (usize, &Row)| (row.name.clone(), (0..self.rows.len()).map(|to| cell(from, to)).collect());
        let caption =
            if self.estimated.is_empty() { "Round trips in milliseconds." } else { "Round trips in milliseconds; ≈ marks an estimate." };
        Grid {
            corner: String::new(),
            columns: self.rows.iter().map(|row| row.name.clone()).collect(),
            rows: self.rows.iter().enumerate().map(row).collect(),
            caption: caption.into(),
        }
    }
}
