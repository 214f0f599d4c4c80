//! A node's part in routing: it tells clients a keyspace's routes, and rejects the requests that do not belong to a shard.

use crate::metadata::{directory_error_status, not_applied, rejection};
use crate::routing::{absence_status, locate_response};
use concur_access::{Absence, Location, Namespaces};
use concur_base::ErrorCause;
use concur_directory::{Directory, Route, keyspace_of_shard};
use concur_kv::keyspace::{ForeignKey, ShardAssignment};
use concur_node::{CheckedCopy, GroupEntry};
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::admin::v1::rejection::Reason;
use concur_proto::concur::admin::v1::{EarlierRoute, LocateKeyspaceResponse, LocateResponse, RouteLocation};
use std::collections::BTreeMap;
use std::sync::Arc;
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
    let is_listed = |directory: &Arc<Directory>| directory.routes(keyspace).is_ok();
    let (copy, is_stale, doubt) = match namespaces.directory.local_copy().filter(is_listed) {
        Some(local) => match namespaces.directory.current_copy().await {
            Some(current) => (Some(current), false, None),
            None => (Some(local), true, None),
        },
        None => {
            let CheckedCopy { directory, doubt } = namespaces.directory.checked_copy().await;
            (directory, doubt.is_some(), doubt)
        }
    };
    let directory = match copy {
        Some(_) if is_stale && needs_quorum => {
            let message = "the request reaches beyond one route, and no quorum of the directory confirms the keyspace's routes";
            return Err(ErrorCause::NoQuorum.attach(Status::unavailable(message)));
        }
        None if namespaces.directory.exists().await => {
            return Err(not_applied(Status::unavailable("this node has no copy of the directory yet; use another")));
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
    let routes = directory
        .routes(keyspace)
        .map_err(|error| absence_status(keyspace_absence(&directory, keyspace, doubt), || directory_error_status(error)))?;

    let mut locations = BTreeMap::new();
    for (id, shard) in directory.live_namespaces().filter(|(_, namespace)| keyspace_of_shard(&namespace.name) == Some(keyspace)) {
        if let Some(location) = Location::of(&directory, id, shard) {
            locations.insert(&shard.name, locate_response(location, &namespaces.directory.predecessors(Some(&directory), id)));
        }
    }
    let mut locate = |namespace: String| locations.remove(&namespace).unwrap_or(LocateResponse { namespace, ..Default::default() });
    let routes = routes.iter().map(|route| RouteLocation {
        prefix: route.prefix.clone(),
        shards: route.shard_names(keyspace).map(&mut locate).collect(),
        earlier_routes: earlier_routes(&directory, keyspace, &route.prefix),
    });
    let (history, version) = directory.position();
    Ok(LocateKeyspaceResponse { keyspace: keyspace.into(), routes: routes.collect(), is_stale, history: history.0, version })
}

fn earlier_routes(directory: &Directory, keyspace: &str, prefix: &[u8]) -> Vec<EarlierRoute> {
    let parent_id = directory.growth_at(keyspace, prefix).map(|growth| growth.parents.id);
    let describe = |route: &Route| EarlierRoute { shards: route.shard_names(keyspace).collect(), is_present: Some(route.id) == parent_id };
    directory.earlier_routes(keyspace, prefix).iter().map(describe).collect()
}

/// Why a copy of the directory has no route of a keyspace.
fn keyspace_absence(directory: &Directory, keyspace: &str, doubt: Option<&str>) -> Absence {
    // A restored keyspace gets its routes from its shards.
    if directory.successions.pending.values().any(|succession| keyspace_of_shard(&succession.name) == Some(keyspace)) {
        return Absence::Transient(format!("the keyspace `{keyspace}` is being restored; retry later"));
    }
    doubt.map_or(Absence::Confirmed, |doubt| Absence::unconfirmed("keyspace", keyspace, doubt))
}

/// The assignment that the directory has for a namespace, if that is a shard.
pub(crate) fn listed_assignment(directory: &Directory, namespace: &str) -> Option<ShardAssignment> {
    let (route, index) = directory.route_of(namespace)?;
    Some(ShardAssignment { namespace: namespace.into(), prefix: route.prefix.clone(), index, count: route.shard_count })
}
