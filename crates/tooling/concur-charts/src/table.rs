//! Shaded tables, rendered as responsive HTML on a page and as SVG in a standalone file.

use std::fmt::Write as _;

use crate::canvas::{Anchor, Canvas, Rect, draw_placeholder};
use crate::picture::{NARROW_WIDTH_PX, WIDE_WIDTH_PX};
use crate::text::{self, TextStyle, escape, wrap};
use crate::{Palette, Picture};

/// A table whose cells are shaded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    /// The header of the first column.
    pub(crate) corner_header: String,
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<(String, Vec<Cell>)>,
    /// An explanation of how to read the table.
    pub(crate) caption: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cell {
    pub(crate) text: String,
    /// A style sheet class from "h0" to "h5", or empty.
    pub(crate) shade: &'static str,
    pub(crate) tooltip: String,
}

/// The maximum numbers of rows and columns shown.
pub(crate) const ROWS_MAX: usize = 40;
pub(crate) const COLUMNS_MAX: usize = 12;

/// The maximum number of lines in a wrapped name.
const NAME_LINES_MAX: usize = 4;

impl Table {
    pub(crate) fn html<P: Picture + ?Sized>(&self, palette: &Palette, picture: &P) -> String {
        if self.rows.is_empty() || self.columns.is_empty() {
            return draw_placeholder(NARROW_WIDTH_PX, picture);
        }
        let [wide, narrow] = [WIDE_WIDTH_PX, NARROW_WIDTH_PX].map(|width| {
            self.oriented_for(width).split_for(width).iter().map(|part| part.render_html(palette, picture)).collect::<String>()
        });
        if wide == narrow {
            return wide;
        }
        format!("<div class=\"wide\">{wide}</div>\n<div class=\"narrow\">{narrow}</div>\n")
    }

    pub(crate) fn draw<P: Picture + ?Sized>(&self, width: u32, picture: &P) -> String {
        if self.rows.is_empty() || self.columns.is_empty() {
            return draw_placeholder(width, picture);
        }
        self.oriented_for(width).render_svg(width, picture)
    }

    /// Returns the table, transposed if that leaves more space for the names.
    fn oriented_for(&self, width: u32) -> Table {
        if !self.should_transpose(width) {
            return self.clone();
        }
        self.transposed()
    }

    /// Splits the columns over as few tables as fit the width without breaking a word. The last has the caption.
    fn split_for(&self, width: u32) -> Vec<Table> {
        let (column_count, rows) = (self.columns.len().min(COLUMNS_MAX), &self.rows[..self.rows.len().min(ROWS_MAX)]);
        // The style sheet's font sizes, relative to those of the estimates, and its spacing.
        let (header_scale, cell_scale, swatch, padding) =
            if width == NARROW_WIDTH_PX { (0.85, 1.08, 0.0, 4.5) } else { (1.08, 1.08, 48.0, 11.0) };
        let headers = self.columns[..column_count].iter().map(|name| longest_word_width(name, TextStyle::Muted) * header_scale);
        let cells = rows.iter().flat_map(|(_, cells)| cells).map(|cell| longest_word_width(&cell.text, TextStyle::Bold) * cell_scale);
        let column_width = headers.chain(cells).fold(0.0, f64::max) + padding;
        let fitting_count = (((f64::from(width) - self.first_column_width(width) - swatch) / column_width) as usize).max(2);
        let step = column_count.div_ceil(column_count.div_ceil(fitting_count));
        let part = |start: usize| {
            let end = (start + step).min(column_count);
            Table {
                corner_header: self.corner_header.clone(),
                columns: self.columns[start..end].to_vec(),
                rows: rows.iter().map(|(name, cells)| (name.clone(), cells.iter().take(end).skip(start).cloned().collect())).collect(),
                caption: if end == column_count { self.caption() } else { String::new() },
            }
        };
        (0..column_count).step_by(step).map(part).collect()
    }

    fn should_transpose(&self, width: u32) -> bool {
        self.header_overflow(width) > self.transposed().header_overflow(width)
    }

    fn transposed(&self) -> Table {
        let row = |index: usize| self.rows.iter().map(|(_, cells)| cells.get(index).cloned().unwrap_or_default()).collect();
        let rows = self.columns.iter().enumerate().map(|(index, name)| (name.clone(), row(index))).collect();
        let columns = self.rows.iter().map(|(name, _)| name.clone()).collect();
        Table { corner_header: String::new(), columns, rows, caption: self.caption.clone() }
    }

    /// Returns by how many pixels the widest column header overflows, plus a large penalty for omitted columns.
    fn header_overflow(&self, width: u32) -> f64 {
        let column_count = self.columns.len().min(COLUMNS_MAX);
        let width_max = (f64::from(width) - self.first_column_width(width)) / column_count as f64 - 8.0;
        let name_width =
            |name_width: &String| longest_word_width(name_width, TextStyle::Muted).max(text::width(name_width, TextStyle::Muted) / 3.0);
        let longest_width = self.columns.iter().map(name_width).fold(0.0, f64::max);
        (longest_width - width_max).max(0.0) + 1e3 * (self.columns.len() - column_count) as f64
    }

    /// Returns a width at which row names need few lines and the other columns keep most of the space.
    fn first_column_width(&self, width: u32) -> f64 {
        let width = f64::from(width);
        let lines = if width < 500.0 { 3.0 } else { 2.0 };
        let name_width = |name: &str| {
            name.split(' ').map(|word| text::width(word, TextStyle::Bold) * 1.08).fold(text::width(name, TextStyle::Bold) / lines, f64::max)
        };
        let name_width_max = self.rows.iter().take(ROWS_MAX).map(|(row, _)| name_width(row)).fold(0.0, f64::max);
        (name_width_max + 6.0).clamp(40.0, width * 0.34).round()
    }

    /// Returns the header font size for narrow screens: small enough to avoid breaking words, but still legible.
    fn header_font_size(&self) -> f64 {
        let columns = self.columns.len().min(COLUMNS_MAX) as f64;
        let width_max = (f64::from(NARROW_WIDTH_PX) - self.first_column_width(NARROW_WIDTH_PX)) / columns - 4.5;
        let longest_width = self.columns.iter().map(|name| longest_word_width(name, TextStyle::Muted)).fold(1.0, f64::max);
        (TextStyle::Muted.size() * width_max / longest_width).clamp(10.2, 11.5)
    }

    /// Returns the caption, with a note about omitted rows and columns.
    fn caption(&self) -> String {
        let omission_note = |total: usize, limit: usize, noun: &str| {
            if total > limit { format!(" {} more {noun} are omitted.", total - limit) } else { String::new() }
        };
        self.caption.clone()
            + &omission_note(self.rows.len(), ROWS_MAX, "rows")
            + &omission_note(self.columns.len(), COLUMNS_MAX, "columns")
    }

    fn render_html<P: Picture + ?Sized>(&self, palette: &Palette, picture: &P) -> String {
        let names = picture.names();
        let legend_swatch = |name: &String| {
            if !names.contains(name) {
                return String::new();
            }
            format!(
                "<svg class=\"key\" viewBox=\"0 0 24 6\" aria-hidden=\"true\"><path class=\"line {}\" d=\"M0 3L24 3\"/></svg>",
                palette.class(name)
            )
        };
        let header = |name: &String, scope: &str| {
            let text = escape(name);
            format!("<th scope=\"{scope}\" title=\"{text}\">{}<bdi>{text}</bdi></th>", legend_swatch(name))
        };
        let density_class = if self.columns.len() > 6 { " dense" } else { "" };
        let (wide, narrow, size) =
            (self.first_column_width(WIDE_WIDTH_PX), self.first_column_width(NARROW_WIDTH_PX), self.header_font_size());
        let mut html = format!("<table class=\"grid{density_class}\" style=\"--wide:{wide}px;--narrow:{narrow}px;--head:{size:.1}px\">\n");
        let _ = write!(html, "<caption>{}</caption>\n<thead><tr><td>{}</td>", escape(&self.caption()), escape(&self.corner_header));
        html.extend(self.columns.iter().take(COLUMNS_MAX).map(|name| header(name, "col")));
        html += "</tr></thead>\n<tbody>\n";
        for (name, cells) in self.rows.iter().take(ROWS_MAX) {
            let _ = write!(html, "<tr>{}", header(name, "row"));
            for cell in cells.iter().take(COLUMNS_MAX) {
                let tooltip = if cell.tooltip.is_empty() { String::new() } else { format!(" title=\"{}\"", escape(&cell.tooltip)) };
                let _ = write!(html, "<td class=\"{}\"{tooltip}>{}</td>", cell.shade, escape(&cell.text));
            }
            html += "</tr>\n";
        }
        html + "</tbody></table>\n"
    }

    fn render_svg<P: Picture + ?Sized>(&self, width: u32, picture: &P) -> String {
        const LINE_HEIGHT: f64 = 15.0;
        let mut canvas = Canvas::new(width);
        let column_count = self.columns.len().min(COLUMNS_MAX);
        let left = self.first_column_width(width) + 8.0;
        let column_width = (canvas.width - left) / column_count as f64;
        let headers: Vec<Vec<String>> =
            self.columns.iter().take(column_count).map(|name| wrap(name, TextStyle::Muted, column_width - 6.0, NAME_LINES_MAX)).collect();
        let mut y = 8.0 + LINE_HEIGHT * headers.iter().map(Vec::len).max().unwrap_or(0) as f64;
        canvas.text_within(0.0, y - 8.0, Anchor::Start, TextStyle::Muted, &self.corner_header, left - 8.0);
        for (column, lines) in headers.iter().enumerate() {
            for (index, line) in lines.iter().rev().enumerate() {
                let at = (left + column_width * (column as f64 + 0.5), y - 8.0 - LINE_HEIGHT * index as f64);
                canvas.text_within(at.0, at.1, Anchor::Middle, TextStyle::Muted, line, column_width - 4.0);
            }
        }
        for (name, cells) in self.rows.iter().take(ROWS_MAX) {
            let lines = wrap(name, TextStyle::Bold, left - 8.0, NAME_LINES_MAX);
            let row_height = 15.0 + LINE_HEIGHT * lines.len().max(1) as f64;
            let middle = y + row_height / 2.0 + 4.5;
            for (index, line) in lines.iter().enumerate() {
                let at = middle + LINE_HEIGHT * (index as f64 - (lines.len() - 1) as f64 / 2.0);
                canvas.text_within(0.0, at, Anchor::Start, TextStyle::Bold, line, left - 8.0);
            }
            for (column, cell) in cells.iter().take(column_count).enumerate() {
                let x = left + column_width * column as f64;
                canvas.rect(
                    &format!("cell {}", cell.shade),
                    Rect(x + 1.5, y + 1.5, x + column_width - 1.5, y + row_height - 1.5),
                    &cell.tooltip,
                );
                canvas.text_within(x + column_width / 2.0, middle, Anchor::Middle, TextStyle::Plain, &cell.text, column_width - 6.0);
            }
            y += row_height;
        }
        y += 4.0;
        for line in wrap(&self.caption(), TextStyle::Muted, canvas.width, 6) {
            y += 17.0;
            canvas.text(0.0, y, Anchor::Start, TextStyle::Muted, &line);
        }
        canvas.finish(y + 8.0, picture)
    }
}

/// Returns the width of the longest unbreakable part of a name.
fn longest_word_width(name: &str, style: TextStyle) -> f64 {
    name.split_inclusive([' ', '-']).map(|word| text::width(word.trim_end(), style)).fold(0.0, f64::max)
}
