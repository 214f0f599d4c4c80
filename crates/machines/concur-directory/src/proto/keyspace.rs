//! Keyspaces, and the request that adds a route.

use super::requests::{placement_from_proto, placement_to_proto};
use super::{pb, rule_from_proto, rule_to_proto, settings_from_proto, settings_to_proto};
use crate::{DirectoryError, GrowthStage, GrowthView, KeyspaceView, NewRoute, ParentPhase, ParentProgress, RouteView};
use concur_base::Malformed;
use concur_peers::FIRST_STRATEGIES;
use pb::growth::Stage;
use pb::parent_progress::Phase;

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
        let route = |RouteView { prefix, shards, regions, ready_count, is_removing, growth, cancellation, earlier_routes }| {
            let (jurisdiction, regions) = rule_to_proto(regions);
            let is_present = |shards: &Vec<String>| growth.as_ref().is_some_and(|growth| growth.parents == *shards);
            let earlier_routes =
                earlier_routes.into_iter().map(|shards| pb::EarlierRoute { is_present: is_present(&shards), shards }).collect();
            let growth = growth.map(Into::into);
            pb::Route { prefix, shards, jurisdiction, regions, ready_count, is_removing, growth, cancellation, earlier_routes }
        };
        Self { name, routes: routes.into_iter().map(route).collect() }
    }
}

impl TryFrom<pb::Keyspace> for KeyspaceView {
    type Error = Malformed;

    fn try_from(pb::Keyspace { name, routes }: pb::Keyspace) -> Result<Self, Malformed> {
        let route =
            |pb::Route { prefix, shards, jurisdiction, regions, ready_count, is_removing, growth, cancellation, earlier_routes }| {
                let regions = rule_from_proto(jurisdiction, regions).map_err(|_| Malformed { what: "a route's rule" })?;
                let growth = growth.map(GrowthView::try_from).transpose()?;
                let earlier_routes = earlier_routes.into_iter().map(|earlier| earlier.shards).collect();
                Ok(RouteView { prefix, shards, regions, ready_count, is_removing, growth, cancellation, earlier_routes })
            };
        Ok(Self { name, routes: routes.into_iter().map(route).collect::<Result<_, Malformed>>()? })
    }
}

impl From<GrowthView> for pb::Growth {
    fn from(GrowthView { stage, parents, children, progress }: GrowthView) -> Self {
        let stage = match stage {
            GrowthStage::Copying => Stage::Copying,
            GrowthStage::Cancelling => Stage::Cancelling,
            GrowthStage::Switched => Stage::Switched,
        };
        Self { stage: stage.into(), parents, children, progress: progress.into_iter().map(Into::into).collect() }
    }
}

impl TryFrom<pb::Growth> for GrowthView {
    type Error = Malformed;

    fn try_from(message: pb::Growth) -> Result<Self, Malformed> {
        let stage = match message.stage() {
            Stage::Copying => GrowthStage::Copying,
            Stage::Cancelling => GrowthStage::Cancelling,
            Stage::Switched => GrowthStage::Switched,
            _ => return Err(Malformed { what: "a growth's stage" }),
        };
        let pb::Growth { parents, children, progress, stage: _ } = message;
        if parents.is_empty() || progress.len() != parents.len() {
            return Err(Malformed { what: "a growth's progress" });
        }
        Ok(Self { stage, parents, children, progress: progress.into_iter().map(Into::into).collect() })
    }
}

impl From<ParentProgress> for pb::ParentProgress {
    fn from(ParentProgress { phase, copied_percent, obstacle }: ParentProgress) -> Self {
        let phase = match phase {
            ParentPhase::Waiting => Phase::Unspecified,
            ParentPhase::Refused => Phase::Refused,
            ParentPhase::Copying => Phase::Copying,
            ParentPhase::CaughtUp => Phase::CaughtUp,
            ParentPhase::Sealed => Phase::Sealed,
            ParentPhase::Opened => Phase::Opened,
            ParentPhase::Dropped => Phase::Dropped,
        };
        Self { phase: phase.into(), copied_percent, obstacle }
    }
}

impl From<pb::ParentProgress> for ParentProgress {
    fn from(message: pb::ParentProgress) -> Self {
        let phase = match message.phase() {
            Phase::Refused => ParentPhase::Refused,
            Phase::Copying => ParentPhase::Copying,
            Phase::CaughtUp => ParentPhase::CaughtUp,
            Phase::Sealed => ParentPhase::Sealed,
            Phase::Opened => ParentPhase::Opened,
            Phase::Dropped => ParentPhase::Dropped,
            _ => ParentPhase::Waiting,
        };
        Self { phase, copied_percent: message.copied_percent, obstacle: message.obstacle }
    }
}
