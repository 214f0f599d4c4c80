//! Applies [`CrossCommand`]s to a store.

use super::command::{Age, CrossCommand, PartState, StoreId, TxnId, Vote};
use super::fence::{Fence, FenceState};
use super::locks::split_spans;
use super::part::{PreparedPart, check_part};
use super::reply::{CrossError, CrossReply, CrossStatus, DELETED_KEYS_MAX, Decision, STORES_MAX};
use crate::budget::Budget;
use crate::cost::{KEY_NS, RECORD_NS};
use crate::incremental_apply::SLICE_NS;
use crate::record::RECORD_OVERHEAD_BYTES;
use crate::{Account, AlarmKind, Kv, KvError, LeaseId, Op, RESPONSE_BYTES_MAX, RangeAnswer, Txn};
use bytes::Bytes;
use concur_core::{ApplyStep, KeyLocks, ReplyNeeds, Span, Wire};
use std::collections::BTreeSet;

/// The circumstances of one command.
struct Call {
    account: Account,
    store: StoreId,
    time_ms: u64,
    is_client_waiting: bool,
}

impl Call {
    fn user_name(&self) -> &str {
        if let Account::User { name, .. } = &self.account { name } else { "" }
    }
}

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

    /// Applies an encoded command; `None` if it is malformed, or the group's feature level is too low.
    pub(crate) fn apply_cross(&mut self, encoded: &Bytes, time_ms: u64, needs: ReplyNeeds) -> Option<ApplyStep> {
        let (account, store, command) = CrossCommand::decode(encoded).filter(|_| needs.can_block)?;
        let call = Call { account, store, time_ms, is_client_waiting: needs.is_client_waiting };
        let mut reply = self.dispatch_cross(command, &call).unwrap_or_else(CrossReply::Refused);
        self.end_command(false);
        let client_reply = reply.to_bytes();
        // A session keeps no reads, so an erasure has nothing to redact.
        if let CrossReply::Prepared { reads, .. } | CrossReply::Decided { reads, .. } = &mut reply {
            *reads = None;
        }
        Some(ApplyStep::Done { client_reply, session_reply: needs.session_bytes_max.map_or_else(Bytes::new, |_| reply.to_bytes()) })
    }

    /// The part of [`check_limits`](Self::check_limits) for these commands.
    pub(crate) fn check_cross_limits(&self, encoded: &Bytes) -> Result<(), KvError> {
        match CrossCommand::decode(encoded) {
            Some((
                account,
                _,
                CrossCommand::Prepare { part, .. } | CrossCommand::Commit { part, .. } | CrossCommand::AdvanceFence { part, .. },
            )) if self.authorise_part(&part, &account).is_ok() => self.check_txn_cost(&part),
            _ => Ok(()),
        }
    }

    fn dispatch_cross(&mut self, command: CrossCommand, call: &Call) -> Result<CrossReply, CrossError> {
        match command {
            CrossCommand::Prepare { age: Age { started_ms: 0, .. }, .. } | CrossCommand::Reserve { age: Age { started_ms: 0, .. }, .. } => {
                return Err(KvError::Malformed.into());
            }
            CrossCommand::Prepare { id, age, part } => return self.prepare(id, age, part, call),
            CrossCommand::Commit { id, part, votes } => return self.commit(id, &part, votes, call),
            CrossCommand::Abort { id } => return self.abort(id, call),
            CrossCommand::Resolve { id, votes } => match self.cross.parts.get(&id) {
                Some(part) => {
                    self.check_owner(&part.owner, call)?;
                    self.resolve(id, votes.contains(&part.vote));
                }
                None if !votes.is_empty() && votes.iter().all(|vote| vote.store != call.store) => return Ok(CrossReply::HistoryChanged),
                None => {}
            },
            CrossCommand::Reserve { age, part } => {
                self.authorise_part(&part, &call.account)?;
                self.check_reservation_owner(age, call)?;
                if !self.cross.reserve(age, call.user_name(), part.footprint(), call.time_ms) {
                    return Ok(CrossReply::Conflict);
                }
            }
            CrossCommand::ReserveKeys { nonce, keys } => {
                self.auth.check_root(&call.account)?;
                self.check_scope()?;
                let is_reserved = self.cross.reserve(Age::oldest(nonce), crate::ROOT, keys, call.time_ms);
                return Ok(if is_reserved { CrossReply::Status(self.cross_status()) } else { CrossReply::Conflict });
            }
            CrossCommand::ReadFence => return Ok(CrossReply::Fence(self.read_fence(call)?)),
            CrossCommand::AdvanceFence { expected, token, state, part } => return self.advance_fence(expected, token, state, &part, call),
            CrossCommand::Release { age } => {
                self.check_reservation_owner(age, call)?;
                self.cross.reservations.remove(&age);
            }
            CrossCommand::ForceResolve { id, commit } => {
                self.auth.check_root(&call.account)?;
                self.cross.parts.get(&id).filter(|part| part.state == PartState::InDoubt).ok_or(CrossError::NotInDoubt)?;
                self.resolve(id, commit);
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
        }
        Ok(CrossReply::Done { revision: self.store.visible_revision() })
    }

    fn prepare(&mut self, id: TxnId, age: Age, txn: Txn, call: &Call) -> Result<CrossReply, CrossError> {
        self.authorise_part(&txn, &call.account)?;
        match self.cross.parts.get(&id) {
            Some(held) if held.txn == txn => return Ok(CrossReply::Prepared { vote: held.vote, reads: self.read_part(&txn, call) }),
            None if id.home.group != call.store.group => {}
            _ => return Err(CrossError::InvalidParts),
        }
        self.check_fence(&txn)?;
        let keys = txn.footprint();
        self.record_work(self.cross.comparison_count(&keys) * KEY_NS);
        if !self.cross.can_prepare(&keys, age) {
            return Ok(CrossReply::Conflict);
        }
        if !self.evaluate_part(&txn)? {
            return Ok(CrossReply::ConditionFailed);
        }
        if self.touches_lease(&txn) {
            return Err(CrossError::LeasedKey);
        }
        let (vote, reads) = (Vote { store: call.store, number: self.cross.summary().counter }, self.read_part(&txn, call));
        let owner = call.user_name().to_owned();
        self.cross.add_part(id, &PreparedPart { vote, owner, txn, state: PartState::Prepared, prepared_ms: call.time_ms });
        Ok(CrossReply::Prepared { vote, reads })
    }

    fn commit(&mut self, id: TxnId, part: &Txn, votes: Vec<Vote>, call: &Call) -> Result<CrossReply, CrossError> {
        if let Some(reply) = self.final_reply(id, call)? {
            return Ok(reply);
        }
        self.authorise_part(part, &call.account)?;
        self.check_fence(part)?;
        let group_count = || votes.iter().map(|vote| vote.store.group).chain([call.store.group]).collect::<BTreeSet<_>>().len();
        if votes.len() >= STORES_MAX || group_count() <= votes.len() {
            return Err(CrossError::InvalidParts);
        }
        if self.cross.is_locked(&part.footprint()) {
            return Ok(self.decide(id, Decision::Conflict, None));
        }
        if !self.evaluate_part(part)? {
            return Ok(self.decide(id, Decision::ConditionFailed, None));
        }
        let reads = self.read_part(part, call);
        self.write_part(part);
        Ok(self.decide(id, Decision::Committed(votes), Some(reads.unwrap_or_default())))
    }

    fn abort(&mut self, id: TxnId, call: &Call) -> Result<CrossReply, CrossError> {
        // A participant may learn of the home's scope before the home does, so a node's abort is always recorded.
        if !self.cross.is_used() && call.account != Account::Node {
            return Err(CrossError::NotInScope);
        }
        Ok(self.final_reply(id, call)?.unwrap_or_else(|| self.decide(id, Decision::Aborted, None)))
    }

    /// The reply for a transaction that this store can no longer decide. Any user who knows the id may have it.
    fn final_reply(&self, id: TxnId, call: &Call) -> Result<Option<CrossReply>, KvError> {
        if self.auth.is_enabled() && call.account == Account::Nobody {
            return Err(KvError::UserEmpty);
        }
        let summary = self.cross.summary();
        Ok(match self.cross.outcomes.get(&id) {
            Some(outcome) => Some(self.decided_reply(outcome.decision.clone(), None)),
            None if id.home != call.store => Some(CrossReply::HistoryChanged),
            None => (!(summary.floor..=summary.counter).contains(&id.ticket)).then_some(CrossReply::Forgotten),
        })
    }

    fn decide(&mut self, id: TxnId, decision: Decision, reads: Option<Vec<RangeAnswer>>) -> CrossReply {
        self.cross.record_decision(id, decision.clone());
        self.decided_reply(decision, reads)
    }

    fn decided_reply(&self, decision: Decision, reads: Option<Vec<RangeAnswer>>) -> CrossReply {
        CrossReply::Decided { decision, reads, revision: self.store.visible_revision(), ticket: self.cross.summary().counter }
    }

    fn resolve(&mut self, id: TxnId, is_committed: bool) {
        if let Some(part) = self.cross.remove_part(id).filter(|_| is_committed) {
            self.write_part(&part.txn);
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
        call: &Call,
    ) -> Result<CrossReply, CrossError> {
        let mut fence = self.read_fence(call)?;
        self.authorise_part(part, &call.account)?;
        if fence.token == expected {
            if self.cross.is_locked(&part.footprint()) {
                return Ok(CrossReply::Conflict);
            }
            if !self.evaluate_part(part)? {
                return Ok(CrossReply::ConditionFailed);
            }
            self.write_part(part);
            fence = Fence { token, state: state.unwrap_or(fence.state) };
            self.cross.fence.insert((), &fence);
        }
        Ok(CrossReply::Fence(fence))
    }

    /// Never gives [`CrossError::Moved`], which earlier releases' coordinators cannot decode.
    fn check_fence(&self, part: &Txn) -> Result<(), CrossError> {
        let is_refused = if part.is_read_only() { self.cross.moved_to().is_some() } else { self.cross.is_read_only() };
        if is_refused { Err(CrossError::ReadOnly) } else { Ok(()) }
    }

    fn check_scope(&self) -> Result<(), CrossError> {
        if self.cross.summary().scope.is_some() { Ok(()) } else { Err(CrossError::NotInScope) }
    }

    fn authorise_part(&self, part: &Txn, account: &Account) -> Result<(), CrossError> {
        check_part(part, self.config.txn_ops_max)?;
        self.auth.check_user(account)?;
        self.authorise_txn(account, part, &mut BTreeSet::new())?;
        self.check_scope()
    }

    /// Compares only the name, so that an owner who has lost a permission can still release locks.
    fn check_owner(&self, owner: &str, call: &Call) -> Result<(), KvError> {
        if !owner.is_empty() && owner == call.user_name() { Ok(()) } else { self.auth.check_root(&call.account) }
    }

    fn check_reservation_owner(&self, age: Age, call: &Call) -> Result<(), KvError> {
        self.cross.reservations.get(&age).map_or(Ok(()), |reservation| self.check_owner(&reservation.owner, call))
    }

    /// Returns whether a part's conditions hold. If they do, its writes cannot fail while its keys stay unchanged.
    fn evaluate_part(&mut self, part: &Txn) -> Result<bool, CrossError> {
        if self.alarms().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
            return Err(KvError::Corrupt.into());
        }
        // As in plain requests, reads and deletes pass a full store. Parts and outcomes have limits of their own.
        if let cost_bytes @ 1.. = Self::txn_cost_bytes(part) {
            self.check_quota(cost_bytes + RECORD_OVERHEAD_BYTES)?;
        }
        self.record_part_work(part);
        if self.plan_txn(part)? != [true] {
            return Ok(false);
        }
        let deletes = part.success.iter().filter_map(|op| if let Op::DeleteRange(delete) = op { Some(delete) } else { None });
        let mut deleted_keys = deletes.flat_map(|delete| self.store.range(&delete.key, &delete.range_end, None));
        if deleted_keys.nth(DELETED_KEYS_MAX).is_some() { Err(CrossError::TooManyDeletes) } else { Ok(true) }
    }

    fn touches_lease(&self, part: &Txn) -> bool {
        if self.leases.len() == 0 {
            return false;
        }
        let has_leased_key = |span: &Span| {
            let range_end: &[u8] = match span {
                Span::Key(_) => &[],
                Span::Range { end, .. } => end,
                Span::From(_) => &[0],
            };
            self.store.range(span.start(), range_end, None).any(|(_, version)| version.lease != LeaseId::NONE)
        };
        let keys = part.footprint();
        let (reads, writes) = split_spans(&keys);
        reads.iter().chain(writes).any(has_leased_key)
            || part.success.iter().any(|op| matches!(op, Op::Put(put) if put.lease != LeaseId::NONE))
    }

    fn read_part(&self, part: &Txn, call: &Call) -> Option<Vec<RangeAnswer>> {
        let mut budget = call.is_client_waiting.then(|| Budget::new(RESPONSE_BYTES_MAX))?;
        self.record_part_work(part);
        let read = |op: &Op| if let Op::Range(range) = op { Some(self.execute_range(range, &mut budget)) } else { None };
        let reads = part.success.iter().map_while(read).collect();
        (!budget.is_exceeded()).then_some(reads)
    }

    fn write_part(&mut self, part: &Txn) {
        for op in &part.success {
            match op {
                Op::Put(put) => drop(self.apply_put(put, &mut Budget::exhausted())),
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
