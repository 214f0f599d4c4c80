//! Keyspaces, and the request that adds a route.

use super::requests::{placement_from_proto, placement_to_proto};
use super::{pb, rule_from_proto, rule_to_proto, settings_from_proto, settings_to_proto};
use crate::{DirectoryError, KeyspaceView, NewRoute, RouteView};
use concur_base::Malformed;
use concur_peers::FIRST_STRATEGIES;

/// The message that adds a route, without the keyspace; `None` if no message means the same.
pub fn route_to_proto(route: &NewRoute) -> Option<pb::AddRouteRequest> {
    let NewRoute { prefix, shard_count: shards, strategy, placement, regions, settings, restored_shard } = route.clone();
    let ((replicas, survive), (jurisdiction, regions)) = (placement_to_proto(&placement), rule_to_proto(regions));
    let settings = settings_to_proto(settings);
    let message = pb::AddRouteRequest {
        prefix,
        shards,
        strategy,
        replicas,
        survive,
        jurisdiction,
        regions,
        settings,
        restored_shard,
        ..Default::default()
    };
    (NewRoute::try_from(message.clone()).as_ref() == Ok(route)).then_some(message)
}

impl TryFrom<pb::AddRouteRequest> for NewRoute {
    type Error = DirectoryError;

    fn try_from(message: pb::AddRouteRequest) -> Result<Self, DirectoryError> {
        let pb::AddRouteRequest {
            prefix,
            shards,
            strategy,
            replicas,
            survive,
            jurisdiction,
            regions,
            settings,
            restored_shard,
            name: _,
            dry_run: _,
            include_cluster: _,
            allow: _,
        } = message;
        Ok(Self {
            prefix,
            shard_count: shards,
            strategy: if strategy.is_empty() { FIRST_STRATEGIES[0].into() } else { strategy },
            placement: placement_from_proto(replicas, survive, false)?.unwrap_or_default(),
            regions: rule_from_proto(jurisdiction, regions)?,
            settings: settings_from_proto(settings)?,
            restored_shard,
        })
    }
}

impl From<KeyspaceView> for pb::Keyspace {
    fn from(KeyspaceView { name, routes }: KeyspaceView) -> Self {
        let route = |RouteView { prefix, shards, regions, ready_count, is_removing }| {
            let (jurisdiction, regions) = rule_to_proto(regions);
            pb::Route { prefix, shards, jurisdiction, regions, ready_count, is_removing }
        };
        Self { name, routes: routes.into_iter().map(route).collect() }
    }
}

impl TryFrom<pb::Keyspace> for KeyspaceView {
    type Error = Malformed;

    fn try_from(pb::Keyspace { name, routes }: pb::Keyspace) -> Result<Self, Malformed> {
        let route = |pb::Route { prefix, shards, jurisdiction, regions, ready_count, is_removing }| {
            let regions = rule_from_proto(jurisdiction, regions).map_err(|_| Malformed { what: "a route's rule" })?;
            Ok(RouteView { prefix, shards, regions, ready_count, is_removing })
        };
        Ok(Self { name, routes: routes.into_iter().map(route).collect::<Result<_, Malformed>>()? })
    }
}
