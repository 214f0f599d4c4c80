//! Local reads in a run with disasters: no lease of a replaced group may outlast the switch to its successor.
//!
//! Every member with local reads serves a strong read in each turn, so that it holds a lease, and another whenever the directory changes.

use crate::namespaces::driver::DriverExt;
use crate::namespaces::host::Waiter;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::operator::{NAMES, update};
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{REQUEST_TIMEOUT, World};
use concur_base::{Footprint, GroupId, Phase, ReplicaSet};
use concur_peers::LOCAL_READS_MS_MAX;
use concur_replica::{Consistency, Request};
use concur_simulator::{Violation, seed_has_local_reads};
use easy_ext::ext;
use std::time::Duration;

/// The time that the namespaces get to adopt the setting before the disasters begin.
const ADOPTION_TIME: Duration = Duration::from_secs(1);

#[ext(LocalReadsExt)]
pub(super) impl World<'_> {
    /// Asks for local reads with the longest lease, if the seed has them. The directory refuses that for trees and per-key order.
    fn enable_local_reads(&mut self) -> Result<(), Violation> {
        self.run.has_local_reads = seed_has_local_reads(self.schedule.seed);
        if !self.run.has_local_reads {
            return Ok(());
        }

        for name in NAMES {
            self.send_request(update(name.into(), |update| update.settings.local_reads_ms = Some(LOCAL_READS_MS_MAX)));
            self.run_for(ADOPTION_TIME)?;
        }
        Ok(())
    }

    /// Sends a strong read to every replica whose epoch has local reads.
    fn read_from_lease_holders(&mut self) {
        for node in 0..self.nodes.len() {
            let leased = self.configurations(node).filter(|(_, configuration)| configuration.local_reads_ms.is_some());
            for group in Vec::from_iter(leased.map(|(group, _)| group)) {
                let is_replaced = self.run.ledger.directory.successions.replaced_ids.contains(&group);
                self.coverage.extend(is_replaced.then_some("replaced member with local reads still runs"));

                let waiter = if is_replaced { Waiter::LateReader } else { Waiter::Reader { applied_min: 0 } };
                let (consistency, footprint) = (Consistency::Strong, Footprint::Everything);
                self.submit(node, group, waiter, Request::Read { consistency, footprint, query: None, timeout: REQUEST_TIMEOUT });
            }
        }
    }

    /// Records whether a group that has just stepped could still grant barriers, although its seals are complete.
    fn track_read_leases(&mut self, group: GroupId, has_directory_changed: bool) {
        let successions = &self.run.ledger.directory.successions;
        let is_seeding = successions.pending.values().any(|pending| pending.predecessor == Some(group) && pending.seed.is_some());
        if (is_seeding || successions.replaced_ids.contains(&group)) && self.has_running_quorum(group) {
            self.run.unsealed_groups.insert(group);
        }
        if has_directory_changed {
            self.read_from_lease_holders();
        }
    }

    /// Checks a replaced group that has served a strong read. If the operator has left a quorum running, it needed no lease for that.
    fn check_late_read(&self, group: GroupId) -> Result<(), Violation> {
        if self.run.unsealed_groups.contains(&group) {
            return Ok(());
        }
        Err(Violation::new("stale read", "it serves a strong read from its lease, although a successor has the name"))
    }

    /// Whether the running replicas of a group form a quorum in the epoch of any of them.
    fn has_running_quorum(&self, group: GroupId) -> bool {
        let replicas = (0..self.nodes.len()).filter_map(|node| self.replica(node, group));
        let configs = Vec::from_iter(replicas.map(|replica| &replica.settings().config));
        let running_members: ReplicaSet = configs.iter().map(|config| config.me).collect();
        configs.iter().any(|config| {
            let running_voters = running_members.intersection(config.voters());
            config.quorums.is_quorum(Phase::Prepare, running_voters) || config.quorums.is_quorum(Phase::Accept, running_voters)
        })
    }
}
