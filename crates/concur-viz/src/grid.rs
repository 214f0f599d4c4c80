//! Tables: HTML on a page, where they fit a telephone; SVG in a file of their own.

use std::fmt::Write as _;

use crate::draw::{Anchor, Area, Drawing, nothing};
use crate::picture::{NARROW, WIDE};
use crate::text::{self, Face, escape, wrap};
use crate::{Palette, Picture};

/// A table whose cells are shaded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Grid {
    /// What the first column lists.
    pub(crate) corner: String,
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<(String, Vec<Cell>)>,
    /// How to read it.
    pub(crate) caption: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cell {
    pub(crate) text: String,
    /// A class of the style sheet, "h0" to "h5", or none.
    pub(crate) shade: &'static str,
    /// What shows under the mouse.
    pub(crate) says: String,
}

/// So many rows and columns are shown.
pub(crate) const ROWS_MAX: usize = 40;
pub(crate) const COLUMNS_MAX: usize = 12;

/// So many lines has a name at most.
const LINES_MAX: usize = 4;

impl Grid {
    pub(crate) fn html<P: Picture + ?Sized>(&self, palette: &Palette, picture: &P) -> String {
        if self.rows.is_empty() || self.columns.is_empty() {
            return nothing(NARROW, picture);
        }
        if self.fits_turned(WIDE) == self.fits_turned(NARROW) {
            return self.fitted(WIDE).table(palette, picture);
        }
        let (wide, narrow) = (self.fitted(WIDE).table(palette, picture), self.fitted(NARROW).table(palette, picture));
        format!("<div class=\"wide\">{wide}</div>\n<div class=\"narrow\">{narrow}</div>\n")
    }

    pub(crate) fn draw<P: Picture + ?Sized>(&self, width: u32, picture: &P) -> String {
        if self.rows.is_empty() || self.columns.is_empty() {
            return nothing(width, picture);
        }
        self.fitted(width).drawing(width, picture)
    }

    /// The table, or the one with rows and columns exchanged where that leaves more room for names.
    fn fitted(&self, width: u32) -> Grid {
        if !self.fits_turned(width) {
            return self.clone();
        }
        self.turned()
    }

    fn fits_turned(&self, width: u32) -> bool {
        self.missing(width) > self.turned().missing(width)
    }

    fn turned(&self) -> Grid {
        let row = |index: usize| self.rows.iter().map(|(_, cells)| cells.get(index).cloned().unwrap_or_default()).collect();
        let rows = self.columns.iter().enumerate().map(|(index, name)| (name.clone(), row(index))).collect();
        let columns = self.rows.iter().map(|(name, _)| name.clone()).collect();
        Grid { corner: String::new(), columns, rows, caption: self.caption.clone() }
    }

    /// How many pixels a name above a column lacks; much, if columns would be left out.
    fn missing(&self, width: u32) -> f64 {
        let columns = self.columns.len().min(COLUMNS_MAX);
        let room = (f64::from(width) - self.first(width)) / columns as f64 - 8.0;
        let name = |name: &String| longest_word(name, Face::Soft).max(text::width(name, Face::Soft) / 3.0);
        let longest = self.columns.iter().map(name).fold(0.0, f64::max);
        (longest - room).max(0.0) + 1e3 * (self.columns.len() - columns) as f64
    }

    /// The width of the first column: names have few lines, and the others keep most of the room.
    fn first(&self, width: u32) -> f64 {
        let width = f64::from(width);
        let lines = if width < 500.0 { 3.0 } else { 2.0 };
        let name = |name: &str| longest_word(name, Face::Bold).max(text::width(name, Face::Bold) / lines);
        let names = self.rows.iter().take(ROWS_MAX).map(|(row, _)| name(row)).fold(0.0, f64::max);
        (names + 6.0).clamp(40.0, width * 0.34).round()
    }

    /// The size of the names above columns on a telephone, at which their words stay whole if that is still readable.
    fn head_size(&self) -> f64 {
        let columns = self.columns.len().min(COLUMNS_MAX) as f64;
        let room = (f64::from(NARROW) - self.first(NARROW)) / columns - 4.5;
        let longest = self.columns.iter().map(|name| longest_word(name, Face::Soft)).fold(1.0, f64::max);
        (Face::Soft.size() * room / longest).clamp(10.2, 11.5)
    }

    /// How to read it, and what is not in it.
    fn caption(&self) -> String {
        let left = |all: usize, most: usize, what: &str| {
            if all > most { format!(" {} more {what} are left out.", all - most) } else { String::new() }
        };
        self.caption.clone() + &left(self.rows.len(), ROWS_MAX, "rows") + &left(self.columns.len(), COLUMNS_MAX, "columns")
    }

    fn table<P: Picture + ?Sized>(&self, palette: &Palette, picture: &P) -> String {
        let names = picture.names();
        let key = |name: &String| {
            if !names.contains(name) {
                return String::new();
            }
            format!(
                "<svg class=\"key\" viewBox=\"0 0 24 6\" aria-hidden=\"true\"><path class=\"line {}\" d=\"M0 3L24 3\"/></svg>",
                palette.class(name)
            )
        };
        let head = |name: &String, scope: &str| {
            let text = escape(name);
            format!("<th scope=\"{scope}\" title=\"{text}\">{}<bdi>{text}</bdi></th>", key(name))
        };
        let dense = if self.columns.len() > 6 { " dense" } else { "" };
        let (wide, narrow, size) = (self.first(WIDE), self.first(NARROW), self.head_size());
        let mut out = format!("<table class=\"grid{dense}\" style=\"--wide:{wide}px;--narrow:{narrow}px;--head:{size:.1}px\">\n");
        let _ = write!(out, "<caption>{}</caption>\n<thead><tr><td>{}</td>", escape(&self.caption()), escape(&self.corner));
        out.extend(self.columns.iter().take(COLUMNS_MAX).map(|name| head(name, "col")));
        out += "</tr></thead>\n<tbody>\n";
        for (name, cells) in self.rows.iter().take(ROWS_MAX) {
            let _ = write!(out, "<tr>{}", head(name, "row"));
            for cell in cells.iter().take(COLUMNS_MAX) {
                let says = if cell.says.is_empty() { String::new() } else { format!(" title=\"{}\"", escape(&cell.says)) };
                let _ = write!(out, "<td class=\"{}\"{says}>{}</td>", cell.shade, escape(&cell.text));
            }
            out += "</tr>\n";
        }
        out + "</tbody></table>\n"
    }

    fn drawing<P: Picture + ?Sized>(&self, width: u32, picture: &P) -> String {
        const LINE: f64 = 15.0;
        let mut drawing = Drawing::new(width);
        let columns = self.columns.len().min(COLUMNS_MAX);
        let left = self.first(width) + 8.0;
        let wide = (drawing.width - left) / columns as f64;
        let heads: Vec<Vec<String>> = self.columns.iter().take(columns).map(|name| wrap(name, Face::Soft, wide - 6.0, LINES_MAX)).collect();
        let mut y = 8.0 + LINE * heads.iter().map(Vec::len).max().unwrap_or(0) as f64;
        drawing.text_within(0.0, y - 8.0, Anchor::Start, Face::Soft, &self.corner, left - 8.0);
        for (column, lines) in heads.iter().enumerate() {
            for (index, line) in lines.iter().rev().enumerate() {
                let at = (left + wide * (column as f64 + 0.5), y - 8.0 - LINE * index as f64);
                drawing.text_within(at.0, at.1, Anchor::Middle, Face::Soft, line, wide - 4.0);
            }
        }
        for (name, cells) in self.rows.iter().take(ROWS_MAX) {
            let lines = wrap(name, Face::Bold, left - 8.0, LINES_MAX);
            let high = 15.0 + LINE * lines.len().max(1) as f64;
            let middle = y + high / 2.0 + 4.5;
            for (index, line) in lines.iter().enumerate() {
                let at = middle + LINE * (index as f64 - (lines.len() - 1) as f64 / 2.0);
                drawing.text_within(0.0, at, Anchor::Start, Face::Bold, line, left - 8.0);
            }
            for (column, cell) in cells.iter().take(columns).enumerate() {
                let x = left + wide * column as f64;
                drawing.rect(&format!("cell {}", cell.shade), Area(x + 1.5, y + 1.5, x + wide - 1.5, y + high - 1.5), &cell.says);
                drawing.text_within(x + wide / 2.0, middle, Anchor::Middle, Face::Plain, &cell.text, wide - 6.0);
            }
            y += high;
        }
        y += 4.0;
        for line in wrap(&self.caption(), Face::Soft, drawing.width, 6) {
            y += 17.0;
            drawing.text(0.0, y, Anchor::Start, Face::Soft, &line);
        }
        drawing.end(y + 8.0, picture)
    }
}

/// The width of the longest part of a name that stays on one line.
fn longest_word(name: &str, face: Face) -> f64 {
    name.split_inclusive([' ', '-']).map(|word| text::width(word.trim_end(), face)).fold(0.0, f64::max)
}
