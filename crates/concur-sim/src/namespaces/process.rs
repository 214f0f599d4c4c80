//! The life of a node's process: it joins the cluster, starts, crashes and is retired.

use crate::checkers::ledger::Violation;
use crate::namespaces::node::{DIRECTORY_ID, Disk, Node, Process, node_name};
use crate::namespaces::world::{Event, PRIMARY_ID, World};
use concur_core::{GroupId, Time};
use concur_directory::{AdminRequest, Agent, LocalNode};
use concur_peers::{Configuration, Role};
use std::collections::BTreeMap;
use std::time::Duration;

const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl World {
    pub(super) fn handle_start(&mut self, node: usize) -> Result<(), Violation> {
        let Node { process, is_retired, down_until, disk, .. } = &self.nodes[node];
        if process.is_some() || *is_retired || self.now < *down_until {
            return Ok(());
        }
        let agent = Agent::new(DIRECTORY_ID, self.parameters.absence_timeout);
        if disk.is_none() && !self.join(node, &agent) {
            self.schedule(JOIN_RETRY_INTERVAL, Event::Start { node });
            return Ok(());
        }
        self.note(node, |_| "starts".into());
        let (run, connections) = (self.next_id(), (0..self.nodes.len()).map(|peer| peer == node).collect());
        let (replicas, jobs) = Default::default();
        self.nodes[node].process =
            Some(Process { run, replicas, agent, jobs, connections, busy_until: Time(0), step_at: None, pass_at: None });
        let groups: Vec<GroupId> = self.nodes[node].disk.iter().flat_map(|disk| disk.hosting.groups.keys().copied()).collect();
        groups.into_iter().try_for_each(|group| self.start_replica(node, group))?;
        self.announce_connections();
        self.request_pass(node);
        Ok(())
    }

    /// Gives a node an empty disk, if the peers that it reaches list it in the directory's group, and as a voter nowhere. During a
    /// rebuild, only the directory and the primary namespace must have demoted it.
    fn join(&mut self, node: usize, agent: &Agent) -> bool {
        let peers = (0..self.nodes.len()).filter(|&peer| self.are_connected(node, peer)).flat_map(|peer| &self.nodes[peer].process);
        let (name, mut newest) = (node_name(node), BTreeMap::<GroupId, &Configuration>::new());
        for (&group, local) in peers.flat_map(|process| &process.replicas) {
            if local.configuration().member_by_name(&name).is_some()
                && newest.get(&group).is_none_or(|known| known.epoch < local.configuration().epoch)
            {
                newest.insert(group, local.configuration());
            }
        }
        let roles = || newest.iter().filter_map(|(&group, configuration)| Some((group, configuration.member_by_name(&name)?.role)));
        let is_rebuilding = roles().any(|(_, role)| matches!(role, Role::Promised { .. }));
        if roles().any(|(group, role)| role.votes() && (!is_rebuilding || [DIRECTORY_ID, PRIMARY_ID].contains(&group))) {
            self.send_request(AdminRequest::RebuildNode(name));
            return false;
        }
        // A lagging peer may still list the node's previous membership. The handshake rejects that one, so a real node exits, and its
        // operator starts it again with an empty data directory.
        let own_entry = newest.get(&DIRECTORY_ID).and_then(|configuration| configuration.member_by_name(&name));
        let latest = self.ledger.groups.get(&DIRECTORY_ID).and_then(|history| history.latest());
        if own_entry.zip(latest).is_some_and(|(own, latest)| latest.removed_members.contains(&(name.clone(), own.member_id))) {
            self.coverage.insert("ended membership rejected");
            return false;
        }
        let local_node = LocalNode { identity: self.nodes[node].identity.clone(), ..LocalNode::default() };
        let Some(hosting) = agent.plan_directory(&local_node, newest.get(&DIRECTORY_ID).copied(), &Default::default()) else {
            return false;
        };
        self.nodes[node].disk = Some(Disk { hosting, ..Disk::new(self.next_id()) });
        self.coverage.insert("node joined");
        true
    }

    /// Cuts a node's power. Of each replica's unsynced records, any number from the start survives.
    pub(super) fn crash(&mut self, node: usize, duration: Duration) {
        self.note(node, |_| format!("loses power for {duration:.3?}"));
        let Node { disk, process, down_until, .. } = &mut self.nodes[node];
        for (disk, process) in disk.iter_mut().zip(process.take()) {
            for (group, mut local) in process.replicas.into_iter().filter(|(_, local)| !local.unsynced_records.is_empty()) {
                local.unsynced_records.truncate(self.rng.below(local.unsynced_records.len() as u64 + 1) as usize);
                disk.records.entry(group).or_default().append(&mut local.unsynced_records);
            }
        }
        *down_until = (*down_until).max(self.now + duration);
        self.schedule(duration, Event::Start { node });
        self.announce_connections();
    }

    /// Starts the machines that the directory has begun to list, and retires those that it has forgotten.
    pub(super) fn follow_directory(&mut self) -> Result<(), Violation> {
        for node in 0..self.nodes.len() {
            let Node { identity, was_listed, is_retired, .. } = &mut self.nodes[node];
            // A member that an operator adds by hand becomes a node again.
            let is_intruder = || self.ledger.groups.values().any(|history| history.intruders.contains(&identity.name));
            match (self.ledger.directory.nodes.get(&identity.name), *was_listed) {
                (Some(listed), _) if *is_retired && !listed.is_explicit && !is_intruder() => {
                    return Err(Violation::new("revived", format!("{} was removed, and is listed again without a request", identity.name)));
                }
                (Some(_), _) if *is_retired || !*was_listed => {
                    (*was_listed, *is_retired) = (true, false);
                    self.schedule(Duration::ZERO, Event::Start { node });
                }
                (None, true) if !*is_retired => {
                    *is_retired = true;
                    self.schedule(Duration::ZERO, Event::Retire { node });
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn retire(&mut self, node: usize) {
        self.note(node, |_| "has left the cluster".into());
        self.coverage.insert("node removed");
        (self.nodes[node].process, self.nodes[node].disk) = (None, None);
        self.announce_connections();
    }
}
