//! The steps of a [`Coordinator`] between attempts: it waits for its turn after a conflict, and for the store after an outage.

use super::{Coordinator, Phase, Step, TxnOutcome, UNAVAILABLE_BACKOFF};
use crate::cross_txn::{CrossCommand, CrossReply, TURN_WAIT_MAX, TxnId};
use crate::{Op, Txn};
use concur_base::RESERVATION_DELAY;
use std::time::Duration;

/// A backoff is random, up to 2 to the power of the number of retries or of this limit, in milliseconds.
const BACKOFF_DOUBLINGS_MAX: u32 = 5;
/// The number of retries that only wait for their turn. Later ones also back off, in case the member that grants turns is behind.
const PROMPT_RETRIES_MAX: u32 = 2;
/// The time between renewals of a reservation, which lasts for two election timeouts.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

impl Coordinator {
    /// For each part, the command that makes or renews its reservation.
    pub fn reserve_commands(&self) -> Vec<CrossCommand> {
        self.parts.iter().map(|part| CrossCommand::Reserve { age: self.age, part: without_values(part) }).collect()
    }

    pub(super) fn should_queue(&self, failure: &TxnOutcome) -> bool {
        *failure == TxnOutcome::Conflict || (self.is_function && matches!(failure, TxnOutcome::ConditionFailed { .. }))
    }

    pub(super) fn retry(&mut self, failure: TxnOutcome) -> Step<TxnOutcome> {
        if self.is_late() || !(failure.is_transient() || self.should_queue(&failure)) {
            return self.finish(failure);
        }
        self.retry_count += 1;
        self.id = TxnId { ticket: self.ticket, nonce: self.id.nonce.wrapping_add(1), ..self.id };

        match failure {
            TxnOutcome::Unavailable { part } | TxnOutcome::Refused { part, .. } => self.pause_for(part),
            _ if self.guards.is_some() && self.retry_count > PROMPT_RETRIES_MAX => self.back_off(Phase::BeforeQueueing),
            _ => self.queue(),
        }
    }

    pub(super) fn pause_for(&mut self, part: usize) -> Step<TxnOutcome> {
        if self.is_late() {
            return self.finish(TxnOutcome::Unavailable { part });
        }
        self.phase = Phase::BeforeProbe(part);
        Step::Sleep(UNAVAILABLE_BACKOFF)
    }

    /// `Release` serves as the probe, because it needs a quorum and leaves nothing behind.
    pub(super) fn probe(&mut self, part: usize) -> Step<TxnOutcome> {
        self.reserved.remove(&part);
        let mut commands = vec![(part, CrossCommand::Release { age: self.age })];
        commands.extend(self.take_releases());
        self.send(Phase::Probing(part), commands)
    }

    /// A first conflict reserves nothing unless a function runs again, because the winner usually makes a condition false.
    pub(super) fn queue(&mut self) -> Step<TxnOutcome> {
        let needs_reservation = self.is_function || self.has_awaited_turn || (self.guards.is_none() && self.elapsed >= RESERVATION_DELAY);
        if !needs_reservation || self.elapsed < self.renew_at {
            return self.await_turn();
        }

        self.reserved = (0..self.parts.len()).collect();
        self.renew_at = self.elapsed + RENEWAL_INTERVAL;
        self.send(Phase::Reserving, self.reserve_commands().into_iter().enumerate().collect())
    }

    pub(super) fn handle_reservations(&mut self, replies: &[Option<CrossReply>]) -> Step<TxnOutcome> {
        match replies.iter().position(Option::is_none) {
            _ if self.is_late() || replies.contains(&Some(CrossReply::Conflict)) => self.finish(TxnOutcome::Conflict),
            Some(part) => self.pause_for(part),
            None => self.await_turn(),
        }
    }

    fn await_turn(&mut self) -> Step<TxnOutcome> {
        if self.guards.is_none() {
            return self.back_off(Phase::BeforeAttempt);
        }

        self.has_awaited_turn = true;
        let wait = if self.reserved.is_empty() { RESERVATION_DELAY } else { TURN_WAIT_MAX };
        let wait_ms = wait.min(self.timeout.saturating_sub(self.elapsed)).as_millis() as u32;
        let command =
            |part| CrossCommand::AwaitTurn { age: self.age, part: without_values(part), wait_ms, checks_conditions: !self.is_function };
        self.send(Phase::AwaitingTurn, self.parts.iter().map(command).enumerate().collect())
    }

    /// A rejection counts as a turn, so that the next attempt reports it.
    pub(super) fn handle_turns(&mut self, replies: &[Option<CrossReply>]) -> Step<TxnOutcome> {
        if let Some(part) = replies.iter().position(|reply| *reply == Some(CrossReply::ConditionFailed)) {
            return self.finish(TxnOutcome::ConditionFailed { part });
        }
        match replies.iter().position(Option::is_none) {
            _ if self.is_late() => self.finish(TxnOutcome::Conflict),
            Some(part) => self.pause_for(part),
            None if replies.contains(&Some(CrossReply::Conflict)) => self.queue(),
            None if self.is_function => self.send(Phase::Finishing(TxnOutcome::Conflict), Vec::new()),
            None => self.prepare(),
        }
    }

    fn back_off(&mut self, next: Phase) -> Step<TxnOutcome> {
        self.phase = next;
        Step::Sleep(Duration::from_micros(self.rng.below(1000 << self.retry_count.min(BACKOFF_DOUBLINGS_MAX))))
    }
}

fn without_values(part: &Txn) -> Txn {
    let mut part = part.clone();
    for op in &mut part.success {
        if let Op::Put(put) = op {
            put.value.clear();
        }
    }
    part
}
