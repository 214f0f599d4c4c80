//! Applies [`CrossCommand`]s to a store.

use super::call::Call;
use super::command::{Age, CrossCommand, PartState, TxnId, Vote};
use super::fence::{Fence, FenceState};
use super::locks::split_spans;
use super::part::{Guard, PreparedPart, check_part, check_part_size};
use super::reply::{CrossError, CrossReply, CrossStatus, DELETED_KEYS_MAX};
use crate::budget::Budget;
use crate::cost::RECORD_NS;
use crate::hash::hash;
use crate::incremental_apply::SLICE_NS;
use crate::keyspace::growth::GrowthPhase;
use crate::lease::LEASE_BYTES;
use crate::record::RECORD_OVERHEAD_BYTES;
use crate::timeline::Origin;
use crate::{Account, AlarmKind, Kv, KvError, LeaseId, Op, Ordering, Put, RESPONSE_BYTES_MAX, RangeAnswer, Revision, Txn};
use bytes::Bytes;
use concur_base::{ApplyStep, KeyLocks, ReplyNeeds, Span, Wire};
use std::collections::{BTreeMap, BTreeSet};

impl Kv {
    /// A summary of the store's transactions across stores.
    pub fn cross_status(&self) -> CrossStatus {
        self.cross.status()
    }

    /// The store's role in a copy between keyspaces.
    pub fn fence(&self) -> Fence {
        self.cross.fence.get(&()).cloned().unwrap_or_default()
    }

    /// The parts whose keys are locked.
    pub fn prepared_parts(&self) -> impl Iterator<Item = (TxnId, &PreparedPart)> {
        self.cross.parts.iter().map(|(id, part)| (*id, part))
    }

    /// Whether the [`Resolver`](super::Resolver) has timers that other requests wait for.
    pub fn has_transaction_timers(&self) -> bool {
        let state = &self.cross;
        state.has_locks() || !state.reservations.is_empty() || !state.unsettled.is_empty() || !state.paused_readers.is_empty()
    }

    /// Applies an encoded command; `None` if it is malformed, or the group's feature level is too low.
    pub(crate) fn apply_cross(&mut self, encoded: &Bytes, time_ms: u64, needs: ReplyNeeds) -> Option<ApplyStep> {
        let (account, store, command) = CrossCommand::decode(encoded).filter(|_| needs.can_block)?;
        self.set_origin((&account).into(), time_ms);
        let call = Call {
            account,
            store,
            time_ms,
            is_client_waiting: needs.is_client_waiting,
            is_legacy: CrossCommand::is_legacy(encoded),
            allows_large_part: CrossCommand::allows_large_part(encoded),
        };
        let mut reply = self.dispatch_cross(command, &call).unwrap_or_else(CrossReply::Refused);
        self.end_command(false);
        let client_reply = reply.to_bytes();
        // A session keeps no reads, so an erasure has nothing to redact.
        if let CrossReply::Prepared { reads, .. } | CrossReply::Locked { reads, .. } | CrossReply::Decided { reads, .. } = &mut reply {
            *reads = None;
        }
        Some(ApplyStep::Done { client_reply, session_reply: needs.session_bytes_max.map_or_else(Bytes::new, |_| reply.to_bytes()) })
    }

    /// The part of [`check_limits`](Self::check_limits) for these commands.
    pub(crate) fn check_cross_limits(&self, encoded: &Bytes) -> Result<(), KvError> {
        let Some((account, _, command)) = CrossCommand::decode(encoded) else { return Ok(()) };
        let evaluated_part = command.part().filter(|_| !matches!(command, CrossCommand::Reserve { .. }));
        evaluated_part.filter(|part| self.authorise_part(part, &account).is_ok()).map_or(Ok(()), |part| self.check_txn_cost(part))
    }

    fn dispatch_cross(&mut self, command: CrossCommand, call: &Call) -> Result<CrossReply, CrossError> {
        if self.growth_phase() != GrowthPhase::Idle {
            self.check_growth_admits_cross(&command, self.is_decided_commit(&command, call)?)?;
        }

        match command {
            CrossCommand::Prepare { age: Age { started_ms: 0, .. }, .. }
            | CrossCommand::PrepareGuarded { age: Age { started_ms: 0, .. }, .. }
            | CrossCommand::Lock { age: Age { started_ms: 0, .. }, .. }
            | CrossCommand::Reserve { age: Age { started_ms: 0, .. }, .. }
            | CrossCommand::AwaitTurn { .. } => {
                return Err(KvError::Malformed.into());
            }
            CrossCommand::Prepare { id, age, part } => return self.prepare(id, age, part, &Guard::default(), call),
            CrossCommand::PrepareGuarded { id, age, part, guard } => return self.prepare(id, age, part, &guard, call),
            CrossCommand::Commit { id, part, votes } => return self.commit(id, None, &part, &Guard::default(), votes, call),
            CrossCommand::CommitGuarded { id, age, part, guard, votes } => return self.commit(id, Some(age), &part, &guard, votes, call),
            CrossCommand::Abort { id } => return self.abort(id, call),
            CrossCommand::Resolve { id, votes } => match self.cross.parts.get(&id) {
                Some(part) => {
                    self.check_owner(&part.owner, call)?;
                    self.resolve(id, votes.contains(&part.vote), call);
                }
                None if !votes.is_empty() && votes.iter().all(|vote| vote.store != call.store) => return Ok(CrossReply::HistoryChanged),
                None => {}
            },
            CrossCommand::Lock { id, age, part, guard, is_only_part } => {
                return self.lock_snapshot(id, age, part, &guard, is_only_part, call);
            }
            CrossCommand::Unlock { id, vote } => return self.unlock_snapshot(id, vote, call),
            CrossCommand::Reserve { age, part } => return self.reserve(age, &part, call),
            CrossCommand::ReserveKeys { nonce, keys } => {
                self.auth.check_root(&call.account)?;
                self.check_scope()?;
                let is_reserved = self.cross.reserve(Age::oldest(nonce), crate::ROOT, keys, call.time_ms);
                return Ok(if is_reserved { CrossReply::Status(self.cross_status()) } else { CrossReply::Conflict });
            }
            CrossCommand::ReadFence => return Ok(CrossReply::Fence(self.read_fence(call)?)),
            CrossCommand::AdvanceFence { expected, token, state, part } => {
                return self.advance_fence(expected, token, state, &part, &Guard::default(), call);
            }
            CrossCommand::AdvanceFenceWithTtls { expected, token, part, ttls } => {
                return self.advance_fence(expected, token, None, &part, &Guard { ttls, ..Guard::default() }, call);
            }
            CrossCommand::Release { age } => {
                self.check_reservation_owner(age, call)?;
                self.cross.reservations.remove(&age);
            }
            CrossCommand::ForceResolve { id, commit } => {
                self.auth.check_root(&call.account)?;
                self.cross.parts.get(&id).filter(|part| part.state == PartState::InDoubt).ok_or(CrossError::NotInDoubt)?;
                self.resolve(id, commit, call);
            }
            _ if call.account != Account::Node => return Err(KvError::PermissionDenied.into()),
            CrossCommand::SetScope { scope } if scope == self.cross.summary().scope => {}
            CrossCommand::SetScope { scope } => self.cross.update_summary(|summary| summary.scope = scope),
            CrossCommand::SetShard { shard } => self.cross.set_shard(shard),
            CrossCommand::MarkPart { id, state } => self.cross.mark_part(id, state),
            CrossCommand::ListParts { home } => {
                return Ok(CrossReply::Parts(self.cross.parts.keys().filter(|id| id.home.group.is_related_to(home)).copied().collect()));
            }
            CrossCommand::Settle { participant, counter, held } => self.cross.settle(participant, counter, &held),
            CrossCommand::Forget { floor } => self.cross.forget(floor),
            CrossCommand::PauseReader { user, is_paused } => self.cross.pause_reader(user, is_paused),
            CrossCommand::Growth(command) => return self.apply_growth(command, call.time_ms).map(CrossReply::Growth),
        }
        Ok(CrossReply::Done { revision: self.store.visible_revision() })
    }

    fn prepare(&mut self, id: TxnId, age: Age, txn: Txn, guard: &Guard, call: &Call) -> Result<CrossReply, CrossError> {
        self.authorise_call(&txn, call)?;
        self.check_scope()?;
        self.check_any_permission(call)?;
        match self.cross.parts.get(&id) {
            Some(held) if held.txn == txn && held.ttls == guard.ttls => {
                return Ok(CrossReply::Prepared { vote: held.vote, reads: self.read_part(&txn, RESPONSE_BYTES_MAX, call) });
            }
            None if id.home.group != call.store.group => {}
            _ => return Err(CrossError::InvalidParts),
        }
        self.check_fence(&txn)?;
        guard.check_history(call.store)?;

        if !self.can_lock(&txn.footprint(), age, call) || self.lacks_quota_for_reader(call) {
            return Ok(self.conflict_reply(&txn, call));
        }
        if !self.evaluate_part(&txn, guard)? {
            return Ok(CrossReply::ConditionFailed);
        }
        if self.touches_lease(&txn, |lease| !self.leases.is_private(lease)) {
            return Err(CrossError::LeasedKey);
        }
        // Overlapping parts could otherwise keep a key from expiring for ever.
        if self.touches_lease(&txn, |lease| self.leases.is_due(lease, call.time_ms)) {
            return Ok(CrossReply::Conflict);
        }

        // Only the preparing client knows its age's nonce and its part, so another cannot guess the vote.
        let counter = self.cross.summary().counter;
        let number = if call.is_legacy { counter } else { hash(&((counter, call.time_ms), age, txn.to_bytes()).to_bytes()) };
        let (vote, reads) = (Vote { store: call.store, number }, self.read_part(&txn, RESPONSE_BYTES_MAX, call));
        let owner = call.user_name().to_owned();
        let operator = if let Account::Operator { name, .. } = &call.account { Some(name.clone()) } else { None };
        let ttls = guard.ttls.clone();
        let part = PreparedPart { vote, owner, txn, state: PartState::Prepared, prepared_ms: call.time_ms, ttls, operator };
        self.cross.add_part(id, &part);
        Ok(CrossReply::Prepared { vote, reads })
    }

    fn resolve(&mut self, id: TxnId, is_committed: bool, call: &Call) {
        if let Some(part) = self.cross.remove_part(id).filter(|_| is_committed) {
            self.store.timeline.origin =
                Origin { time_ms: call.time_ms, author: part.author(), transaction: Some(id), prepared_ms: Some(part.prepared_ms) };
            self.write_part(&part.txn, &part.ttls, call);
        }
    }

    fn read_fence(&self, call: &Call) -> Result<Fence, KvError> {
        self.auth.check_root(&call.account)?;
        Ok(self.fence())
    }

    fn advance_fence(
        &mut self,
        expected: u64,
        token: u64,
        state: Option<FenceState>,
        part: &Txn,
        guard: &Guard,
        call: &Call,
    ) -> Result<CrossReply, CrossError> {
        let mut fence = self.read_fence(call)?;
        self.authorise_call(part, call)?;
        self.check_scope()?;
        if fence.token == expected {
            if self.cross.is_locked(&part.footprint()) {
                return Ok(CrossReply::Conflict);
            }
            if !self.evaluate_part(part, guard)? {
                return Ok(CrossReply::ConditionFailed);
            }
            self.write_part(part, &guard.ttls, call);
            if matches!((&fence.state, &state), (FenceState::Importing(_), Some(FenceState::Imported(_)))) {
                self.discard_history_of_copy();
            }
            fence = Fence { token, state: state.unwrap_or(fence.state) };
            self.cross.fence.insert((), &fence);
        }
        Ok(CrossReply::Fence(fence))
    }

    /// The copied keys existed before their puts, so no revert may return to a time or a revision of the copy.
    fn discard_history_of_copy(&mut self) {
        if self.store.timeline.is_started() {
            // This fails only if no version is left to discard.
            let _ = self.compact(self.store.revision);
            self.store.timeline.restart_at(self.store.revision, self.store.timeline.origin.time_ms);
        }
    }

    /// Never gives [`CrossError::Moved`], which earlier releases' coordinators cannot decode.
    pub(super) fn check_fence(&self, part: &Txn) -> Result<(), CrossError> {
        let is_refused = if part.is_read_only() { self.cross.moved_to().is_some() } else { self.cross.is_read_only() };
        if is_refused { Err(CrossError::ReadOnly) } else { Ok(()) }
    }

    pub(super) fn check_scope(&self) -> Result<(), CrossError> {
        if self.cross.summary().scope.is_some() { Ok(()) } else { Err(CrossError::NotInScope) }
    }

    /// Checks the part of a logged command, which keeps the limit that it was proposed with.
    pub(super) fn authorise_call(&self, part: &Txn, call: &Call) -> Result<(), CrossError> {
        if call.allows_large_part {
            return self.authorise_part(part, &call.account);
        }
        check_part(part, self.config.txn_ops_max)?;
        self.check_permissions(part, &call.account)
    }

    pub(super) fn authorise_part(&self, part: &Txn, account: &Account) -> Result<(), CrossError> {
        check_part_size(part)?;
        self.check_permissions(part, account)
    }

    fn check_permissions(&self, part: &Txn, account: &Account) -> Result<(), CrossError> {
        self.auth.check_user(account)?;
        Ok(self.authorise_txn(account, part, &mut BTreeSet::new())?)
    }

    /// Compares only the name, so that an owner who has lost a permission can still release locks.
    pub(super) fn check_owner(&self, owner: &str, call: &Call) -> Result<(), KvError> {
        if !owner.is_empty() && owner == call.user_name() { Ok(()) } else { self.auth.check_root(&call.account) }
    }

    pub(super) fn check_reservation_owner(&self, age: Age, call: &Call) -> Result<(), KvError> {
        self.cross.reservations.get(&age).map_or(Ok(()), |reservation| self.check_owner(&reservation.owner, call))
    }

    /// Returns whether a part's conditions hold. If they do, its writes cannot fail while its keys stay unchanged.
    pub(super) fn evaluate_part(&mut self, part: &Txn, guard: &Guard) -> Result<bool, CrossError> {
        if self.alarms().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
            return Err(KvError::Corrupt.into());
        }
        guard.check_ttls(part)?;
        // As in plain requests, reads and deletes pass a full store. Parts and outcomes have limits of their own.
        if let cost_bytes @ 1.. = Self::txn_cost_bytes(part) {
            self.check_quota(cost_bytes + RECORD_OVERHEAD_BYTES + guard.ttls.len() as u64 * LEASE_BYTES)?;
        }
        self.record_part_work(part);
        if let Some(revision) = guard.unchanged_since
            && !self.are_writes_unchanged(part, revision)?
        {
            return Ok(false);
        }
        let has_count = |(&index, &count): (&u32, &u64)| {
            part.compare
                .get(index as usize)
                .is_some_and(|range| self.store.range(&range.key, &range.range_end, None).count() as u64 == count)
        };
        if !guard.counts.iter().all(has_count) || self.plan_txn(part)? != [true] {
            return Ok(false);
        }
        let deletes = part.success.iter().filter_map(|op| if let Op::DeleteRange(delete) = op { Some(delete) } else { None });
        let mut deleted_keys = deletes.flat_map(|delete| self.store.range(&delete.key, &delete.range_end, None));
        if deleted_keys.nth(DELETED_KEYS_MAX).is_some() { Err(CrossError::TooManyDeletes) } else { Ok(true) }
    }

    /// Evaluates [`Guard::unchanged_since`].
    fn are_writes_unchanged(&self, part: &Txn, since: Revision) -> Result<bool, KvError> {
        if self.store.ordering == Ordering::PerKey {
            return Err(KvError::OrderedPerKey);
        }
        // A compaction may have removed a later deletion from the index.
        if !(self.history_start()..=self.store.revision).contains(&since) || self.has_erasure_after(since) {
            return Ok(false);
        }

        let is_unchanged =
            |key: &[u8], range_end: &[u8]| self.store.keys.range(key, range_end).all(|(_, versions)| versions.latest.revision <= since);
        Ok(part.success.iter().all(|op| match op {
            Op::Put(put) => is_unchanged(&put.key, &[]),
            Op::DeleteRange(delete) => is_unchanged(&delete.key, &delete.range_end),
            Op::Range(_) | Op::Txn(_) => true,
        }))
    }

    /// Whether one of a part's keys has a matching lease, or gets one.
    fn touches_lease(&self, part: &Txn, matches: impl Fn(LeaseId) -> bool) -> bool {
        if self.leases.len() == 0 {
            return false;
        }
        let is_match = |lease: LeaseId| lease != LeaseId::NONE && matches(lease);
        let has_leased_key = |span: &Span| {
            let range_end: &[u8] = match span {
                Span::Key(_) => &[],
                Span::Range { end, .. } => end,
                Span::From(_) => &[0],
            };
            self.store.range(span.start(), range_end, None).any(|(_, version)| is_match(version.lease))
        };
        let keys = part.footprint();
        let (reads, writes) = split_spans(&keys);
        reads.iter().chain(writes).any(has_leased_key) || part.success.iter().any(|op| matches!(op, Op::Put(put) if is_match(put.lease)))
    }

    pub(super) fn read_part(&self, part: &Txn, bytes_max: usize, call: &Call) -> Option<Vec<RangeAnswer>> {
        let mut budget = call.is_client_waiting.then(|| Budget::new(bytes_max))?;
        self.record_part_work(part);
        let read = |op: &Op| if let Op::Range(range) = op { Some(self.execute_range(range, &mut budget)) } else { None };
        let reads = part.success.iter().map_while(read).collect();
        (!budget.is_exceeded()).then_some(reads)
    }

    pub(super) fn write_part(&mut self, part: &Txn, ttls: &BTreeMap<u32, i64>, call: &Call) {
        for (index, op) in (0..).zip(&part.success) {
            match op {
                Op::Put(put) => {
                    let lease = match ttls.get(&index) {
                        Some(&ttl_s) => self.grant_private_lease(ttl_s, call.time_ms, self.cross.summary().counter),
                        None => put.lease,
                    };
                    self.apply_put(&Put { lease, ..put.clone() }, &mut Budget::exhausted());
                }
                Op::DeleteRange(delete) => drop(self.delete_keys(delete, usize::MAX)),
                Op::Range(_) | Op::Txn(_) => {}
            }
        }
        self.record_work(self.store.written_records.iter().map(|record| RECORD_NS + record.bytes().len() as u64).sum());
    }

    fn record_part_work(&self, part: &Txn) {
        self.record_work(self.estimate(SLICE_NS, |cost| cost.add_txn(part)).ns);
    }
}
