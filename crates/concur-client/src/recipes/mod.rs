//! Coordination recipes, composed from transactions, leases and watches. Locks and elections are methods of [`Store`].
//!
//! | recipe | start from | in a namespace ordered per key |
//! | --- | --- | --- |
//! | service discovery | [`Store::service`] | polls instead of watching |
//! | compare-and-set documents | [`Store::document`] | polls instead of watching |
//! | group membership | [`Store::group`] | refused |
//! | barriers | [`Store::barrier`], [`Store::double_barrier`] | refused |
//!
//! Every future may be dropped at any await, so `tokio::time::timeout` limits a wait. Keys that represent a participant have its lease,
//! which is revoked in the background, or else expires. Only one counter per group or barrier stays.
//!
//! A document is the key `NAME`. The other recipes use keys that begin with `NAME#`, where `%` and `#` in the name are percent-encoded, so
//! no two names share a key.

mod barrier;
mod discovery;
mod document;
mod group;

pub use barrier::{Barrier, BarrierError, BarrierGuard, DoubleBarrier};
pub use discovery::{Discovery, Instances, Registration, Service};
pub use document::{Document, DocumentVersion};
pub use group::{Group, Membership, View};

use crate::error::log_denial;
use crate::watch::ResumingWatch;
use crate::{ClientError, Store, Watch};
use bytes::Bytes;
use concur_kv::{
    Compare, KeyValue, KvError, LeaseId, Op, OpReply, Put, RangeAnswer, RangeQuery, Relation, Revision, Target, Txn, TxnReply,
};
use concur_kv_api::backend::MISMATCHED_REPLY;
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval of polling where a watch is impossible, and of retries after a transient error.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait on one watch. Its member may be cut off, or a restore may have set the revision back.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// One key, or all keys with a prefix.
#[derive(Debug, Clone)]
struct Keys {
    key: Bytes,
    range_end: Bytes,
}

impl Keys {
    fn single(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), range_end: Bytes::new() }
    }

    /// The keys under `directory/`.
    fn under(directory: &str) -> Self {
        Self { key: format!("{directory}/").into(), range_end: format!("{directory}0").into() }
    }

    /// The key with this suffix after the prefix.
    fn child(&self, id: &str) -> Self {
        Self::single([&self.key[..], id.as_bytes()].concat())
    }

    /// The values of keys in this range, by their suffix.
    fn values_by_id(&self, entries: &[KeyValue]) -> BTreeMap<String, Bytes> {
        let id = |entry: &KeyValue| String::from_utf8_lossy(entry.key.get(self.key.len()..).unwrap_or_default()).into_owned();
        entries.iter().map(|entry| (id(entry), entry.value.clone())).collect()
    }

    /// The recipe's name, as its keys spell it.
    fn encoded_name(&self) -> &[u8] {
        self.key.split(|&byte| byte == b'#').next().unwrap_or_default()
    }

    /// Logs this prefix after a store's denial.
    fn log_denied_prefix(&self, error: ClientError) -> ClientError {
        log_denial(error, || format!("the prefix `{}`", String::from_utf8_lossy(&self.key)))
    }

    fn query(&self) -> RangeQuery {
        RangeQuery { key: self.key.clone(), range_end: self.range_end.clone(), ..RangeQuery::default() }
    }

    fn read(&self) -> Op {
        Op::Range(self.query())
    }

    /// Counts the keys, and returns only the first.
    fn read_first(&self) -> Op {
        Op::Range(RangeQuery { limit: 1, ..self.query() })
    }

    fn put(&self, value: Bytes, lease: LeaseId) -> Op {
        Op::Put(Put { key: self.key.clone(), value, lease, ..Put::default() })
    }

    /// Increments a counter, which is the version of this key.
    fn increment(&self) -> Op {
        self.put(Bytes::new(), LeaseId::NONE)
    }

    fn equals(&self, target: Target) -> Compare {
        Compare { key: self.key.clone(), range_end: self.range_end.clone(), relation: Relation::Equal, target }
    }

    fn is_absent(&self) -> Compare {
        self.equals(Target::Version(0))
    }

    /// Returns after a change later than `revision`, and also early: the caller reads again in either case.
    async fn wait_for_change(&self, store: &Store, revision: Revision) {
        let watch = Watch::range(&self.key, &self.range_end).starting_at(revision.next());
        let change = async {
            // The watch fails in a namespace ordered per key, and after a compaction.
            if async { ResumingWatch::open(store.client().clone(), watch).await?.next().await }.await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(RECHECK_INTERVAL, change).await;
    }
}

/// The start of the keys of one recipe with one name.
fn key_stem(name: &str, recipe: &str) -> String {
    format!("{}#{recipe}", name.replace('%', "%25").replace('#', "%23"))
}

fn when(compare: Vec<Compare>, success: Vec<Op>, failure: Vec<Op>) -> Txn {
    Txn { compare, success, failure }
}

fn always(operations: Vec<Op>) -> Txn {
    when(vec![], operations, vec![])
}

/// The answers to a transaction's `N` reads, outside its nested transactions.
fn answers<const N: usize>(reply: TxnReply) -> Result<[RangeAnswer; N], ClientError> {
    let ranges = reply.replies.into_iter().filter_map(|reply| if let OpReply::Range(range) = reply { Some(range) } else { None });
    ranges.collect::<Vec<_>>().try_into().map_err(|_| MISMATCHED_REPLY)
}

/// The value of a counter that [`Keys::increment`] writes.
fn counter_value(answer: &RangeAnswer) -> u64 {
    answer.kvs.first().map_or(0, |entry| entry.version.unsigned_abs())
}

/// Whether an idempotent step may succeed when it is repeated with a new lease.
fn needs_new_lease(error: &ClientError) -> bool {
    matches!(error, ClientError::Store(KvError::LeaseNotFound))
}

/// Repeats an idempotent request until the cluster answers it.
async fn retry<T, F: Future<Output = Result<T, ClientError>>>(request: impl Fn() -> F) -> Result<T, ClientError> {
    loop {
        match request().await {
            Err(error) if error.is_transient() => {}
            result => return result,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn require_total_order(store: &Store, keys: &Keys, recipe: &str) -> Result<(), ClientError> {
    store.check_single_shard(keys.encoded_name()).await?;
    if store.is_ordered_per_key(&keys.key).await? {
        return Err(ClientError::Refused(
            format!("this namespace is ordered per key; a {recipe} needs a namespace with a total order").into(),
        ));
    }
    Ok(())
}
