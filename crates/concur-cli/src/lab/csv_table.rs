//! A tolerant CSV parser: it accepts commas, semicolons or tabs, quotes, comments and empty rows.
//!
//! The caller locates the header and interprets the cells.

use csv::{ReaderBuilder, Trim};

/// A row that is neither empty nor a comment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    /// The line on which the row starts, counting from 1.
    pub(crate) line: usize,
    pub(crate) cells: Vec<String>,
}

/// A parsed table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CsvTable {
    pub(crate) rows: Vec<Row>,
    /// The cell separator.
    pub(crate) separator: char,
}

/// Splits a text into rows and cells. Rows that start with `#` are comments.
pub(crate) fn parse(text: &str) -> Result<CsvTable, String> {
    let separator = detect_separator(text);
    let mut builder = ReaderBuilder::new();
    builder.delimiter(separator as u8).has_headers(false).flexible(true).trim(Trim::All);
    let mut reader = builder.from_reader(text.as_bytes());
    let (mut rows, mut lines) = (Vec::new(), LineCounter { text, offset: 0, line: 1 });
    for record in reader.records() {
        let record = record.map_err(|error| error.to_string())?;
        let cells: Vec<String> = record.iter().map(str::to_owned).collect();
        let is_comment = cells[0].starts_with('#');
        let is_separator_hint = rows.is_empty() && cells[0].to_lowercase().starts_with("sep=");
        if !is_comment && !is_separator_hint && cells.iter().any(|cell| !cell.is_empty()) {
            let record_offset = record.position().map_or(0, csv::Position::byte);
            rows.push(Row { line: lines.record_line(usize::try_from(record_offset).unwrap_or(0)), cells });
        }
    }
    Ok(CsvTable { rows, separator })
}

/// Maps increasing byte offsets to line numbers in one pass.
struct LineCounter<'t> {
    text: &'t str,
    offset: usize,
    /// The line that contains `offset`.
    line: usize,
}

impl LineCounter<'_> {
    /// Returns the line on which a record starts. Offsets must not decrease. The CSV reader includes preceding empty lines in a record, so
    /// they are skipped.
    fn record_line(&mut self, record_offset: usize) -> usize {
        let rest = self.text.get(record_offset..).unwrap_or_default();
        let start_offset = self.text.len() - rest.trim_start_matches(['\r', '\n']).len();
        self.line += self.text.get(self.offset..start_offset).map_or(0, |skipped_text| skipped_text.matches('\n').count());
        self.offset = self.offset.max(start_offset);
        self.line
    }
}

/// Detects the separator: Excel's `sep=` hint, or else a semicolon or tab that most lines contain. The comma is the fallback, because it
/// also occurs in numbers and text.
fn detect_separator(text: &str) -> char {
    let lines = || text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty());
    let declared_separator = lines().next().and_then(|line| line.trim().to_lowercase().strip_prefix("sep=")?.chars().next());
    let is_common = |candidate: char| 2 * lines().filter(|line| line.contains(candidate)).count() > lines().count();
    declared_separator.filter(char::is_ascii).or([';', '\t'].into_iter().find(|candidate| is_common(*candidate))).unwrap_or(',')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_line_numbers() {
        let table = parse("# Remark, with a comma\n\nsite,\"a, b\"\r\n\r\n,,\n\"two\nlines\",1\nc,2").unwrap();
        let lines: Vec<(usize, &str)> = table.rows.iter().map(|row| (row.line, row.cells[0].as_str())).collect();
        assert_eq!((lines, table.separator), (vec![(3, "site"), (6, "two\nlines"), (8, "c")], ','));
        assert_eq!(table.rows[0].cells[1], "a, b");
    }

    #[test]
    fn separator_is_detected() {
        for (text, separator) in [("a;1,5\nb;2,5", ';'), ("a\t1\nb\t2", '\t'), ("sep=|\na|1", '|'), ("a,\"x;y\"\nb,1\nc,2", ','), ("", ',')]
        {
            assert_eq!(parse(text).map(|table| table.separator), Ok(separator), "{text}");
        }
    }
}
