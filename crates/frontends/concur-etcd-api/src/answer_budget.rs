//! `AnswerBudget` bounds the memory of queries' answers, from before the store builds one until its response is encoded.
//!
//! A query reserves its size limit, and returns the unused part. If that much is not free, it runs with a lower limit, and only an answer
//! above that waits for its turn. No reservation waits for a client: an encoded response counts towards the budget for responses instead.

use concur_kv::{Answer, HistoryPage, KeyHistory, KeyValue, OpReply, RESPONSE_BYTES_MAX, TxnReply};
use tokio::sync::{Semaphore, SemaphorePermit};

/// An answer of at most this size does not count.
const EXEMPT_BYTES: usize = 4 << 10;
/// Answers up to this size have a pool of their own, so that single values do not wait behind large answers.
const SMALL_BYTES_MAX: usize = 2 << 20;

/// The budget that all stores of a process share.
pub(crate) static ANSWER_BUDGET: AnswerBudget = AnswerBudget::new();

/// Two pools with one permit per byte.
pub(crate) struct AnswerBudget {
    general: Semaphore,
    small: Semaphore,
}

/// The memory of one answer. Dropping it releases that.
#[derive(Debug)]
pub(crate) struct Reservation(Option<SemaphorePermit<'static>>);

impl AnswerBudget {
    const fn new() -> Self {
        Self { general: Semaphore::const_new(2 * RESPONSE_BYTES_MAX), small: Semaphore::const_new(32 * SMALL_BYTES_MAX) }
    }

    /// Reserves `bytes`, or less if they are not free.
    pub(crate) fn reserve_available(&'static self, bytes: usize) -> Reservation {
        let reserve_small = |_| self.small.try_acquire_many(bytes.min(SMALL_BYTES_MAX) as u32);
        Reservation(self.general.try_acquire_many(bytes as u32).or_else(reserve_small).ok())
    }

    /// Waits for `bytes`, in arrival order. They must be at most [`RESPONSE_BYTES_MAX`].
    pub(crate) async fn reserve(&'static self, bytes: usize) -> Reservation {
        Reservation(self.general.acquire_many(bytes as u32).await.ok())
    }
}

impl Reservation {
    /// The size of the largest answer that it covers.
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(EXEMPT_BYTES, SemaphorePermit::num_permits)
    }

    /// Whether it covers an answer that the store has built without regard to the limit.
    pub(crate) fn covers(&self, answer: &Answer) -> bool {
        !matches!(answer, Answer::Names { .. } | Answer::Role { .. }) || answer_bytes(answer).min(RESPONSE_BYTES_MAX) <= self.bytes()
    }

    /// Keeps only the part that an answer needs, if any.
    pub(crate) fn shrink_to(self, answer: &Answer) -> Option<Self> {
        let bytes = answer_bytes(answer).min(self.bytes());
        self.0.filter(|_| bytes > EXEMPT_BYTES).map(|mut permit| Self(permit.split(bytes)))
    }
}

/// The approximate memory of a list of keys.
pub(crate) fn key_value_bytes(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(|kv| size_of_val(kv) + kv.key.len() + kv.value.len()).sum()
}

pub(crate) fn answer_bytes(answer: &Answer) -> usize {
    match answer {
        Answer::Range(range) => key_value_bytes(&range.kvs),
        Answer::Txn(txn) => txn_bytes(txn),
        Answer::History(page) => history_bytes(page),
        Answer::Lease(lease) => lease.keys.iter().map(|key| size_of_val(key) + key.len()).sum(),
        Answer::Leases { ids, .. } => size_of_val(&ids[..]),
        Answer::Names { names, .. } => names.iter().map(String::len).sum(),
        Answer::Role { permissions, .. } => permissions.iter().map(|permission| permission.key.len() + permission.range_end.len()).sum(),
        Answer::Refused(_) | Answer::HistoryRefused(_) | Answer::Alarms { .. } | Answer::Status(_) | Answer::Hash(_) | Answer::Auth(_) => 0,
    }
}

fn history_bytes(page: &HistoryPage) -> usize {
    let key_bytes =
        |key: &KeyHistory| size_of_val(key) + key.key.len() + key_value_bytes(key.base.as_slice()) + key_value_bytes(&key.changes);
    page.keys.iter().map(key_bytes).sum::<usize>() + size_of_val(&page.revisions[..])
}

fn txn_bytes(txn: &TxnReply) -> usize {
    let reply_bytes = |reply: &OpReply| match reply {
        OpReply::Range(range) => key_value_bytes(&range.kvs),
        OpReply::Txn(nested_txn) => txn_bytes(nested_txn),
        OpReply::Put(_) | OpReply::DeleteRange(_) => 0,
    };
    txn.replies.iter().map(reply_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::RangeAnswer;
    use futures_util::FutureExt;

    #[test]
    fn large_answers_take_turns_and_small_ones_pass() {
        static BUDGET: AnswerBudget = AnswerBudget::new();
        let kv = KeyValue { value: vec![0; 1 << 20].into(), ..KeyValue::default() };
        let answer = Answer::Range(RangeAnswer { kvs: vec![kv; 30], ..RangeAnswer::default() });
        let reserve = || BUDGET.reserve_available(RESPONSE_BYTES_MAX);

        let mut large = Vec::from_iter((0..3).map(|_| reserve().shrink_to(&answer).unwrap()));
        assert!(large.iter().all(|reservation| reservation.bytes() >> 20 == 30));
        let mut waiter = Box::pin(BUDGET.reserve(RESPONSE_BYTES_MAX));
        assert!(waiter.as_mut().now_or_never().is_none());

        let small = Vec::from_iter((0..33).map(|_| reserve()));
        assert_eq!((small[31].bytes(), small[32].bytes()), (SMALL_BYTES_MAX, EXEMPT_BYTES));
        large.pop();
        assert_eq!(waiter.now_or_never().unwrap().bytes(), RESPONSE_BYTES_MAX);
    }
}
