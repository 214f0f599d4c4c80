//! The prefixes that fill a namespace or a keyspace.

use crate::admin::connection::routing::Target;
use crate::admin::connection::{RequestKind, client};
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::admin::keyspace::{KeyspaceAdmin, run_all};
use crate::error::texts::{Cause, DecodeCause};
use crate::etcd_fallback::{describe_missing_service, lacks_admin_service};
use concur_base::helpers::prefix_end;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{UsageGroup, UsageRequest, UsageResponse};
use std::collections::BTreeMap;
use std::time::Duration;

/// The least timeout of a scan, whose time grows with the namespace. The connection's pings detect a hung member sooner.
const SCAN_TIMEOUT: Duration = Duration::from_secs(120);
const DEFAULT_LIMIT: u32 = 100;
/// The most groups that a member lists.
const LIMIT_MAX: u32 = 1000;

impl Admin {
    /// Lists a store's largest prefixes, or a tree's largest subtrees. It needs no quorum. An empty namespace means the primary one.
    ///
    /// # Errors
    ///
    /// Fails if no member responds, the user may not read those keys, or the namespace is a custom state machine.
    pub async fn usage(&self, request: &UsageRequest) -> Result<UsageResponse> {
        let mut connection = self.connect(Target::Namespace(&request.namespace)).await?;
        let request = UsageRequest { namespace: connection.namespace_name().await.unwrap_or_default(), ..request.clone() };
        let connector = connection.connector.clone();
        let mut search = connector.search();

        loop {
            connection.timeout = connection.timeout.max(SCAN_TIMEOUT);
            let failure = match connection.attempt(client!(AdminClient, connection).usage(request.clone())).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if lacks_admin_service(&status) => Error::unreachable(describe_missing_service(&connection.endpoint)),
                Err(status) if status.code() == tonic::Code::PermissionDenied => {
                    Error::failed(format!("{}; use an admin, or in a store name a prefix that this user may read", status.message()))
                        .with_cause(Cause::reported_by(&status))
                }
                Err(status) => connection.diagnose(RequestKind::Read, &status).await,
            };
            if !failure.is_transient() {
                return Err(failure);
            }
            connection = connector.connect_to_next(&mut search).await.or(Err(failure))?;
        }
    }
}

impl KeyspaceAdmin {
    /// Adds up the [usage](Admin::usage) of the shards, and ignores the request's namespace. A shard's keys count as the remainder unless
    /// they are in its 1,000 largest groups.
    ///
    /// # Errors
    ///
    /// Fails if no route has the prefix, or a shard fails.
    pub async fn usage(&self, request: &UsageRequest) -> Result<UsageResponse> {
        let scan = |namespace| async move {
            self.admin.usage(&UsageRequest { namespace, limit: request.limit.max(LIMIT_MAX), ..request.clone() }).await
        };
        let ranges = self.map.split(&request.prefix, &prefix_end(&request.prefix));
        if ranges.is_empty() {
            return Err(self.no_route_error());
        }
        let results = run_all(ranges.into_iter().map(|range| (range.shard.clone(), scan(range.shard))).collect()).await;
        results.check()?;

        let (mut total, mut remainder, mut groups) = (UsageResponse::default(), UsageGroup::default(), BTreeMap::new());
        for shard in results.succeeded.into_values() {
            total.lease_bytes += shard.lease_bytes;
            total.transaction_bytes += shard.transaction_bytes;
            add(&mut remainder, &shard.remainder.unwrap_or_default());
            for group in shard.groups {
                groups.entry(group.prefix.clone()).and_modify(|sum| add(sum, &group)).or_insert(group);
            }
        }

        let limit = if request.limit == 0 { DEFAULT_LIMIT } else { request.limit };
        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by_key(|group| std::cmp::Reverse(group.live_bytes + group.history_bytes));
        groups.drain(groups.len().min(limit as usize)..).for_each(|group| add(&mut remainder, &group));
        Ok(UsageResponse { groups, remainder: Some(remainder), ..total })
    }
}

fn add(sum: &mut UsageGroup, group: &UsageGroup) {
    sum.key_count += group.key_count;
    sum.live_bytes += group.live_bytes;
    sum.history_bytes += group.history_bytes;
}
