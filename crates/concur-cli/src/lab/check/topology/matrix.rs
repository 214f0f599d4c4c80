//! Turns a matrix of round trips into `from,to,rtt` rows. Its rows and its columns may name different sites, as those of providers do.

use super::annotations::is_summary;
use super::{HEADER_SEARCH_ROWS_MAX, PairList, filled_cell};
use crate::lab::csv_table::Row;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The number of columns searched for the names of the rows.
const NAME_SEARCH_COLUMNS_MAX: usize = 50;

/// Returns the index of the header row and of the column of names.
///
/// A table may label its sites several times, as with a continent, a name and a code. The best labels are those that both axes share, then
/// those that the catalog knows, and then those that tell most sites apart.
pub(super) fn find_header(rows: &[Row]) -> (usize, usize) {
    let names =
        |cells: Vec<&String>| BTreeSet::from_iter(cells.into_iter().filter(|cell| !cell.is_empty()).map(|cell| cell.to_lowercase()));
    let known_count = |names: &BTreeSet<String>| names.iter().filter(|name| concur_regions::find(name).is_some()).count();

    // A title may have a number, and so may a header in the first row. After a row of several names, numbers are data.
    let first_rows = &rows[..rows.len().min(HEADER_SEARCH_ROWS_MAX)];
    let has_several_names = |row: &Row| !has_number(row) && row.cells.iter().filter(|cell| !cell.is_empty()).count() > 2;
    let certain_count = first_rows.iter().position(has_several_names).unwrap_or(0) + 1;
    let header_count = certain_count + first_rows.iter().skip(certain_count).take_while(|row| !has_number(row)).count();
    let body = rows.get(header_count..).unwrap_or_default();
    let column_count = body.iter().map(|row| row.cells.len()).max().unwrap_or_default().min(NAME_SEARCH_COLUMNS_MAX);

    let mut choices = Vec::new();
    for (header, row) in rows.iter().enumerate().take(header_count) {
        let known_columns = known_count(&names(row.cells.iter().collect()));
        for column in 0..column_count {
            let columns = names(row.cells.iter().enumerate().filter(|(other, _)| *other != column).map(|(_, cell)| cell).collect());
            let mut labels = names(body.iter().filter_map(|row| row.cells.get(column)).collect());
            labels.retain(|label| !is_number(label) || columns.contains(label));
            let merit = (columns.intersection(&labels).count(), known_columns + known_count(&labels), columns.len() + labels.len());
            choices.push((Reverse(merit), header, column));
        }
    }
    choices.into_iter().min().map_or((0, 0), |(_, header, column)| (header, column))
}

/// The filled cells below `rows[header]`. A later row with the same corner and no numbers is the header of a further block.
pub(super) fn list_pairs(rows: &[Row], header: usize, name_column: usize) -> Result<PairList, String> {
    let corner = |row: &Row| row.cells.get(name_column).cloned().unwrap_or_default();
    let first_data = header + 1 + rows[header + 1..].iter().take_while(|row| !has_number(row)).count();
    let is_header = |row: &Row| {
        let has_headings = (0..row.cells.len()).any(|column| column != name_column && filled_cell(row, column).is_some());
        let repeats_other_heading = rows[..first_data].iter().any(|other| other.cells == row.cells && other.line != rows[header].line);
        !has_number(row) && corner(row) == corner(&rows[header]) && has_headings && !repeats_other_heading
    };

    let mut list = PairList::default();
    let mut block_header = &rows[header];
    for block in rows[first_data..].chunk_by(|_, next| !is_header(next)) {
        if is_header(&block[0]) {
            block_header = &block[0];
        }
        let data = Vec::from_iter(block.iter().filter(|row| has_number(row) && !is_summary(&corner(row))));
        add_block(&mut list, block_header, &data, name_column)?;
    }
    if list.rows.is_empty() {
        return Err("it has no round trips: write `site,A,B`, then a line of milliseconds for each site".into());
    }
    Ok(list)
}

fn add_block(list: &mut PairList, header: &Row, rows: &[&Row], name_column: usize) -> Result<(), String> {
    let name_of = |row: &Row| row.cells.get(name_column).cloned().unwrap_or_default();
    let row_names = BTreeSet::from_iter(rows.iter().map(|row| name_of(row).to_lowercase()));
    let is_site = |(column, name): &(usize, &String)| {
        let has_values = || rows.iter().any(|row| row.cells.get(*column).is_some_and(|cell| is_number(cell)));
        *column != name_column && !name.is_empty() && !is_summary(name) && (row_names.contains(&name.to_lowercase()) || has_values())
    };
    let columns = Vec::from_iter(header.cells.iter().enumerate().filter(is_site));

    let mut column_names = BTreeSet::new();
    if let Some((_, name)) = columns.iter().find(|(_, name)| !column_names.insert(name.to_lowercase())) {
        return Err(format!("line {}: the header row names `{name}` twice: remove one of the two columns", header.line));
    }
    // Otherwise the columns `a,b,min,max` would be a matrix with the sites `min` and `max`.
    let has_two_names = |row: &&Row| row.cells.iter().filter(|cell| cell.starts_with(char::is_alphabetic)).count() > 1;
    let names_site = |name: &String| row_names.contains(name) || concur_regions::find(name).is_some();
    if !rows.is_empty() && rows.iter().all(has_two_names) && !column_names.iter().any(names_site) {
        return Err("a table with one row per pair needs the headings `from`, `to` and `rtt (ms)`".into());
    }

    let mut seen_names = BTreeSet::new();
    for (index, row) in rows.iter().enumerate() {
        // A row without a name belongs to the column at the same index.
        let from = match columns.get(index) {
            Some((_, name)) if name_of(row).is_empty() => (*name).clone(),
            _ => name_of(row),
        };
        let has_column = column_names.contains(&from.to_lowercase());
        if !has_column && (from.is_empty() || is_number(&from)) {
            return Err(format!("line {}: `{from}` is not in the header row, and is not the name of a site", row.line));
        }
        if !seen_names.insert(from.to_lowercase()) {
            return Err(format!("line {}: `{from}` has a row already: remove one of the two", row.line));
        }
        if !has_column {
            list.sites.push(from.clone());
        }

        for &(column, to) in &columns {
            let is_diagonal = to.to_lowercase() == from.to_lowercase();
            if let Some((line, cell)) = filled_cell(row, column).filter(|(_, cell)| !is_diagonal || is_number(cell)) {
                list.rows.push(Row { line, cells: vec![from.clone(), to.clone(), cell.into()] });
            }
        }
    }
    list.sites.extend(columns.into_iter().map(|(_, name)| name.clone()));
    Ok(())
}

fn has_number(row: &Row) -> bool {
    row.cells.iter().any(|cell| is_number(cell))
}

/// Whether a cell is a number, perhaps with a unit, unlike `us-east-1` and `2024-05-01`.
fn is_number(cell: &str) -> bool {
    let number = cell.trim_start_matches(['-', '+']).trim_end_matches(char::is_alphabetic);
    let is_plain = number.chars().all(|c| c.is_ascii_digit() || " ,.".contains(c));
    number.contains(|c: char| c.is_ascii_digit()) && (is_plain || number.parse::<f64>().is_ok())
}
