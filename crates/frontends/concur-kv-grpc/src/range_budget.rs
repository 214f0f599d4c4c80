//! `RangeCharge` bounds the memory of large ranges, from the read until the client has received them.

use concur_http::overload::{OverloadCause, TOO_MANY_REQUESTS, overload_status};
use concur_kv::LazyRange;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tonic::Status;

/// A range of at most this size does not count.
const EXEMPT_BYTES: usize = 4 << 10;
/// While other ranges hold this much, only pages are served, and at twice as much only exempt ranges.
const TOTAL_BYTES_MAX: usize = 512 << 20;
const PAGE_BYTES_MAX: usize = 256 << 10;

static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The bytes that one range holds. Dropping it releases them.
#[derive(Debug, Default)]
pub(crate) struct RangeCharge(usize);

impl RangeCharge {
    /// Counts a range's keys. Its values are shared with the store, or are loaded from disk for one chunk at a time.
    pub(crate) fn add(&mut self, range: &LazyRange) {
        let key_bytes: usize = range.answer.kvs.iter().map(|kv| size_of_val(kv) + kv.key.len()).sum();
        let value_bytes = range.stored.iter().map(|(_, value)| value.bytes()).max().unwrap_or(0);
        let bytes = key_bytes + size_of_val(&*range.stored) + value_bytes;
        if bytes > EXEMPT_BYTES {
            self.0 += bytes;
            TOTAL_BYTES.fetch_add(bytes, Relaxed);
        }
    }

    /// Fails if other ranges have exhausted the budget. A single range is limited only by the store's quota.
    pub(crate) fn check(&self) -> Result<(), Status> {
        let limit = if self.0 > PAGE_BYTES_MAX { TOTAL_BYTES_MAX } else { 2 * TOTAL_BYTES_MAX };
        if self.0 > 0 && TOTAL_BYTES.load(Relaxed) - self.0 >= limit {
            return Err(overload_status(OverloadCause::RangeMemory, TOO_MANY_REQUESTS));
        }
        Ok(())
    }
}

impl Drop for RangeCharge {
    fn drop(&mut self) {
        if self.0 > 0 {
            TOTAL_BYTES.fetch_sub(self.0, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::KeyValue;

    fn charge(key_count: usize, key_bytes: usize) -> RangeCharge {
        let (mut range, mut charge) = (LazyRange::default(), RangeCharge::default());
        range.answer.kvs = vec![KeyValue { key: vec![0; key_bytes].into(), ..KeyValue::default() }; key_count];
        charge.add(&range);
        charge
    }

    #[test]
    fn unsent_ranges_reject_large_ranges_before_pages_and_never_small_reads() {
        let served = || [1, 500, 10_000].map(|key_count| charge(key_count, 100).check().is_ok());
        let first = charge(600, 1 << 20);
        assert!(first.check().is_ok());
        assert_eq!(served(), [true, true, false]);
        let second = charge(600, 1 << 20);
        assert_eq!(served(), [true, false, false]);
        drop((first, second));
        assert_eq!(served(), [true; 3]);
    }
}
