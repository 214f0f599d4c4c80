//! The rules that only the lock service needs, because its sessions outlive its calls.
//!
//! A client may repeat a call at another member while the first call still runs, for example in a paused member. The repetition writes
//! the key `NAME/LEASE.repeated`, which is deleted with the entry. While that key exists, a cancelled call leaves the entry alone.

use super::{Acquisition, Claim, LockMode, Phase, Progress, compare, delete, entry_mode, lease_text, ranges, when};
use crate::{Compare, LeaseId, Op, OpReply, RangeQuery, Revision, Target, Txn, TxnReply};
use bytes::Bytes;

/// An [`Acquisition`] within one call of the lock service. It joins the queue at most once.
#[derive(Debug, Clone)]
pub struct AcquireCall {
    acquisition: Acquisition,
    /// Whether an earlier call created the entry.
    is_repetition: bool,
}

impl AcquireCall {
    /// Starts a call with an acquisition that has not run yet.
    pub fn new(acquisition: Acquisition) -> Self {
        Self { acquisition, is_repetition: false }
    }

    /// The claim that the call pursues.
    pub fn claim(&self) -> &Claim {
        &self.acquisition.claim
    }

    /// The next transaction.
    pub fn request(&self) -> Txn {
        if self.acquisition.phase != Phase::Join {
            return self.acquisition.request();
        }
        let (claim, marker) = (self.claim(), self.claim().repetition_key());
        // The marker is written only once: a version above 1 would count as a holder.
        let conditions = vec![claim.is_waiting(), compare(&marker, Target::Version(0))];
        let mark = when(conditions, vec![claim.put(marker.clone(), Bytes::new())], vec![]);
        let create = vec![claim.put(claim.entry_key(), self.acquisition.value.clone()), delete(&marker)];
        let join = when(vec![compare(&claim.entry_key(), Target::Version(0))], create, vec![Op::Txn(mark)]);
        when(vec![], self.acquisition.reads_after(Some(join)), vec![])
    }

    /// As [`Acquisition::advance`]. `None` means that the entry was removed, by a release or with its lease. Joining again would take a
    /// lock that the client no longer waits for.
    pub fn advance(&mut self, reply: &TxnReply, epoch: u64) -> Option<Progress> {
        if self.acquisition.phase == Phase::Join {
            self.is_repetition = matches!(reply.replies.first(), Some(OpReply::Txn(join)) if !join.succeeded);
        }
        let position = self.acquisition.position;
        let progress = self.acquisition.advance(reply, epoch);
        if position != Revision(0) && position != self.acquisition.position {
            self.acquisition.position = position;
            return None;
        }
        Some(progress)
    }

    /// Leaves the queue after a cancellation, unless the claim holds the lock or another call may still wait for it.
    pub fn cancel(&self) -> Txn {
        self.withdraw(Some(compare(&self.claim().repetition_key(), Target::Version(0))))
    }

    /// Leaves the queue after the wait time, unless a repetition of this call has taken over. The transaction succeeds unless the claim
    /// holds the lock.
    pub fn time_out(&self) -> Txn {
        if self.is_repetition { self.withdraw(None) } else { self.cancel() }
    }

    fn withdraw(&self, condition: Option<Compare>) -> Txn {
        let (claim, position) = (self.claim(), self.acquisition.position);
        let is_same_entry = (position != Revision(0)).then(|| compare(&claim.entry_key(), Target::Create(position)));
        let remove = when(condition.into_iter().chain(is_same_entry).collect(), claim.delete_entry(), vec![]);
        when(vec![claim.is_waiting()], vec![Op::Txn(remove)], vec![])
    }
}

/// The read that finds a session's claims on one name, in any mode.
#[derive(Debug, Clone)]
pub struct ClaimSearch {
    name: Bytes,
    lease: LeaseId,
}

impl ClaimSearch {
    /// Starts a search.
    pub fn new(name: Bytes, lease: LeaseId) -> Self {
        Self { name, lease }
    }

    /// The read.
    pub fn request(&self) -> Txn {
        let key = Claim::new(self.name.clone(), LockMode::Exclusive, self.lease).entry_key();
        let range_end = [&key[..], b"/"].concat().into();
        when(vec![], vec![Op::Range(RangeQuery { key, range_end, ..RangeQuery::default() })], vec![])
    }

    /// The claims in its reply.
    pub fn claims(&self, reply: &TxnReply) -> Vec<Claim> {
        let keys = ranges(reply).flat_map(|range| &range.kvs).filter(|key| key.lease == self.lease);
        keys.filter_map(|key| Some(Claim::new(self.name.clone(), entry_mode(&self.name, key)?, self.lease))).collect()
    }
}

impl Claim {
    /// The shared or counted claim whose entry is `key`, which is attached to `lease`.
    pub fn from_joint_entry(key: &Bytes, lease: LeaseId) -> Option<Self> {
        let name_length = key.iter().rposition(|&byte| byte == b'/')?;
        let mode = std::str::from_utf8(&key[name_length + 1..]).ok()?.strip_prefix(&lease_text(lease))?.strip_prefix('.')?;
        Some(Self::new(key.slice(..name_length), LockMode::parse(mode).filter(|&mode| mode != LockMode::Exclusive)?, lease))
    }

    pub(super) fn repetition_key(&self) -> Bytes {
        [&self.name[..], b"/", lease_text(self.lease).as_bytes(), b".repeated"].concat().into()
    }
}
