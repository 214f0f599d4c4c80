//! Parses user-supplied round-trip tables, tolerating the formats that spreadsheets and editors produce.

use crate::csv_table::{self, Row};
use crate::exit::{Exit, Failure, Outcome};
use crate::output::escape_bytes;
use crate::text_file;
use concur_sim::latency::{self, Topology};
use std::path::Path;

/// The maximum number of sites for `concur check --latency`, which places one replica at each.
pub(super) const SITES_MAX: usize = 7;
/// The longest measurable round trip, in milliseconds. Beyond it, clients time out.
const RTT_MS_MAX: f64 = 4_000.0;
/// The number of rows searched for the header. Titles and comments may precede it.
const HEADER_SEARCH_ROWS_MAX: usize = 20;
/// The number of columns inspected, which allows for columns that are not sites.
const COLUMNS_MAX: usize = 50;

/// Reads a table of round trips.
pub(crate) fn read(file: &Path, sites_max: usize) -> Outcome<Topology> {
    let text = text_file::read(file)?;
    parse_topology(&text, sites_max).map_err(|reason| {
        let reason = escape_bytes(reason.as_bytes());
        Failure::new(Exit::Invalid, format!("{} is not a valid round-trip table: {reason}", file.display()))
    })
}

/// Builds a topology of cloud regions from the catalog that `validate` and the lab use.
pub(super) fn from_regions(names: &[String]) -> Outcome<(String, Topology)> {
    let invalid = |message: String| Failure::new(Exit::Invalid, escape_bytes(message.as_bytes()));
    if names.len() > SITES_MAX {
        return Err(invalid(format!("--regions lists {} regions, but the limit is {SITES_MAX}", names.len())));
    }
    if let Some(name) = names.iter().find(|name| concur::regions::find(name).is_none()) {
        let suggestion = concur::regions::suggest(name).map(|suggestion| format!("; did you mean `{suggestion}`?")).unwrap_or_default();
        return Err(invalid(format!(
            "`{name}` is not an AWS, Google Cloud or Azure region (use --topology for your own sites){suggestion}"
        )));
    }
    let catalog = concur::RoundTrips::new(&[]);
    let table: Vec<Vec<_>> = names.iter().map(|from| names.iter().map(|to| catalog.between(from, to)).collect()).collect();
    let source = table.iter().flatten().flatten().map(|round_trip| round_trip.source).max();
    let rtt =
        table.iter().map(|row| row.iter().map(|known| known.map(|round_trip| round_trip.time).unwrap_or_default()).collect()).collect();
    Ok((source.map_or("one region".into(), |source| format!("round trips {source}")), Topology { sites: names.to_vec(), rtt }))
}

fn parse_topology(text: &str, sites_max: usize) -> Result<Topology, String> {
    let table = csv_table::parse(text)?;
    let (header, names) = find_header(&table.rows);
    let Some((header, rows)) = table.rows[header..].split_first() else {
        return Err("it is empty: expected a `site,A,B` header, then one row of milliseconds per site".into());
    };
    // A column without a name or without any number is not a site.
    let is_site = |column: &usize| {
        let is_number = |row: &Row| row.cells.get(*column).is_some_and(|cell| cell.contains(|c: char| c.is_ascii_digit()));
        let is_named = |row: &Row| eq_ignore_case(row.cells.get(names), &header.cells[*column]);
        rows.is_empty() || rows.iter().any(|row| is_named(row) || is_number(row))
    };
    let named = (0..header.cells.len()).filter(|column| *column != names && !header.cells[*column].is_empty());
    let columns: Vec<usize> = named.take(COLUMNS_MAX).filter(is_site).collect();
    let sites: Vec<String> = columns.iter().map(|column| header.cells[*column].clone()).collect();
    if sites.len() > sites_max {
        return Err(format!("line {} has more than {sites_max} sites, which is the simulation limit", header.line));
    }
    let sign = rows.iter().flat_map(|row| &row.cells).find_map(|cell| decimal_mark(split_unit(cell).0));
    let numbers = NumberFormat { decimal_mark: sign, separator: table.separator };
    let row = |row: &Row| {
        let site = row.cells.get(names).cloned().unwrap_or_default();
        let site = sites.iter().find(|known| eq_ignore_case(Some(&site), known)).cloned().unwrap_or(site);
        let cell = |(column, to): (&usize, &String)| {
            let cell = row.cells.get(*column).map_or("", String::as_str);
            match cell {
                // The diagonal may be left blank.
                "" | "-" | "–" | "—" | "x" | "X" if *to == site => Ok(0.0),
                "" => Err(format!("line {}: the round trip from `{site}` to `{to}` is missing", row.line)),
                _ => numbers.parse_millis(cell).map_err(|reason| format!("line {}: {reason}", row.line)),
            }
        };
        let is_known = sites.contains(&site) || site.is_empty();
        let rtt_ms = if is_known { columns.iter().zip(&sites).map(cell).collect::<Result<_, _>>()? } else { Vec::new() };
        Ok(latency::Row { line: row.line, site, rtt_ms })
    };
    Topology::from_rows(sites.clone(), rows.iter().map(row).collect::<Result<_, String>>()?)
}

/// Returns the index of the header row and of the site-name column, in which a later row repeats a site from the header.
fn find_header(rows: &[Row]) -> (usize, usize) {
    let first_rows = &rows[..rows.len().min(2 * HEADER_SEARCH_ROWS_MAX)];
    let named = |at: usize| {
        let column = |row: &Row| {
            let names = |(column, name): (usize, &String)| {
                let mut others = first_rows[at].cells.iter().take(COLUMNS_MAX).enumerate().filter(|(other, _)| *other != column);
                // Numeric site names are accepted only if the header is the first row.
                let may_be_name = !name.is_empty() && (at == 0 || name.parse::<f64>().is_err());
                may_be_name && others.any(|(_, site)| eq_ignore_case(Some(name), site))
            };
            row.cells.iter().take(COLUMNS_MAX).enumerate().position(names)
        };
        first_rows[at + 1..].iter().find_map(column).map(|column| (at, column))
    };
    (0..first_rows.len().min(HEADER_SEARCH_ROWS_MAX)).find_map(named).unwrap_or((0, 0))
}

fn eq_ignore_case(name: Option<&String>, other: &str) -> bool {
    name.is_some_and(|name| name.to_lowercase() == other.to_lowercase())
}

/// The number format of a table.
struct NumberFormat {
    /// The decimal mark, if any number in the table reveals it.
    decimal_mark: Option<char>,
    separator: char,
}

impl NumberFormat {
    /// Parses a cell into milliseconds: `90`, `90.5`, `90,5`, `1.234,5`, `90 ms` or `0.09 s`.
    fn parse_millis(&self, cell: &str) -> Result<f64, String> {
        let (number, factor) = split_unit(cell);
        let value = |sign: char| {
            let other = if sign == ',' { '.' } else { ',' };
            number.replace([other, ' ', '\u{a0}', '\u{202f}'], "").replace(sign, ".").parse::<f64>().map(|number| number * factor)
        };
        let first_mark = number.find([',', '.']).map(|at| if number[at..].starts_with(',') { ',' } else { '.' });
        // If no number reveals the decimal mark, a comma-separated table uses a point.
        let default_mark = first_mark.filter(|sign| *sign == '.' && self.separator == ',');
        let sign = decimal_mark(number).or(self.decimal_mark).or(default_mark);
        let not_a_number = |_| format!("`{cell}` is not a number of milliseconds, such as 90 or 90.5");
        let millis = match (sign, first_mark) {
            (Some(sign), _) => value(sign),
            (None, None) => value('.'),
            // As a thousands separator, the mark would give an impossibly long round trip.
            (None, Some(first_mark)) if value(if first_mark == ',' { '.' } else { ',' }).is_ok_and(|millis| millis > RTT_MS_MAX) => {
                value(first_mark)
            }
            (None, Some(first_mark)) => {
                let (small, large) = (number.replace(first_mark, "."), number.replace(first_mark, ""));
                return Err(format!("`{cell}` may mean {small} or {large}: write {small}0 or {large}"));
            }
        };
        let millis = millis.map_err(not_a_number)?;
        if millis.is_finite() && !(0.0..=RTT_MS_MAX).contains(&millis) {
            return Err(format!("the round trip `{cell}` is out of range: expected 0 to {RTT_MS_MAX} milliseconds"));
        }
        Ok(millis)
    }
}

/// Splits a cell into its number and the milliseconds per unit. The default unit is milliseconds.
fn split_unit(cell: &str) -> (&str, f64) {
    let digits = cell.trim_end_matches(|c: char| c.is_alphabetic() || c == 'µ').trim_end();
    let unit = cell[digits.len()..].trim();
    match unit.to_lowercase().as_str() {
        "ms" | "msec" => (digits, 1.0),
        "s" | "sec" => (digits, 1e3),
        "us" | "µs" | "μs" => (digits, 1e-3),
        _ => (cell, 1.0),
    }
}

/// Returns a number's decimal mark if it is unambiguous, as in `90,5` and `1.234,5` but not `1,234` or `90`.
fn decimal_mark(number: &str) -> Option<char> {
    let last = number.rfind([',', '.'])?;
    let (before, after) = (&number[..last], &number[last + 1..]);
    let (sign, other) = if number[last..].starts_with(',') { (',', '.') } else { ('.', ',') };
    let is_number = number.chars().all(|c| c.is_ascii_digit() || " ,.\u{a0}\u{202f}".contains(c)) && !after.is_empty();
    let is_grouped = after.len() == 3 && (1..=3).contains(&before.len()) && !before.starts_with('0');
    match before {
        _ if !is_number => None,
        _ if before.contains(other) => Some(sign),
        _ if before.contains(sign) => Some(other),
        _ => (!is_grouped).then_some(sign),
    }
}
