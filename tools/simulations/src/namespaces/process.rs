//! The life of a node: it founds or joins the cluster, and is retired.

use crate::namespaces::agent::AgentExt;
use crate::namespaces::convergence::CONVERGENCE_TIMEOUT;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::host::{DIRECTORY_ID, Host};
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{Event, FOUNDER_COUNT, PRIMARY_ID, PRIMARY_NAME, World};
use concur_base::ReplicaId;
use concur_directory::{AdminRequest, Agent, DiskId, HostedRecord, HostingState, Lineage, LocalNode, may_join_with_empty_disk};
use concur_peers::{Configuration, Member, Newcomer};
use concur_simulator::{LocalGroup, Violation, group_id, node_name};
use easy_ext::ext;
use std::collections::BTreeMap;
use std::time::Duration;

const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[ext(ProcessExt)]
pub(super) impl World<'_> {
    /// Starts a primary namespace that has just decided to found the directory, and waits for the directory.
    fn found_cluster(&mut self) -> Result<(), Violation> {
        assert_eq!([self.add_group(), self.add_group()].map(group_id), [PRIMARY_ID, DIRECTORY_ID]);
        self.start_founders()
    }

    fn start_founders(&mut self) -> Result<(), Violation> {
        let founder = |node: usize| {
            let Newcomer { name, peer, region, .. } = self.run.hosts[node].identity.clone();
            Member { id: ReplicaId(node as u8), name, peer, region, weight: 1, incarnation: self.incarnation(node), ..Member::default() }
        };
        let founders: Vec<Member> = (0..FOUNDER_COUNT).map(founder).collect();
        let mut configuration = Configuration::initial(self.schedule.strategy.traits.name, founders.clone());
        configuration.directory_founders = founders;
        configuration.level = configuration.level.max(self.run.founding_level_min());
        let record = HostedRecord { name: PRIMARY_NAME.into(), is_per_key: self.is_per_key(), configuration, has_joined: false };
        for node in 0..FOUNDER_COUNT {
            let disk = DiskId { incarnation: self.incarnation(node), nonce: Some(self.incarnation(node)) };
            self.run.hosts[node].lineage = Lineage::of_founder(node as u64, disk, false);
            self.store_hosting(node, HostingState { groups: [(PRIMARY_ID, record.clone())].into(), ..HostingState::default() })?;
            self.restart_node(node)?;
        }
        self.run_until(CONVERGENCE_TIMEOUT, |world| world.check_converged())
    }

    fn handle_join(&mut self, node: usize) -> Result<(), Violation> {
        if self.run.hosts[node].hosting.is_some() || self.run.hosts[node].is_retired {
            return Ok(());
        }
        let Some(hosting) =
            (self.nodes[node].down_until <= self.now && !self.run.hosts[node].is_away).then(|| self.try_join(node)).flatten()
        else {
            self.schedule_after(JOIN_RETRY_INTERVAL, Event::Join { node });
            return Ok(());
        };
        self.coverage.insert("node joined");
        self.run.hosts[node].is_unlisted = false;
        self.store_hosting(node, hosting)?;
        self.restart_node(node)
    }

    /// The groups with which a node starts on an empty disk, if the peers that it reaches let it join.
    fn try_join(&mut self, node: usize) -> Option<HostingState> {
        let (name, peers) = (node_name(node), (0..self.nodes.len()).filter(|&peer| self.are_connected(node, peer)));
        let mut listings = Vec::from_iter(peers.flat_map(|peer| self.configurations(peer)).map(|(group, known)| (group, known.clone())));
        let directories = listings.iter().filter(|(group, _)| self.run.ledger.is_directory(*group));
        let directory_id = directories.max_by_key(|(_, known)| known.history).map_or(DIRECTORY_ID, |(group, _)| *group);
        listings.retain(|(group, _)| *group == directory_id || !self.run.ledger.is_directory(*group));
        listings.retain(|(_, configuration)| configuration.member_by_name(&name).is_some());
        listings.sort_by_key(|(_, configuration)| configuration.epoch);
        let newest = BTreeMap::from_iter(listings);
        let roles = || newest.iter().filter_map(|(&group, configuration)| Some((group, configuration.member_by_name(&name)?.role)));
        if !may_join_with_empty_disk(roles().map(|(group, role)| (role, ![directory_id, PRIMARY_ID].contains(&group)))) {
            self.send_request(AdminRequest::RebuildNode(name));
            return None;
        }
        // A lagging peer may still list the node's previous membership. The handshake rejects that one, so a real node exits, and its
        // operator starts it again with an empty data directory.
        let directory = newest.get(&directory_id).map(|configuration| (directory_id, &**configuration));
        let own_entry = directory.and_then(|(_, configuration)| configuration.member_by_name(&name));
        let latest = self.run.ledger.groups.get(&directory_id).and_then(|history| history.latest());
        if own_entry.zip(latest).is_some_and(|(own, latest)| latest.removed_members.contains(&(name.clone(), own.member_id))) {
            self.coverage.insert("ended membership rejected");
            return None;
        }
        let local_node = LocalNode { identity: self.run.hosts[node].identity.clone(), ..LocalNode::default() };
        let agent = Agent::new(DIRECTORY_ID, self.run.absence_timeout);
        let hosting = agent.plan_directory(&local_node, directory, &HostingState::default())?;
        let peer = (0..self.nodes.len()).find(|&peer| self.are_connected(node, peer))?;
        (self.run.hosts[node].lineage, self.run.hosts[node].previous_directory) = (self.run.hosts[peer].lineage.clone(), None);
        self.coverage.extend(roles().any(|(_, role)| role.votes()).then_some("joined while listed as a voter"));
        Some(hosting)
    }

    /// Starts the machines that the directory has begun to list, and retires those that it has forgotten.
    fn follow_directory(&mut self) -> Result<(), Violation> {
        for node in 0..self.nodes.len() {
            let Host { identity, was_listed, is_retired, .. } = &mut self.run.hosts[node];
            // A member that an operator adds by hand becomes a node again.
            let is_intruder = || self.run.ledger.groups.values().any(|history| history.intruders.contains(&identity.name));
            match (self.run.ledger.directory.nodes.get(&identity.name), *was_listed) {
                (Some(listed), _) if *is_retired && !listed.is_explicit && !is_intruder() && !self.run.ledger.has_recovered_directory() => {
                    return Err(Violation::new("revived", format!("{} was removed, and is listed again without a request", identity.name)));
                }
                (Some(_), _) if *is_retired || !*was_listed => {
                    (*was_listed, *is_retired) = (true, false);
                    self.schedule_after(Duration::ZERO, Event::Join { node });
                }
                (None, true) if !*is_retired => {
                    *is_retired = true;
                    self.schedule_after(Duration::ZERO, Event::Retire { node });
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn retire(&mut self, node: usize) {
        self.note(node, |_| "has left the cluster".into());
        self.coverage.insert("node removed");
        self.run.hosts[node].hosting = None;
        self.wipe_node(node);
        self.nodes[node].groups.iter_mut().for_each(LocalGroup::leave);
        self.maybe_add_again(node);
    }
}
