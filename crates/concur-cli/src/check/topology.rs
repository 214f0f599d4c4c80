//! The round trips of one's own sites, from a table as people and spreadsheets save it.

use crate::exit::{Exit, Failure, Outcome};
use crate::output::readable;
use crate::table::{self, Row};
use crate::text;
use concur_sim::latency::{self, Topology};
use std::path::Path;

/// The most sites of `concur check --latency`, which puts a replica at each.
pub(super) const SITES_MAX: usize = 7;
/// The longest round trip that can be measured, in milliseconds: beyond it no client waits for an answer.
const RTT_MS_MAX: f64 = 4_000.0;
/// A heading is looked for in so many rows: titles and remarks may stand above it.
const ROWS_ABOVE_MAX: usize = 20;
/// Columns that are looked at: those of sites, and some more.
const COLUMNS_MAX: usize = 50;

/// Reads a table of round trips.
pub(crate) fn read(file: &Path, sites_max: usize) -> Outcome<Topology> {
    let text = text::read(file)?;
    topology(&text, sites_max).map_err(|why| {
        let why = readable(why.as_bytes());
        Failure::new(Exit::Invalid, format!("{} is not a table of round trips: {why}", file.display()))
    })
}

/// The round trips between cloud regions, from the catalog that `validate` and the lab use.
pub(super) fn of_regions(names: &[String]) -> Outcome<(String, Topology)> {
    let invalid = |message: String| Failure::new(Exit::Invalid, readable(message.as_bytes()));
    if names.len() > SITES_MAX {
        return Err(invalid(format!("--regions names {} regions, and the limit is {SITES_MAX}", names.len())));
    }
    if let Some(name) = names.iter().find(|name| concur::regions::find(name).is_none()) {
        let guess = concur::regions::suggest(name).map(|guess| format!("; did you mean `{guess}`?")).unwrap_or_default();
        return Err(invalid(format!("`{name}` is no region of AWS, Google Cloud or Azure (--topology takes your own sites){guess}")));
    }
    let catalog = concur::RoundTrips::new(&[]);
    let table: Vec<Vec<_>> = names.iter().map(|from| names.iter().map(|to| catalog.between(from, to)).collect()).collect();
    let source = table.iter().flatten().flatten().map(|round_trip| round_trip.source).max();
    let rtt =
        table.iter().map(|row| row.iter().map(|known| known.map(|round_trip| round_trip.time).unwrap_or_default()).collect()).collect();
    Ok((source.map_or("one region".into(), |source| format!("round trips {source}")), Topology { sites: names.to_vec(), rtt }))
}

fn topology(text: &str, sites_max: usize) -> Result<Topology, String> {
    let table = table::parse(text)?;
    let (heading, names) = heading(&table.rows);
    let Some((heading, rows)) = table.rows[heading..].split_first() else {
        return Err("it is empty: write `site,A,B`, then a line of milliseconds for each site".into());
    };
    // A column without a name, or one in which no number stands, is no site's.
    let is_site = |column: &usize| {
        let is_number = |row: &Row| row.cells.get(*column).is_some_and(|cell| cell.contains(|c: char| c.is_ascii_digit()));
        let is_named = |row: &Row| is_same(row.cells.get(names), &heading.cells[*column]);
        rows.is_empty() || rows.iter().any(|row| is_named(row) || is_number(row))
    };
    let named = (0..heading.cells.len()).filter(|column| *column != names && !heading.cells[*column].is_empty());
    let columns: Vec<usize> = named.take(COLUMNS_MAX).filter(is_site).collect();
    let sites: Vec<String> = columns.iter().map(|column| heading.cells[*column].clone()).collect();
    if sites.len() > sites_max {
        return Err(format!("line {} names more than {sites_max} sites, and no more can be simulated", heading.line));
    }
    let sign = rows.iter().flat_map(|row| &row.cells).find_map(|cell| decimal_sign(number_and_unit(cell).0));
    let numbers = Numbers { sign, separator: table.separator };
    let row = |row: &Row| {
        let site = row.cells.get(names).cloned().unwrap_or_default();
        let site = sites.iter().find(|known| is_same(Some(&site), known)).cloned().unwrap_or(site);
        let cell = |(column, to): (&usize, &String)| {
            let cell = row.cells.get(*column).map_or("", String::as_str);
            match cell {
                // Nobody measures the way from a site to itself.
                "" | "-" | "–" | "—" | "x" | "X" if *to == site => Ok(0.0),
                "" => Err(format!("line {}: the round trip from `{site}` to `{to}` is missing", row.line)),
                _ => numbers.millis(cell).map_err(|why| format!("line {}: {why}", row.line)),
            }
        };
        let is_known = sites.contains(&site) || site.is_empty();
        let rtt_ms = if is_known { columns.iter().zip(&sites).map(cell).collect::<Result<_, _>>()? } else { Vec::new() };
        Ok(latency::Row { line: row.line, site, rtt_ms })
    };
    Topology::from_rows(sites.clone(), rows.iter().map(row).collect::<Result<_, String>>()?)
}

/// The place of the heading, and the column of the sites' names: a later row names one of the heading's sites there.
fn heading(rows: &[Row]) -> (usize, usize) {
    let near = &rows[..rows.len().min(2 * ROWS_ABOVE_MAX)];
    let named = |at: usize| {
        let column = |row: &Row| {
            let names = |(column, name): (usize, &String)| {
                let mut others = near[at].cells.iter().take(COLUMNS_MAX).enumerate().filter(|(other, _)| *other != column);
                // Numbers name sites only where nothing stands above them.
                let may_be_name = !name.is_empty() && (at == 0 || name.parse::<f64>().is_err());
                may_be_name && others.any(|(_, site)| is_same(Some(name), site))
            };
            row.cells.iter().take(COLUMNS_MAX).enumerate().position(names)
        };
        near[at + 1..].iter().find_map(column).map(|column| (at, column))
    };
    (0..near.len().min(ROWS_ABOVE_MAX)).find_map(named).unwrap_or((0, 0))
}

fn is_same(name: Option<&String>, other: &str) -> bool {
    name.is_some_and(|name| name.to_lowercase() == other.to_lowercase())
}

/// How a table writes its numbers.
struct Numbers {
    /// The sign before decimals, if a number shows it.
    sign: Option<char>,
    separator: char,
}

impl Numbers {
    /// The milliseconds of a cell: `90`, `90.5`, `90,5`, `1.234,5`, `90 ms`, `0.09 s`.
    fn millis(&self, cell: &str) -> Result<f64, String> {
        let (number, factor) = number_and_unit(cell);
        let value = |sign: char| {
            let other = if sign == ',' { '.' } else { ',' };
            number.replace([other, ' ', '\u{a0}', '\u{202f}'], "").replace(sign, ".").parse::<f64>().map(|number| number * factor)
        };
        let own = number.find([',', '.']).map(|at| if number[at..].starts_with(',') { ',' } else { '.' });
        // Where no number shows it, a point in a table with commas is what it always was.
        let usual = own.filter(|sign| *sign == '.' && self.separator == ',');
        let sign = decimal_sign(number).or(self.sign).or(usual);
        let wrong = |_| format!("`{cell}` is not a number of milliseconds: write one such as 90 or 90.5");
        let millis = match (sign, own) {
            (Some(sign), _) => value(sign),
            (None, None) => value('.'),
            // Grouped by thousands it would be longer than any round trip.
            (None, Some(own)) if value(if own == ',' { '.' } else { ',' }).is_ok_and(|millis| millis > RTT_MS_MAX) => value(own),
            (None, Some(own)) => {
                let (small, large) = (number.replace(own, "."), number.replace(own, ""));
                return Err(format!("`{cell}` may mean {small} or {large}: write {small}0 or {large}"));
            }
        };
        let millis = millis.map_err(wrong)?;
        if millis.is_finite() && !(0.0..=RTT_MS_MAX).contains(&millis) {
            return Err(format!("the round trip `{cell}` is out of range: 0 to {RTT_MS_MAX} milliseconds can be measured"));
        }
        Ok(millis)
    }
}

/// A number and how many milliseconds its unit is; without one it is in milliseconds.
fn number_and_unit(cell: &str) -> (&str, f64) {
    let letters = cell.trim_end_matches(|c: char| c.is_alphabetic() || c == 'µ').trim_end();
    let unit = cell[letters.len()..].trim();
    match unit.to_lowercase().as_str() {
        "ms" | "msec" => (letters, 1.0),
        "s" | "sec" => (letters, 1e3),
        "us" | "µs" | "μs" => (letters, 1e-3),
        _ => (cell, 1.0),
    }
}

/// The sign before the decimals of a number, if it shows which that is: `90,5` and `1.234,5` do, `1,234` and `90` do not.
fn decimal_sign(number: &str) -> Option<char> {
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
