//! `RecordQueue` filters, samples and numbers one subscriber's records. When it is full, it drops new records, whose numbers stay unused.

use super::record::{RequestRecord, cut_name};
use crate::random::random;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

const QUEUE_BYTES_MAX: usize = 1 << 20;
const PROCESS_BYTES_MAX: usize = 64 << 20;
const BATCH_BYTES_MAX: usize = 128 << 10;
/// A response of this size is never sampled away: a few of them can be most of the load.
const LARGE_RESPONSE_BYTES: usize = 64 << 10;

/// The size of all queues of this process.
static PROCESS_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The records that a subscriber wants. The default is all.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "`RequestsRequest` in admin.proto documents the fields")]
pub struct RequestFilter {
    pub prefix: Vec<u8>,
    pub user: String,
    pub slower_than: Duration,
    pub writes_only: bool,
    pub sample_above_per_second: u32,
}

/// A record in one subscription.
#[derive(Debug)]
pub struct QueuedRecord {
    /// Counts from 0, including the dropped records.
    pub number: u64,
    /// The number of calls that it stands for.
    pub weight: u64,
    /// When the call ended.
    pub time: SystemTime,
    /// The record, which subscriptions share.
    pub record: Arc<RequestRecord>,
}

/// The next records of a subscription.
#[derive(Debug, Default)]
pub struct RecordBatch {
    /// The oldest first.
    pub records: Vec<QueuedRecord>,
    /// Every record with a lower number has been taken or dropped.
    pub next_number: u64,
}

#[derive(Debug, Default)]
pub(super) struct RecordQueue {
    filter: RequestFilter,
    records: VecDeque<QueuedRecord>,
    bytes: usize,
    next_number: u64,
    /// The current second since 1970, and the numbers of calls in it and in the one before.
    second: u64,
    current_count: u64,
    previous_count: u64,
}

impl RequestFilter {
    fn accepts(&self, record: &RequestRecord) -> bool {
        record.duration >= self.slower_than
            && (record.is_write || !self.writes_only)
            && (self.user.is_empty() || self.user == record.user)
            && (self.prefix.is_empty() || record.may_overlap(&self.prefix))
    }
}

impl RecordQueue {
    pub(super) fn new(filter: RequestFilter) -> Self {
        Self { filter: RequestFilter { user: cut_name(&filter.user), ..filter }, ..Self::default() }
    }

    pub(super) fn offer(&mut self, record: &Arc<RequestRecord>, time: SystemTime) {
        if !self.filter.accepts(record) {
            return;
        }
        let is_notable = record.sent_bytes >= LARGE_RESPONSE_BYTES || record.lag.is_some();
        let weight = if self.filter.sample_above_per_second > 0 && !is_notable { self.next_weight(time) } else { 1 };
        // A fixed stride could always miss one of several clients that take turns.
        if weight > 1 && !random().is_multiple_of(weight) {
            return;
        }

        let bytes = record.size_bytes();
        if self.bytes + bytes <= QUEUE_BYTES_MAX && PROCESS_BYTES.load(Relaxed) + bytes <= PROCESS_BYTES_MAX {
            self.bytes += bytes;
            PROCESS_BYTES.fetch_add(bytes, Relaxed);
            self.records.push_back(QueuedRecord { number: self.next_number, weight, time, record: record.clone() });
        }
        self.next_number += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn take_batch(&mut self) -> RecordBatch {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES_MAX
            && let Some(queued) = self.records.pop_front()
        {
            bytes += queued.record.size_bytes();
            records.push(queued);
        }
        self.bytes -= bytes;
        PROCESS_BYTES.fetch_sub(bytes, Relaxed);
        RecordBatch { records, next_number: self.records.front().map_or(self.next_number, |queued| queued.number) }
    }

    pub(super) fn clear(&mut self) {
        self.records.clear();
        PROCESS_BYTES.fetch_sub(std::mem::take(&mut self.bytes), Relaxed);
    }

    fn next_weight(&mut self, time: SystemTime) -> u64 {
        let second = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        if second != self.second {
            self.previous_count = if second == self.second + 1 { self.current_count } else { 0 };
            (self.second, self.current_count) = (second, 0);
        }
        self.current_count += 1;
        self.current_count.max(self.previous_count).div_ceil(self.filter.sample_above_per_second.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers a record in each of `count` milliseconds, and then takes all.
    fn offer_and_take(filter: RequestFilter, record: RequestRecord, count: u64) -> Vec<QueuedRecord> {
        let (mut queue, record) = (RecordQueue::new(filter), Arc::new(record));
        (0..count).for_each(|ms| queue.offer(&record, SystemTime::UNIX_EPOCH + Duration::from_millis(ms)));
        std::iter::from_fn(|| (!queue.is_empty()).then(|| queue.take_batch().records)).flatten().collect()
    }

    #[test]
    fn weights_of_a_sample_add_up_to_the_calls() {
        let filter = RequestFilter { sample_above_per_second: 100, ..RequestFilter::default() };
        let sample = offer_and_take(filter, RequestRecord::default(), 20_000);
        // Both limits are about ten standard deviations away.
        assert!(sample.len() < 2600);
        assert!(sample.iter().map(|queued| queued.weight).sum::<u64>().abs_diff(20_000) < 4000);
    }

    #[test]
    fn prefix_selects_the_ranges_that_overlap_it() {
        for (key, range_end, count) in [("b/1", "", 1), ("a", "c", 1), ("a", "\0", 1), ("a", "b/", 0), ("b", "", 0), ("c", "\0", 0)] {
            let mut record = RequestRecord::default();
            record.add_operation("delete", key.as_bytes(), range_end.as_bytes());
            let filter = RequestFilter { prefix: "b/".into(), ..RequestFilter::default() };
            assert_eq!(offer_and_take(filter, record, 1).len(), count, "{key} to {range_end}");
        }
    }
}
