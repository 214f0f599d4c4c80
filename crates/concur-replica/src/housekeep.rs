//! Work that the replica does once a heartbeat, whatever events come.

use crate::api::{Output, Refused};
use crate::item::Item;
use crate::replica::Replica;
use crate::state::pending::Waiting;
use concur_core::{ELAPSED_MS_AHEAD, StateMachine, Time};

impl<M: StateMachine> Replica<M> {
    /// Does the periodic work: expired requests, idle sessions, progress.
    pub(crate) fn housekeep(&mut self, out: &mut Output) {
        self.retry_fetch(out);
        self.follow_on(out);
        if self.now < self.housekeeping_at {
            return;
        }
        self.housekeeping_at = self.now + self.settings.config.heartbeat;
        let now = self.now;
        let replies = &mut out.replies;
        self.flights.expire(now, |token| replies.push((token, Err(Refused::Unknown))));
        self.reads.expire(now, |token| replies.push((token, Err(Refused::Expired))));
        self.pending.expire(now, |token| replies.push((token, Err(Refused::Expired))));
        // What reads and commands wait for may be decided without this replica knowing of it.
        self.decided |= !self.reads.after.is_empty() || self.pending.awaited().next().is_some();
        self.haste.seeks_quickest = true;
        self.forget_views();
        self.raise_floor();
        self.expire_sessions(out);
        self.promote_caught_up(out);
        self.prefer_leader(out);
        let leader = self.inspect().leader;
        self.take_turns_to_tick(leader);
        self.spacing.decided_by(self.epoch(), leader);
        self.reconcile(out);
        self.share_term(out);
        self.tell_progress(out);
    }

    /// Proposes to expire sessions that have been idle for too long. Every replica judges this when it applies the proposal, so a second
    /// proposal has no effect.
    fn expire_sessions(&mut self, out: &mut Output) {
        if self.now < self.sessions_at || self.stopping || !self.life.votes() {
            return;
        }
        self.sessions_at = self.now + self.settings.session_ttl / 4;
        // The table of sessions adds only the default allowance.
        let extra_ms = self.allowance_ms() - ELAPSED_MS_AHEAD;
        let idle_ms = u64::try_from(self.settings.session_ttl.as_millis()).unwrap_or(u64::MAX).saturating_add(extra_ms);
        if self.executed.any_idle(idle_ms, self.wall_ms) {
            self.queue(Waiting::new(None, Item::Expire { idle_ms }, Time(u64::MAX)), out);
        }
    }
}
