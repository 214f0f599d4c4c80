//! The rules for keyspaces, whose routes must match the namespaces that exist.

use crate::health::finding::{Cause, Finding};
use crate::keyspace::shard_names::join_namespaces;
use crate::{ClusterView, GrowthStage, KeyspaceView, RouteView, keyspace_of_shard};

/// Names the shards that a route lists but the cluster lacks, as after a partial restore.
pub fn missing_shards(view: &ClusterView, keyspace: &KeyspaceView) -> Option<Finding> {
    let shards = keyspace.routes.iter().filter(|route| !route.is_removing).flat_map(|route| &route.shards);
    let names = join_namespaces(shards.map(String::as_str).filter(|shard| view.namespace(shard).is_none()));
    let advice = format!("see `concur restore --keyspace {} --skip-existing`", keyspace.name);
    (!names.is_empty()).then(|| Finding::new(Cause::ShardsMissing, format!("the cluster lacks {names}")).with_advice(advice))
}

/// Names the shards, of one keyspace or of any, that no route lists. Neither clients nor erasures reach them through the keyspace.
pub fn unrouted_shards(view: &ClusterView, only: Option<&str>) -> Option<Finding> {
    let unlisted = view.serving_namespaces().filter(|it| it.keyspace.is_none()).map(|it| it.name.as_str());
    let names = join_namespaces(unlisted.filter(|name| keyspace_of_shard(name).is_some_and(|it| only.is_none_or(|only| only == it))));
    let message = format!("no route lists {names}, so --keyspace does not reach that data");
    (!names.is_empty()).then(|| Finding::new(Cause::ShardsUnrouted, message).with_advice("finish its restore, or remove it"))
}

/// Explains why a route's growth cannot continue, if it cannot.
fn stalled_growth(view: &ClusterView, keyspace: &str, route: &RouteView) -> Option<Finding> {
    let growth = route.growth.as_ref()?;
    let obstacle = growth.obstacle(view)?;
    let subject = format!("the route {:?} of {keyspace}", String::from_utf8_lossy(&route.prefix));

    // Clients look for the keys in the children from the switch on, whether or not their parent is sealed yet.
    if growth.stage == GrowthStage::Switched {
        let closed = (0..growth.children.len()).filter(|index| !growth.is_child_open(*index)).map(|index| growth.children[index].as_str());
        let message = format!("{subject} cannot finish its growth, so {} may refuse clients: {obstacle}", join_namespaces(closed));
        return Some(Finding::new(Cause::ShardsClosed, message).with_advice("remove that cause; the growth then continues by itself"));
    }

    let message = format!("{subject} is stuck ({growth}), and meanwhile neither compacts nor erases: {obstacle}");
    let advice = match growth.stage {
        GrowthStage::Copying => format!("remove that cause, or cancel the growth by applying `shards = {}`", growth.parents.len()),
        _ => "remove that cause".into(),
    };
    Some(Finding::new(Cause::GrowthStalled, message).with_advice(advice))
}

pub(super) fn assess(view: &ClusterView) -> impl Iterator<Item = Finding> {
    let missing = view.keyspaces.iter().filter_map(|keyspace| missing_shards(view, keyspace));
    let routes = view.keyspaces.iter().flat_map(|keyspace| keyspace.routes.iter().map(move |route| (&keyspace.name, route)));
    let stalled = routes.filter_map(|(keyspace, route)| stalled_growth(view, keyspace, route));
    missing.chain(stalled).chain(unrouted_shards(view, None))
}
