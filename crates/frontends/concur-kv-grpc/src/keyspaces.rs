//! A node's part in routing: it tells clients a keyspace's routes, and rejects the requests that do not belong to a shard.

use crate::metadata::{directory_error_status, rejection};
use crate::routing::locate_response;
use concur_access::{Location, Namespaces};
use concur_directory::{Directory, keyspace_of_shard};
use concur_kv::keyspace::{ForeignKey, ShardAssignment};
use concur_node::GroupEntry;
use concur_proto::cause::ErrorCause;
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::admin::v1::{LocateKeyspaceResponse, LocateResponse, RouteLocation};
use std::collections::BTreeMap;
use tonic::Status;

/// Runs a check of a request if its store is a shard. This must precede any proposal.
pub fn check_shard(
    namespaces: &Namespaces,
    group: &GroupEntry,
    check: impl FnOnce(&ShardAssignment) -> Result<(), ForeignKey>,
) -> Result<(), Status> {
    let directory = keyspace_of_shard(&group.name).and_then(|_| namespaces.directory.local_copy());
    let Some(shard) = directory.and_then(|directory| listed_assignment(&directory, &group.name)) else { return Ok(()) };
    check(&shard).map_err(|error| rejection(Reason::Invalid, format!("concur: {error}")))
}

/// A keyspace's routes. If the directory has no quorum, they are stale, or the call fails.
pub async fn locate_keyspace(namespaces: &Namespaces, keyspace: &str, needs_quorum: bool) -> Result<LocateKeyspaceResponse, Status> {
    let current = namespaces.directory.current_copy().await;
    let is_stale = current.is_none();
    let directory = match current.or_else(|| namespaces.directory.local_copy()) {
        Some(_) if is_stale && needs_quorum => {
            let message = "the request reaches beyond one route, and no quorum of the directory confirms the keyspace's routes";
            return Err(ErrorCause::NoQuorum.attach(Status::unavailable(message)));
        }
        None if namespaces.directory.exists().await => {
            return Err(Status::unavailable("this node has no copy of the directory yet; use another"));
        }
        copy => copy.unwrap_or_default(),
    };
    directory.check_routes_known(keyspace).map_err(|error| Status::unavailable(error.to_string()))?;
    let is_unlisted_shard = |group: &GroupEntry| {
        keyspace_of_shard(&group.name) == Some(keyspace)
            && !directory.namespaces.contains_key(&group.id)
            && !directory.removed_ids.contains(&group.id)
    };
    if namespaces.groups.all().iter().any(|group| is_unlisted_shard(group)) {
        return Err(Status::unavailable(format!("the restored keyspace `{keyspace}` waits for the directory; start every node")));
    }
    let shards = directory.live_namespaces().filter(|(_, namespace)| keyspace_of_shard(&namespace.name) == Some(keyspace));
    let mut locations =
        BTreeMap::from_iter(shards.filter_map(|(id, shard)| Some((&shard.name, locate_response(Location::of(&directory, id, shard)?)))));
    let mut locate = |namespace: String| locations.remove(&namespace).unwrap_or(LocateResponse { namespace, ..Default::default() });
    let routes = directory
        .routes(keyspace)
        .map_err(directory_error_status)?
        .iter()
        .map(|route| RouteLocation { prefix: route.prefix.clone(), shards: route.shard_names(keyspace).map(&mut locate).collect() });
    let (history, version) = directory.position();
    Ok(LocateKeyspaceResponse { keyspace: keyspace.into(), routes: routes.collect(), is_stale, history: history.0, version })
}

/// The assignment that the directory has for a namespace, if that is a shard.
pub(crate) fn listed_assignment(directory: &Directory, namespace: &str) -> Option<ShardAssignment> {
    let (route, index) = directory.route_of(namespace)?;
    Some(ShardAssignment { namespace: namespace.into(), prefix: route.prefix.clone(), index, count: route.shard_count })
}
