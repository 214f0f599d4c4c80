//! Makes the dates of an audit log agree with its order, from which receipts are traced by comparing dates.
//!
//! Each entry has one node's reading of its clock, so a wrong clock leaves dates that are out of order. The longest rising sequence of
//! dates is trusted, and every other date is moved between its neighbours:
//!
//! ```text
//! recorded   10  20  9000  30  40   5  50
//! ordered    10  20    30  31  40  41  50
//! ```
//!
//! A log whose dates never decrease stays as it is.

use super::AuditEntry;

pub(super) fn order_dates(entries: &mut [AuditEntry]) {
    if entries.is_sorted_by_key(|entry| entry.time_ms) {
        return;
    }

    // The entries of one command share a date. So do all that follow a clock that was ahead, below feature level 9.
    let mut runs = Vec::from_iter(entries.chunk_by_mut(|a, b| a.time_ms == b.time_ms));
    let recorded_ms = Vec::from_iter(runs.iter().map(|run| run[0].time_ms));
    for (run, time_ms) in runs.iter_mut().zip(rising_dates(&recorded_ms)) {
        for entry in run.iter_mut() {
            entry.time_ms = time_ms;
        }
    }
}

fn rising_dates(recorded_ms: &[u64]) -> Vec<u64> {
    let mut trusted = longest_rising_sequence(recorded_ms).into_iter().peekable();
    let mut dates_ms = Vec::with_capacity(recorded_ms.len());
    let mut earliest_ms = 0;

    for (index, &time_ms) in recorded_ms.iter().enumerate() {
        let latest_ms = trusted.peek().map_or(u64::MAX, |&next| recorded_ms[next]);
        trusted.next_if_eq(&index);

        let date_ms = time_ms.min(latest_ms).max(earliest_ms);
        dates_ms.push(date_ms);
        earliest_ms = date_ms.saturating_add(1);
    }
    dates_ms
}

/// The indexes of a longest increasing subsequence, by patience sorting. Of several, it finds the one with the lowest end.
fn longest_rising_sequence(values: &[u64]) -> Vec<usize> {
    // For each length, the index of the lowest value that ends a sequence of that length.
    let mut ends: Vec<usize> = Vec::new();
    let mut predecessors = Vec::with_capacity(values.len());
    for (index, &value) in values.iter().enumerate() {
        let lower_count = ends.partition_point(|&end| values[end] < value);
        predecessors.push(ends[..lower_count].last().copied());
        match ends.get_mut(lower_count) {
            Some(end) => *end = index,
            None => ends.push(index),
        }
    }

    let mut indexes = Vec::from_iter(std::iter::successors(ends.last().copied(), |&index| predecessors[index]));
    indexes.reverse();
    indexes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::{AuditEvent, History, Origin};

    #[test]
    fn wrong_dates_move_between_their_neighbours() {
        assert_eq!(rising_dates(&[10, 20, 9000, 30, 40, 5, 50]), [10, 20, 30, 31, 40, 41, 50]);
        assert_eq!(rising_dates(&[10, 9000, 20]), [10, 20, 21]);
        assert_eq!(rising_dates(&[10, 20, 5]), [10, 20, 21]);
    }

    #[test]
    fn history_keeps_its_order_and_its_later_dates_after_a_clock_was_ahead() {
        let added = |(namespace_id, time_ms)| AuditEntry {
            time_ms,
            operator: String::new(),
            namespace: format!("n{namespace_id}"),
            namespace_id,
            event: AuditEvent::NamespaceAdded { origin: Origin::Created },
        };
        let history = History::replay((1..).zip([10, 9000, 9000, 9000, 20, 30]).map(added));

        let added_ms = Vec::from_iter(history.namespaces.values().map(|namespace| namespace.added_ms));
        assert_eq!(added_ms, [10, 20, 20, 20, 21, 30]);
    }
}
