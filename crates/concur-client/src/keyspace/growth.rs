//! Follows a growth, which replaces each shard of a route by its *children*.
//!
//! A replaced shard refuses requests as split, and is later removed. Both refusals prove that the request had no effect, because a request
//! with an attempt of unknown outcome fails as [`ClientError::Unknown`] instead. It can therefore be repeated with newer routes. A child
//! that is still closed looks like an outage, so its own client waits for it.

use super::router::Router;
use crate::error::{failure_in, is_unknown_namespace, may_be_replaced};
use crate::retry::backoff;
use crate::{ClientError, Store};
use concur_kv::keyspace::{KeyspaceMap, ShardRange};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Instant;

impl Router {
    /// Fetches the routes until they explain why a shard has refused a request. Any other error is returned as it is.
    pub(crate) async fn await_routes(
        &self,
        error: ClientError,
        explains_error: impl Fn(&KeyspaceMap) -> bool,
    ) -> Result<Arc<KeyspaceMap>, ClientError> {
        if !may_be_replaced(&error) {
            return Err(error);
        }

        let deadline = self.deadline();
        let mut map = self.cached_map();
        let mut fetch_count = 0;
        while !explains_error(&map) {
            if fetch_count > 0 {
                let pause = backoff(fetch_count, self.options.backoff_min, self.options.backoff_max);
                if Instant::now() + pause >= deadline {
                    return Err(ClientError::NotDone(failure_in("no node has newer routes yet", &error)));
                }
                // The node may be cut off from the directory.
                self.leave_locating_node();
                tokio::time::sleep(pause).await;
            }

            let (fetched, is_confirmed) = Box::pin(self.fetch(false)).await?;
            if is_confirmed && is_unknown_namespace(&error) && !explains_error(&fetched) {
                return Err(error);
            }
            map = fetched;
            fetch_count += 1;
        }
        Ok(map)
    }

    /// Repeats a shard's failed request in each shard that has replaced it, through any number of growths. Any other error is returned
    /// as it is. After an error, some of those shards may have applied their shares.
    pub(crate) async fn repeat_in_children<T, F>(
        &self,
        parent: ShardRange,
        error: ClientError,
        request: impl Fn(Store, ShardRange) -> F,
    ) -> Result<Vec<T>, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut results = Vec::new();
        let mut failures = vec![(parent, error)];
        while let Some((parent, error)) = failures.pop() {
            let children = self.await_routes(error, |map| map.has_replaced(&parent.shard)).await?.children(&parent);
            let mut calls = Vec::new();
            for child in &children {
                calls.push(request(Store::of(self.client(&child.shard)?), child.clone()));
            }

            let replies = join_all(calls).await;
            for (child, reply) in children.into_iter().zip(replies) {
                match reply {
                    Ok(result) => results.push(result),
                    Err(error) => failures.push((child, error)),
                }
            }
        }
        Ok(results)
    }
}
