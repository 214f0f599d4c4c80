//! A node's part in the sleep of its groups: it reports the responsive members, and paces the wakes.

use crate::checkers::ledger::Violation;
use crate::cluster::events::MachineEvent;
use crate::cluster::local_group::ReplicaDriver;
use crate::cluster::{Cluster, Mode};
use concur_base::{Phase, ReplicaSet, Time};
use concur_network::{Body, Envelope, SleepMessage};
use concur_replica::{Consistency, Event, Output, RequestId};
use std::time::Duration;

/// A group of a crowded node waits some election timeouts for its turn.
const WAKES_PER_MILLION_PULSES: u32 = 100_000;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    pub(super) fn handle_pulse(&mut self, node: usize, boot: u64) {
        let (now, election) = (self.now, self.schedule.tuning.election);
        self.schedule_after(election / 4, MachineEvent::Pulse { node, boot });
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node) {
            let is_compatible = self.nodes[peer].runs_other_version == self.nodes[node].runs_other_version;
            if is_compatible && self.are_connected(node, peer) && !self.rejects_peer(peer, node) {
                let mut delivery = self.links.generate_delivery(&self.schedule.network, node, peer, &mut self.rng);
                self.links.impair((node, peer), 1, &mut delivery, now, &mut self.rng);
                self.nodes[peer].pulses.extend(delivery.original_delay.filter(|delay| *delay < election).map(|_| (node, now)));
            }
        }

        self.nodes[node].pulses.retain(|_, heard_at| now.since(*heard_at) <= election);
        for group in 0..self.nodes[node].groups.len() {
            let members: ReplicaSet = self.nodes[node].pulses.keys().filter_map(|&peer| self.nodes[peer].groups[group].id).collect();
            let Some(driver) = self.nodes[node].driver_mut(group) else { continue };
            if std::mem::replace(&mut driver.responsive_members, members) != members {
                self.coverage.extend(driver.replica.is_asleep().then_some("a member failed or returned during sleep"));
                self.queue_input(group, node, Event::ResponsiveMembers(members));
            } else if driver.replica.awaits_wake() && (self.is_healed || self.rng.chance(WAKES_PER_MILLION_PULSES)) {
                self.queue_input(group, node, Event::Wake);
            }
        }
    }

    /// Checks that no replica sleeps on after a call to wake, and that a group does not fall asleep with a member that lags.
    pub(super) fn check_sleep(&self, group: usize, node: usize, out: &Output) -> Result<(), Violation> {
        let Some(driver) = self.nodes[node].driver(group).filter(|driver| driver.replica.is_asleep()) else { return Ok(()) };
        let bodies = out.sends.iter().filter_map(|send| Some(Envelope::decode(&send.bytes).ok()?.body));
        let last_sleep_message = bodies.rev().find(|body| matches!(body, Body::Sleep(_)));
        if !out.trace_notes.contains(&("group fell asleep", None)) {
            let was_called = last_sleep_message == Some(Body::Sleep(SleepMessage::Awake { is_response: true }));
            return if was_called { Err(Violation::new("sleep", format!("r{node} sleeps although a member needs it"))) } else { Ok(()) };
        }

        let frontier = driver.replica.mark().frontier;
        let members = driver.responsive_members.intersection(driver.replica.settings().configuration.replica_ids());
        let mut sleepers = self.nodes.iter().filter_map(|peer| peer.replica(group)).filter(|replica| replica.is_asleep());
        match sleepers.find(|replica| members.contains(replica.settings().config.me) && !replica.mark().frontier.covers(&frontier)) {
            Some(replica) => Err(Violation::new("sleep", format!("{replica:?} sleeps without {frontier:?}"))),
            None => Ok(()),
        }
    }
}

/// Checks that a replica asks the others before it serves a read whose bound is shorter than its sleep. Call it after each step.
pub(super) fn check_reads_after_sleep(driver: &mut ReplicaDriver, now: Time, out: &Output) -> Result<(), Violation> {
    driver.sleep_since_read += now.since(driver.asleep_at.unwrap_or(now));
    driver.asleep_at = driver.replica.is_asleep().then_some(now);

    // A weaker read requests a barrier only if it is the first since the start, and then waits for it.
    let is_waiting = |id: &RequestId| out.replies.iter().all(|(answered_id, _)| answered_id != id);
    driver.offered_reads.retain(|id, level| matches!(level, Consistency::Strong | Consistency::Bounded(_)) || is_waiting(id));
    if driver.offered_reads.is_empty() {
        return Ok(());
    }

    let (sleep_time, reads) = (std::mem::take(&mut driver.sleep_since_read), std::mem::take(&mut driver.offered_reads));
    let has_shorter_bound = |id| matches!(reads.get(id), Some(Consistency::Bounded(bound)) if *bound < sleep_time);
    // A lease of local reads may outlast a short sleep.
    let lease = Duration::from_millis(driver.replica.settings().configuration.local_reads_ms.unwrap_or(0));
    let is_stale = sleep_time >= lease && out.replies.iter().any(|(id, reply)| reply.is_ok() && has_shorter_bound(id));
    let config = &driver.replica.settings().config;
    let is_own_quorum = |phase| config.quorums.is_quorum(phase, ReplicaSet::one(config.me));
    if is_stale && !is_own_quorum(Phase::Prepare) && !is_own_quorum(Phase::Accept) {
        return Err(Violation::new("sleep", format!("{:?} serves a bounded read after {sleep_time:?} of sleep", driver.replica)));
    }
    Ok(())
}
