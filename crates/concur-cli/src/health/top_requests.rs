//! [`TopRequests`] finds the heaviest sources of calls in bounded memory, with a batched form of the Space-Saving algorithm.

use concur_kv::usage::leading_segments;
use concur_proto::concur::admin::v1::RequestRecord;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// A rate of records that suffices for [`TopRequests`], as the filter's `sample_above_per_second`.
pub(crate) const SAMPLE_ABOVE_PER_SECOND: u32 = 5000;

/// At this size, the lighter half of the rows is evicted.
const ROWS_MAX: usize = 4096;
/// In the ranking, a call or a revision of lag counts as much as this many bytes.
const CALL_COST_BYTES: u64 = 1024;

/// What the calls of one row have in common, besides their name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopBy {
    /// The IP address and the user.
    Client,
    /// Those, the member and the connection.
    Connection,
    /// The user.
    User,
    /// The beginning of the first key.
    Prefix {
        /// The number of its segments, which `/` separates by default.
        depth: usize,
    },
    /// The client's protocol.
    Call,
}

/// The totals of similar calls. Among thousands of rows, the light ones are undercounted.
#[derive(Debug, Clone, Default)]
pub(crate) struct TopRow {
    /// The values for [`TopBy::label_names`].
    pub(crate) labels: Vec<Vec<u8>>,
    /// The number of calls.
    pub(crate) call_count: u64,
    /// The size of their requests.
    pub(crate) received_bytes: u64,
    /// The size of their responses.
    pub(crate) sent_bytes: u64,
    /// The most revisions by which a watch was behind.
    pub(crate) lag: u64,
    /// The number of calls by their rounded duration.
    durations_us: BTreeMap<u64, u64>,
    /// The most load that an eviction may have taken from this row. Without it, a late client could never catch up.
    evicted_load: u64,
}

/// Sums records by client, user, prefix or call.
#[derive(Debug, Clone)]
pub(crate) struct TopRequests {
    by: TopBy,
    prefix: Vec<u8>,
    separator: u8,
    rows: BTreeMap<Vec<Vec<u8>>, TopRow>,
    evicted_load: u64,
}

impl TopRequests {
    /// An empty ranking.
    pub(crate) fn new(by: TopBy) -> Self {
        Self { by, prefix: Vec::new(), separator: b'/', rows: BTreeMap::new(), evicted_load: 0 }
    }

    /// Makes [`TopBy::Prefix`] prefer keys with this prefix, and count their segments after it with this separator.
    pub(crate) fn under(self, prefix: &[u8], separator: u8) -> Self {
        Self { prefix: prefix.into(), separator, ..self }
    }

    /// Counts a record by its weight.
    pub(crate) fn add(&mut self, record: &RequestRecord) {
        if self.rows.len() >= ROWS_MAX {
            let mut loads = Vec::from_iter(self.rows.values().map(|row| row.load() + row.evicted_load));
            self.evicted_load = *loads.select_nth_unstable(ROWS_MAX / 2).1;
            self.rows.retain(|_, row| row.load() + row.evicted_load > self.evicted_load);
        }

        let labels = self.by.labels(record, &self.prefix, self.separator);
        let row = self.rows.entry(labels).or_insert(TopRow { evicted_load: self.evicted_load, ..TopRow::default() });
        row.call_count += record.weight;
        row.received_bytes += record.received_bytes * record.weight;
        row.sent_bytes += record.sent_bytes * record.weight;
        row.lag = row.lag.max(record.lag);

        let dropped_bits = record.duration_us.max(1).ilog2().saturating_sub(4);
        *row.durations_us.entry(record.duration_us >> dropped_bits << dropped_bits).or_default() += record.weight;
    }

    /// The rows, with the most bytes, calls and lag first.
    pub(crate) fn rows(&self) -> Vec<TopRow> {
        let mut rows = Vec::from_iter(self.rows.iter().map(|(labels, row)| TopRow { labels: labels.clone(), ..row.clone() }));
        rows.sort_by_key(|row| Reverse(row.load()));
        rows
    }
}

impl TopBy {
    /// The names of a row's labels.
    pub(crate) fn label_names(self) -> &'static [&'static str] {
        match self {
            Self::Client => &["client", "user", "call"],
            Self::Connection => &["client", "user", "member", "port", "call"],
            Self::User => &["user", "call"],
            Self::Prefix { .. } => &["prefix", "call"],
            Self::Call => &["api", "call"],
        }
    }

    fn labels(self, record: &RequestRecord, prefix: &[u8], separator: u8) -> Vec<Vec<u8>> {
        let RequestRecord { client, user, member, connection, api, call, operations, .. } = record;
        let to_bytes = |labels: &[&str]| labels.iter().map(|label| label.as_bytes().to_vec()).collect();
        match self {
            Self::Client => to_bytes(&[client, user, call]),
            Self::Connection => to_bytes(&[client, user, member, &connection.to_string(), call]),
            Self::User => to_bytes(&[user, call]),
            Self::Prefix { depth } => {
                let inside = operations.iter().find_map(|operation| Some((prefix, operation.key.strip_prefix(prefix)?)));
                let (start, rest) = inside.or(operations.first().map(|operation| (&[][..], &operation.key[..]))).unwrap_or_default();
                vec![[start, leading_segments(rest, depth, separator)].concat(), call.as_bytes().into()]
            }
            Self::Call => to_bytes(&[api, call]),
        }
    }
}

impl TopRow {
    /// The 99th percentile of the durations, rounded down by at most 6%.
    pub(crate) fn p99(&self) -> Duration {
        let mut slower_count = 0;
        let bucket = self.durations_us.iter().rev().find(|(_, count)| {
            slower_count += **count;
            slower_count > self.call_count / 100
        });
        Duration::from_micros(bucket.map_or(0, |(duration_us, _)| *duration_us))
    }

    fn load(&self) -> u64 {
        self.received_bytes + self.sent_bytes + (self.call_count + self.lag.min(u32::MAX.into())) * CALL_COST_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_counted_after_the_prefix() {
        let operations = vec![concur_proto::concur::admin::v1::KeyOperation { key: "/app/jobs/1".into(), ..Default::default() }];
        let record = RequestRecord { operations, ..Default::default() };
        for (prefix, group) in [("", "/app/"), ("/a", "/app/"), ("/app", "/app/jobs/"), ("/app/", "/app/jobs/"), ("/b", "/app/")] {
            assert_eq!(TopBy::Prefix { depth: 1 }.labels(&record, prefix.as_bytes(), b'/')[0], group.as_bytes(), "{prefix}");
        }
    }

    #[test]
    fn late_heavy_user_survives_evictions() {
        let mut top = TopRequests::new(TopBy::User);
        for number in 0..30_000 {
            top.add(&RequestRecord { user: number.to_string(), weight: 1, ..Default::default() });
            if number >= 10_000 && number % 100 == 0 {
                let duration_us = if number % 5000 == 0 { 4096 } else { 10 };
                top.add(&RequestRecord { user: "heavy".into(), weight: 3, sent_bytes: 2, duration_us, ..Default::default() });
            }
            assert!(top.rows.len() <= ROWS_MAX);
        }

        let first = &top.rows()[0];
        assert_eq!((&first.labels[0][..], first.call_count, first.sent_bytes, first.p99().as_micros()), (&b"heavy"[..], 600, 1200, 4096));
    }
}
