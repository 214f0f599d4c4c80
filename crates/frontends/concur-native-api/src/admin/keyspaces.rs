//! The calls that change keyspaces.

use super::cluster::DirectoryCall;
use super::operation::{KeyspaceGoal, OperationHandle};
use super::{CallResult, Reason, pb};
use concur_directory::proto::{check_blind_survive, has_blind_survive};
use concur_directory::{AdminRequest, ClusterView, KeyspaceChange};
use concur_kv_grpc::{directory_error_status, rejection};
use concur_node::random::random_id;
use tonic::Response;

impl DirectoryCall<'_> {
    pub(super) async fn add_route(&self, mut message: pb::AddRouteRequest) -> CallResult<pb::KeyspaceResponse> {
        message.strategy = self.frontend.strategy_name(&message.strategy);
        self.change_keyspace(message.name.clone(), KeyspaceChange::AddRoute(message.try_into().map_err(directory_error_status)?)).await
    }

    pub(super) async fn update_keyspace(&self, message: pb::UpdateKeyspaceRequest) -> CallResult<pb::KeyspaceResponse> {
        let pb::UpdateKeyspaceRequest { name, prefix, update, dry_run: _, include_cluster: _, intent_id: _, allow: _ } = message;
        let update = update.unwrap_or_default();
        let has_options = update.dry_run || update.include_cluster || update.intent_id.is_some() || !update.allow.is_empty();
        let is_for_one_namespace = update.preferred_voters.is_some() || update.quorum_order.is_some();
        if !update.name.is_empty() || update.id.is_some() || is_for_one_namespace || has_options {
            return Err(rejection(Reason::Invalid, "`update` may have only a placement, a rule, observers and settings"));
        }
        if update.replicas.is_some() != update.survive.is_some() {
            return Err(rejection(Reason::Invalid, "set both `replicas` and `survive`, because the shards may differ in either"));
        }
        if has_blind_survive(&update) {
            let view = self.list().await?;
            let routes = view.keyspace(&name).into_iter().flat_map(|keyspace| &keyspace.routes);
            let changed_routes = routes.filter(|route| prefix.as_ref().is_none_or(|prefix| route.prefix == *prefix));
            for shard in changed_routes.flat_map(|route| &route.shards).filter_map(|shard| view.namespace(shard)) {
                check_blind_survive(shard).map_err(directory_error_status)?;
            }
        }

        let update = update.try_into().map_err(directory_error_status)?;
        self.change_keyspace(name, KeyspaceChange::Update { prefix, update }).await
    }

    pub(super) async fn change_keyspace(&self, name: String, change: KeyspaceChange) -> CallResult<pb::KeyspaceResponse> {
        let goal = match change {
            KeyspaceChange::Update { .. } => KeyspaceGoal::Placement,
            KeyspaceChange::Remove { .. } => KeyspaceGoal::Removal,
            _ => KeyspaceGoal::Readiness,
        };
        let view = self.send(AdminRequest::ChangeKeyspace { name: name.clone(), change: change.clone(), seed: random_id() }).await?;
        let keyspace = view.keyspace(&name).cloned().map(Into::into);
        let handle = growth_handle(&view, &name, &change).unwrap_or(OperationHandle::Keyspace { name, goal });
        let operation = self.operation(&handle, &view);
        Ok(Response::new(pb::KeyspaceResponse { keyspace, operation, cluster: self.cluster(view) }))
    }
}

/// The handle of the growth that a change has ordered, if it has.
fn growth_handle(view: &ClusterView, keyspace: &str, change: &KeyspaceChange) -> Option<OperationHandle> {
    let KeyspaceChange::SetShardCount { prefix, shard_count } = change else { return None };
    let children = &view.keyspace(keyspace)?.route(prefix)?.growth.as_ref()?.children;
    let child = children.first().filter(|_| children.len() == *shard_count as usize)?;
    Some(OperationHandle::Growth { child: child.clone() })
}
