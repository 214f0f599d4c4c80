//! Housekeeping: periodic work that runs once per heartbeat interval.

use crate::api::{Output, Refused};
use crate::batch_item::Item;
use crate::replica::Replica;
use crate::state::command_queue::QueuedCommand;
use concur_core::{DEADLINE_ALLOWANCE_MS, StateMachine, Time};

impl<M: StateMachine> Replica<M> {
    /// Expires requests and idle sessions, reports progress, and proposes automatic changes.
    pub(crate) fn run_housekeeping(&mut self, out: &mut Output) {
        self.request_chunk_if_due(out);
        self.request_feed_if_due(out);
        if self.now < self.housekeeping_at {
            return;
        }
        self.housekeeping_at = self.now + self.settings.config.heartbeat;
        let now = self.now;
        let replies = &mut out.replies;
        self.inflight.expire(now, |token| replies.push((token, Err(Refused::Unknown))));
        self.reads.expire(now, |token| replies.push((token, Err(Refused::Expired))));
        self.pending.expire(now, |token| replies.push((token, Err(Refused::Expired))));
        // Instances that reads and commands wait for may have been decided without this replica's knowledge.
        self.has_new_decisions |= !self.reads.awaiting_position.is_empty() || self.pending.awaited_frontiers().next().is_some();
        self.deferred_send.probe_all = true;
        self.close_idle_views();
        self.advance_floor();
        self.expire_sessions(out);
        self.promote_caught_up(out);
        self.transfer_to_preferred_leader(out);
        let leader = self.inspect().leader;
        self.update_tick_delay(leader);
        self.pacer.measured_under(self.epoch(), leader);
        self.reconcile(out);
        self.share_term(out);
        self.report_progress_if_due(out);
    }

    /// Proposes to expire idle sessions. Every replica re-evaluates idleness when it applies the proposal, so a duplicate has no effect.
    fn expire_sessions(&mut self, out: &mut Output) {
        if self.now < self.session_expiry_at || self.stopping || !self.lifecycle.is_voter() {
            return;
        }
        self.session_expiry_at = self.now + self.settings.session_ttl / 4;
        // The session table adds only the default allowance.
        let extra_ms = self.allowance_ms() - DEADLINE_ALLOWANCE_MS;
        let idle_ms = u64::try_from(self.settings.session_ttl.as_millis()).unwrap_or(u64::MAX).saturating_add(extra_ms);
        if self.executed.has_idle_session(idle_ms, self.wall_ms) {
            self.enqueue_command(QueuedCommand::new(None, Item::ExpireSessions { idle_ms }, Time(u64::MAX)), out);
        }
    }
}
