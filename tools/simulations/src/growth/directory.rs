//! The directory as a log, its leader's steps, and the groups that its commands start and stop.

use super::keys::{self, GROWING_ROUTE, REGIONS};
use super::ledger::require;
use super::shard::{Place, Shard};
use super::world::{DIRECTORY_MACHINE, Event, KEYSPACE, MACHINE_COUNT, World};
use concur_base::{GroupId, Wire};
use concur_directory::{Author, Availability, Command, Directory, Growth, GrowthStage, Route};
use concur_kv::cross_txn::StoreId;
use concur_kv::keyspace::{KeyspaceMap, Route as ClientRoute};
use concur_simulator::{Fault, StateEntries, Violation};
use std::collections::BTreeSet;
use std::rc::Rc;

impl World<'_> {
    /// The directory's state, whether or not anybody can read it.
    pub(super) fn directory(&self) -> Rc<Directory> {
        let (_, directory) = self.directories.states.last().expect("the directory has a state");
        directory.clone()
    }

    /// The result of a read with a quorum.
    pub(super) fn current_directory(&self) -> Option<Rc<Directory>> {
        (!self.is_affected(DIRECTORY_MACHINE, Fault::Split)).then(|| self.directory())
    }

    /// A node's own copy, which may lag.
    pub(super) fn local_directory(&mut self) -> Rc<Directory> {
        if !self.strikes(Fault::Stale, 100_000) {
            return self.directory();
        }

        let lag = self.random_millis(0, 300);
        let copied_at = self.now - lag.min(self.elapsed());
        let (_, directory) = self.directories.states.iter().rfind(|(at, _)| *at <= copied_at).expect("the first state is from the start");
        directory.clone()
    }

    /// The routes that a client gets from a copy of the directory.
    pub(super) fn keyspace_map(directory: &Directory) -> KeyspaceMap {
        let names = |route: &Route| Vec::from_iter(route.shard_names(KEYSPACE));
        let client_route = |route: &Route| {
            let earlier_shards = directory.earlier_routes(KEYSPACE, &route.prefix).iter().map(names).collect();
            ClientRoute::new(route.prefix.clone(), names(route)).with_earlier_shards(earlier_shards)
        };
        let routes = directory.routes(KEYSPACE).expect("the keyspace exists");
        KeyspaceMap::new(routes.iter().map(client_route).collect()).expect("the routes are valid")
    }

    /// The group that has this name, unless the shard has been removed.
    pub(super) fn group_named(&self, name: &str) -> Option<GroupId> {
        self.directory().namespace(name).filter(|(_, namespace)| namespace.is_live()).map(|(id, _)| id)
    }

    pub(super) fn growth(&self) -> Option<Growth> {
        self.directory().growth_at(KEYSPACE, keys::route_prefix(GROWING_ROUTE).as_bytes()).cloned()
    }

    pub(super) fn is_growing(&self) -> bool {
        self.growth().is_some_and(|growth| !growth.has_opened())
    }

    pub(super) fn send_to_directory(&mut self, command: Command) {
        self.transmit(Event::DirectoryCommand(self.directories.configuration.history, Box::new(command)));
    }

    /// Applies a command, which the directory may reject, and lets the nodes follow.
    pub(super) fn execute_in_directory(&mut self, command: Command) -> Result<(), Violation> {
        let encoded = command.to_bytes();
        require(!(0..REGIONS.len()).any(|route| keys::has_data_of(route, &encoded)), "residency", || {
            format!("the directory gets a key or a value in {command:?}")
        })?;

        let before = self.directory();
        let mut directory = Directory::clone(&before);
        let result = directory.execute_as(command.clone(), &Author { time_ms: self.wall_ms(), operator: String::new() });
        self.note(DIRECTORY_MACHINE, || format!("the directory applies {:.300} → {result:?}", format!("{command:?}")));
        if listed_groups(&directory) != listed_groups(&before) {
            self.directories.recoverable_from = self.directories.states.len();
        }

        let stage = self.growth().map(|growth| growth.stage);
        self.replace_directory(directory)?;
        let next_stage = self.growth().map(|growth| growth.stage);
        self.cover(stage == Some(GrowthStage::Cancelling) && next_stage.is_none(), "growth cancelled");
        self.follow_directory()
    }

    pub(super) fn replace_directory(&mut self, directory: Directory) -> Result<(), Violation> {
        directory.check_invariants().map_err(|message| Violation::new("directory", message))?;
        self.directories.states.push((self.now, Rc::new(directory)));
        Ok(())
    }

    /// Proposes the steps of growths.
    pub(super) fn lead_directory(&mut self) {
        let Some(directory) = self.current_directory() else { return };
        let mut overdue_ids = BTreeSet::new();
        for growth in directory.growths().filter(|growth| growth.stage == GrowthStage::Switched) {
            let switched_at = *self.directories.switched_at.entry(growth.children.id).or_insert(self.now);
            if self.now.since(switched_at) >= self.variant.parent_retention {
                overdue_ids.insert(growth.children.id);
            }
        }

        // The leader waits while a shard lacks its quorum. Here that is no property of nodes, so `Availability` cannot show it.
        if self.lost_groups().is_empty() {
            for command in directory.growth_commands(&overdue_ids, &Availability::default()) {
                self.send_to_directory(command);
            }
        }
    }

    /// The listed groups that have lost their quorums.
    pub(super) fn lost_groups(&self) -> Vec<GroupId> {
        self.directory().live_namespaces().map(|(id, _)| id).filter(|id| !self.shards[id].is_running).collect()
    }

    /// Starts a listed group from this state.
    pub(super) fn start_shard(&mut self, directory: &Directory, id: GroupId, place: Place, state: StateEntries) -> Result<(), Violation> {
        let configuration = &directory.namespaces[&id].configuration;
        let region = REGIONS[place.route];
        let outsider = configuration.members.iter().find(|member| directory.nodes[&member.name].region != region);
        require(outsider.is_none(), "residency", || format!("{} has a member outside {region}: {outsider:?}", place.name))?;

        let mut shard = Shard::start(place, StoreId { group: id, history: configuration.history }, state, self.variant.cache_bytes_max)?;
        shard.epoch = configuration.epoch;
        shard.machine = self.shards.len() % MACHINE_COUNT;
        shard.counted_until = self.now;
        self.shards.insert(id, shard);
        self.check_sole_owner(id)
    }

    /// Starts the new shards, and stops the removed ones. A successor starts with its recovery.
    fn follow_directory(&mut self) -> Result<(), Violation> {
        let directory = self.directory();
        for (id, namespace) in directory.live_namespaces().filter(|(_, namespace)| namespace.configuration.history.0 == 0) {
            if !self.shards.contains_key(&id) {
                self.start_shard(&directory, id, place_of(&directory, &namespace.name), StateEntries::new())?;
            }
        }

        for id in self.running_ids().into_iter().filter(|id| directory.removed_ids.contains(id)) {
            self.check_removal(&directory, id)?;
            self.shard_mut(id).is_running = false;
        }
        Ok(())
    }

    /// Checks that a shard is removed only while others serve all its keys: its children, or the parent of a cancelled growth.
    fn check_removal(&self, directory: &Directory, id: GroupId) -> Result<(), Violation> {
        let removed = &self.shards[&id];
        let name = &removed.place.name;
        require(!removed.is_serving, "removal", || format!("{name} is removed while it serves"))?;

        let mut staying = self.shards.values().filter(|shard| shard.is_running && !directory.removed_ids.contains(&shard.id.group));
        let closed = staying.find(|shard| shard.place.overlaps(&removed.place) && !shard.is_serving).map(|shard| &shard.place.name);
        require(closed.is_none(), "removal", || format!("{name} is removed while {closed:?} does not serve"))
    }
}

fn place_of(directory: &Directory, name: &str) -> Place {
    let (route, index) = directory.route_of(name).expect("every namespace is a shard");
    let parents = directory.growth_of(name).map(|growth| &growth.parents);
    Place {
        name: name.into(),
        route: keys::route_of(&route.prefix),
        index,
        count: route.shard_count,
        parent: parents.map(|parents| parents.shard_name(KEYSPACE, index % parents.shard_count)),
    }
}

/// The groups that run, or are being seeded.
fn listed_groups(directory: &Directory) -> Vec<GroupId> {
    directory.live_namespaces().map(|(id, _)| id).chain(directory.successions.pending.keys().copied()).collect()
}
