//! The cancellation of a keyspace's copy, which releases up to 0.1.2 could begin.
//!
//! The shards' [fences](Fence) are a copy's only state. A cancellation first changes the tokens of the target, so that a copier which
//! still runs can no longer open it. Only then does it open the source, so at most one side accepts writes.

use super::copy_fences::{copy_target, is_in_use, origin_of};
use super::shard_messages::{unknown_keyspace, unrouted_shards};
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::directory::ClusterView;
use crate::keyspace::router::{name_shard, refused, try_join_all};
use crate::retry::random_nonzero;
use crate::{Client, ClientError};
use bytes::Bytes;
use concur_directory::{RouteOrigin, keyspace_of_shard};
use concur_kv::cross_txn::{CrossCommand, CrossReply, Fence, FenceState};
use concur_kv::{Compare, RangeQuery, Relation, Target, Txn};
use concur_kv_api::backend::MISMATCHED_REPLY;
use std::collections::{BTreeMap, BTreeSet};

/// A shard at one end of a copy, with its fence as last seen.
#[derive(Clone)]
struct FencedShard {
    name: String,
    prefix: Bytes,
    fence: Fence,
    client: Client,
}

impl Admin {
    /// Cancels a `concur keyspace copy` of release 0.1.2 or earlier, and makes its source writable. The target's shards stay read-only,
    /// unless their source is gone, or they are empty and the source was not paused.
    ///
    /// # Errors
    ///
    /// Fails if a shard is unavailable, if the source is being restored, or if the copy has finished and both of its ends still exist.
    /// Also fails if a third keyspace accepts writes to a copy of the same keys.
    pub async fn cancel_keyspace_copy(&self, from: &str, to: &str, route: Option<Bytes>) -> Result {
        let view = self.list().await?;
        if view.is_stale {
            return Err(Error::unreachable("the cancellation of a copy needs the directory's quorum"));
        }
        // A restored source has no route until its shards have reported it, and must not count as gone.
        if let Some(reason) = unrouted_shards(&view, Some(from)) {
            return Err(Error::failed(format!("the copy cannot be cancelled yet: {reason}")));
        }

        // These arguments identify the copy in its fences.
        let route_flag = route.as_ref().map(|prefix| format!(" --route '{}'", prefix.escape_ascii()));
        let copy = format!("{from} {to}{}", route_flag.unwrap_or_default());
        let importing = FenceState::Importing(copy.clone());

        let sources = self.fenced_shards(&view, from, route.as_ref()).await?;
        let mut targets = self.fenced_shards(&view, to, route.as_ref()).await?;
        let has_source = |target: &FencedShard| sources.iter().any(|source| source.prefix == target.prefix);
        let mut orphans = Vec::from_iter(targets.extract_if(.., |target| !has_source(target)));
        orphans.retain(|orphan| orphan.fence.state == importing);
        if sources.is_empty() && orphans.is_empty() {
            return Err(match view.keyspace(from) {
                Some(_) => Error::invalid(format!("the keyspace {from} has no such route; see `concur keyspace show {from}`")),
                None => unknown_keyspace(from),
            });
        }

        if !orphans.is_empty() {
            self.check_other_copies(&view, to, &orphans).await?;
            try_join_all(orphans.into_iter().map(FencedShard::open).collect()).await?;
            let warning = format!("the source is gone, so {to} now accepts writes, although its keys may be incomplete or outdated");
            self.connector.warn(&warning);
        }

        check_unfinished(&copy, (from, &sources), (to, &targets))?;
        let paused = Vec::from_iter(sources.iter().filter(|source| source.fence.state.is_read_only()).cloned());
        self.check_other_copies(&view, to, &paused).await?;

        targets.retain(|target| target.fence.state == importing);
        let targets = try_join_all(targets.into_iter().map(FencedShard::stop_copier).collect()).await?;
        try_join_all(sources.into_iter().map(FencedShard::open).collect()).await?;

        // During a pause, clients may be trying the target, so it stays read-only.
        if paused.is_empty() {
            try_join_all(targets.into_iter().map(FencedShard::open_if_empty).collect()).await?;
        }
        Ok(())
    }

    /// The shards of a keyspace, or of one of its routes. There are none if it does not exist.
    async fn fenced_shards(&self, view: &ClusterView, name: &str, prefix: Option<&Bytes>) -> Result<Vec<FencedShard>> {
        let keyspace = self.keyspace(name)?;
        let routes = view.keyspace(name).into_iter().flat_map(|keyspace| &keyspace.routes);
        let mut reads = Vec::new();
        for route in routes.filter(|route| prefix.is_none_or(|prefix| route.prefix == prefix)) {
            let stores = keyspace.router.stores(route.shards.clone()).await?;
            for (name, store) in route.shards.iter().cloned().zip(stores) {
                let shard = FencedShard { name, prefix: route.prefix.clone(), fence: Fence::default(), client: store.client().clone() };
                reads.push(shard.with_current_fence());
            }
        }
        Ok(try_join_all(reads).await?)
    }

    /// Fails if another copy of these shards' keys is in use, and warns if the fences leave that open.
    async fn check_other_copies(&self, view: &ClusterView, to: &str, shards: &[FencedShard]) -> Result {
        let routes = BTreeMap::from_iter(shards.iter().map(|shard| (&shard.prefix, shard)));
        let mut warnings = BTreeSet::new();
        for (prefix, own) in routes {
            let Some(keyspace) = keyspace_of_shard(&own.name) else { continue };
            let others = view.keyspaces.iter().filter(|other| other.name != keyspace && other.name != to);
            let shards = Vec::from_iter(others.filter_map(|other| other.route(prefix)).flat_map(|route| &route.shards).map(String::as_str));
            let fences = self.read_fences(shards.clone()).await;

            for shard in shards {
                let Some(other) = keyspace_of_shard(shard) else { continue };
                let Some(fence) = fences.get(shard) else {
                    warnings.insert(format!("{other} is unavailable; if it is a copy of {keyspace}, both will accept writes"));
                    continue;
                };
                let origins = origin_of(&own.name, &own.fence).zip(origin_of(shard, fence));
                if !is_in_use(fence, &fences) || origins.is_some_and(|(own, other)| own.is_unrelated_to(other)) {
                    continue;
                }

                // An orphaned target has no origin, so its name decides, although a removed keyspace may have had that too.
                if origins.map_or(copy_target(&fence.state, keyspace) == Some(other), |(own, other)| own == other) {
                    return Err(Error::failed(format!(
                        "{keyspace} and {other} are copies of the same keys, and both would accept writes. Keep using {other}; to go \
                         back and lose its writes, first remove that route from it"
                    )));
                }
                warnings.insert(format!("{keyspace} and {other} may be copies of the same keys, and both will accept writes"));
            }
        }

        for warning in warnings {
            self.connector.warn(&warning);
        }
        Ok(())
    }
}

/// Fails if either end belongs to another copy, or if the target may have accepted writes.
fn check_unfinished(copy: &str, (from, sources): (&str, &[FencedShard]), (to, targets): (&str, &[FencedShard])) -> Result {
    for (keyspace, shards) in [(from, sources), (to, targets)] {
        for shard in shards {
            if let FenceState::Frozen(other) | FenceState::Moved(other) | FenceState::Importing(other) = &shard.fence.state
                && other != copy
            {
                let other = other.replace(char::is_control, " ");
                return Err(Error::failed(format!("{keyspace} is read-only because of another copy, whose arguments are `{other}`")));
            }
        }
    }

    let is_paused = sources.iter().any(|source| source.fence.state.is_read_only());
    let has_opened = |target: &FencedShard| match &target.fence.state {
        FenceState::Importing(_) => false,
        FenceState::Imported(other) if other == copy => true,
        // A restore may have taken the shard back to before the copy.
        _ => is_paused,
    };
    if targets.iter().any(has_opened) {
        return Err(Error::failed(format!(
            "the copy has finished, and {to} may have newer data. To return to {from} and lose that, remove the copied routes from {to}, \
             and repeat this command. To keep {to}, remove them from {from}, and repeat this command if {to} is partly read-only"
        )));
    }
    Ok(())
}

impl FencedShard {
    async fn with_current_fence(self) -> Result<Self, ClientError> {
        let CrossReply::Fence(fence) = self.send(CrossCommand::ReadFence).await? else { return Err(MISMATCHED_REPLY) };
        Ok(Self { fence, ..self })
    }

    async fn stop_copier(self) -> Result<Self, ClientError> {
        let token = self.new_token();
        self.advance(token, None, Txn::default()).await
    }

    /// A writable shard gets a new token too, so that a copier cannot pause it later.
    async fn open(self) -> Result<Self, ClientError> {
        let token = self.new_token();
        let state = self.fence.state.is_read_only().then_some(FenceState::Open);
        self.advance(token, state, Txn::default()).await
    }

    async fn open_if_empty(self) -> Result<Self, ClientError> {
        let RangeQuery { key, range_end, .. } = RangeQuery::prefix(&self.prefix);
        let is_empty = Compare { key, range_end, relation: Relation::Equal, target: Target::Version(0) };

        // It is no copy, so its token must not seem to hold an origin.
        let token = self.new_token() & RouteOrigin::COUNTER_MASK;
        self.advance(token, Some(FenceState::Open), Txn { compare: vec![is_empty], ..Txn::default() }).await
    }

    /// Keeps the shard's origin. A copier counts up from its last token, so it must not take the new one for its own next one.
    fn new_token(&self) -> u64 {
        let quarter = RouteOrigin::COUNTER_MASK / 4;
        let counter = self.fence.token.wrapping_add(quarter + random_nonzero() % quarter) & RouteOrigin::COUNTER_MASK;
        let origin = origin_of(&self.name, &self.fence).map_or(self.fence.token & !RouteOrigin::COUNTER_MASK, RouteOrigin::first_token);
        origin | counter
    }

    /// Changes the fence, unless `condition` fails.
    async fn advance(self, token: u64, state: Option<FenceState>, condition: Txn) -> Result<Self, ClientError> {
        match self.send(CrossCommand::AdvanceFence { expected: self.fence.token, token, state, part: condition }).await? {
            CrossReply::Fence(fence) if fence.token == token => Ok(Self { fence, ..self }),
            CrossReply::ConditionFailed => Ok(self),
            _ => Err(refused(format!("another program has changed the shard {}; stop it, and repeat this command", self.name))),
        }
    }

    async fn send(&self, command: CrossCommand) -> Result<CrossReply, ClientError> {
        let result = self.client.execute_cross(&command, self.client.deadline()).await;
        Ok(result.map_err(|error| name_shard(&self.name, error))?.0)
    }
}
