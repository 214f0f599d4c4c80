//! Snapshot locks fix the revisions of a transaction that only reads.
//!
//! The client locks every store, and only then unlocks any. If each lock was still held, no key had changed by the instant between the two
//! rounds, and no prepared part was about to change one. The revisions therefore show the state at that instant.
//!
//! Nothing depends on such a lock until `Unlock` has confirmed it. So, unlike a prepared part, it may end at any time: by expiry, by its
//! owner's pause, or because the end of a lease deletes one of its keys.

use super::call::Call;
use super::command::{Age, PartState, TxnId, Vote};
use super::part::{Guard, PreparedPart};
use super::reply::{CrossError, CrossReply};
use crate::{Kv, Ordering, RESPONSE_BYTES_MAX, Txn};
use bytes::Bytes;
use concur_base::{Footprint, KeyLocks};
use std::collections::BTreeMap;

/// Larger reads would prolong the locks on a slow link, so the client makes them afterwards, from the history.
const INLINE_READ_BYTES_MAX: usize = 16 << 10;

impl Kv {
    /// The parts that hold snapshot locks.
    pub fn snapshot_locks(&self) -> impl Iterator<Item = (TxnId, &PreparedPart)> {
        self.cross.snapshot_locks.iter().map(|(id, part)| (*id, part))
    }

    pub(super) fn lock_snapshot(
        &mut self,
        id: TxnId,
        age: Age,
        txn: Txn,
        guard: &Guard,
        is_only_part: bool,
        call: &Call,
    ) -> Result<CrossReply, CrossError> {
        self.authorise_call(&txn, call)?;
        if !is_only_part {
            self.check_scope()?;
        }
        self.check_not_moved()?;
        guard.check_history(call.store)?;
        match self.cross.snapshot_locks.get(&id) {
            Some(held) if held.txn == txn => return Ok(self.locked_reply(held.vote, &txn, call)),
            None if txn.is_read_only() => {}
            _ => return Err(CrossError::InvalidParts),
        }

        let keys = txn.footprint();
        let is_free = if is_only_part { !self.cross.is_locked(&keys) } else { self.can_lock(&keys, age, call) };
        if !is_free {
            return Ok(self.conflict_reply(&txn, call));
        }
        if !self.evaluate_part(&txn, guard)? {
            return Ok(CrossReply::ConditionFailed);
        }

        let vote = Vote { store: call.store, number: self.cross.summary().counter };
        let reply = self.locked_reply(vote, &txn, call);
        if !is_only_part {
            let owner = call.user_name().to_owned();
            let ttls = BTreeMap::new();
            let lock = PreparedPart { vote, owner, txn, state: PartState::Prepared, prepared_ms: call.time_ms, ttls, operator: None };
            self.cross.add_snapshot_lock(id, &lock);
        }
        Ok(reply)
    }

    pub(super) fn unlock_snapshot(&mut self, id: TxnId, vote: Option<Vote>, call: &Call) -> Result<CrossReply, CrossError> {
        let Some(lock) = self.cross.snapshot_locks.get(&id) else { return Ok(CrossReply::Conflict) };
        self.check_owner(&lock.owner, call)?;

        // A late copy of `Lock` may have replaced a lock that had ended, and a restore may have brought one back.
        let was_held = vote == Some(lock.vote) && lock.vote.store == call.store && self.check_not_moved().is_ok();
        self.cross.remove_snapshot_lock(id);
        Ok(if was_held { CrossReply::Done { revision: self.store.visible_revision() } } else { CrossReply::Conflict })
    }

    /// Ends the snapshot locks on the keys that the current command has changed.
    pub(crate) fn break_snapshot_locks(&mut self) {
        if self.cross.snapshot_locks.is_empty() {
            return;
        }
        for record in &self.store.written_records {
            let change = Footprint::write(Bytes::copy_from_slice(record.key()));
            if self.cross.is_locked(&change) {
                self.cross.remove_snapshot_locks(|lock| lock.txn.footprint().interferes(&change));
            }
        }
    }

    fn locked_reply(&self, vote: Vote, part: &Txn, call: &Call) -> CrossReply {
        let bytes_max = if self.config.ordering == Ordering::Total { INLINE_READ_BYTES_MAX } else { RESPONSE_BYTES_MAX };
        CrossReply::Locked { vote, reads: self.read_part(part, bytes_max, call), revision: self.store.visible_revision() }
    }
}
