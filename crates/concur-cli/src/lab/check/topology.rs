//! Parses user-supplied round-trip tables, tolerating the formats that spreadsheets and editors produce.

mod annotations;
#[cfg(test)]
mod layout_tests;
mod matrix;

use crate::lab::csv_table::{self, Row};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::escape_bytes;
use crate::terminal::text_file;
use annotations::{is_summary, take_unit_row, title_unit_ms, unit_ms};
use concur_simulator::latency::Topology;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// The maximum number of sites for `concur check --latency`, which places one replica at each.
const SITES_MAX: usize = 7;
/// The longest measurable round trip, in milliseconds. Beyond it, clients time out.
const RTT_MS_MAX: f64 = 4_000.0;
/// The number of rows searched for the header. Titles and comments may precede it.
const HEADER_SEARCH_ROWS_MAX: usize = 20;
/// The maximum number of sites in a table for the lab, which uses only those that it needs. All large providers together have fewer.
const LAB_SITES_MAX: usize = 500;

/// The round trips of a table, whatever its layout.
#[derive(Default)]
struct PairList {
    /// The sites whose order and spelling the table gives apart from its pairs.
    sites: Vec<String>,
    /// The cells `from`, `to` and `rtt` of each measurement.
    rows: Vec<Row>,
}

/// Reads a table of round trips. A pair that it omits is 0, which the lab takes for not measured.
pub(crate) fn read_topology(file: &Path) -> CliResult<Topology> {
    read_table(file, parse_topology)
}

/// Reads a table that has every pair of its sites.
pub(super) fn read_complete_topology(file: &Path) -> CliResult<Topology> {
    read_table(file, |text| parse_table(text, SITES_MAX, true))
}

fn read_table(file: &Path, parse: impl Fn(&str) -> Result<Topology, String>) -> CliResult<Topology> {
    let text = text_file::read(file)?;
    parse(&text).map_err(|reason| {
        let reason = escape_bytes(reason.as_bytes());
        Failure::new(ExitStatus::InvalidInput, format!("{} is not a valid round-trip table: {reason}", file.display()))
    })
}

/// Builds a topology of cloud regions from the catalog that `validate` and the lab use.
pub(super) fn from_regions(names: &[String]) -> CliResult<(String, Topology)> {
    let invalid_input = |message: String| Failure::new(ExitStatus::InvalidInput, escape_bytes(message.as_bytes()));
    if names.len() > SITES_MAX {
        return Err(invalid_input(format!("--regions lists {} regions, but the limit is {SITES_MAX}", names.len())));
    }
    if let Some(name) = names.iter().find(|name| concur_regions::find(name).is_none()) {
        let suggestion = concur_regions::suggest(name).map(|suggestion| format!("; did you mean `{suggestion}`?")).unwrap_or_default();
        return Err(invalid_input(format!(
            "`{name}` is not an AWS, Google Cloud or Azure region (use --topology for your own sites){suggestion}"
        )));
    }
    let catalog = concur::RoundTrips::new(&[]);
    let table: Vec<Vec<_>> = names.iter().map(|from| names.iter().map(|to| catalog.between(from, to)).collect()).collect();
    let source = table.iter().flatten().flatten().map(|round_trip| round_trip.source).max();
    let rtt =
        table.iter().map(|row| row.iter().map(|entry| entry.map(|round_trip| round_trip.time).unwrap_or_default()).collect()).collect();
    Ok((source.map_or("one region".into(), |source| format!("round trips {source}")), Topology { sites: names.to_vec(), rtt }))
}

pub(crate) fn parse_topology(text: &str) -> Result<Topology, String> {
    parse_table(text, LAB_SITES_MAX, false)
}

fn parse_table(text: &str, sites_max: usize, needs_all_pairs: bool) -> Result<Topology, String> {
    let mut table = csv_table::parse(text)?;
    table.rows.iter_mut().flat_map(|row| &mut row.cells).for_each(|cell| *cell = concur_lab::normalize_site_name(cell));
    let column_units = take_unit_row(&mut table.rows, HEADER_SEARCH_ROWS_MAX);
    let number_format = |rows: &[Row], unit_ms: Option<f64>| NumberFormat {
        decimal_mark: rows.iter().flat_map(|row| &row.cells).find_map(|cell| decimal_mark(split_unit(cell).0)),
        separator: table.separator,
        unit_ms: unit_ms.unwrap_or(1.0),
    };
    let table_unit_ms = |titles: &[Row]| {
        let mut units = column_units.iter().flatten().copied().chain(titles.iter().filter_map(|title| title_unit_ms(&title.cells[0])));
        let first = units.next();
        units
            .all(|unit| Some(unit) == first)
            .then_some(first)
            .ok_or("it states several units: use one, or write the unit after each number")
    };

    if let Some((rows, columns @ [from, to, rtt])) = find_pair_list(&table.rows) {
        let preamble = &table.rows[..table.rows.len() - rows.len()];
        let (headings, titles) = preamble.split_last().map_or((&[][..], preamble), |(header, titles)| (&header.cells[..], titles));
        let is_one_way = |heading: &&String| heading.to_lowercase().replace(['_', '-', ' '], "").contains("oneway");
        if let Some(heading) = headings.get(rtt).filter(is_one_way) {
            return Err(format!("`{heading}` is a one-way delay: double its values, and name the column `rtt`"));
        }
        let own_unit_ms = column_units.get(rtt).copied().flatten().or_else(|| heading_unit_ms(headings.get(rtt)?));
        let unit_ms = if own_unit_ms.is_some() { own_unit_ms } else { table_unit_ms(titles)? };
        let mut rows = without_summaries(rows, &[from, to]);
        append_unit_column(&mut rows, headings, rtt);
        let number_format = number_format(&rows, unit_ms);
        for row in &mut rows {
            row.cells = columns.map(|column| row.cells.get(column).cloned().unwrap_or_default()).into();
        }
        return build_topology(&PairList { sites: Vec::new(), rows }, &number_format, sites_max, needs_all_pairs);
    }

    if table.rows.is_empty() {
        return Err("it is empty: expected a `site,A,B` header, then one row of milliseconds per site".into());
    }
    let (header, name_column) = matrix::find_header(&table.rows);
    let unit_ms = table_unit_ms(&table.rows[..=header])?;
    let list = matrix::list_pairs(&table.rows, header, name_column)?;
    build_topology(&list, &number_format(&list.rows, unit_ms), sites_max, needs_all_pairs)
}

fn without_summaries(rows: &[Row], name_columns: &[usize]) -> Vec<Row> {
    let has_summary = |row: &Row| name_columns.iter().filter_map(|column| row.cells.get(*column)).any(|name| is_summary(name));
    rows.iter().filter(|row| !has_summary(row)).cloned().collect()
}

/// Appends the cells of a column headed `unit` to the round trips that have none.
fn append_unit_column(rows: &mut [Row], headings: &[String], rtt_column: usize) {
    let Some(unit_column) = headings.iter().position(|heading| ["unit", "units"].contains(&heading.to_lowercase().as_str())) else {
        return;
    };
    for row in rows {
        // An unknown unit is appended too, so that the cell is refused.
        let unit: String = row.cells.get(unit_column).into_iter().flat_map(|unit| unit.chars()).filter(|c| c.is_alphabetic()).collect();
        if let Some(rtt) = row.cells.get_mut(rtt_column).filter(|rtt| !rtt.ends_with(char::is_alphabetic)) {
            rtt.push_str(&unit);
        }
    }
}

/// A cell with its line, unless it is blank or struck out.
fn filled_cell(row: &Row, column: usize) -> Option<(usize, &str)> {
    const BLANKS: [&str; 8] = ["", "-", "–", "—", "x", "n/a", "nan", "null"];
    let is_blank = |cell: &str| BLANKS.iter().any(|blank| cell.eq_ignore_ascii_case(blank));
    row.cells.get(column).filter(|cell| !is_blank(cell)).map(|cell| (row.line, cell.as_str()))
}

/// The rows of a table that has one for each pair of sites, and the columns of the two sites and of their round trip.
fn find_pair_list(rows: &[Row]) -> Option<(&[Row], [usize; 3])> {
    const HEADINGS: [&[&str]; 3] =
        [&["from", "source", "src"], &["to", "destination", "dest", "dst", "target"], &["rtt", "round", "latency", "ping", "ms", "avg"]];
    let by_header = |(index, header): (usize, &Row)| {
        let has_word =
            |cell: &String, words: &[&str]| cell.to_lowercase().split(|c: char| !c.is_alphabetic()).any(|word| words.contains(&word));
        let [from, to, rtt] = HEADINGS.map(|words| header.cells.iter().position(|cell| has_word(cell, words)));
        // ping's statistics begin with the count and the minimum.
        let is_typical = |cell: &String| has_word(cell, &["avg", "average", "mean", "median"]) || cell.to_lowercase().contains("p50");
        let is_round_trip = |cell: &String| {
            has_word(cell, HEADINGS[2]) && !has_word(cell, &["loss", "jitter", "hops", "count", "timeout", "std", "stddev", "mdev"])
        };
        let typical_rtt = header.cells.iter().position(|cell| is_typical(cell) && is_round_trip(cell));
        let any_rtt = header.cells.iter().position(is_round_trip).or(rtt);
        let [from, to, rtt] = [from?, to?, typical_rtt.or(any_rtt)?];
        // A matrix may label its axes, as in `Source,Destination (ms)`.
        (from != to && from != rtt && to != rtt).then_some((&rows[index + 1..], [from, to, rtt]))
    };
    let is_name = |row: &Row, column| filled_cell(row, column).is_some_and(|(_, cell)| cell.starts_with(char::is_alphabetic));
    let is_pair = |row: &Row| row.cells.len() == 3 && is_name(row, 0) && is_name(row, 1) && !is_name(row, 2);
    let by_shape = || Some((&rows[usize::from(!is_pair(rows.first()?))..], [0, 1, 2])).filter(|(rows, _)| rows.iter().all(is_pair));
    rows.iter().take(HEADER_SEARCH_ROWS_MAX).enumerate().find_map(by_header).or_else(by_shape).filter(|(rows, _)| !rows.is_empty())
}

/// The milliseconds per unit in a heading such as `rtt (s)`.
fn heading_unit_ms(heading: &str) -> Option<f64> {
    heading.to_lowercase().split(|c: char| !c.is_alphabetic()).find_map(unit_ms)
}

/// One direction stands for both, and of repeated measurements the lower median counts.
fn build_topology(list: &PairList, format: &NumberFormat, sites_max: usize, needs_all_pairs: bool) -> Result<Topology, String> {
    let mut sites = Vec::new();
    let mut indexes = BTreeMap::new();
    let mut index_of = |name: &String| {
        *indexes.entry(name.to_lowercase()).or_insert_with(|| {
            sites.push(name.clone());
            sites.len() - 1
        })
    };
    for site in &list.sites {
        index_of(site);
    }

    let mut samples = BTreeMap::<[usize; 2], Vec<f64>>::new();
    for row in &list.rows {
        if row.cells[..2].iter().any(String::is_empty) {
            return Err(format!("line {}: expected two sites and a round trip", row.line));
        }
        let pair = [index_of(&row.cells[0]), index_of(&row.cells[1])];
        if let Some((line, cell)) = filled_cell(row, 2) {
            samples.entry(pair).or_default().push(format.parse_millis(cell).map_err(|reason| format!("line {line}: {reason}"))?);
        }
    }
    if sites.len() > sites_max {
        return Err(format!("it has {} sites, and the limit is {sites_max}", sites.len()));
    }

    samples.values_mut().for_each(|samples| samples.sort_by(f64::total_cmp));
    let round_trip = |a: usize, b: usize| match samples.get(&[a, b]).or(samples.get(&[b, a])) {
        Some(samples) => Ok(Duration::from_nanos((samples[(samples.len() - 1) / 2] * 1e6).round() as u64)),
        None if a == b || !needs_all_pairs => Ok(Duration::ZERO),
        None => Err(format!("the round trip between `{}` and `{}` is missing", sites[a], sites[b])),
    };
    let rtt = (0..sites.len()).map(|a| (0..sites.len()).map(|b| round_trip(a, b)).collect()).collect::<Result<_, String>>()?;
    Ok(Topology { sites, rtt })
}

/// The number format of a table.
struct NumberFormat {
    /// The decimal mark, if any number in the table reveals it.
    decimal_mark: Option<char>,
    separator: char,
    /// The milliseconds that a number without a unit stands for.
    unit_ms: f64,
}

impl NumberFormat {
    /// Parses a cell into milliseconds: `90`, `90.5`, `90,5`, `1.234,5`, `90 ms` or `0.09 s`.
    fn parse_millis(&self, cell: &str) -> Result<f64, String> {
        let (number, factor) = split_unit(cell);
        let factor = if number == cell { self.unit_ms } else { factor };
        let parse_with_mark = |mark: char| {
            let thousands_separator = if mark == ',' { '.' } else { ',' };
            number
                .replace([thousands_separator, ' ', '\u{a0}', '\u{202f}'], "")
                .replace(mark, ".")
                .parse::<f64>()
                .map(|number| number * factor)
        };
        let first_mark = number.find([',', '.']).map(|row_index| if number[row_index..].starts_with(',') { ',' } else { '.' });
        // If no number reveals the decimal mark, a comma-separated table uses a point.
        let default_mark = first_mark.filter(|mark| *mark == '.' && self.separator == ',');
        let mark = decimal_mark(number).or(self.decimal_mark).or(default_mark);
        let not_a_number_error = |_| format!("`{cell}` is not a number of milliseconds, such as 90 or 90.5");
        let millis = match (mark, first_mark) {
            (Some(mark), _) => parse_with_mark(mark),
            (None, None) => parse_with_mark('.'),
            // As a thousands separator, the mark would give an impossibly long round trip.
            (None, Some(first_mark))
                if parse_with_mark(if first_mark == ',' { '.' } else { ',' }).is_ok_and(|millis| millis > RTT_MS_MAX) =>
            {
                parse_with_mark(first_mark)
            }
            (None, Some(first_mark)) => {
                let (as_decimal, as_thousands) = (number.replace(first_mark, "."), number.replace(first_mark, ""));
                return Err(format!("`{cell}` may mean {as_decimal} or {as_thousands}: write {as_decimal}0 or {as_thousands}"));
            }
        };
        let millis = millis.map_err(not_a_number_error)?;
        if !(0.0..=RTT_MS_MAX).contains(&millis) {
            return Err(format!("the round trip `{cell}` is out of range: expected 0 to {RTT_MS_MAX} milliseconds"));
        }
        Ok(millis)
    }
}

/// Splits a cell into its number and the milliseconds per unit. The default unit is milliseconds.
fn split_unit(cell: &str) -> (&str, f64) {
    let digits = cell.trim_end_matches(|c: char| c.is_alphabetic() || c == 'µ').trim_end();
    let unit = cell[digits.len()..].trim();
    unit_ms(&unit.to_lowercase()).map_or((cell, 1.0), |factor| (digits, factor))
}

/// Returns a number's decimal mark if it is unambiguous, as in `90,5` and `1.234,5` but not `1,234` or `90`.
fn decimal_mark(number: &str) -> Option<char> {
    let last_mark_offset = number.rfind([',', '.'])?;
    let (before, after) = (&number[..last_mark_offset], &number[last_mark_offset + 1..]);
    let (mark, other_mark) = if number[last_mark_offset..].starts_with(',') { (',', '.') } else { ('.', ',') };
    let is_number = number.chars().all(|c| c.is_ascii_digit() || " ,.\u{a0}\u{202f}".contains(c)) && !after.is_empty();
    let may_be_thousands_group = after.len() == 3 && (1..=3).contains(&before.len()) && !before.starts_with('0');
    match before {
        _ if !is_number => None,
        _ if before.contains(other_mark) => Some(mark),
        _ if before.contains(mark) => Some(other_mark),
        _ => (!may_be_thousands_group).then_some(mark),
    }
}
