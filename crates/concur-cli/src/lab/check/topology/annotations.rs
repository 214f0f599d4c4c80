//! The parts of an exported table that are not measurements: units and totals.

use crate::lab::csv_table::Row;

/// The labels of rows and columns that summarise the others. pandas calls its totals `All`.
const SUMMARY_LABELS: [&str; 11] = ["total", "totals", "subtotal", "sum", "all", "average", "avg", "mean", "median", "minimum", "maximum"];
/// The cells of a row of units that are not units of time.
const UNIT_ROW_FILLERS: [&str; 9] = ["", "-", "–", "—", "unit", "units", "%", "count", "text"];

/// Whether a label is that of a summary, such as `Average`, `Grand Total` or `eu Total`.
pub(super) fn is_summary(label: &str) -> bool {
    let label = label.trim_end_matches(':').to_lowercase();
    SUMMARY_LABELS.contains(&label.as_str()) || label.ends_with(" total")
}

/// The milliseconds in a unit.
pub(super) fn unit_ms(unit: &str) -> Option<f64> {
    match unit {
        "s" | "sec" | "secs" | "seconds" => Some(1e3),
        "ms" | "msec" | "millis" | "milliseconds" => Some(1.0),
        "us" | "µs" | "μs" | "usec" | "micros" | "microseconds" => Some(1e-3),
        "ns" | "nanos" | "nanoseconds" => Some(1e-6),
        _ => None,
    }
}

/// The unit at the end of a title, as in `RTT (s)` or `Round trips in seconds`, but not `Site(s)` or `Latency in US`.
pub(super) fn title_unit_ms(title: &str) -> Option<f64> {
    const QUANTITIES: [&str; 15] = [
        "rtt",
        "rtts",
        "round",
        "roundtrip",
        "delay",
        "median",
        "mean",
        "average",
        "avg",
        "latency",
        "latencies",
        "ping",
        "time",
        "unit",
        "units",
    ];
    let lower_case = title.to_lowercase();
    let words: Vec<&str> = lower_case.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    match words[..] {
        [unit] if unit.ends_with("seconds") => unit_ms(unit),
        [.., "from" | "to" | "region", _] if !title.contains(" (") && !title.contains('[') => None,
        _ if title.trim_end_matches([')', ']']).ends_with("US") || lower_case.ends_with("trip(s)") => None,
        [.., unit] if words.iter().any(|word| QUANTITIES.contains(word)) => unit_ms(unit),
        _ => None,
    }
}

/// Removes the row of units, if one is among the first rows, and returns the milliseconds in each column's unit.
pub(super) fn take_unit_row(rows: &mut Vec<Row>, rows_max: usize) -> Vec<Option<f64>> {
    let bare = |cell: &String| cell.trim_matches(['(', ')', '[', ']', ':']).to_lowercase();
    let is_unit_row = |row: &Row| {
        let units: Vec<String> = row.cells.iter().map(bare).filter(|cell| !UNIT_ROW_FILLERS.contains(&cell.as_str())).collect();
        // In a triangular table, the row of the site `us` may have nothing but its name.
        let mut other_cells = rows.iter().filter(|other| other.line != row.line).flat_map(|other| &other.cells);
        let is_site = matches!(&units[..], [name] if other_cells.any(|cell| cell.to_lowercase() == *name));
        !is_site && units.iter().all(|unit| unit_ms(unit).is_some())
    };
    let Some(index) = rows.iter().take(rows_max).position(is_unit_row) else { return Vec::new() };
    rows.remove(index).cells.iter().map(|cell| unit_ms(&bare(cell))).collect()
}
