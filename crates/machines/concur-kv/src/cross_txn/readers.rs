//! The limits on a *reader*, a user without any write permission in the store.
//!
//! - Readers get no lock or reservation once half of the store's room for them is taken.
//! - A reader cannot overtake a transaction that has waited for a second. Otherwise it could block one store after another.
//! - The [`Resolver`](super::Resolver) *pauses* a reader that keeps writers waiting. Its snapshot locks and reservations end, and it gets
//!   no new ones. Its prepared parts may guard writes in other stores, so only their homes can end them.
//! - A reader's `Abort` stores no decision, and binds no other user. It only raises the lowest ticket with which that reader may commit.

use super::call::{Call, user_name};
use super::command::{Age, PartState};
use super::locks::LockIndex;
use super::state::{CrossState, user_id};
use crate::{Account, Kv, KvError, Txn};
use concur_base::Footprint;
use std::collections::BTreeSet;

/// A reader's claimed age counts up to this much.
const SENIORITY_MS_MAX: u64 = 1000;

impl Kv {
    /// Whether a part would lock keys for a user without write permission.
    pub fn is_readers_part(&self, account: &Account, part: &Txn) -> bool {
        let user = user_name(account);
        self.auth.is_reader(user) && !self.auth.lacks_permissions(user) && self.authorise_part(part, account).is_ok()
    }

    pub(super) fn is_limited_reader(&self, call: &Call) -> bool {
        !call.is_legacy && self.auth.is_reader(call.user_name())
    }

    /// A user without any permission could otherwise store empty parts, and their decisions.
    pub(super) fn check_any_permission(&self, call: &Call) -> Result<(), KvError> {
        if !call.is_legacy && self.auth.lacks_permissions(call.user_name()) { Err(KvError::PermissionDenied) } else { Ok(()) }
    }

    /// Whether the user is a reader that may not lock or reserve any key now.
    pub(super) fn refuses_reader(&self, user: &str) -> bool {
        let has_room = || self.cross.has_room(2) && self.cross.are_reservations_within_limits(2);
        self.auth.is_reader(user) && (self.cross.is_paused(user) || !has_room())
    }

    /// Whether the sender is a reader whose age would put it ahead of a transaction that has waited too long.
    pub(super) fn is_overtaking_reader(&self, keys: &Footprint, age: Age, call: &Call) -> bool {
        if !self.is_limited_reader(call) {
            return false;
        }

        let is_queued = self.cross.reservations.get(&age).is_some_and(|own| own.keys == *keys && own.owner == call.user_name());
        let oldest_credible = Age { started_ms: call.time_ms.saturating_sub(SENIORITY_MS_MAX), nonce: 0 };
        !is_queued && self.cross.predecessor(keys, oldest_credible) >= Some(age)
    }

    /// Whether the sender is a reader whose part or decision might take the last of the quota.
    pub(super) fn lacks_quota_for_reader(&self, call: &Call) -> bool {
        let eighth_bytes = self.config.quota_bytes / 8;
        self.is_limited_reader(call) && self.cross.size_bytes() > eighth_bytes && self.used_bytes() > 7 * eighth_bytes
    }

    /// The readers with a lock, or a reservation at the front of its queue, on keys that a writer has reserved.
    pub(super) fn blocking_readers(&self) -> BTreeSet<u64> {
        if !self.auth.is_enabled() || self.cross.reservations.is_empty() {
            return BTreeSet::new();
        }

        let (mut wanted_keys, mut held) = (LockIndex::default(), Vec::new());
        for (_, user, keys) in self.reservations() {
            if !self.auth.is_reader(user) {
                wanted_keys.update(keys, 1);
            } else if !wanted_keys.conflicts_with(keys) {
                held.push((user, keys.clone()));
            }
        }
        let locks = self.cross.parts.values().chain(self.cross.snapshot_locks.values());
        let readers_locks = locks.filter(|part| part.state == PartState::Prepared && self.auth.is_reader(&part.owner));
        held.extend(readers_locks.map(|part| (part.owner.as_str(), part.txn.footprint())));

        held.iter().filter(|(_, keys)| wanted_keys.conflicts_with(keys)).filter_map(|(user, _)| user_id(user)).collect()
    }
}

impl CrossState {
    pub(super) fn is_paused(&self, user: &str) -> bool {
        user_id(user).is_some_and(|user| self.paused_readers.contains_key(&user))
    }

    pub(super) fn pause_reader(&mut self, user: u64, is_paused: bool) {
        if !is_paused {
            self.paused_readers.remove(&user);
            return;
        }
        self.paused_readers.insert(user, &true);
        self.remove_snapshot_locks(|lock| user_id(&lock.owner) == Some(user));
        self.reservations.remove_where(|reservation| user_id(&reservation.owner) == Some(user));
    }

    /// The lowest ticket with which an account may commit. Once auth is disabled, a late `Commit` may be any reader's.
    pub(super) fn ticket_floor(&self, account: &Account) -> u64 {
        let floor = match account {
            Account::Nobody => self.ticket_floors.values().max(),
            account => user_id(user_name(account)).and_then(|user| self.ticket_floors.get(&user)),
        };
        floor.copied().unwrap_or(0)
    }

    pub(super) fn raise_ticket_floor(&mut self, account: &Account, aborted_ticket: u64) {
        let floor = aborted_ticket.saturating_add(1).max(self.ticket_floor(account));
        self.update_summary(|summary| summary.counter = summary.counter.max(floor));
        if let Some(user) = user_id(user_name(account)) {
            self.ticket_floors.insert(user, &floor);
        }
    }
}
