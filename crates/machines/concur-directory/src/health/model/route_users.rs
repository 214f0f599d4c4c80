//! The rule for a route that lacks the users of its keyspace, which it gets only from the client that adds it.

use crate::health::finding::{Cause, Finding, quote_for_shell};
use crate::{ClusterView, RouteView};
use concur_proto::concur::admin::v1::StatusResponse;
use std::collections::BTreeMap;

pub(super) fn assess(status: &StatusResponse, view: &ClusterView) -> Vec<Finding> {
    // A replica that lags behind must not cause a finding, so one replica with users suffices.
    let mut shards = BTreeMap::<&str, bool>::new();
    for replica in status.nodes.iter().flat_map(|node| &node.replicas).filter(|replica| replica.has_quorum) {
        if let Some(has_users) = replica.has_own_users {
            *shards.entry(&replica.namespace).or_default() |= has_users;
        }
    }
    let has_shard = |route: &RouteView, has_users: bool| route.shards.iter().any(|shard| shards.get(shard.as_str()) == Some(&has_users));

    let mut findings = Vec::new();
    for keyspace in view.keyspaces.iter().filter(|keyspace| keyspace.routes.iter().any(|route| has_shard(route, true))) {
        for route in keyspace.routes.iter().filter(|route| !route.is_removing && has_shard(route, false) && !has_shard(route, true)) {
            let name = &keyspace.name;
            let prefix = String::from_utf8_lossy(&route.prefix);
            let message = format!("the route `{}` of {name} lacks the users of the other routes", prefix.escape_debug());
            let command = format!("concur keyspace add-route {name} {} --shards {}", quote_for_shell(&prefix), route.shards.len());
            findings.push(Finding::new(Cause::UsersRefused, message).with_advice(format!("run `{command}` with the route's placement")));
        }
    }
    findings
}
