//! The event loop. It always processes the earliest event of a single queue, with ties in insertion order. A run is therefore a function
//! of its schedule alone, which [`Outcome::fingerprint`], a hash of all events, lets tests verify.

use crate::checkers::ledger::Violation;
use crate::cluster::events::{MachineEvent, ModeEvent, Scheduled};
use crate::cluster::{Cluster, Mode, START_TIME};
use crate::hash::{mix, mix_u64};
use crate::outcome::{Outcome, Verdict};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What has not happened yet.
pub type Pending = String;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    /// Handles the next event. Returns whether there was one.
    pub(crate) fn handle_next_event(&mut self) -> Result<bool, Violation> {
        let Some((at, event)) = self.queue.pop() else { return Ok(false) };
        (self.now, self.event_count) = (at, self.event_count + 1);
        self.update_fingerprint(&event);
        match (event.node().filter(|&node| self.nodes[node].is_paused), event) {
            (Some(paused_node), event) => self.held_events.push((paused_node, event)),
            (None, Scheduled::Machine(event)) => self.handle_machine_event(event)?,
            (None, Scheduled::Mode(event)) => M::handle_event(self, event)?,
        }
        Ok(true)
    }

    /// Handles the events of this much time.
    pub fn run_for(&mut self, duration: Duration) -> Result<(), Violation> {
        let end = self.now + duration;
        while self.queue.next_at().is_some_and(|at| at <= end) {
            self.handle_next_event()?;
            self.record_environment();
        }
        self.now = end;
        Ok(())
    }

    /// Runs until `check` finds nothing pending.
    pub fn run_until(&mut self, timeout: Duration, mut check: impl FnMut(&mut Self) -> Result<(), Pending>) -> Result<(), Violation> {
        let deadline = self.now + timeout;
        while let Err(pending) = check(self) {
            if self.now >= deadline {
                return Err(Violation::new("liveness", format!("after {timeout:?} without faults, {pending}")));
            }
            self.run_for(CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// The outcome of a run that has ended.
    pub fn take_outcome(&mut self, verdict: Verdict, completed: u64) -> Outcome {
        let (fingerprint, met) = (self.fingerprint, std::mem::take(&mut self.coverage));
        Outcome { verdict, fingerprint, met, completed, events: self.event_count, lasted: self.now.since(START_TIME) }
    }

    fn handle_machine_event(&mut self, event: MachineEvent) -> Result<(), Violation> {
        use MachineEvent::*;
        match event {
            Step { node, boot }
            | Wake { node, boot }
            | Pulse { node, boot }
            | Exit { node, boot }
            | Synced { node, boot }
            | RetryWrite { node, boot }
            | Stored { node, boot }
            | ViewRead { node, boot, .. }
                if !self.is_running(node, boot) => {}
            Message { node, message } => self.handle_message(node, message)?,
            Step { node, .. } => self.step(node)?,
            Wake { node, .. } => self.handle_wake(node)?,
            Synced { node, boot } => self.handle_synced(node, boot)?,
            RetryWrite { node, .. } => self.retry_write(node)?,
            Flush { group, node } => self.handle_flush(group, node),
            Stored { node, .. } => self.handle_stored(node)?,
            ViewRead { group, node, view, .. } => self.handle_view_read(group, node, view)?,
            BeginEpisode(index) => self.begin_episode(index)?,
            EndEpisode(index) => self.end_episode(index)?,
            Restart { node } => self.restart_node(node)?,
            Exit { node, .. } => self.finish_shutdown(node),
            PeerHint { node, peer, health } => M::report_peer(self, node, peer, health)?,
            Pulse { node, boot } => self.handle_pulse(node, boot),
            Connections { node } => self.update_connections(node)?,
        }
        Ok(())
    }

    fn update_fingerprint(&mut self, event: &Scheduled<M::Event>) {
        let hash = mix_u64(self.fingerprint, self.now.0);
        let content_hash = match event {
            Scheduled::Machine(MachineEvent::Message { node, message }) => {
                Some(mix(hash, &message.bytes) ^ ((*node as u64) << 8 | message.sender as u64))
            }
            Scheduled::Machine(_) => None,
            Scheduled::Mode(event) => event.mix_content(hash),
        };
        self.fingerprint = content_hash.unwrap_or_else(|| mix_u64(hash, event.node().map_or(99, |node| node as u64)));
    }
}
