//! Usage, records and rankings as cells of text, for the terminal and the console.

use crate::health::top_requests::{TopBy, TopRow};
use crate::terminal::output::{escape_bytes, format_size, or_dash};
use concur_base::helpers::{format_thousands, prefix_end};
use concur_proto::concur::admin::v1::{KeyOperation, RequestRecord, UsageGroup, UsageResponse};
use std::time::Duration;

pub(crate) const USAGE_HEADER: [&str; 4] = ["PREFIX", "KEYS", "LIVE", "HISTORY"];
pub(crate) const RECORD_HEADER: [&str; 10] =
    ["TIME (UTC)", "MEMBER", "CLIENT", "USER", "CALL", "OUTCOME", "REVISION", "SENT", "DURATION", "KEYS"];

/// The widths that usual records need.
const INITIAL_WIDTHS: [usize; RECORD_HEADER.len()] = [12, 6, 15, 8, 21, 7, 8, 9, 9, 4];
/// A longer cell does not widen its column.
const COLUMN_WIDTH_MAX: usize = 40;

/// A key or a name that a client has chosen. It can neither control a terminal, nor break or reorder its line.
pub(crate) fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for character in escape_bytes(bytes).chars() {
        match character {
            '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                text.extend(character.escape_unicode())
            }
            _ => text.push(character),
        }
    }
    or_dash(&text)
}

/// The groups, then the other sizes that are not zero, and the total.
pub(crate) fn usage_rows(usage: &UsageResponse) -> Vec<Vec<String>> {
    let other_groups = other_groups(usage).into_iter().filter(|group| group.live_bytes + group.history_bytes > 0);
    let cells = |UsageGroup { prefix, key_count, live_bytes, history_bytes }| {
        vec![printable(&prefix), format_thousands(key_count), format_size(live_bytes as f64), format_size(history_bytes as f64)]
    };
    usage.groups.iter().cloned().chain(other_groups).chain([usage_total(usage)]).map(cells).collect()
}

pub(super) fn usage_total(usage: &UsageResponse) -> UsageGroup {
    let sum = |field: fn(&UsageGroup) -> u64| usage.groups.iter().chain(&other_groups(usage)).map(field).sum();
    let (live_bytes, history_bytes) = (sum(|group| group.live_bytes), sum(|group| group.history_bytes));
    UsageGroup { prefix: "(total)".into(), key_count: sum(|group| group.key_count), live_bytes, history_bytes }
}

fn other_groups(usage: &UsageResponse) -> [UsageGroup; 3] {
    [
        UsageGroup { prefix: "(other keys)".into(), ..usage.remainder.clone().unwrap_or_default() },
        UsageGroup { prefix: "(leases)".into(), live_bytes: usage.lease_bytes, ..Default::default() },
        UsageGroup { prefix: "(transactions)".into(), live_bytes: usage.transaction_bytes, ..Default::default() },
    ]
}

pub(crate) fn top_header(by: TopBy) -> Vec<String> {
    by.label_names().iter().chain(&["per second", "received", "sent", "p99", "lag"]).map(|name| name.to_uppercase()).collect()
}

pub(crate) fn top_cells(row: &TopRow, elapsed: Duration) -> Vec<String> {
    let rate = |total: u64| total as f64 / elapsed.as_secs_f64();
    let byte_rate = |bytes: u64| format!("{}/s", format_size(rate(bytes).round()));

    let mut cells = Vec::from_iter(row.labels.iter().map(|label| printable(label)));
    cells.extend([format!("{:.1}", rate(row.call_count)), byte_rate(row.received_bytes), byte_rate(row.sent_bytes)]);
    cells.extend([milliseconds(row.p99()), format_thousands(row.lag)]);
    cells
}

pub(crate) fn record_cells(record: &RequestRecord) -> Vec<String> {
    let (time_s, fraction_ms) = (record.time_us / 1_000_000, record.time_us / 1000 % 1000);
    let time = format!("{:02}:{:02}:{:02}.{fraction_ms:03}", time_s / 3600 % 24, time_s / 60 % 60, time_s % 60);
    let outcome = format!("{} {}", record.outcome().as_str_name().to_lowercase(), record.error);

    let mut details = Vec::from_iter(record.operations.iter().map(|operation| operation_text(operation, &record.call)));
    details.extend((record.omitted_operations > 0).then(|| format!("({} more)", record.omitted_operations)));
    details.extend((record.lease != 0).then(|| format!("(id {:x})", record.lease)));
    details.extend((record.lag > 0).then(|| format!("(lag {})", record.lag)));

    let texts = [&time, &record.member, &record.client, &record.user, &record.call, outcome.trim_end()];
    let mut cells = Vec::from(texts.map(|text| printable(text.as_bytes())));
    cells.extend([record.revision.to_string(), format_size(record.sent_bytes as f64)]);
    cells.extend([milliseconds(Duration::from_micros(record.duration_us)), or_dash(&details.join(", "))]);
    cells
}

/// An endless table of records, whose columns widen as needed.
#[derive(Default)]
pub(super) struct RecordLines {
    widths: Option<[usize; RECORD_HEADER.len()]>,
}

impl RecordLines {
    /// A record's line. The first one comes with the header.
    pub(super) fn render(&mut self, record: &RequestRecord) -> String {
        let header = self.widths.is_none().then(|| RECORD_HEADER.map(String::from).to_vec());
        let (cells, widths) = (record_cells(record), self.widths.get_or_insert(INITIAL_WIDTHS));
        for (width, cell) in widths.iter_mut().zip(&cells) {
            *width = cell.chars().count().clamp(*width, COLUMN_WIDTH_MAX);
        }

        let pad = |cells: Vec<String>| String::from_iter(cells.iter().zip(*widths).map(|(cell, width)| format!("{cell:width$}  ")));
        header.into_iter().chain([cells]).map(|cells| pad(cells).trim_end().to_owned() + "\n").collect()
    }
}

fn operation_text(KeyOperation { action, key, range_end }: &KeyOperation, call: &str) -> String {
    let keys = match &range_end[..] {
        [] => printable(key),
        end if end == prefix_end(key) => format!("{}*", printable(key)),
        end => format!("{} to {}", printable(key), printable(end)),
    };
    if action == call { keys } else { format!("{action} {keys}") }
}

fn milliseconds(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1e3)
}
