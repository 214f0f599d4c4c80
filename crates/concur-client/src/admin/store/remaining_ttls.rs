//! Reads how long the keys of a listing have left, so that they can be [loaded](crate::Store::load) elsewhere.

use super::client::{StoreClient, Transport};
use crate::admin::error::Result;
use crate::admin::health::alarms::UNEXPECTED_RESPONSE;
use crate::{Keyspace, Level};
use bytes::Bytes;
use concur_kv::{Answer, KeyValue, LeaseId, Query};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

const PARALLEL_LEASES_MAX: usize = 128;
const PARALLEL_SHARDS_MAX: usize = 8;

impl StoreClient {
    /// The remaining lifetime of each key that has a TTL or a lease, rounded up to whole seconds. It is zero if the lease has ended.
    /// Each lease costs one read, which etcd's API serves as `strong`.
    ///
    /// # Errors
    ///
    /// Fails if the store is unreachable or rejects a request.
    pub async fn remaining_ttls(&self, level: Level, kvs: &[KeyValue]) -> Result<BTreeMap<Bytes, Duration>> {
        let leases = BTreeSet::from_iter(kvs.iter().map(|kv| kv.lease).filter(|lease| *lease != LeaseId::NONE));
        let reads = Vec::from_iter(leases.into_iter().map(|lease| async move { Ok((lease, self.remaining_ttl(level, lease).await?)) }));
        let ttls: Result<BTreeMap<LeaseId, Duration>> = stream::iter(reads).buffer_unordered(PARALLEL_LEASES_MAX).try_collect().await;

        let ttls = ttls?;
        Ok(kvs.iter().filter_map(|kv| Some((kv.key.clone(), *ttls.get(&kv.lease)?))).collect())
    }

    async fn remaining_ttl(&self, level: Level, id: LeaseId) -> Result<Duration> {
        let (remaining_s, granted_s) = match &self.transport {
            Transport::Etcd(connection) => match connection.lease_time_to_live(id, false).await? {
                Some(lease) => (lease.ttl, lease.granted_ttl),
                None => return Ok(Duration::ZERO),
            },
            Transport::Native(store) => {
                let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
                let answer = store.query(level.without_token(), Query::LeaseTimeToLive { id, keys: false, now_ms }).await?;
                let Answer::Lease(lease) = answer.value else { return Err(UNEXPECTED_RESPONSE.into()) };
                (lease.ttl_s, lease.granted_ttl_s)
            }
        };
        // The store rounds down, and answers -1 for a lease that has ended.
        Ok(Duration::from_secs(remaining_s.saturating_add(1).min(granted_s).try_into().unwrap_or(0)))
    }
}

impl Keyspace {
    /// Like [`StoreClient::remaining_ttls`], for keys of any shards.
    ///
    /// # Errors
    ///
    /// As for [`StoreClient::remaining_ttls`].
    pub async fn remaining_ttls(&self, level: Level, kvs: &[KeyValue]) -> Result<BTreeMap<Bytes, Duration>> {
        let mut shares = BTreeMap::new();
        for kv in kvs.iter().filter(|kv| kv.lease != LeaseId::NONE) {
            let store = self.shard(&kv.key).await?;
            let (_, share) = shares.entry(store.client().namespace().to_owned()).or_insert((StoreClient::from(store), Vec::new()));
            share.push(kv.clone());
        }

        let reads = Vec::from_iter(shares.values().map(|(store, share)| store.remaining_ttls(level, share)));
        let ttls: Vec<_> = stream::iter(reads).buffer_unordered(PARALLEL_SHARDS_MAX).try_collect().await?;
        Ok(ttls.into_iter().flatten().collect())
    }
}
