//! Lists the holders and waiters of locks, from the keys that [`concur_kv::lock`] describes.

use crate::{ClientError, Level, Store};
use bytes::Bytes;
use concur_kv::lock::{Claim, LockMode};
use concur_kv::{Answer, KeyValue, KvError, LeaseAnswer, LeaseId, Op, OpReply, Query, RangeAnswer, RangeQuery, SortOrder, SortTarget, Txn};
use concur_kv_api::backend::{MISMATCHED_REPLY, SingleStore};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};
use tokio::task::JoinSet;

/// The most keys under a lock's name, or leases, that one listing reads.
const SCAN_ITEMS_MAX: usize = 10_000;
const CONCURRENT_READS_MAX: usize = 32;
/// The value of `NAME` while it is held jointly.
const JOINT_VALUE: &[u8] = b"concur: held jointly";

/// The holders and waiters of a lock or an election, at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockQueue {
    /// The contenders, in the order in which they get the lock.
    pub contenders: Vec<LockContender>,
    /// Whether some may be missing, because of a limit or because the user may not read the prefix `NAME/`.
    pub more: bool,
}

/// A holder or a waiter.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockContender {
    /// Whether it holds the lock. It may not know that yet.
    pub is_holder: bool,
    /// The mode that it asked for.
    pub mode: LockMode,
    /// The revision of a holder's [token](crate::FencingToken), whose epoch is not stored. etcd's clients have no token.
    pub token_revision: Option<u64>,
    /// Its lease, or [`LeaseId::NONE`] if an ordinary key with the lock's name blocks the lock.
    pub lease: LeaseId,
    /// The time until the lease expires without a renewal, including the lock-delay. `None` if there is no lease any more.
    pub ttl: Option<Duration>,
    /// The value that a candidate of an election publishes.
    pub value: Bytes,
}

impl Store {
    /// Lists the first `limit` holders and waiters of a lock or an election, among the oldest 10,000 keys under `name/`. Waiters that use
    /// only the key `name` write nothing, so they are not listed.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn lock_queue(&self, name: impl AsRef<[u8]>, limit: usize) -> Result<LockQueue, ClientError> {
        let name = Bytes::copy_from_slice(name.as_ref());
        let mut window_keys = limit.saturating_add(1).min(SCAN_ITEMS_MAX);
        let mut queue = loop {
            match self.read_queue(&name, window_keys).await {
                // Other keys under `name/` have filled the window.
                Ok(queue) if queue.more && queue.contenders.len() <= limit && window_keys < SCAN_ITEMS_MAX => {
                    window_keys = (window_keys * 4).min(SCAN_ITEMS_MAX);
                }
                Err(ClientError::Store(KvError::PermissionDenied)) => {
                    let value = self.get(&name).await?;
                    break LockQueue { contenders: contenders(&name, value.as_ref(), &[]), more: true };
                }
                result => break result?,
            }
        };
        queue.more |= queue.contenders.len() > limit;
        queue.contenders.truncate(limit);

        let leases = Vec::from_iter(queue.contenders.iter().map(|contender| contender.lease));
        let mut ttls = BTreeMap::new();
        self.read_leases(&leases, false, |lease| ttls.extend(u64::try_from(lease.ttl_s).map(|ttl_s| (lease.id, ttl_s)))).await?;
        for contender in &mut queue.contenders {
            contender.ttl = ttls.get(&contender.lease).copied().map(Duration::from_secs);
        }
        Ok(queue)
    }

    /// The names of the locks and elections that have a queue, in order. The user must be allowed to read every key that has a lease.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query), and [`ClientError::Refused`] if the namespace is ordered per key or has over 10,000 leases.
    pub async fn lock_names(&self) -> Result<Vec<Bytes>, ClientError> {
        let refusal =
            |reason: &str| Err(ClientError::Refused(format!("cannot search for locks: this namespace {reason}; name the lock").into()));
        let Answer::Leases { ids: leases, .. } = self.query(Level::Strong, Query::Leases).await?.value else {
            return Err(MISMATCHED_REPLY);
        };
        if leases.len() > SCAN_ITEMS_MAX {
            return refusal(&format!("has {} leases, and the limit is {SCAN_ITEMS_MAX}", leases.len()));
        }

        let mut names = BTreeSet::new();
        let mut readable_key = None;
        let collect_names = |mut lease: LeaseAnswer| {
            let claims = lease.keys.iter().filter_map(|key| parse_entry(key, lease.id)).filter(|claim| !claim.name().is_empty());
            names.extend(claims.map(|claim| Bytes::copy_from_slice(claim.name())));
            readable_key = lease.keys.pop().or(readable_key.take());
        };
        self.read_leases(&leases, true, collect_names).await?;
        match readable_key {
            Some(key) if self.is_ordered_per_key(&key).await? => refusal("is ordered per key, so its locks look like other keys"),
            _ => Ok(names.into_iter().collect()),
        }
    }

    async fn read_queue(&self, name: &Bytes, window_keys: usize) -> Result<LockQueue, ClientError> {
        let [key, range_end] = [b"/", b"0"].map(|suffix| Bytes::from([&name[..], suffix].concat()));
        let window = RangeQuery {
            key,
            range_end,
            limit: window_keys as i64,
            sort_order: SortOrder::Ascend,
            sort_target: SortTarget::Create,
            ..RangeQuery::default()
        };
        let success = vec![Op::Range(RangeQuery { key: name.clone(), ..RangeQuery::default() }), Op::Range(window)];
        let value = self.run_txn(Txn { compare: vec![], success, failure: vec![] }).await?.value;
        let [OpReply::Range(name_key), OpReply::Range(RangeAnswer { kvs, more, .. })] = &value.replies[..] else {
            return Err(MISMATCHED_REPLY);
        };
        Ok(LockQueue { contenders: contenders(name, name_key.kvs.first(), kvs), more: *more })
    }

    async fn read_leases(&self, leases: &[LeaseId], keys: bool, mut on_lease: impl FnMut(LeaseAnswer)) -> Result<(), ClientError> {
        for chunk in leases.chunks(CONCURRENT_READS_MAX) {
            let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
            let mut reads = JoinSet::new();
            for &id in chunk {
                let store = self.clone();
                reads.spawn(async move { store.query(Level::Strong, Query::LeaseTimeToLive { id, keys, now_ms }).await });
            }
            for result in reads.join_all().await {
                let Answer::Lease(lease) = result?.value else { return Err(MISMATCHED_REPLY) };
                on_lease(lease);
            }
        }
        Ok(())
    }
}

/// Interprets the key `NAME`, and the keys under `NAME/` in order of creation.
fn contenders(name: &Bytes, name_key: Option<&KeyValue>, keys: &[KeyValue]) -> Vec<LockContender> {
    let revision_of = |key: &KeyValue| key.mod_revision.0.unsigned_abs();
    let mut exclusive_key = name_key.filter(|key| key.value != JOINT_VALUE);
    let mut contenders = Vec::new();
    for entry in keys {
        let Some(claim) = parse_entry(&entry.key, entry.lease).filter(|claim| claim.name() == name) else { continue };
        let token_revision = match claim.mode() {
            LockMode::Exclusive => exclusive_key.take_if(|key| key.lease == entry.lease).map(revision_of),
            _ => (entry.version > 1).then(|| revision_of(entry)),
        };
        // etcd's clients hold a lock by being first, and do not write `NAME`.
        let is_holder = token_revision.is_some() || (contenders.is_empty() && exclusive_key.is_none());
        contenders.push(LockContender {
            is_holder,
            mode: claim.mode(),
            token_revision,
            lease: entry.lease,
            ttl: None,
            value: entry.value.clone(),
        });
    }
    if let Some(key) = exclusive_key {
        let mode = LockMode::Exclusive;
        let token_revision = (key.lease != LeaseId::NONE).then(|| revision_of(key));
        contenders.insert(0, LockContender { is_holder: true, mode, token_revision, lease: key.lease, ttl: None, value: Bytes::new() });
    }
    contenders
}

/// The claim whose entry is `key`, which is attached to `lease`.
fn parse_entry(key: &Bytes, lease: LeaseId) -> Option<Claim> {
    let suffix = format!("/{}{:x}", if lease.0 < 0 { "-" } else { "" }, lease.0.unsigned_abs());
    match key.strip_suffix(suffix.as_bytes()) {
        _ if lease == LeaseId::NONE => None,
        Some(name) => Some(Claim::new(key.slice(..name.len()), LockMode::Exclusive, lease)),
        None => Claim::from_joint_entry(key, lease),
    }
}
