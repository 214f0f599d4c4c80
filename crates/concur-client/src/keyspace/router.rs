//! `Router` caches a keyspace's routes, and keeps a client for each shard that has been used.
//!
//! A shard's keys never change, and no shard's name is reused. The routes are therefore fetched again only for a request that they do
//! not cover, and when a shard is [replaced](super::growth) or no longer exists. Routes without any known shard belong to another keyspace of the same name.
//!
//! A node without the directory's quorum answers from its own copy. Such routes never replace later ones, and serve no atomic request.

use crate::access::auth_state::AuthState;
use crate::access::shared_token::SharedToken;
use crate::connection::address::is_same_address;
use crate::connection::cluster_check::ClusterCheck;
use crate::connection::members::LEVEL_METADATA_KEY;
use crate::connection::scope::Scope;
use crate::error::{failure_in, may_be_replaced};
use crate::etcd_fallback::{describe_missing_service, lacks_admin_service};
use crate::retry::attempt::{Attempt, AttemptFailure, RetryPlan, with_timeout};
use crate::{Client, ClientError, Options};
use bytes::Bytes;
use concur_base::Remedy;
use concur_directory::PRIMARY_ALIAS;
use concur_kv::KvError;
use concur_kv::keyspace::{KeyspaceMap, Route, ShardRange};
use concur_proto::concur::admin::v1 as pb;
use concur_proto::concur::v1::MemberLocation;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::task::JoinSet;
use tonic::Request;
use tonic::metadata::MetadataValue;

#[derive(Debug)]
pub(crate) struct Router {
    name: String,
    pub(super) options: Options,
    /// Asks any node for the routes, and so has no credentials.
    locator: Client,
    shared_token: Arc<SharedToken>,
    cache: Mutex<RouteCache>,
    /// When the last successful refresh began. It is locked during a refresh.
    refreshed_at: tokio::sync::Mutex<Option<Instant>>,
    /// The same for the refreshes that need a quorum, whose retries must not delay the others.
    quorum_refreshed_at: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct RouteCache {
    map: Arc<KeyspaceMap>,
    /// The history and the version of the directory that supplied the map.
    version: (u64, u64),
    /// When the map was stored, and when the last request began that a quorum has confirmed.
    stored_at: Option<Instant>,
    confirmed_at: Option<Instant>,
    members: BTreeMap<String, Vec<MemberLocation>>,
    clients: BTreeMap<String, Client>,
}

impl Router {
    pub(crate) fn new(name: &str, check: Arc<ClusterCheck>, options: Options) -> Result<Arc<Self>, ClientError> {
        let anonymous = Options { namespace: PRIMARY_ALIAS.into(), login: None, prefer_nearest: false, ..options.clone() };
        let locator = Client::open_in(Scope::Cluster, check, anonymous, Arc::default())?;
        Ok(Arc::new(Self {
            name: name.into(),
            options,
            locator,
            shared_token: Arc::default(),
            cache: Mutex::default(),
            refreshed_at: Default::default(),
            quorum_refreshed_at: Default::default(),
        }))
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.locator.deadline()
    }

    pub(crate) fn cached_map(&self) -> Arc<KeyspaceMap> {
        self.lock().map.clone()
    }

    /// Asks another node for the routes next time.
    pub(super) fn leave_locating_node(&self) {
        self.locator.inner.fail_over(&self.locator.inner.members.current());
    }

    /// Runs a request with the client of a key's shard.
    pub(crate) async fn with_shard<T, F>(&self, key: &Bytes, request: impl Fn(Client) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let request = &request;
        self.with_map(&[(key, &Bytes::new())], |map| async move { request(self.client(map.shard_of(key).ok_or_else(no_route)?)?).await })
            .await
    }

    /// Runs a request with a map that has the routes of these ranges, as far as a reachable node knows them.
    pub(crate) async fn with_map<T, F>(
        &self,
        ranges: &[(&Bytes, &Bytes)],
        request: impl Fn(Arc<KeyspaceMap>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        self.with_routes(ranges, false, request).await
    }

    /// Runs a request with a map that has every route of these ranges. A range beyond one route needs the directory's quorum.
    pub(crate) async fn with_confirmed_map<T, F>(
        &self,
        ranges: &[(&Bytes, &Bytes)],
        request: impl Fn(Arc<KeyspaceMap>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        self.with_routes(ranges, true, request).await
    }

    /// Whether a map still has every route of these ranges. A route that was added during a read may have half of a transaction.
    pub(crate) async fn is_current(&self, map: &KeyspaceMap, ranges: &[(&Bytes, &Bytes)]) -> Result<bool, ClientError> {
        let compare =
            |current: Arc<KeyspaceMap>| async move { Ok(ranges.iter().all(|(key, range_end)| current.has_routes_of(map, key, range_end))) };
        self.with_confirmed_map(ranges, compare).await
    }

    async fn with_routes<T, F>(
        &self,
        ranges: &[(&Bytes, &Bytes)],
        needs_quorum: bool,
        request: impl Fn(Arc<KeyspaceMap>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let covers_ranges = |map: &KeyspaceMap| ranges.iter().all(|(key, range_end)| map.covers(key, range_end));
        let mut map = self.cached_map();
        loop {
            if !covers_ranges(&map) {
                // Even stale routes may cover the ranges, and then need no quorum.
                map = Box::pin(self.refresh_with_quorum_if(|map| needs_quorum && !covers_ranges(map))).await?;
            }
            let error = match request(map.clone()).await {
                Err(error) if may_be_replaced(&error) => error,
                result => return result,
            };
            let refused_map = map;
            map = Box::pin(self.await_routes(error, |map| *map != *refused_map)).await?;
        }
    }

    /// Fetches the routes from any node.
    pub(crate) async fn refresh(&self) -> Result<Arc<KeyspaceMap>, ClientError> {
        Ok(self.fetch(false).await?.0)
    }

    /// Fetches the routes from any node, and again from a quorum if that node's own copy is not enough.
    pub(super) async fn refresh_with_quorum_if(
        &self,
        needs_quorum: impl Fn(&KeyspaceMap) -> bool,
    ) -> Result<Arc<KeyspaceMap>, ClientError> {
        let (map, is_confirmed) = self.fetch(false).await?;
        if is_confirmed || !needs_quorum(&map) {
            return Ok(map);
        }
        Ok(self.fetch(true).await?.0)
    }

    /// Returns the routes, and whether a quorum has confirmed them during this call. Callers that wait together share one request.
    pub(super) async fn fetch(&self, needs_quorum: bool) -> Result<(Arc<KeyspaceMap>, bool), ClientError> {
        let (requested_at, deadline) = (Instant::now(), self.locator.deadline());
        let mut refreshed_at = if needs_quorum { &self.quorum_refreshed_at } else { &self.refreshed_at }.lock().await;
        if *refreshed_at <= Some(requested_at) {
            let started_at = Instant::now();
            self.set_routes(self.locate(needs_quorum, deadline).await?, started_at)?;
            *refreshed_at = Some(started_at);
        }

        let cache = self.lock();
        Ok((cache.map.clone(), cache.confirmed_at > Some(requested_at)))
    }

    pub(crate) fn client(&self, shard: &str) -> Result<Client, ClientError> {
        let mut cache = self.lock();
        if let Some(client) = cache.clients.get(shard) {
            return Ok(client.clone());
        }
        let options = Options { namespace: shard.into(), ..self.options.clone() };
        let auth = AuthState::of_shard(&self.options.token, self.shared_token.clone())?;
        let client = Client::open_in(Scope::of(shard), self.locator.inner.members.check.clone(), options, auth.into())?;
        client.inner.members.set_members(cache.members.get(shard).map_or(&[], Vec::as_slice), &self.options);
        client.inner.shard_map.get_or_init(|| cache.map.clone());
        cache.clients.insert(shard.into(), client.clone());
        Ok(client)
    }

    async fn locate(&self, needs_quorum: bool, deadline: Instant) -> Result<pb::LocateKeyspaceResponse, ClientError> {
        let locate = |attempt: Attempt| async move {
            attempt.deadline_ms()?;
            let mut request = Request::new(pb::LocateKeyspaceRequest { keyspace: self.name.clone() });
            if needs_quorum {
                request.metadata_mut().insert(LEVEL_METADATA_KEY, MetadataValue::from_static("strong"));
            }

            let node = &attempt.node;
            match with_timeout(attempt.timeout(), async { node.admin_client().await?.locate_keyspace(request).await }).await {
                Ok(response) => Ok(Ok(response.into_inner())),
                Err(status) if lacks_admin_service(&status) => Ok(Err(refused(describe_missing_service(&node.address)))),
                Err(status) => Err(AttemptFailure::Failed(status)),
            }
        };
        self.locator.inner.run_attempts(RetryPlan::read(deadline), locate).await?
    }

    fn set_routes(&self, response: pb::LocateKeyspaceResponse, requested_at: Instant) -> Result<(), ClientError> {
        let pb::LocateKeyspaceResponse { routes, is_stale, history, version, keyspace: _ } = response;
        let to_route = |route: &pb::RouteLocation| {
            Route::new(route.prefix.clone(), route.shards.iter().map(|shard| shard.namespace.clone()).collect())
                .with_earlier_shards(route.earlier_routes.iter().map(|earlier| earlier.shards.clone()).collect())
        };
        let map = KeyspaceMap::new(routes.iter().map(to_route).collect()).map_err(|_| ClientError::Malformed("the keyspace's routes"))?;
        let to_member = |pb::MemberLocation { name, region, client_url, is_voter }| MemberLocation { name, region, client_url, is_voter };
        let shards = routes.into_iter().flat_map(|route| route.shards);
        let mut members: BTreeMap<_, Vec<_>> =
            shards.map(|shard| (shard.namespace, shard.members.into_iter().map(to_member).collect())).collect();
        // An endpoint that the cluster does not name may be a proxy, and the only address that this client can reach.
        let endpoints = Vec::from_iter(self.options.endpoints.iter().map(|endpoint| concur_tls::address(endpoint)));
        let is_endpoint = |address: &str| endpoints.iter().any(|endpoint| is_same_address(endpoint, address));
        if !members.values().flatten().any(|member| is_endpoint(&concur_tls::address(&member.client_url))) {
            members.values_mut().for_each(Vec::clear);
        }

        let mut cache = self.lock();
        // An offline restore lowers the version.
        let is_later = !is_stale && cache.stored_at <= Some(requested_at);
        if is_later || (history, version) >= cache.version {
            let is_known = |shard: &String| members.contains_key(shard) || map.has_replaced(shard);
            if !cache.members.is_empty() && !cache.members.keys().any(is_known) {
                return Err(refused(format!(
                    "the keyspace `{}` has none of its shards left: it was removed or created again; open it again",
                    self.name
                )));
            }
            // Pages and watches still read from replaced shards.
            cache.clients.retain(|shard, _| is_known(shard));
            (cache.map, cache.members) = (map.into(), members);
            (cache.version, cache.stored_at) = ((history, version), Some(Instant::now()));
        }
        if !is_stale {
            cache.confirmed_at = cache.confirmed_at.max(Some(requested_at));
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, RouteCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each shard's share of a range. It must meet a route, unless its bounds are reversed.
pub(crate) fn split(map: &KeyspaceMap, key: &[u8], range_end: &[u8]) -> Result<Vec<ShardRange>, ClientError> {
    match map.split(key, range_end) {
        _ if key.is_empty() => Err(KvError::EmptyKey.into()),
        ranges if ranges.is_empty() && (matches!(range_end, [] | [0]) || key < range_end) => Err(no_route()),
        ranges => Ok(ranges),
    }
}

pub(crate) fn no_route() -> ClientError {
    let reason = "the keyspace has no route for this key; `concur keyspace show` lists its prefixes";
    ClientError::Refused(Remedy::ListKeyspaces.with(reason).into())
}

pub(crate) fn refused(reason: impl ToString) -> ClientError {
    ClientError::Refused(reason.to_string().into())
}

/// Adds the shard's name to the error of an outage.
pub(crate) fn name_shard(shard: &str, error: ClientError) -> ClientError {
    if let ClientError::NotDone(_) = error { ClientError::NotDone(failure_in(format!("shard {shard}"), &error)) } else { error }
}

/// Like [`try_join_all`], for reads of the history. If a time is too old, the error names the shard whose history begins last, so
/// that its time suits all of them.
pub(crate) async fn try_join_history<T: Send + 'static>(
    calls: Vec<impl Future<Output = Result<T, ClientError>> + Send + 'static>,
) -> Result<Vec<T>, ClientError> {
    let deferring_calls = calls.into_iter().map(|call| async move {
        match call.await {
            Err(error) if history_start_ms(&error).is_none() => Err(error),
            result => Ok(result),
        }
    });
    let results = try_join_all(deferring_calls.collect()).await?;
    match results.iter().filter_map(|result| result.as_ref().err()).max_by_key(|error| history_start_ms(error)) {
        Some(error) => Err(error.clone()),
        None => results.into_iter().collect(),
    }
}

fn history_start_ms(error: &ClientError) -> Option<u64> {
    if let ClientError::History { error, .. } = error { error.oldest_ms() } else { None }
}

/// Runs calls in parallel, and returns their results in order. The first error cancels the rest.
pub(crate) async fn try_join_all<T: Send + 'static>(
    calls: Vec<impl Future<Output = Result<T, ClientError>> + Send + 'static>,
) -> Result<Vec<T>, ClientError> {
    let mut tasks: JoinSet<_> = calls.into_iter().enumerate().map(|(index, call)| async move { (index, call.await) }).collect();
    let mut results = BTreeMap::new();
    while let Some(joined) = tasks.join_next().await {
        let (index, result) = joined.map_err(|error| ClientError::Unknown(error.to_string().into()))?;
        results.insert(index, result?);
    }
    Ok(results.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::HistoryError;

    #[tokio::test]
    async fn time_that_is_too_old_names_the_history_that_begins_last() {
        let too_old = |oldest_ms| ClientError::History { namespace: "shard".into(), error: HistoryError::TooOld { oldest_ms } };
        let calls = [Err(too_old(5)), Ok(()), Err(too_old(9)), Err(too_old(7))].map(std::future::ready);
        assert_eq!(try_join_history(Vec::from(calls)).await, Err(too_old(9)));
    }
}
