//! Progress: once everything is healed, every client finishes within a bounded number of election timeouts, and all replicas are equal.

use crate::checkers::ledger::Violation;
use crate::nodes::CHECKPOINT_STEP_BYTES;
use crate::world::World;
use crate::world::events::Thing;
use crate::world::local::Running;
use crate::world::node::QUIET_CHECKPOINTS;
use concur_peers::Role;
use concur_store::log::BLOCK;
use std::time::Duration;

/// In how many election timeouts a client must make progress, and the replicas must agree, once everything is healed.
const ELECTIONS_MAX: u32 = 40;

impl World<'_> {
    /// The periodic check of every node, every client and the world itself.
    pub(crate) fn look(&mut self) -> Result<(), Violation> {
        for node in 0..self.nodes.len() {
            self.look_at(node)?;
        }
        (0..self.groups.len()).try_for_each(|group| self.look_at_leader(group))?;
        self.after(self.schedule.tuning.election / 2, Thing::Look);
        if !self.healed {
            return Ok(());
        }
        (0..self.groups.len()).try_for_each(|group| self.look_at_clients(group).map_err(|violation| self.named(group, violation)))?;
        if self.groups.iter().flat_map(|group| &group.clients).any(|client| !client.is_done()) {
            return Ok(());
        }
        let finished = *self.finished_at.get_or_insert(self.now);
        let late = (0..self.groups.len()).find(|&group| !self.converged(group));
        let Some(group) = late else {
            if !self.are_well_led()? {
                return Ok(());
            }
            self.done = true;
            self.check_logs()?;
            let mut groups = 0..self.groups.len();
            return groups.try_for_each(|group| {
                let ends = self.hear_the_rest(group).and_then(|()| self.compare_states(group));
                ends.map_err(|violation| self.named(group, violation))
            });
        };
        self.calm_since = None;
        // A member that the last change added gets the full time too.
        let changed_at = self.groups.iter().map(|group| group.operator.changed_at).max().unwrap_or_default();
        if self.now.since(finished.max(changed_at)) > self.patience() {
            return Err(self.named(group, Violation::new("convergence", self.who_lags(group))));
        }
        Ok(())
    }

    fn look_at_clients(&self, group: usize) -> Result<(), Violation> {
        for client in &self.groups[group].clients {
            if let Some((since, what)) = client.waits_since()
                && self.now.since(since) > self.patience()
            {
                let waited = self.now.since(since);
                let message = format!("client c{} made no progress for {waited:?}: {what};{}", client.index, self.where_all_are(group));
                return Err(Violation::new("liveness", message));
            }
        }
        Ok(())
    }

    fn converged(&self, group: usize) -> bool {
        (0..self.nodes.len()).all(|node| self.lag_of(group, node).is_none()) && self.is_settled(group)
    }

    /// What a member of the last configuration still lacks.
    fn lag_of(&self, group: usize, index: usize) -> Option<&'static str> {
        let node = &self.nodes[index];
        let newest = self.groups[group].roster.newest();
        let member = newest.member(node.locals[group].id?)?;
        if !self.schedule.operated && node.damaged {
            return None;
        }
        let Some(running) = node.running(group) else { return Some("is down") };
        let status = running.replica.status();
        let is = match member.role {
            Role::Promised { .. } => return Some("was promised a vote and has none"),
            role => role.word(),
        };
        let lags = [
            (node.is_hurt_in(group) && self.schedule.operated, "was not rebuilt"),
            (status.configuration.epoch != newest.epoch, "is in an earlier epoch"),
            (status.role != is, "is not what it is to be"),
            (!self.groups[group].ledger.complete(running.replica.machine().chains()), "has not executed everything"),
        ];
        lags.into_iter().find(|(lags, _)| *lags).map(|(_, what)| what)
    }

    /// Describes the state of every machine of the group in one line.
    fn where_all_are(&self, group: usize) -> String {
        let newest = self.groups[group].roster.newest();
        let mut text = format!(" the newest epoch is {} of {};", newest.epoch.0, newest.strategy);
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.locals[group].id.is_some()) {
            text += &match node.running(group) {
                None => format!(" r{index} is down;"),
                Some(running) => {
                    let status = running.replica.status();
                    let (role, protocol) = (status.role, &status.protocol);
                    let votes = format!("{} at {}", protocol.role, protocol.ballot);
                    let follows = status.follows.map_or(String::new(), |id| format!(" behind {id}"));
                    let passes = status.change.map_or(String::new(), |what| format!(", {what}"));
                    format!(
                        " r{index} as {:?}: {role} {votes} in {:?} of {:?}{follows}{passes};",
                        node.locals[group].id,
                        status.executed,
                        status.configuration.voters()
                    )
                }
            };
        }
        text
    }

    fn who_lags(&self, group: usize) -> String {
        let newest = self.groups[group].roster.newest();
        let mut text = format!("in epoch {} of {} not everyone is where all are to be:", newest.epoch.0, newest.strategy);
        for (index, what) in (0..self.nodes.len()).filter_map(|index| Some((index, self.lag_of(group, index)?))) {
            text += &format!(" r{index} {what}");
            if let Some(running) = self.nodes[index].running(group) {
                text += &format!(" ({:?})", running.replica.status());
            }
            text += ";";
        }
        text
    }

    /// Checks that no log and no memory holds much more than the configured retention.
    fn check_logs(&self) -> Result<(), Violation> {
        let tuning = &self.schedule.tuning;
        for (index, process) in self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.process.as_ref()?))) {
            // What grows until the next checkpoint, that checkpoint beside the last one, and the ends of segments. A group that is quiet holds back
            // more than one that is alone.
            let growth = if self.groups.len() > 1 { QUIET_CHECKPOINTS } else { 1 };
            let kept: u64 = process.running().map(|(_, running)| kept_bytes(running, tuning.checkpoint_bytes)).sum();
            let most = (growth + 1) * tuning.checkpoint_bytes + kept + 8 * tuning.segment_bytes;
            if process.log.bytes_in_use() > most {
                let used = process.log.bytes_in_use();
                return Err(Violation::new("bounds", format!("the log of r{index} takes {used} bytes, where {most} are enough")));
            }
        }
        Ok(())
    }

    /// Equal frontiers mean equal states, to the last session.
    fn compare_states(&self, group: usize) -> Result<(), Violation> {
        let running = self.nodes.iter().filter_map(|node| node.running(group));
        let states: Vec<_> = running.map(|running| (running.replica.status().executed, running.replica.digest())).collect();
        for (index, (frontier, digest)) in states.iter().enumerate() {
            for (other, (theirs, their_digest)) in states.iter().enumerate().skip(index + 1) {
                if frontier == theirs && digest != their_digest {
                    let message = format!("running replicas {index} and {other} executed {frontier:?} and differ");
                    return Err(Violation::new("state", message));
                }
            }
        }
        Ok(())
    }

    /// The time within which progress is required.
    pub(crate) fn patience(&self) -> Duration {
        let farthest = self.schedule.network.one_way.iter().flatten().max().copied().unwrap_or_default();
        self.schedule.tuning.election * ELECTIONS_MAX + farthest * 20
    }
}

/// How much a replica's checkpoints may take. One that is larger than what may grow is followed by the next at once, before the one ahead of
/// it is given up.
fn kept_bytes(running: &Running, checkpoint_bytes: u64) -> u64 {
    // Each step is a frame of its own, whose header makes it end in one more block.
    let logged = |bytes: u64| (bytes / CHECKPOINT_STEP_BYTES as u64 + 1) * (CHECKPOINT_STEP_BYTES + BLOCK) as u64;
    let checkpoint: u64 = running.replica.checkpoint().iter().map(|record| record.len() as u64 + 64).sum();
    let [earlier, last, next] = running.checkpoints_bytes;
    let earlier = if last > checkpoint_bytes { logged(earlier) } else { 0 };
    earlier + logged(last.max(checkpoint)) + logged(next.max(checkpoint))
}
