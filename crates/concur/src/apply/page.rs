//! [`Page`] lays text out in 100 columns: wrapped paragraphs and tables, with control characters escaped.

use std::fmt;
use std::time::Duration;
use textwrap::core::display_width;
use textwrap::{Options, WordSplitter};

pub(super) const COLUMNS_MAX: usize = 100;
/// The space between two columns of a table.
const COLUMN_GAP: usize = 3;
/// The widest column of labels. The rest of the page belongs to the values.
const LABEL_COLUMNS_MAX: usize = 32;

/// The lines of a text under construction.
#[derive(Default)]
pub(crate) struct Page {
    lines: Vec<String>,
}

impl Page {
    pub(super) fn blank_line(&mut self) {
        self.lines.push(String::new());
    }

    /// Adds a wrapped paragraph.
    pub(crate) fn paragraph(&mut self, indent: usize, text: &str) {
        self.item(&" ".repeat(indent), 0, text);
    }

    /// Adds a wrapped paragraph after a short marker, such as a number. Further lines are indented by `hang` more than the text.
    pub(super) fn item(&mut self, marker: &str, hang: usize, text: &str) {
        let indent = display_width(marker) + hang;
        for (index, line) in wrap(text, COLUMNS_MAX - indent).into_iter().enumerate() {
            let prefix = if index == 0 { marker.to_owned() } else { " ".repeat(indent) };
            self.lines.push(prefix + &line);
        }
    }

    /// Adds a line that the reader copies, and that is therefore never wrapped.
    pub(super) fn verbatim(&mut self, indent: usize, text: &str) {
        self.lines.push(" ".repeat(indent) + &escape(text));
    }

    /// Adds a table whose rows have a label and equally many values. Cells wrap within their columns.
    pub(crate) fn table(&mut self, indent: usize, rows: &[Vec<String>]) {
        let widths = column_widths(rows, COLUMNS_MAX - indent);
        for row in rows {
            let cells: Vec<Vec<String>> = row.iter().zip(&widths).map(|(cell, width)| wrap(cell, *width)).collect();
            for line_index in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
                let mut line = " ".repeat(indent);
                for (cell, width) in cells.iter().zip(&widths) {
                    let text = cell.get(line_index).map_or("", String::as_str);
                    line += text;
                    line += &" ".repeat((width + COLUMN_GAP).saturating_sub(display_width(text)));
                }
                self.lines.push(line.trim_end().to_owned());
            }
        }
    }
}

/// The last line has no line break.
impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines.join("\n"))
    }
}

/// Gives each column the width of its widest cell, and then narrows the widest column of values until the table fits.
fn column_widths(rows: &[Vec<String>], available: usize) -> Vec<usize> {
    let column_count = rows.first().map_or(0, Vec::len);
    let widest_cell = |column: usize| rows.iter().map(|row| display_width(&escape(&row[column]))).max().unwrap_or(0);
    let mut widths: Vec<usize> = (0..column_count).map(|column| widest_cell(column).clamp(1, available)).collect();
    if let Some(label_width) = widths.first_mut() {
        *label_width = LABEL_COLUMNS_MAX.min(*label_width);
    }

    let gaps = COLUMN_GAP * column_count.saturating_sub(1);
    while widths.iter().sum::<usize>() + gaps > available {
        let Some(widest) = widths.iter_mut().skip(1).max().filter(|widest| **widest > 1) else { break };
        *widest -= 1;
    }
    widths
}

/// Escapes a text, and breaks it into lines at spaces. A word that fills more than a line is broken too.
fn wrap(text: &str, columns: usize) -> Vec<String> {
    let options = Options::new(columns).word_splitter(WordSplitter::NoHyphenation);
    textwrap::wrap(&escape(text), options).into_iter().map(String::from).collect()
}

/// Escapes the characters with which a name could forge a line, move the cursor or reorder the text around it.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        let is_layout_control = matches!(character, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if character.is_control() || is_layout_control {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

pub(super) fn milliseconds(duration: Duration) -> String {
    if duration < Duration::from_millis(1) { "<1 ms".into() } else { format!("{:.0} ms", duration.as_secs_f64() * 1e3) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_break_at_spaces_and_not_at_hyphens() {
        assert_eq!(wrap("in eu-west-1 now", 10), ["in", "eu-west-1", "now"]);
        assert_eq!(wrap("in abcdefgh", 5), ["in", "abcde", "fgh"]);
    }

    #[test]
    fn wide_characters_align() {
        let mut page = Page::default();
        page.table(0, &[vec!["東京".into(), "1".into()], vec!["paris".into(), "2".into()]]);
        assert_eq!(page.to_string(), "東京    1\nparis   2");
    }
}
