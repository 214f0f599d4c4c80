//! Takes nodes away for an unlimited time, and returns them with their old disks, with empty ones, or with copies.

use crate::namespaces::host::{ForeignDisk, Host};
use crate::namespaces::process::ProcessExt;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{World, directory_of};
use crate::script::TURN_DURATION;
use concur_base::GroupId;
use concur_peers::DiskReport;
use concur_simulator::{Mode, Violation, group_index, node_index};
use easy_ext::ext;

#[derive(Clone, Copy)]
pub(super) enum Loss {
    /// The disk is destroyed.
    Disk,
    /// The machine is switched off.
    Power,
    /// The node keeps running, and reaches only the others that were cut off.
    Network,
}

#[ext(LossesExt)]
pub(super) impl World<'_> {
    fn take_disaster_turn(&mut self) -> Result<(), Violation> {
        let away = Vec::from_iter((0..self.nodes.len()).filter(|&node| self.run.hosts[node].is_away));
        if self.rng.chance(if self.run.has_had_disaster { 20_000 } else { 150_000 }) {
            self.strike();
        } else if let Some(node) = self.choose(&away).filter(|_| self.rng.chance(70_000)) {
            self.return_node(node)?;
        } else if let Some(node) = self.choose_node(|_, _| true).filter(|_| self.rng.chance(200_000)) {
            self.copy_identity(node, false);
        }
        self.check_foreign_disks()
    }

    /// Takes away a region, or a quorum of a namespace or of the directory. One copy of the directory remains.
    fn strike(&mut self) -> Option<()> {
        let spared = self.choose_node(|world, node| {
            !world.run.hosts[node].is_away && !world.nodes[node].has_lost_state() && directory_of(&world.nodes[node]).is_some()
        })?;
        let namespaces = Vec::from_iter(self.run.ledger.directory.live_namespaces().map(|(group, _)| group));
        let losses = [Loss::Disk, Loss::Power, Loss::Network];
        let common_loss = self.choose(&losses).filter(|_| self.rng.chance(700_000));
        let group = match self.rng.below(4) {
            0 => None,
            1 => Some(self.run.ledger.directory_id()),
            _ => self.choose(&namespaces),
        };
        let mut victims = match group {
            Some(group) => self.voter_nodes(group),
            None => {
                let hosts = &self.run.hosts;
                let region = &hosts[self.rng.below(hosts.len() as u64) as usize].identity.region;
                self.coverage.extend((*region != hosts[spared].identity.region).then_some("region lost"));
                (0..hosts.len()).filter(|&node| hosts[node].identity.region == *region).collect()
            }
        };
        victims.retain(|&node| node != spared && !self.run.hosts[node].is_away);
        while !victims.is_empty() && !group.is_some_and(|group| self.has_lost_quorum(group)) {
            let node = victims.swap_remove(self.rng.below(victims.len() as u64) as usize);
            let loss = common_loss.or(self.choose(&losses))?;
            self.take_away(node, loss);
        }
        self.coverage.extend(namespaces.iter().any(|&group| self.has_lost_quorum(group)).then_some("namespace's quorum lost"));
        self.coverage.extend(self.has_lost_quorum(self.run.ledger.directory_id()).then_some("directory's quorum lost"));
        Some(())
    }

    fn voter_nodes(&self, group: GroupId) -> Vec<usize> {
        let members = self.run.ledger.groups[&group].latest().into_iter().flat_map(|latest| &latest.members);
        members.filter(|member| member.role.votes()).map(|member| node_index(&member.name)).collect()
    }

    fn take_away(&mut self, node: usize, loss: Loss) {
        (self.run.hosts[node].is_away, self.run.has_had_disaster) = (true, true);
        match loss {
            Loss::Disk => {
                self.note(node, |_| "is destroyed".into());
                Mode::handle_lost_disk(self, node);
            }
            Loss::Power => {
                self.note(node, |_| "is switched off".into());
                self.lose_power(node);
                self.nodes[node].is_damaged = true;
            }
            Loss::Network => {
                self.note(node, |_| "is cut off".into());
                self.set_cut_off(node, true);
            }
        }
    }

    fn return_node(&mut self, node: usize) -> Result<(), Violation> {
        if !std::mem::take(&mut self.run.hosts[node].is_away) {
            return Ok(());
        }
        self.note(node, |_| "returns".into());
        if let Some(hosting) = &self.run.hosts[node].hosting {
            let successions = &self.run.ledger.directory.successions;
            self.coverage
                .extend(hosting.groups.keys().any(|group| successions.replaced_ids.contains(group)).then_some("stale node returned"));
            self.coverage.extend((!successions.pending.is_empty()).then_some("node returned during a succession"));
        }
        self.nodes[node].is_damaged = false;
        self.set_cut_off(node, false);
        self.restart_node(node)
    }

    /// Bootstraps an empty cluster with the same names and ids. Only the backups remain, and the old disks, which may dial the new nodes.
    fn lose_everything(&mut self) -> Result<(), Violation> {
        self.coverage.insert("everything lost");
        for node in 0..self.nodes.len() {
            self.note(node, |_| "is replaced by an empty machine".into());
            self.copy_identity(node, true);
            self.wipe_node(node);
            self.run.hosts[node] = Host::new(node, &self.run.hosts[node].identity.region);
        }
        // No message outlives its connection.
        self.run_for(TURN_DURATION)?;
        self.run.ledger.forget_groups();
        self.run.unrestored_names = self.run.backups.keys().cloned().collect();
        self.start_founders()
    }

    /// Keeps what a process would declare in its handshakes if it started from a copy of this node's disk.
    fn copy_identity(&mut self, node: usize, is_other_cluster: bool) {
        let (original, log_end) = (self.nodes[node].disk_report(), Some(self.nodes[node].synced_end));
        let report = DiskReport { boot_count: original.boot_count + 1, nonce: self.next_id(), log_end, ..original };
        self.run.foreign_disks.push(ForeignDisk { node, report, lineage: self.run.hosts[node].lineage.clone(), is_other_cluster });
    }

    /// Lets each foreign disk dial each running node. A node must refuse another cluster, and a copy whose original it has met since.
    fn check_foreign_disks(&mut self) -> Result<(), Violation> {
        for ForeignDisk { node, report, lineage, is_other_cluster } in &self.run.foreign_disks {
            for peer in (0..self.nodes.len()).filter(|&peer| self.nodes[peer].process.is_some()) {
                let record = self.nodes[peer].peer_disks.get(node).copied().unwrap_or_default();
                let has_met_original = record.incarnation == report.incarnation && record.boot_count >= report.boot_count;
                if !has_met_original && !is_other_cluster {
                    continue;
                }
                if self.run.hosts[peer].lineage.clone().follow(peer as u64, lineage) && record.verify(report).is_ok() {
                    return Err(Violation::new("history", format!("n{peer} admits n{node} with the outdated disk {}", report.incarnation)));
                }
                self.coverage.insert(if *is_other_cluster { "other history refused" } else { "copied disk refused" });
            }
        }
        Ok(())
    }

    /// Whether a group cannot continue on the nodes that are not away. This ignores seals, so that a wrong seal gets no remedy.
    fn has_lost_quorum(&self, group: GroupId) -> bool {
        let has_disk = |disk| {
            let host = (0..self.nodes.len()).find(|&node| self.incarnation(node) == disk).map(|node| &self.run.hosts[node]);
            let hosting = host.filter(|host| !host.is_away).and_then(|host| host.hosting.as_ref());
            hosting.is_some_and(|hosting| hosting.groups.contains_key(&group) || !hosting.tombstones.contains_key(&group))
        };
        !self.run.ledger.groups[&group].can_survive_with(self.schedule, has_disk)
    }

    /// The voters of a namespace that still have their copies, and are not away.
    fn survivors(&self, group: GroupId) -> Vec<usize> {
        let has_copy = |&node: &usize| {
            let (host, local) = (&self.run.hosts[node], &self.nodes[node].groups[group_index(group)]);
            !host.is_away && local.may_start && !(local.joined_existing && local.stored_state.is_empty())
        };
        self.voter_nodes(group).into_iter().filter(has_copy).collect()
    }
}
