//! Tables of a comparison's inputs: the resolved scenario and the round-trip times.

use crate::canvas::{Anchor, Canvas, draw_placeholder};
use crate::scale::is_drawable;
use crate::table::{Cell, Table};
use crate::text::{TextStyle, escape, inline_name, prose_html, wrap};
use crate::{Palette, Picture, Row, Unit};

/// A list of the scenario's resolved inputs, including defaults.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Inputs {
    /// Each topic, such as "Clients", with its assumed value.
    pub entries: Vec<(String, String)>,
}

/// A table of the assumed round-trip times between regions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoundTripTable {
    /// For each region, its round-trip times in ms to all regions, in row order.
    pub rows: Vec<Row>,
    /// The row and column of each estimated value.
    pub estimated_cells: Vec<(usize, usize)>,
    /// A sentence about the sources of the round-trip times.
    pub sources: String,
}

impl Picture for Inputs {
    fn question(&self) -> String {
        "How was the scenario interpreted?".into()
    }

    fn answer(&self) -> String {
        if self.entries.is_empty() { "No inputs were given." } else { "All figures are based on these inputs, including defaults." }.into()
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        if self.entries.is_empty() {
            return draw_placeholder(width, self);
        }
        let (mut canvas, mut y) = (Canvas::new(width), 0.0);
        let left = (canvas.width / 3.0).min(150.0);
        for (topic, value) in &self.entries {
            canvas.text_within(0.0, y + 18.0, Anchor::Start, TextStyle::Bold, topic, left - 8.0);
            let lines = wrap(value, TextStyle::Plain, canvas.width - left, 20);
            for (index, line) in lines.iter().enumerate() {
                canvas.text(left, y + 18.0 * (index + 1) as f64, Anchor::Start, TextStyle::Plain, line);
            }
            y += 18.0 * lines.len().max(1) as f64 + 4.0;
        }
        canvas.finish(y + 4.0, self)
    }

    fn fragment(&self, _palette: &Palette) -> String {
        let entry = |(topic, value): &(String, String)| format!("<dt>{}</dt><dd>{}</dd>\n", escape(topic), prose_html(value));
        format!("<dl class=\"facts\">\n{}</dl>\n", self.entries.iter().map(entry).collect::<String>())
    }
}

impl Picture for RoundTripTable {
    fn question(&self) -> String {
        "Which round trips were assumed?".into()
    }

    fn answer(&self) -> String {
        // The two directions may differ. Of equal values, the last one counts, which names the pair in the order of the rows.
        let pairs = self.rows.iter().enumerate().rev().flat_map(|(row, from)| {
            let cells = from.values.iter().zip(&self.rows).enumerate();
            cells.filter(move |(column, (ms, _))| *column != row && is_drawable(**ms)).map(move |(_, (ms, to))| (*ms, from, to))
        });
        pairs.max_by(|a, b| a.0.total_cmp(&b.0)).map_or("No two regions were compared.".into(), |(ms, from, to)| {
            format!("The longest is {} between {} and {}.", Unit::Milliseconds.text(ms), inline_name(&from.name), inline_name(&to.name))
        })
    }

    fn footnotes(&self) -> Vec<String> {
        if self.sources.is_empty() { Vec::new() } else { vec![self.sources.clone()] }
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        self.table().draw(width, self)
    }

    fn fragment(&self, palette: &Palette) -> String {
        self.table().html(palette, self)
    }
}

impl RoundTripTable {
    fn table(&self) -> Table {
        let cell = |from: usize, to: usize| {
            let text = self.rows[from].values.get(to).filter(|ms| is_drawable(**ms)).map_or("?".into(), |ms| Unit::Count.text(*ms));
            let (text, shade) = if self.estimated_cells.contains(&(from, to)) { (format!("≈{text}"), "h2") } else { (text, "h1") };
            Cell { tooltip: format!("{} to {}: {text} ms", self.rows[from].name, self.rows[to].name), text, shade }
        };
        let row = |(from, row): (usize, &Row)| (row.name.clone(), (0..self.rows.len()).map(|to| cell(from, to)).collect());
        let caption = if self.estimated_cells.is_empty() {
            "Round trips in milliseconds."
        } else {
            "Round trips in milliseconds; ≈ marks an estimate."
        };
        Table {
            corner_header: String::new(),
            columns: self.rows.iter().map(|row| row.name.clone()).collect(),
            rows: self.rows.iter().enumerate().map(row).collect(),
            caption: caption.into(),
        }
    }
}
