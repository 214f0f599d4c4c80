//! Contended transactions queue by age. A reservation is a place in the queue, and a [`Turn`] waits for the front.
//!
//! All stores order two transactions alike, and a waiting transaction holds no lock, so the queues cannot deadlock. Turns only avoid wasted
//! attempts: safety depends on locks and conditions alone.

use super::call::{Call, user_name};
use super::command::Age;
use super::locks::span_count;
use super::reply::{CrossError, CrossReply};
use crate::cost::KEY_NS;
use crate::{Account, Compare, Kv, Relation, Revision, Target, Txn};
use concur_base::{Footprint, KeyLocks};
use std::time::Duration;

/// The longest wait of one `AwaitTurn`. The client must then renew its reservations.
pub const TURN_WAIT_MAX: Duration = Duration::from_secs(1);

/// A transaction's wait for its keys, at one member.
#[derive(Debug)]
pub struct Turn {
    age: Age,
    user: String,
    keys: Footprint,
    conditions: Vec<Compare>,
    /// The reservation that was last found ahead. While it lasts, the queue need not be searched.
    predecessor: Option<Age>,
}

impl Turn {
    /// Begins the wait of an [`AwaitTurn`](super::CrossCommand::AwaitTurn).
    ///
    /// # Errors
    ///
    /// If the part is invalid, or the account may not apply it.
    pub fn new(kv: &Kv, account: &Account, age: Age, part: Txn, checks_conditions: bool) -> Result<Self, CrossError> {
        kv.authorise_part(&part, account)?;
        let keys = part.footprint();
        let conditions = if checks_conditions { part.compare } else { Vec::new() };
        Ok(Self { age, user: user_name(account).to_owned(), keys, conditions, predecessor: None })
    }

    /// The reply, if the wait is over in this state. The state may be outdated.
    pub fn poll(&mut self, kv: &Kv) -> Option<CrossReply> {
        if let Err(error) = kv.check_serving() {
            return Some(CrossReply::Refused(error.into()));
        }
        if self.conditions.iter().any(|condition| kv.has_passed(condition)) {
            return Some(CrossReply::ConditionFailed);
        }
        if self.predecessor.is_some_and(|age| kv.cross.reservations.contains_key(&age)) {
            return None;
        }
        if !kv.cross.has_room(1) || kv.refuses_reader(&self.user) || kv.cross.is_locked(&self.keys) {
            return None;
        }

        self.predecessor = kv.cross.predecessor(&self.keys, self.age);
        self.predecessor.is_none().then(|| CrossReply::Done { revision: kv.revision() })
    }

    /// Whether the waiting user has no write permission.
    pub fn is_readers(&self, kv: &Kv) -> bool {
        kv.auth.is_reader(&self.user)
    }

    /// The number of lookups that a poll may take.
    pub fn cost(&self) -> usize {
        1 + span_count(&self.keys) + self.conditions.len()
    }
}

impl Kv {
    /// Each reservation's age, user and keys, oldest first.
    pub fn reservations(&self) -> impl Iterator<Item = (Age, &str, &Footprint)> {
        self.cross.reservations.iter().map(|(age, reservation)| (*age, reservation.owner.as_str(), &reservation.keys))
    }

    /// A number that changes whenever the result of [`Turn::poll`] may.
    pub fn turn_version(&self) -> u64 {
        self.cross.digest().wrapping_add(self.store.live_digest)
    }

    pub(super) fn reserve(&mut self, age: Age, part: &Txn, call: &Call) -> Result<CrossReply, CrossError> {
        self.authorise_call(part, call)?;
        if call.is_legacy {
            self.check_scope()?;
        }
        self.check_reservation_owner(age, call)?;

        // `Conflict` makes the client give up. Waiting behind a transaction that it precedes in another store would be a deadlock.
        let keys = part.footprint();
        self.record_comparisons(&keys);
        if self.is_overtaking_reader(&keys, age, call) {
            return Ok(CrossReply::Conflict);
        }

        let is_ignored = !call.is_legacy && self.refuses_reader(call.user_name());
        if is_ignored || self.cross.reserve(age, call.user_name(), keys, call.time_ms) {
            return Ok(CrossReply::Done { revision: self.store.visible_revision() });
        }
        Ok(CrossReply::Conflict)
    }

    pub(super) fn can_lock(&self, keys: &Footprint, age: Age, call: &Call) -> bool {
        self.record_comparisons(keys);
        let is_admitted = self.cross.has_room(1) && (call.is_legacy || !self.refuses_reader(call.user_name()));
        is_admitted
            && !self.is_overtaking_reader(keys, age, call)
            && !self.cross.is_locked(keys)
            && self.cross.predecessor(keys, age).is_none()
    }

    pub(super) fn record_comparisons(&self, keys: &Footprint) {
        self.record_work(self.cross.comparison_count(keys) * KEY_NS);
    }

    /// The reply to a part that cannot have its keys now.
    pub(super) fn conflict_reply(&self, part: &Txn, call: &Call) -> CrossReply {
        if self.is_doomed(part, call) { CrossReply::ConditionFailed } else { CrossReply::Conflict }
    }

    /// Whether a condition on one key is false whatever becomes of the prepared parts. A locked key's value proves nothing, because its
    /// part may have committed already.
    pub(super) fn is_doomed(&self, part: &Txn, call: &Call) -> bool {
        let is_false = |condition: &Compare| match self.cross.is_locked(&Footprint::read(condition.key.clone())) {
            true => self.has_passed(condition),
            false => !self.evaluate_compare(condition),
        };
        !call.is_legacy && part.compare.iter().filter(|condition| condition.range_end.is_empty()).any(is_false)
    }

    /// Whether a key has changed since the revision that a condition requires. Its revisions never repeat.
    fn has_passed(&self, condition: &Compare) -> bool {
        let (Relation::Equal, &Target::Mod(required), []) = (condition.relation, &condition.target, &condition.range_end[..]) else {
            return false;
        };
        required > Revision(0) && self.store.keys.get(&condition.key).is_some_and(|versions| versions.latest.revision > required)
    }
}
