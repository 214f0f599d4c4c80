//! A table of text, whose columns are as wide as their contents.

use crate::table::{Cell, Table};
use crate::text::{escape, prose_html};
use crate::{Palette, Picture};

/// A table of text. On a page, every row and column appears, and a cell keeps its line breaks.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct TextTable {
    /// The columns' headers.
    pub columns: Vec<String>,
    /// The cells of each row, of which the first names the row.
    pub rows: Vec<Vec<String>>,
    /// A sentence that sums up the rows.
    pub caption: String,
}

impl TextTable {
    /// Creates a table.
    pub fn new(columns: Vec<String>, rows: Vec<Vec<String>>, caption: impl Into<String>) -> Self {
        Self { columns, rows, caption: caption.into() }
    }
}

impl Picture for TextTable {
    fn question(&self) -> String {
        "What does the table say?".into()
    }

    fn answer(&self) -> String {
        self.caption.clone()
    }

    fn draw(&self, width: u32, _palette: &Palette) -> String {
        let cell = |text: &String| Cell { text: text.replace('\n', ", "), ..Cell::default() };
        let rows = self.rows.iter().filter_map(|row| row.split_first());
        let rows = rows.map(|(name, cells)| (name.clone(), cells.iter().map(cell).collect())).collect();
        let columns = self.columns.iter().skip(1).cloned().collect();
        Table { corner_header: String::new(), columns, rows, caption: self.caption.clone() }.draw(width, self)
    }

    fn fragment(&self, _palette: &Palette) -> String {
        let headers = String::from_iter(self.columns.iter().map(|name| format!("<th scope=\"col\">{}</th>", escape(name))));
        // A phone shows each cell on its own line, after its `data-label`.
        let cell = |(text, header): (&String, &String)| {
            format!("<td data-label=\"{}\">{}</td>", escape(header), Vec::from_iter(text.lines().map(prose_html)).join("<br>"))
        };
        let row = |cells: &Vec<String>| format!("<tr>{}</tr>\n", String::from_iter(cells.iter().zip(&self.columns).map(cell)));
        let rows = String::from_iter(self.rows.iter().map(row));
        let caption = if self.caption.is_empty() { String::new() } else { format!("<p><b>{}</b></p>\n", prose_html(&self.caption)) };
        format!("<div class=\"text-table\"><table>\n<thead><tr>{headers}</tr></thead>\n<tbody>\n{rows}</tbody></table></div>\n{caption}")
    }
}
