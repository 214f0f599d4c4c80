//! The rules that only the lock service needs, because its sessions outlive its calls.
//!
//! A client may repeat a call at another member while the first call still runs, for example in a paused member. The repetition writes
//! the key `NAME/LEASE.repeated`, which is deleted with the entry. While that key exists, a cancelled call leaves the entry alone.

use super::{Acquisition, Claim, LockMode, Phase, Progress, compare, compare_range, delete, entry_mode, lease_text, ranges, when};
use crate::{Compare, LeaseId, Op, OpReply, RangeQuery, Relation, Revision, Target, Txn, TxnReply};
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
        when(vec![], [vec![Op::Txn(self.enter())], self.acquisition.queue_reads()].concat(), vec![])
    }

    /// Creates the entry, or else marks it as repeated.
    fn enter(&self) -> Txn {
        let (claim, marker) = (self.claim(), self.claim().repetition_key());
        // The marker is written only once: a version above 1 would count as a holder.
        let mark = when(vec![compare(&marker, Target::Version(0))], vec![claim.put(marker.clone(), Bytes::new())], vec![]);
        let create = vec![claim.put(claim.entry_key(), self.acquisition.value.clone()), delete(&marker)];
        when(vec![compare(&claim.entry_key(), Target::Version(0))], create, vec![Op::Txn(mark)])
    }

    /// As [`request`](Self::request), but it does not join if the session has claimed the name in another mode. The transaction
    /// then fails, with the reply of a [`ClaimSearch`]. If that shows no other claim, an unrelated key was in the way: run the plain request.
    ///
    /// With `takes_free_lock`, joining also takes a free lock. A cancelled call must then [`abandon`](Self::abandon) it.
    pub fn request_as_only_claim(&self, takes_free_lock: bool) -> Txn {
        let (claim, request) = (self.claim(), self.request());
        if self.acquisition.phase != Phase::Join {
            return request;
        }

        let request = if takes_free_lock { self.acquisition.join(self.enter()) } else { request };
        let search = ClaimSearch::new(claim.name.clone(), claim.lease);
        when(claim.has_no_other_mode(), request.success, search.request().success)
    }

    /// Undoes a join that has created the entry, even if it took the lock: the join may have been applied after the client's release.
    /// `reply` is that of the current request. It changes nothing once a repetition may have returned the lock, which is safe only if
    /// every member marks the repetitions of a holder, as all do from feature level 6.
    pub fn abandon(&self, reply: &TxnReply) -> Option<Txn> {
        let has_created_entry = matches!(reply.replies.first(), Some(OpReply::Txn(enter)) if enter.succeeded);
        if self.acquisition.phase != Phase::Join || !has_created_entry {
            return None;
        }

        let claim = self.claim();
        let conditions =
            vec![compare(&claim.entry_key(), Target::Create(reply.revision)), compare(&claim.repetition_key(), Target::Version(0))];
        let free_name = when(vec![compare(&claim.name, Target::Mod(reply.revision))], vec![delete(&claim.name)], vec![]);
        Some(when(conditions, vec![delete(&claim.entry_key()), Op::Txn(free_name)], vec![]))
    }

    /// The revision that created the claim's entry, as the reply to a request or a follow-up shows it.
    fn entry_position(reply: &TxnReply) -> Option<Revision> {
        Some(ranges(reply).nth(1)?.kvs.first()?.create_revision)
    }

    /// As [`Acquisition::follow_up`]. Pass its reply to [`accepts_follow_up`](Self::accepts_follow_up).
    pub fn follow_up(&self) -> Option<Txn> {
        self.acquisition.follow_up()
    }

    /// Whether a follow-up has taken the lock with the entry that the request saw. A later entry belongs to a call that may abandon it.
    pub fn accepts_follow_up(request_reply: &TxnReply, follow_up_reply: &TxnReply) -> bool {
        follow_up_reply.succeeded && Self::entry_position(follow_up_reply) == Self::entry_position(request_reply)
    }

    /// As [`Acquisition::preview`].
    pub fn preview(&mut self, reply: &TxnReply) {
        self.acquisition.preview(reply);
    }

    /// As [`Acquisition::advance`]. `None` means that the entry was removed, by a release or with its lease. Joining again would take a
    /// lock that the client no longer waits for.
    pub fn advance(&mut self, reply: &TxnReply, epoch: u64) -> Option<Progress> {
        let was_read = self.acquisition.phase == Phase::Inspect;
        self.advance_in_epoch(reply, was_read.then_some(epoch))
    }

    /// As [`advance`](Self::advance), with the epoch of [`Acquisition::advance_in_epoch`].
    pub fn advance_in_epoch(&mut self, reply: &TxnReply, epoch: Option<u64>) -> Option<Progress> {
        if self.acquisition.phase == Phase::Join {
            self.is_repetition = matches!(reply.replies.first(), Some(OpReply::Txn(join)) if !join.succeeded);
        }
        let position = self.acquisition.position;
        // A later entry belongs to another call, which may abandon it.
        if position != Revision(0) && Self::entry_position(reply).is_some_and(|found| found != position) {
            return None;
        }

        let progress = self.acquisition.advance_in_epoch(reply, epoch);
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
        let (key, range_end) = self.range();
        when(vec![], vec![Op::Range(RangeQuery { key, range_end, ..RangeQuery::default() })], vec![])
    }

    /// The claims in its reply.
    pub fn claims(&self, reply: &TxnReply) -> Vec<Claim> {
        let keys = ranges(reply).flat_map(|range| &range.kvs).filter(|key| key.lease == self.lease);
        keys.filter_map(|key| Some(Claim::new(self.name.clone(), entry_mode(&self.name, key)?, self.lease))).collect()
    }

    fn range(&self) -> (Bytes, Bytes) {
        let key = Claim::new(self.name.clone(), LockMode::Exclusive, self.lease).entry_key();
        let range_end = [&key[..], b"/"].concat().into();
        (key, range_end)
    }
}

impl Claim {
    /// The shared or counted claim whose entry is `key`, which is attached to `lease`.
    pub fn from_joint_entry(key: &Bytes, lease: LeaseId) -> Option<Self> {
        let name_length = key.iter().rposition(|&byte| byte == b'/')?;
        let mode = std::str::from_utf8(&key[name_length + 1..]).ok()?.strip_prefix(&lease_text(lease))?.strip_prefix('.')?;
        Some(Self::new(key.slice(..name_length), LockMode::parse(mode).filter(|&mode| mode != LockMode::Exclusive)?, lease))
    }

    /// Conditions that the lease has no key in the range of a [`ClaimSearch`], apart from this claim's two.
    fn has_no_other_mode(&self) -> Vec<Compare> {
        let (start, end) = ClaimSearch::new(self.name.clone(), self.lease).range();
        let mut own_keys = [self.entry_key(), self.repetition_key()];
        own_keys.sort();

        let [first, second] = own_keys;
        let after = |key: &Bytes| Bytes::from([&key[..], b"\0"].concat());
        let gaps = [(start, first.clone()), (after(&first), second.clone()), (after(&second), end)];
        let lacks_lease = |gap| Compare { relation: Relation::NotEqual, ..compare_range(gap, Target::Lease(self.lease)) };
        gaps.into_iter().filter(|(start, end)| start < end).map(lacks_lease).collect()
    }

    pub(super) fn repetition_key(&self) -> Bytes {
        [&self.name[..], b"/", lease_text(self.lease).as_bytes(), b".repeated"].concat().into()
    }
}
