//! The operator, who builds the cluster, grows the route, sometimes cancels that, and resolves the transactions that are in doubt.

use super::keys::{self, GROWING_ROUTE, KeyKind, REGIONS, Value};
use super::shard::FOLLOWER;
use super::world::{DIRECTORY_MACHINE, KEYSPACE, MACHINE_COUNT, Sender, World};
use bytes::Bytes;
use concur_base::{GroupId, Wire};
use concur_directory::{
    AdminRequest, Availability, Command as DirectoryCommand, DirectoryError, DirectoryRequest, Environment, GrowthStage, KeyspaceChange,
    NewNode, NewRoute, RegionRule, RequestInternals,
};
use concur_kv::cross_txn::{CrossCommand, PartState};
use concur_kv::{Command, Op, Put};
use concur_peers::{FEATURE_LEVEL, Newcomer};
use concur_simulator::{Violation, node_name};
use std::collections::BTreeMap;

/// The nodes that exist before the routes do. The later ones are in the growing route's region.
const FOUNDER_COUNT: usize = 6;
/// Three such values exceed a page of imports.
const BALLAST_BYTES: usize = 360 << 10;

impl World<'_> {
    /// Creates the nodes, the routes and the accounts.
    pub(super) fn build_cluster(&mut self) -> Result<(), Violation> {
        for region in REGIONS {
            self.perform(DirectoryRequest::add_region(region, vec![region.into()]))?;
        }
        for machine in 0..FOUNDER_COUNT {
            self.add_node(machine, REGIONS[machine % REGIONS.len()])?;
        }

        self.perform(DirectoryRequest::change_keyspace(KEYSPACE, KeyspaceChange::Create))?;
        for (route, shard_count) in [self.variant.shard_counts[0], 1].into_iter().enumerate() {
            let mut new = NewRoute::new(keys::route_prefix(route), shard_count);
            new.regions = RegionRule::Jurisdiction(REGIONS[route].into());
            self.perform(DirectoryRequest::change_keyspace(KEYSPACE, KeyspaceChange::AddRoute(new)))?;
        }
        for machine in FOUNDER_COUNT..MACHINE_COUNT {
            self.add_node(machine, REGIONS[GROWING_ROUTE])?;
        }

        // A shard first reports its start, and then its scope.
        for id in self.running_ids().repeat(2) {
            self.obey_directory(id)?;
        }
        self.write_first_keys()
    }

    pub(super) fn operate(&mut self) {
        if self.rng.chance(200_000) {
            self.resolve_doubts();
        }

        let Some(shard_count) = self.wanted_shard_count() else { return };
        let prefix = keys::route_prefix(GROWING_ROUTE).into();
        let request = DirectoryRequest::change_keyspace(KEYSPACE, KeyspaceChange::SetShardCount { prefix, shard_count });
        let (request, _) = request.into_parts(self.rng.next_u64());
        // The directory refuses while a shard is being recovered, and the operator then tries again.
        match self.prepare(request, Availability::default()) {
            Ok(Some(command)) => self.send_to_directory(command),
            Ok(None) => {}
            Err(error) => self.note(DIRECTORY_MACHINE, || format!("the directory refuses {shard_count} shards: {error}")),
        }
    }

    /// The growing route's present number of shards.
    pub(super) fn shard_count(&self) -> u32 {
        self.directory().routes(KEYSPACE).expect("the keyspace exists")[GROWING_ROUTE].shard_count
    }

    pub(super) fn prepare(&self, request: AdminRequest, availability: Availability) -> Result<Option<DirectoryCommand>, DirectoryError> {
        let environment = Environment {
            find_strategy: concur_decision::find,
            availability,
            cluster_id: 1,
            feature_level: FEATURE_LEVEL,
            primary_group: GroupId(0),
            initial_commands: Vec::new(),
            has_stores: true,
        };
        self.directory().prepare(request, &environment)
    }

    pub(super) fn register(&mut self, machine: usize) -> Result<(), Violation> {
        let node = Newcomer { name: node_name(machine), ..Newcomer::default() };
        self.execute_in_directory(DirectoryCommand::Register { node, incarnation: 1, groups: Vec::new(), regions: BTreeMap::new() })
    }

    /// The number of shards that the operator asks for now, if any.
    fn wanted_shard_count(&mut self) -> Option<u32> {
        let count = self.shard_count();
        match self.growth() {
            None if self.rng.chance(100_000) => self.variant.shard_counts.into_iter().find(|next| *next > count),
            Some(growth) if growth.stage == GrowthStage::Copying && self.decides_to_cancel() => Some(count),
            _ => None,
        }
    }

    fn decides_to_cancel(&mut self) -> bool {
        // A recovered directory may have forgotten the switch, so that is the most dangerous time for it.
        if self.directory().is_paused() {
            return self.rng.chance(500_000);
        }

        let cancels = !self.is_healed && self.operator.remaining_cancellations > 0 && self.rng.chance(50_000);
        self.operator.remaining_cancellations -= u32::from(cancels);
        cancels
    }

    /// Gives each part that is in doubt the outcome of its home's part.
    fn resolve_doubts(&mut self) {
        let mut resolutions = Vec::new();
        for group in self.running_ids() {
            for (id, part) in self.shards[&group].kv().prepared_parts().filter(|(_, part)| part.state == PartState::InDoubt) {
                let is_written = |op: &Op| matches!(op, Op::Put(put) if self.ledger.is_written(Value::decode(&put.value).mark));
                resolutions.push((group, CrossCommand::ForceResolve { id, commit: part.txn.success.iter().any(is_written) }));
            }
        }
        for (group, command) in resolutions {
            self.send_as_node(group, &command, Sender::Nobody);
        }
    }

    fn add_node(&mut self, machine: usize, region: &str) -> Result<(), Violation> {
        let name = node_name(machine);
        let mut node = NewNode::new(&name, format!("{name}:2380"));
        node.region = region.into();
        self.perform(DirectoryRequest::add_node(node))?;
        self.register(machine)
    }

    fn perform(&mut self, request: DirectoryRequest) -> Result<(), Violation> {
        let (request, _) = request.into_parts(self.rng.next_u64());
        let command = self.prepare(request, Availability::default()).expect("the request is valid");
        command.map_or(Ok(()), |command| self.execute_in_directory(command))
    }

    fn write_first_keys(&mut self) -> Result<(), Violation> {
        for key in keys::accounts() {
            self.write_first_key(key, 0)?;
        }
        if self.variant.has_ballast {
            for number in 0..3 {
                self.write_first_key(KeyKind::Ballast.key(GROWING_ROUTE, number), BALLAST_BYTES)?;
            }
        }

        for shard in self.shards.values_mut() {
            shard.catch_up(FOLLOWER, usize::MAX);
        }
        Ok(())
    }

    fn write_first_key(&mut self, key: Bytes, padding_bytes: usize) -> Result<(), Violation> {
        let mut value = Value::opening(self.next_id()).encode(keys::route_of(&key)).to_vec();
        value.resize(value.len() + padding_bytes, b' ');

        let id = self.shards.values().find(|shard| shard.place.has_key(&key)).expect("every key has a shard").id.group;
        self.execute(id, &Command::from(Put::new(key, value)).to_bytes(), self.now).map(drop)
    }
}
