//! Keyspaces: one name over many namespaces, which are the *shards* of its [routes](Route).
//!
//! One command creates, changes or removes all shards of a route. Each shard's leader then stores the shard's assignment, and confirms
//! that with its [scope order](crate::ScopeOrder). A shard that the directory does not list, after a restore or a recovery, reports its
//! assignment, and the directory *adopts* the route.
//!
//! A removed route first finishes its transactions. The planner balances each route before the nodes' total loads. Every node derives the
//! same preferred leaders from the directory, unless an operator has set `lead`.
//!
//! A route gets more shards by a [growth]. `keyspace` in `concur-kv` maps the keys to the shards, and moves them during a growth.

mod growth;
pub(crate) mod growth_progress;
mod growth_requests;
pub(crate) mod growth_state;
pub(crate) mod growth_view;
mod leaders;
mod requests;
pub(crate) mod route;
pub(crate) mod route_origin;
pub mod shard_names;
pub(crate) mod txn_scope;

use crate::DirectoryError::{self, Conflict};
use crate::keyspace::route::{PREFIX_BYTES_MAX, SHARDS_PER_ROUTE_MAX, ShardName};
use crate::{
    Author, Command, Directory, Growth, GrowthStage, GrowthView, KeyspaceStep, KeyspaceView, Lifecycle, Namespace, Route, RouteView,
};
use bytes::Bytes;
use concur_base::{GroupId, Remedy};
use std::collections::BTreeMap;

/// The live shards of one route, by name.
type Shards<'a> = BTreeMap<&'a str, (GroupId, &'a Namespace)>;

impl Directory {
    /// A keyspace's routes, in key order, without those that a growth hides.
    ///
    /// # Errors
    ///
    /// [`DirectoryError::NotFound`] if there is no such keyspace.
    pub fn routes(&self, keyspace: &str) -> Result<&[Route], DirectoryError> {
        let unknown = || {
            DirectoryError::NotFound(
                Remedy::ListKeyspaces.with(format!("there is no keyspace `{keyspace}`; `concur keyspace list` lists them")),
            )
        };
        self.keyspaces.get(keyspace).map(Vec::as_slice).ok_or_else(unknown)
    }

    /// The route that has a shard with this name, and the shard's index. It may be the [hidden route](Growth::hidden_route) of a growth.
    pub fn route_of(&self, namespace: &str) -> Option<(&Route, u32)> {
        let ShardName { keyspace, route_id, index } = ShardName::parse(namespace)?;
        self.known_routes(keyspace).find(|route| route.id == route_id && index < route.shard_count).map(|route| (route, index))
    }

    /// A keyspace's listed routes, and then its hidden ones.
    fn known_routes<'a>(&'a self, keyspace: &str) -> impl Iterator<Item = &'a Route> + use<'a> {
        self.keyspaces.get(keyspace).into_iter().flatten().chain(self.growths_in(keyspace).map(Growth::hidden_route))
    }

    /// The command by which the directory learns a shard's stored assignment; `None` if it knows that, or has an overlapping route.
    pub fn shard_adoption(&self, id: GroupId, prefix: &Bytes, shard_count: u32) -> Option<Command> {
        let name = ShardName::parse(&self.namespaces.get(&id)?.name)?;
        let route = Route { id: name.route_id, prefix: prefix.clone(), shard_count, has_stores: true, is_removing: false };
        let is_valid = name.index < shard_count && shard_count <= SHARDS_PER_ROUTE_MAX && prefix.len() <= PREFIX_BYTES_MAX;
        (is_valid && self.can_adopt(name.keyspace, id, &route))
            .then(|| Command::Keyspace(name.keyspace.into(), KeyspaceStep::Adopt { id, route }))
    }

    /// Checks that no restored or rediscovered shard has yet to report a route of this keyspace.
    ///
    /// # Errors
    ///
    /// [`DirectoryError::NotReady`], which names such a shard.
    pub fn check_routes_known(&self, keyspace: &str) -> Result<(), DirectoryError> {
        let is_awaited = |(id, namespace): &(GroupId, &Namespace)| {
            crate::keyspace_of_shard(&namespace.name) == Some(keyspace)
                && namespace.first_configuration.as_ref().is_none_or(|first| first.history.0 > 0)
                && self.route_of(&namespace.name).is_none()
                && self.scope_order(*id).is_none()
        };
        self.live_namespaces().find(is_awaited).map_or(Ok(()), |(_, Namespace { name, .. })| {
            Err(DirectoryError::NotReady(
                format!("the restored shard `{name}` has not reported its route yet; start its members, or remove it").into(),
            ))
        })
    }

    pub(crate) fn keyspace_of<'a>(&self, namespace: &'a str) -> Option<&'a str> {
        self.route_of(namespace).and(crate::keyspace_of_shard(namespace))
    }

    /// The commands that erase the removed routes whose transactions have ended.
    pub(crate) fn route_removals(&self) -> impl Iterator<Item = Command> {
        let routes = self.keyspaces.iter().flat_map(|(name, routes)| routes.iter().map(move |route| (name, route)));
        let drained = routes.filter(|(name, route)| !self.is_paused() && self.can_remove_route(name, route));
        drained.map(|(name, route)| Command::Keyspace(name.clone(), KeyspaceStep::RemoveDrained { route_id: route.id }))
    }

    pub(crate) fn keyspace_views(&self) -> Vec<KeyspaceView> {
        let shards_by_route = self.shards_by_route();
        let route_view = |name: &str, route: &Route| {
            let shards = || shards_by_route.get(&(name, route.id)).into_iter().flat_map(Shards::values);
            let record = self.growth_record(name, &route.prefix);
            let growth = self.growth_at(name, &route.prefix).map(GrowthView::of);
            let is_closed = |shard: &Namespace| {
                let switched = growth.as_ref().filter(|growth| growth.stage == GrowthStage::Switched);
                switched.zip(ShardName::parse(&shard.name)).is_some_and(|(growth, shard)| !growth.is_child_open(shard.index as usize))
            };
            let ready_count = shards().filter(|(id, shard)| self.is_shard_ready(*id, name, route) && !is_closed(shard)).count();
            RouteView {
                prefix: route.prefix.clone(),
                shards: route.shard_names(name).collect(),
                regions: shards().next().map(|(_, shard)| shard.spec.regions.clone()).unwrap_or_default(),
                ready_count: ready_count as u32,
                is_removing: route.is_removing,
                growth,
                cancellation: record.and_then(|record| record.cancellation.clone()),
                earlier_routes: self.earlier_routes(name, &route.prefix).iter().map(|it| it.shard_names(name).collect()).collect(),
            }
        };
        let keyspaces = self.keyspaces.iter();
        keyspaces
            .map(|(name, routes)| KeyspaceView { name: name.clone(), routes: routes.iter().map(|route| route_view(name, route)).collect() })
            .collect()
    }

    /// Applies a step wholly, or not at all.
    pub(crate) fn change_keyspace(&mut self, name: &str, step: KeyspaceStep, author: &Author) -> Result<(), DirectoryError> {
        match step {
            KeyspaceStep::Create if self.keyspaces.contains_key(name) => {}
            KeyspaceStep::Create => {
                self.keyspaces.insert(name.into(), Vec::new());
                self.end_exemptions_of(name);
            }
            KeyspaceStep::AddRoute { route, shards, spec, initial_commands } => {
                if self.routes(name)?.iter().any(|other| other.id == route.id || other.overlaps(&route.prefix))
                    || shards.iter().any(|shard| self.is_id_used(shard.id) || self.namespace(&shard.name).is_some())
                {
                    return Err(Conflict);
                }
                shards.into_iter().try_for_each(|shard| self.create(shard, spec.clone(), initial_commands.clone()))?;
                self.set_route(name, route)?;
            }
            KeyspaceStep::Update(updates) => {
                let mut next = self.clone();
                for (is_placement, (id, spec, target)) in updates {
                    let command =
                        if is_placement { Command::ChangePlacement { id, spec, target } } else { Command::Update { id, spec, target } };
                    next.change(command, author)?;
                }
                *self = next;
            }
            KeyspaceStep::Replan(updates) => {
                let mut next = self.clone();
                for (id, spec, target) in updates {
                    next.replan(id, spec, target, author)?;
                }
                *self = next;
            }
            KeyspaceStep::Drain { route_id } => {
                let route = self.select_routes(name, Some(route_id)).pop().ok_or(Conflict)?;
                let route = Route { is_removing: true, ..route };
                match self.growth_at(name, &route.prefix).cloned() {
                    Some(growth) if growth.has_opened() => self.retire_parents(Growth { children: route.clone(), ..growth })?,
                    Some(_) => return Err(Conflict),
                    None => {}
                }
                self.set_route(name, route)?;
            }
            KeyspaceStep::RemoveDrained { route_id } => {
                self.select_routes(name, Some(route_id)).pop().filter(|route| self.can_remove_route(name, route)).ok_or(Conflict)?;
                self.remove_routes(name, Some(route_id), false, author)?;
            }
            KeyspaceStep::Remove { route_id, frees_names } => self.remove_routes(name, route_id, frees_names, author)?,
            KeyspaceStep::Adopt { id, route } if !self.can_adopt(name, id, &route) => return Err(Conflict),
            KeyspaceStep::Adopt { id, route } => {
                let known_scope = self.known_routes(name).find(|known| known.id == route.id).map(|known| known.txn_scope(name));
                match known_scope {
                    Some(scope) => self.order_txn_scope(id, scope)?,
                    None => self.set_route(name, route)?,
                }
            }
            KeyspaceStep::Growth { route_id, step } => self.advance_growth(name, route_id, step, author)?,
        }
        Ok(())
    }

    /// Lists or replaces a route, and orders its shards to confirm it.
    fn set_route(&mut self, name: &str, route: Route) -> Result<(), DirectoryError> {
        self.list_route(name, route.clone());
        self.order_route_scope(name, &route)
    }

    fn list_route(&mut self, name: &str, route: Route) {
        let routes = self.keyspaces.entry(name.into()).or_default();
        routes.retain(|other| other.id != route.id && other.prefix != route.prefix);
        routes.insert(routes.partition_point(|other| other.prefix < route.prefix), route);
    }

    fn order_route_scope(&mut self, name: &str, route: &Route) -> Result<(), DirectoryError> {
        let stores = Vec::from_iter(self.shards_of(name, Some(route.id)).map(|(id, _)| id).filter(|_| route.has_stores));
        stores.into_iter().try_for_each(|id| self.order_txn_scope(id, route.txn_scope(name)))
    }

    fn remove_routes(&mut self, name: &str, route_id: Option<u32>, frees_name: bool, author: &Author) -> Result<(), DirectoryError> {
        let ids = Vec::from_iter(self.shards_with_hidden(name, route_id).map(|(id, _)| id));
        ids.into_iter().try_for_each(|id| self.change(Command::Remove { id, frees_name }, author))?;
        match route_id.zip(self.keyspaces.get_mut(name)) {
            Some((id, routes)) => routes.retain(|route| route.id != id),
            None => {
                self.keyspaces.remove(name);
                self.end_exemptions_of(name);
            }
        }
        self.prune_growth_records();
        Ok(())
    }

    fn can_adopt(&self, name: &str, id: GroupId, route: &Route) -> bool {
        let routes = self.keyspaces.get(name).map_or(&[][..], Vec::as_slice);
        self.namespaces.get(&id).is_some_and(Namespace::is_live)
            && match self.known_routes(name).find(|known| known.id == route.id) {
                Some(known) => self.scope_order(id).is_none_or(|order| order.scope != known.txn_scope(name)),
                None => !routes.iter().any(|other| other.overlaps(&route.prefix)),
            }
    }

    fn has_route_scope(&self, id: GroupId, name: &str, route: &Route) -> bool {
        !self.is_txn_scope_pending(id) && self.txn_scope(id) == route.txn_scope(name).as_deref()
    }

    fn is_shard_ready(&self, id: GroupId, name: &str, route: &Route) -> bool {
        self.namespaces.get(&id).is_some_and(|shard| shard.lifecycle == Lifecycle::Ready) && self.has_route_scope(id, name, route)
    }

    fn is_route_ready(&self, name: &str, route: &Route) -> bool {
        self.shards_of(name, Some(route.id)).filter(|(id, _)| self.is_shard_ready(*id, name, route)).count() == route.shard_count as usize
    }

    /// Whether a listed route has drained, together with its parents if it still has them.
    fn can_remove_route(&self, name: &str, route: &Route) -> bool {
        self.is_route_drained(name, route)
            && self.growth_at(name, &route.prefix).is_none_or(|growth| self.is_route_drained(name, &growth.parents))
    }

    fn is_route_drained(&self, name: &str, route: &Route) -> bool {
        route.is_removing && self.shards_of(name, Some(route.id)).all(|(id, _)| self.has_route_scope(id, name, route))
    }

    /// One route of a keyspace, or all.
    fn select_routes(&self, name: &str, route_id: Option<u32>) -> Vec<Route> {
        self.keyspaces.get(name).into_iter().flatten().filter(|route| route_id.is_none_or(|id| id == route.id)).cloned().collect()
    }

    /// The live shards of one route of a keyspace, or of all.
    fn shards_of(&self, name: &str, route_id: Option<u32>) -> impl Iterator<Item = (GroupId, &Namespace)> {
        let is_selected = move |(keyspace, id): (&str, u32)| keyspace == name && route_id.is_none_or(|selected| selected == id);
        self.live_namespaces().filter(move |(_, namespace)| self.route_key(&namespace.name).is_some_and(is_selected))
    }

    /// Like [`shards_of`](Self::shards_of), with the shards that the growth of that listed route hides.
    fn shards_with_hidden(&self, name: &str, route_id: Option<u32>) -> impl Iterator<Item = (GroupId, &Namespace)> {
        let growth = self.growths_in(name).find(|growth| route_id.is_some_and(|id| id == growth.parents.id || id == growth.children.id));
        let hidden_shards = growth.into_iter().flat_map(move |growth| self.shards_of(name, Some(growth.hidden_route().id)));
        self.shards_of(name, route_id).chain(hidden_shards)
    }

    fn shards_by_route(&self) -> BTreeMap<(&str, u32), Shards<'_>> {
        let mut routes = BTreeMap::<_, Shards<'_>>::new();
        for (id, namespace) in self.live_namespaces() {
            if let Some(key) = self.route_key(&namespace.name) {
                routes.entry(key).or_default().insert(&namespace.name, (id, namespace));
            }
        }
        routes
    }

    /// A shard's keyspace, and the id of its route.
    pub(crate) fn route_key<'a>(&self, namespace: &'a str) -> Option<(&'a str, u32)> {
        Some((crate::keyspace_of_shard(namespace)?, self.route_of(namespace)?.0.id))
    }
}
