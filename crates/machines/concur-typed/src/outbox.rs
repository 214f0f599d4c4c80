//! `Outbox` holds the effects that a machine wants to have outside the group.
//!
//! A deliverer *claims* a due effect for a lease in group time, performs it, and completes it. If the lease ends first, the effect is due
//! again. Every step is a command, so only committed effects run, and replaying the log runs none.

use crate::encoding::{Encoded, Rejection};
use crate::map::{AnyMap, Clock, Map, Payloads};
use concur_base::helpers::{fnv1a, hash_field};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;

// Logged commands depend on these constants, so they cannot change.
/// The most effects that one command claims.
pub const CLAIMS_MAX: usize = 16;
const DEFAULT_LIMIT: u64 = 10_000;
const BACKOFF_MS_MIN: u64 = 250;
const BACKOFF_MS_MAX: u64 = 60_000;
/// The attempt from which an effect counts as failing.
const FAILING_ATTEMPT: u32 = 5;

/// Effects that run after their command has committed: at least once, and in any order.
///
/// ```
/// # use concur_typed::{ConcurMachineState as MachineState, *};
/// #[derive(Default, MachineState)]
/// # #[state(module = "concur_typed")]
/// struct Shop {
///     mail: Outbox<String>,
/// }
///
/// impl Machine for Shop {
/// #   type Command = u32;
/// #   type Reply = ();
/// #   type Query = ();
/// #   type Answer = ();
/// #   fn introduced_in(_: &Self::Command) -> u32 { 1 }
/// #   fn maps(&mut self, maps: &mut Maps) { maps.add_fields(self) }
/// #   fn query(&self, (): ()) {}
///     fn apply(&mut self, seat: u32, _: &Context) {
///         self.mail.push(format!("Seat {seat} is yours."));
///     }
/// }
///
/// let mut shop = Typed::<Shop>::for_tests();
/// shop.execute(&7, 0)?;
/// assert_eq!(Vec::from_iter(shop.state().mail.iter()), ["Seat 7 is yours."]);
/// # Ok::<(), Rejection>(())
/// ```
#[derive(Debug)]
pub struct Outbox<E>(pub(crate) EffectQueue<Map<u64, E>>);

/// Identifies an effect in all its attempts, also after a restore. Effects of other outboxes, namespaces and histories have other ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EffectId {
    /// The history in which it was pushed, because a restore rewinds the sequence.
    history: u64,
    sequence: u64,
    /// A hash of the group, the outbox and the command's time. The time distinguishes the uncommitted commands that a forced recovery
    /// applies in the old history from those that the lost members committed in their place.
    origin: u64,
}

impl fmt::Display for EffectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{:016x}", self.history, self.sequence, self.origin)
    }
}

impl<E> Default for Outbox<E> {
    fn default() -> Self {
        let (header, claims, schedule, failing, recent, effects) = Default::default();
        Self(EffectQueue { header, claims, schedule, failing, recent, exceeded_limit: None, effects })
    }
}

impl<E: Serialize + DeserializeOwned> Outbox<E> {
    /// Adds an effect. If the outbox is full, the whole command is [rejected](Rejection::OutboxFull).
    ///
    /// # Panics
    ///
    /// As for [`Map::insert`].
    pub fn push(&mut self, effect: E) -> EffectId {
        let (header, queue) = (Header::of(&self.0.header), &mut self.0);
        if queue.effects.len() as u64 >= header.limit {
            queue.exceeded_limit = Some(header.limit);
        }

        let (name, environment) = (queue.header.binding.name, queue.header.binding.environment);
        let group_and_time = [environment.epoch.group.0, environment.time_ms].map(u64::to_le_bytes);
        let origin = hash_field(fnv1a(group_and_time.as_flattened()), name.as_bytes());
        let id = EffectId { history: environment.epoch.history.0, sequence: header.push_count, origin };

        queue.header.insert((), Header { push_count: header.push_count + 1, ..header });
        queue.effects.insert(id.sequence, effect);
        queue.reschedule(Claim { id, token: (0, 0), attempt: 0 }, false, environment.clock.now_ms);
        id
    }

    /// Sets the most effects that may be incomplete, which is 10,000 by default. The limit is replicated, so only a command can set it.
    pub fn set_limit(&mut self, limit: u64) {
        self.0.header.insert((), Header { limit, ..Header::of(&self.0.header) });
    }

    /// The incomplete effects, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = E> {
        self.0.effects.iter().map(|(_, effect)| effect)
    }
}

/// One attempt to deliver an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The effect.
    pub id: EffectId,
    /// The history, and the number of the claim in its outbox. Every later claim has a larger token.
    pub token: (u64, u64),
    /// The number of the attempt, from 1.
    pub attempt: u32,
}

/// A claim and its effect.
pub type ClaimedEffect = (Claim, Encoded);

#[derive(Debug)]
pub(crate) struct EffectQueue<P: ?Sized = dyn Payloads> {
    header: Map<(), Header>,
    /// Each effect's last claim, whether that is still valid, and when the effect is due.
    claims: Map<u64, (Claim, bool, u64)>,
    /// Each effect's due time and sequence number.
    pub(crate) schedule: Map<(u64, u64), ()>,
    pub(crate) failing: Map<u64, ()>,
    /// The effects whose claims or backoffs began since the last tick.
    pub(crate) recent: Map<u64, ()>,
    /// The limit, if the current command has exceeded it.
    pub(crate) exceeded_limit: Option<u64>,
    effects: P,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Header {
    limit: u64,
    push_count: u64,
    claim_count: u64,
}

impl Header {
    fn of(map: &Map<(), Self>) -> Self {
        map.get(&()).unwrap_or(Self { limit: DEFAULT_LIMIT, push_count: 0, claim_count: 0 })
    }
}

impl EffectQueue {
    pub(crate) fn maps(&mut self) -> [&mut dyn AnyMap; 6] {
        [&mut self.header, &mut self.claims, &mut self.schedule, &mut self.failing, &mut self.effects, &mut self.recent]
    }

    /// Accepts the current command's effects, unless they exceed twice the limit.
    pub(crate) fn allow_twice_the_limit(&mut self) {
        let effect_count = self.schedule.len() as u64;
        self.exceeded_limit.take_if(|limit| effect_count <= limit.saturating_mul(2));
    }

    pub(crate) fn was_used(&self) -> bool {
        !self.header.is_empty()
    }

    pub(crate) fn due_sequences(&self) -> impl Iterator<Item = u64> {
        self.schedule.range(..(self.clock().now_ms, u64::MAX)).map(|((_, sequence), ())| *sequence)
    }

    /// Due effects need no ticks.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.schedule.range((self.clock().now_ms, u64::MAX)..).next().map(|((due_ms, _), ())| *due_ms)
    }

    pub(crate) fn claim(&mut self, count_max: usize, lease_ms: u64) -> Vec<ClaimedEffect> {
        let (mut header, history) = (Header::of(&self.header), self.header.binding.environment.epoch.history.0);
        let due: Vec<_> = self.due_sequences().take(count_max.min(CLAIMS_MAX)).filter_map(|sequence| self.claims.get(&sequence)).collect();

        let mut claimed = Vec::new();
        for (Claim { id, attempt, .. }, ..) in due {
            header.claim_count += 1;
            let claim = Claim { id, token: (history, header.claim_count), attempt: attempt.saturating_add(1) };
            self.reschedule(claim, true, self.clock().deadline_after(lease_ms));
            if claim.attempt == FAILING_ATTEMPT {
                self.failing.insert(id.sequence, ());
            }
            claimed.push((claim, Encoded(self.effects.by_sequence()[&id.sequence].clone())));
        }

        self.header.insert((), header);
        claimed
    }

    pub(crate) fn complete(&mut self, claim: &Claim) -> Result<(), Rejection> {
        self.check_claim(claim)?;
        self.unschedule(claim.id.sequence);
        self.failing.remove(&claim.id.sequence);
        self.effects.discard(claim.id.sequence);
        Ok(())
    }

    pub(crate) fn retry(&mut self, claim: &Claim) -> Result<(), Rejection> {
        self.check_claim(claim)?;
        let backoff_ms = BACKOFF_MS_MIN.saturating_mul(2_u64.saturating_pow(claim.attempt - 1)).min(BACKOFF_MS_MAX);
        self.reschedule(*claim, false, self.clock().now_ms.saturating_add(backoff_ms));
        Ok(())
    }

    pub(crate) fn settle_recent(&mut self, delay_ms: u64) {
        if delay_ms > 0 {
            let claims: Vec<_> = self.recent.iter().filter_map(|(sequence, ())| self.claims.get(sequence)).collect();
            for (claim, is_valid, due_ms) in claims {
                self.reschedule(claim, is_valid, due_ms.saturating_add(delay_ms));
            }
        }
        self.recent.clear();
    }

    /// A claim outlives its lease until the effect is claimed again.
    fn check_claim(&self, claim: &Claim) -> Result<(), Rejection> {
        let is_valid = matches!(self.claims.get(&claim.id.sequence), Some((last_claim, true, _)) if last_claim == *claim);
        if is_valid { Ok(()) } else { Err(Rejection::ClaimLost) }
    }

    fn clock(&self) -> Clock {
        self.header.binding.environment.clock
    }
}

impl<P: ?Sized> EffectQueue<P> {
    fn reschedule(&mut self, claim: Claim, is_valid: bool, due_ms: u64) {
        self.unschedule(claim.id.sequence);
        self.claims.insert(claim.id.sequence, (claim, is_valid, due_ms));
        self.schedule.insert((due_ms, claim.id.sequence), ());
        if claim.attempt > 0 {
            self.recent.insert(claim.id.sequence, ());
        }
    }

    fn unschedule(&mut self, sequence: u64) {
        if let Some((.., due_ms)) = self.claims.remove(&sequence) {
            self.schedule.remove(&(due_ms, sequence));
            self.recent.remove(&sequence);
        }
    }
}
