//! The verdict in a terminal: its table, the notes on it, the reason and the warnings. Text is wrapped, and never cut.

use crate::terminal::output::Table;
use concur_charts::{SystemTable, TextTable};
use concur_lab::SearchResult;
use textwrap::core::{Word, break_words, display_width};
use textwrap::wrap_algorithms::wrap_first_fit;

const COLUMNS_MAX: usize = 100;
/// The space that a [`Table`] leaves between columns.
const COLUMN_GAP: usize = 2;

/// The verdict, without the next steps.
pub(super) fn render(result: &SearchResult, ranking: &TextTable) -> String {
    let table = &result.table;
    let mut text = render_grid(&table.columns, &table.rows);
    text += &format!("{}\n", paragraph(&table.total));
    text.extend(table.notes.iter().map(|note| paragraph(note)));

    text += &format!("\n{}", paragraph(&format!("Why: {}", result.reason)));
    text += &render_grid(&ranking.columns, &ranking.rows);

    let explanations = result.explanations();
    if !explanations.is_empty() {
        text.push('\n');
    }
    text.extend(explanations.iter().map(|(label, explanation)| paragraph(&format!("{label}: {explanation}"))));
    text
}

/// The picks side by side, one in each column.
pub(super) fn render_picks(picks: &SystemTable) -> String {
    let headers = [&[String::new()], &picks.systems[..]].concat();
    let rows = Vec::from_iter(picks.properties.iter().map(|(name, values)| [std::slice::from_ref(name), values].concat()));
    render_grid(&headers, &rows) + &paragraph(&picks.caption)
}

/// Wrapped text, whose further lines are indented.
pub(super) fn paragraph(text: &str) -> String {
    const INDENT: &str = "  ";
    wrap(text, COLUMNS_MAX - INDENT.len()).join(&format!("\n{INDENT}")) + "\n"
}

/// A table whose cells wrap.
fn render_grid(headers: &[String], rows: &[Vec<String>]) -> String {
    let headers = Vec::from_iter(headers.iter().map(|header| header.to_uppercase()));
    let rows = Vec::from_iter(std::iter::once(&headers).chain(rows));
    let widths = column_widths(&rows);

    let mut table = Table::default();
    for row in rows {
        let wrap_cell = |(cell, &width): (&String, &usize)| Vec::from_iter(cell.lines().flat_map(|line| wrap_list(line, width)));
        let cells = Vec::from_iter(row.iter().zip(&widths).map(wrap_cell));
        for line in 0..cells.iter().map(Vec::len).max().unwrap_or_default() {
            table.add_row(cells.iter().map(|lines| lines.get(line).cloned().unwrap_or_default()));
        }
    }
    table.render()
}

/// Narrows the columns until the table fits. Each step takes from the column that most exceeds its longest word, so names stay whole
/// for as long as they can.
fn column_widths(rows: &[&Vec<String>]) -> Vec<usize> {
    let column_count = rows[0].len();
    let longest = |column: usize, split: fn(&str) -> Vec<String>| {
        rows.iter().flat_map(|row| split(&row[column])).map(|part| display_width(&part)).max().unwrap_or_default()
    };
    let mut widths = Vec::from_iter((0..column_count).map(|column| longest(column, |cell| cell.lines().map(String::from).collect())));
    let word_widths = Vec::from_iter((0..column_count).map(|column| longest(column, phrases)));

    while widths.iter().sum::<usize>() + COLUMN_GAP * (column_count - 1) > COLUMNS_MAX {
        let slack = |&column: &usize| (widths[column].saturating_sub(word_widths[column]), widths[column]);
        let widest = (0..column_count).max_by_key(slack).unwrap_or_default();
        widths[widest] -= 1;
    }
    widths
}

/// Breaks a list between its items, and within an item only if that is longer than a line.
fn wrap_list(text: &str, columns: usize) -> Vec<String> {
    fill_lines(&Vec::from_iter(text.split_inclusive(", ").flat_map(|item| wrap(item, columns))), columns)
}

/// Breaks text between its [`phrases`].
fn wrap(text: &str, columns: usize) -> Vec<String> {
    fill_lines(&phrases(text), columns)
}

/// Puts as many parts on each line as fit. A part that is longer than a line is split.
fn fill_lines(parts: &[String], columns: usize) -> Vec<String> {
    let words = break_words(parts.iter().map(|part| Word { whitespace: " ", ..Word::from(part) }), columns);
    let lines = wrap_first_fit(&words, &[columns as f64]).into_iter().filter(|line| !line.is_empty());
    lines.map(|line| Vec::from_iter(line.iter().map(|word| word.word)).join(" ")).collect()
}

/// The words of a text, each with the unit, the count or the mark that follows it. A setting in backticks counts as one word.
fn phrases(text: &str) -> Vec<String> {
    let mut phrases: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let is_suffix = matches!(word.trim_end_matches([',', '.', ';', ':', ')']), "ms" | "s" | "%" | "‡") || word.starts_with('×');
        match phrases.last_mut() {
            Some(phrase) if is_suffix || phrase.matches('`').count() == 1 => *phrase += &format!(" {word}"),
            _ => phrases.push(word.into()),
        }
    }
    phrases
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrap_keeps_units_with_their_numbers_and_splits_long_words() {
        assert_eq!(wrap("takes 120 ms.", 10), ["takes", "120 ms."]);
        assert_eq!(wrap("in abcdefgh", 5), ["in", "abcde", "fgh"]);
        assert_eq!(wrap("write `a = 1` there", 10), ["write", "`a = 1`", "there"]);
        assert_eq!(wrap_list("ohio, San Francisco", 15), ["ohio,", "San Francisco"]);
    }

    #[test]
    fn wide_cells_wrap_and_lose_nothing() {
        for name_length in [5, 64, 300] {
            let row = vec!["n".repeat(name_length), "region, ".repeat(40), "1 ms\np99 2 ms".into()];
            let text = render_grid(&["a", "b", "c"].map(String::from), std::slice::from_ref(&row));

            let count_visible = |text: &str| text.chars().filter(|character| !character.is_whitespace()).count();
            assert!(text.lines().all(|line| line.chars().count() <= COLUMNS_MAX), "{text}");
            assert_eq!(count_visible(&text), count_visible(&row.concat()) + "abc".len(), "{text}");
        }
    }
}
