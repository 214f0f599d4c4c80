//! Reconcile: if the members' states may differ, all of them take over the state of one.
//!
//! The first release kept in its engine what a state machine without change reports had removed, and restored it at a restart. So members
//! of one group may hold different states. Once every member's program knows better, the next epoch makes them equal again:
//!
//! ```text
//!   Take            command   command         State (as it was at Take)
//!   ──┴───────────────┴─────────┴────────────────┴──────
//!    the proposer      every member keeps       … every member loads the state and applies the kept
//!    captures its      these commands           commands on top of it
//!    state here
//! ```
//!
//! Both items are decided like commands. So nobody guesses, the loss of a member delays nothing, and the state contains every acknowledged
//! command. If the captured state does not arrive, another member captures its own.
//!
//! The replica does not check whether the states really differ, since it would have to ask every member. A state machine that reports its
//! changes is left alone.

use crate::api::Output;
use crate::item::Item;
use crate::replica::Replica;
use crate::state::pending::Waiting;
use concur_core::{At, BatchId, StateMachine};
use concur_execution::{Entries, Since};

/// How many election timeouts a captured state may take to arrive before another member captures its own.
const STATE_ELECTIONS_MAX: u32 = 8;
/// A larger state is left as it is.
const STATE_BYTES_MAX: usize = 16 << 20;

impl<M: StateMachine> Replica<M> {
    /// Proposes to capture a state for all members, if their states may differ. The voters take turns.
    pub(crate) fn reconcile(&mut self, out: &mut Output) {
        let votes = self.life.votes() && !self.stopping;
        if !(self.executed.is_parted() && self.keeping.is_of_everything() && votes) || self.now < self.reconcile_at + self.my_turn() {
            return;
        }
        self.await_state();
        if self.machine.image().map(|entry| bytes_of(&entry)).sum::<usize>() > STATE_BYTES_MAX {
            return out.notes.push(("state too large to be reconciled", None));
        }
        self.queue(Waiting::new(None, Item::Take, self.reconcile_at), out);
    }

    fn await_state(&mut self) {
        self.reconcile_at = self.now + self.settings.config.election * STATE_ELECTIONS_MAX;
    }

    /// The position at which the state is captured is decided.
    pub(crate) fn take_state(&mut self, of: BatchId, mine: bool, out: &mut Output) {
        self.executed.take_here(of);
        self.await_state();
        if mine && self.executed.is_parted() {
            let parts = self.parts_of_state();
            let count = parts.len() as u64;
            for (part, entries) in (0..).zip(parts) {
                self.queue(Waiting::new(None, Item::State { of, part, parts: count, entries }, self.reconcile_at), out);
            }
        }
    }

    /// The state in parts that each fit into a message.
    fn parts_of_state(&self) -> Vec<Entries> {
        let (mut parts, mut bytes) = (vec![Entries::new()], 0);
        for entry in self.machine.image() {
            bytes += bytes_of(&entry);
            if bytes > self.settings.config.message_bytes_max / 4 && parts.last().is_some_and(|part| !part.is_empty()) {
                parts.push(Entries::new());
                bytes = bytes_of(&entry);
            }
            parts.last_mut().expect("there is always a last part").push(entry);
        }
        parts
    }

    /// A part of the captured state is decided.
    pub(crate) fn take_over_state(&mut self, of: BatchId, part: (u64, u64), entries: Entries, out: &mut Output) {
        let Some((entries, since)) = self.executed.join(of, part, entries) else { return };
        if self.machine.load(&mut entries.into_iter()).is_err() {
            return out.notes.push(("malformed state dropped", None));
        }
        for since in since {
            match since {
                Since::Command { body, time_ms } => self.machine.apply_unanswered(&body, &At { time_ms }),
                Since::Elapsed { by_ms } => self.machine.elapse(by_ms),
            }
        }
        out.notes.push(("states reconciled", None));
    }
}

fn bytes_of((key, value): &(bytes::Bytes, bytes::Bytes)) -> usize {
    key.len() + value.len() + 16
}
