//! `Ledger` checks timers and effects against the application's journal.

use super::application::{Command, Entry, FIRST_SENDING_KEY, KEY_COUNT, OUTBOX_LIMIT, PANICKING_KEY};
use concur_base::Time;
use concur_simulator::{Pending, Violation};
use concur_typed::{Claim, ClaimedEffect, EffectId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const LEASE_MS: u64 = 300;

#[derive(Default)]
pub(super) struct Ledger {
    /// The entries of the current history, and when each was first applied.
    pub(super) journal: Vec<(Entry, Time)>,
    /// How much faster than real time a clock may run.
    pub(super) drift_percent: u64,
    /// Whether the tolerance of deadlines has changed. A later timer with the same delay may then have an earlier deadline.
    pub(super) has_tolerance_changed: bool,
    /// The tokens of the claims that their deliverers gave up.
    pub(super) released_tokens: BTreeSet<(u64, u64)>,
    /// Each effect's last claim since the last restore.
    pub(super) claims: BTreeMap<EffectId, (Claim, Time)>,
    /// The effects and the highest token of all histories, as an outside resource remembers them.
    effects: BTreeSet<EffectId>,
    last_token: (u64, u64),
}

/// The journal's entry for a timer that is set.
struct PendingTimer {
    index: usize,
    value: u64,
    delay_ms: u64,
}

pub(super) fn require(holds: bool, kind: &'static str, message: std::fmt::Arguments<'_>) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(kind, message.to_string())) }
}

impl Ledger {
    /// Records the claims and the entries that no replica had applied before this step.
    pub(super) fn record_step(&mut self, claimed: &[ClaimedEffect], entries: &[Entry], now: Time) -> Result<(), Violation> {
        claimed.iter().try_for_each(|(claim, _)| self.record_claim(*claim, now))?;
        entries.iter().try_for_each(|entry| self.record_entry(*entry, now))?;
        claimed.iter().try_for_each(|(claim, value)| {
            let is_committed = self.journal.iter().any(|((_, effect), _)| *effect == Some((claim.id, value.decode().unwrap_or(0))));
            require(is_committed, "outbox", format_args!("no committed command has pushed the effect of {claim:?}"))
        })
    }

    pub(super) fn check_complete(&self) -> Result<(), Pending> {
        if let Some(key) = (PANICKING_KEY + 1..KEY_COUNT).find(|&key| self.pending_timer(key).is_some()) {
            return Err(format!("timer {key} has not fired"));
        }
        self.incomplete_effects().next().map_or(Ok(()), |id| Err(format!("the effect {id} is not delivered")))
    }

    fn record_claim(&mut self, claim: Claim, now: Time) -> Result<(), Violation> {
        let last_token = std::mem::replace(&mut self.last_token, claim.token);
        require(claim.token > last_token, "outbox", format_args!("{claim:?} follows the token {last_token:?}"))?;
        require(!self.is_complete(claim.id), "outbox", format_args!("{claim:?} is for a complete effect"))?;

        let Some((previous, claimed_at)) = self.claims.insert(claim.id, (claim, now)) else { return Ok(()) };
        let has_ended = self.released_tokens.contains(&previous.token) || now >= self.deadline(claimed_at, LEASE_MS);
        require(has_ended, "outbox", format_args!("{claim:?} is granted during the lease of {previous:?}"))
    }

    fn record_entry(&mut self, (command, effect): Entry, now: Time) -> Result<(), Violation> {
        match command {
            Command::Fire { key, value } => self.check_firing(key, value, now)?,
            Command::FollowUp(claim) => {
                let is_last = self.claims.get(&claim.id).is_none_or(|(last, _)| *last == claim);
                require(is_last && !self.is_complete(claim.id), "outbox", format_args!("the spent {claim:?} applies its follow-up"))?;
            }
            _ => {}
        }
        if let Some((id, _)) = effect {
            require(self.effects.insert(id), "outbox", format_args!("two effects have the id {id}"))?;
            require(self.incomplete_effects().count() < OUTBOX_LIMIT, "outbox", format_args!("the effect {id} exceeds the limit"))?;
        }
        self.journal.push(((command, effect), now));
        Ok(())
    }

    fn check_firing(&self, key: u64, value: u64, now: Time) -> Result<(), Violation> {
        require(key != PANICKING_KEY, "timer", format_args!("the writes of a timer that panicked are kept"))?;
        let Some(timer) = self.pending_timer(key).filter(|timer| timer.value == value) else {
            return Err(Violation::new("timer", format!("timer {key} fires after it has fired, or was cancelled or replaced")));
        };
        let deadline = self.deadline(self.journal[timer.index].1, timer.delay_ms);
        require(now >= deadline, "timer", format_args!("timer {key} fires {:?} early", deadline.since(now.min(deadline))))?;

        // A full outbox postpones the timers that send.
        let mut others = (PANICKING_KEY + 1..FIRST_SENDING_KEY).filter_map(|key| self.pending_timer(key));
        let is_first = others.all(|other| other.index >= timer.index || other.delay_ms > timer.delay_ms);
        require(is_first || self.has_tolerance_changed, "timer", format_args!("timer {key} overtakes an earlier one"))
    }

    fn pending_timer(&self, timer_key: u64) -> Option<PendingTimer> {
        self.journal.iter().enumerate().rev().find_map(|(index, ((command, _), _))| match *command {
            Command::Set { key, value, delay_ms } if key == timer_key => Some(Some(PendingTimer { index, value, delay_ms })),
            Command::Cancel { key } | Command::Fire { key, .. } if key == timer_key => Some(None),
            _ => None,
        })?
    }

    fn incomplete_effects(&self) -> impl Iterator<Item = EffectId> {
        self.journal.iter().filter_map(|((_, effect), _)| *effect).map(|(id, _)| id).filter(|&id| !self.is_complete(id))
    }

    fn is_complete(&self, id: EffectId) -> bool {
        self.journal.iter().any(|((command, _), _)| matches!(command, Command::FollowUp(claim) if claim.id == id))
    }

    fn deadline(&self, start: Time, delay_ms: u64) -> Time {
        start + Duration::from_millis(delay_ms * 100 / (100 + self.drift_percent))
    }
}
