//! Checks liveness: once all faults are healed, every client finishes within a bounded number of election timeouts, and all replicas
//! converge.

use crate::checkers::ledger::Violation;
use crate::cluster::node::LOW_TRAFFIC_CHECKPOINT_FACTOR;
use crate::world::World;
use crate::world::events::Event;
use concur_peers::Role;
use concur_replica::MemberState;
use std::time::Duration;

/// The election timeouts within which clients must make progress and replicas must converge, once all faults are healed.
const LIVENESS_ELECTIONS_MAX: u32 = 40;

impl World<'_> {
    /// Runs the periodic checks on every node and client, and ends the run when all have finished.
    pub(crate) fn run_periodic_checks(&mut self) -> Result<(), Violation> {
        for node in 0..self.nodes.len() {
            self.check_node(node)?;
        }
        (0..self.run.groups.len()).try_for_each(|group| self.check_leader_stability(group))?;
        self.schedule_after(self.schedule.tuning.election / 2, Event::PeriodicCheck);
        if !self.is_healed || self.awaits_recovery() || self.awaits_renewal() {
            return Ok(());
        }
        (0..self.run.groups.len())
            .try_for_each(|group| self.check_client_progress(group).map_err(|violation| self.add_group_prefix(group, violation)))?;
        if self.run.groups.iter().flat_map(|group| &group.clients).any(|client| !client.is_done()) {
            return Ok(());
        }
        let finished_at = *self.run.finished_at.get_or_insert(self.now);
        let lagging_group = (0..self.run.groups.len()).find(|&group| !self.has_converged(group));
        let Some(group) = lagging_group else {
            for group in 0..self.run.groups.len() {
                if !self.check_service(group).map_err(|violation| self.add_group_prefix(group, violation))? {
                    self.run.finished_at = None;
                }
            }
            if self.run.finished_at.is_none() || !self.check_preferred_leaders()? {
                return Ok(());
            }
            self.run.is_done = true;
            self.check_log_sizes()?;
            let mut groups = 0..self.run.groups.len();
            return groups.try_for_each(|group| {
                let result = self.check_converged_machines(group).and_then(|()| self.check_states_equal(group));
                result.map_err(|violation| self.add_group_prefix(group, violation))
            });
        };
        self.run.converged_since = None;
        // A member that the last change added also gets the full timeout.
        let changed_at = self.run.groups.iter().map(|group| group.operator.changed_at).max().unwrap_or_default();
        if self.now.since(finished_at.max(changed_at)) > self.liveness_timeout() {
            return Err(self.add_group_prefix(group, Violation::new("convergence", self.describe_lagging_replicas(group))));
        }
        Ok(())
    }

    fn check_client_progress(&self, group: usize) -> Result<(), Violation> {
        for client in &self.run.groups[group].clients {
            if let Some((since, activity)) = client.stalled_since()
                && self.now.since(since) > self.liveness_timeout()
            {
                let stall_duration = self.now.since(since);
                let message = format!(
                    "client c{} made no progress for {stall_duration:?}: {activity};{}",
                    client.index,
                    self.describe_replicas(group)
                );
                return Err(Violation::new("liveness", message));
            }
        }
        Ok(())
    }

    fn has_converged(&self, group: usize) -> bool {
        (0..self.nodes.len()).all(|node| self.lag_reason(group, node).is_none()) && self.is_operator_idle(group)
    }

    /// Why a member of the latest configuration has not converged yet.
    fn lag_reason(&self, group: usize, node_index: usize) -> Option<&'static str> {
        let node = &self.nodes[node_index];
        let latest = self.run.groups[group].membership.latest();
        let member = latest.member(node.groups[group].id?)?;
        if !self.schedule.operated && node.is_damaged {
            return None;
        }
        let Some(driver) = node.driver(group) else { return Some("is down") };
        let status = driver.replica.status();
        let expected_role = match member.role {
            Role::Promised { .. } => return Some("is still waiting for its promotion"),
            Role::Voter => MemberState::Voter,
            Role::Observer => MemberState::Observer,
        };
        let lag_conditions = [
            (node.has_lost_state_in(group) && self.schedule.operated, "was not rebuilt"),
            (status.configuration.epoch != latest.epoch, "is in an earlier epoch"),
            (status.role != expected_role, "does not have its configured role"),
            (!self.run.groups[group].ledger.is_caught_up(driver.replica.machine().chains()), "has not applied every command"),
        ];
        lag_conditions.into_iter().find(|(lag_conditions, _)| *lag_conditions).map(|(_, reason)| reason)
    }

    /// Describes the state of every machine of the group in one line.
    pub(crate) fn describe_replicas(&self, group: usize) -> String {
        let latest = self.run.groups[group].membership.latest();
        let mut text = format!(" the latest epoch is {} ({});", latest.epoch.0, latest.strategy);
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.groups[group].id.is_some()) {
            text += &match node.driver(group) {
                None => format!(" r{index} is down;"),
                Some(driver) => {
                    let status = driver.replica.status();
                    let (role, protocol) = (status.role, &status.protocol);
                    let protocol_state = format!("{} at {}", protocol.role, protocol.ballot);
                    let feed_source = status.feed_source.map_or(String::new(), |id| format!(" following {id}"));
                    let pending_change = status.pending_change.map_or(String::new(), |change| format!(", {change}"));
                    format!(
                        " r{index} as {:?}: {role} {protocol_state} in {:?} of {:?}{feed_source}{pending_change};",
                        node.groups[group].id,
                        status.applied_frontier,
                        status.configuration.voters()
                    )
                }
            };
        }
        text
    }

    fn describe_lagging_replicas(&self, group: usize) -> String {
        let latest = self.run.groups[group].membership.latest();
        let mut text = format!("replicas have not converged in epoch {} ({}):", latest.epoch.0, latest.strategy);
        for (index, reason) in (0..self.nodes.len()).filter_map(|index| Some((index, self.lag_reason(group, index)?))) {
            text += &format!(" r{index} {reason}");
            if let Some(driver) = self.nodes[index].driver(group) {
                text += &format!(" ({:?})", driver.replica.status());
            }
            text += ";";
        }
        text
    }

    /// Checks that a log's size does not depend on the length of the run: it holds at most two checkpoint intervals, eight partly used
    /// segments, and six times each group's largest checkpoint (three copies, doubled by framing).
    fn check_log_sizes(&self) -> Result<(), Violation> {
        let tuning = &self.schedule.tuning;
        for (index, process) in self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.process.as_ref()?))) {
            // A quiet group that shares the log is checkpointed less often.
            let interval_count = 1 + if self.run.groups.len() > 1 { LOW_TRAFFIC_CHECKPOINT_FACTOR } else { 1 };
            let checkpoint_bytes: u64 = process.running_drivers().map(|(_, driver)| driver.checkpoint_bytes_max).sum();
            let limit_bytes = interval_count * tuning.checkpoint_bytes + 8 * tuning.segment_bytes + 6 * checkpoint_bytes;
            if process.log.bytes_in_use() > limit_bytes {
                let used_bytes = process.log.bytes_in_use();
                return Err(Violation::new(
                    "bounds",
                    format!("the log of r{index} uses {used_bytes} bytes, and the limit is {limit_bytes}"),
                ));
            }
        }
        Ok(())
    }

    /// Passes the running replicas' state machines to the kind's checker.
    fn check_converged_machines(&mut self, group: usize) -> Result<(), Violation> {
        let running = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.driver(group)?)));
        let machines: Vec<_> = running.map(|(index, running)| (index, running.replica.machine().inner())).collect();
        self.run.groups[group].checker.check_converged(&machines)
    }

    /// Checks that replicas with equal frontiers have equal states, including their sessions. A joining replica without a state reports
    /// the start of its epoch, although it has applied nothing.
    fn check_states_equal(&mut self, group: usize) -> Result<(), Violation> {
        let replicas = self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, &node.driver(group)?.replica)));
        self.coverage.extend(replicas.clone().any(|(_, replica)| !replica.has_state()).then_some("replica without a state at the end"));
        let states: Vec<_> = replicas
            .filter(|(_, replica)| replica.has_state())
            .map(|(index, replica)| (index, replica.status().applied_frontier, replica.digest()))
            .collect();
        for (position, (index, frontier, digest)) in states.iter().enumerate() {
            for (other, other_frontier, other_digest) in &states[position + 1..] {
                if frontier == other_frontier && digest != other_digest {
                    let message = format!("r{index} and r{other} both applied {frontier:?}, but their states differ");
                    return Err(Violation::new("state", message));
                }
            }
        }
        Ok(())
    }

    /// The time within which progress is required.
    pub(crate) fn liveness_timeout(&self) -> Duration {
        let delay_max = self.schedule.network.one_way.iter().flatten().max().copied().unwrap_or_default();
        self.schedule.tuning.election * LIVENESS_ELECTIONS_MAX + delay_max * 20
    }
}
