//! `ResponseBudget` bounds the memory of the responses that HTTP/2 clients have not read.
//!
//! Flow control does not: each of a connection's thousands of streams holds at least one whole message.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Data of at most this size does not count. It is comparable to the state of its stream.
const EXEMPT_BYTES: usize = 4 << 10;
const CONNECTION_BYTES_MAX: usize = 512 << 20;
/// While the process has this much unsent, the limit of each connection is [`CONNECTION_BYTES_MIN`].
const TOTAL_BYTES_MAX: usize = 1 << 30;
const CONNECTION_BYTES_MIN: usize = 2 << 20;

static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The unsent bytes of one connection. Clones share the count.
#[derive(Clone, Default)]
pub(crate) struct ResponseBudget(Arc<AtomicUsize>);

impl ResponseBudget {
    /// Counts data until it is sent or dropped. `None` if a limit is reached.
    pub(crate) fn charge(&self, data: Bytes) -> Option<Bytes> {
        if data.len() <= EXEMPT_BYTES {
            return Some(data);
        }
        let unsent_bytes = self.0.load(Relaxed);
        let has_room = if TOTAL_BYTES.load(Relaxed) < TOTAL_BYTES_MAX {
            unsent_bytes < CONNECTION_BYTES_MAX
        } else {
            unsent_bytes + data.len() <= CONNECTION_BYTES_MIN
        };
        has_room.then(|| {
            self.0.fetch_add(data.len(), Relaxed);
            TOTAL_BYTES.fetch_add(data.len(), Relaxed);
            Bytes::from_owner(ChargedData { data, budget: self.clone() })
        })
    }
}

struct ChargedData {
    data: Bytes,
    budget: ResponseBudget,
}

impl AsRef<[u8]> for ChargedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for ChargedData {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.data.len(), Relaxed);
        TOTAL_BYTES.fetch_sub(self.data.len(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_responses_are_limited_until_they_are_dropped() {
        let (budgets, data) = (<[ResponseBudget; 3]>::default(), Bytes::from(vec![0; 1 << 20]));
        for _ in 0..2 {
            let unread = budgets.each_ref().map(|budget| std::iter::from_fn(|| budget.charge(data.clone())).collect::<Vec<_>>());
            assert_eq!(unread.each_ref().map(Vec::len), [512, 512, 2]);
            assert!(budgets[0].charge(data.slice(..EXEMPT_BYTES)).is_some());
        }
    }
}
