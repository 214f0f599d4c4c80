//! The home's side of a transaction: it records one decision, and repeats it.
//!
//! A user who learns another's id can send a `Commit` first. Its decision lacks the participants' votes, which cannot be guessed, and is
//! bound to its own part and sender. To the real transaction it is therefore an abort.

use super::call::Call;
use super::command::{Age, CrossCommand, TxnId, Vote};
use super::part::Guard;
use super::reply::{CrossError, CrossReply, Decision, STORES_MAX};
use super::state::{Committer, user_id};
use crate::hash::hash;
use crate::{Account, Kv, KvError, RESPONSE_BYTES_MAX, RangeAnswer, Txn};
use concur_base::{KeyLocks, Wire};
use std::collections::BTreeSet;

impl Kv {
    pub(super) fn commit(
        &mut self,
        id: TxnId,
        age: Option<Age>,
        part: &Txn,
        guard: &Guard,
        votes: Vec<Vote>,
        call: &Call,
    ) -> Result<CrossReply, CrossError> {
        let committer = Committer { user: user_id(call.user_name()), request: hash(&part.to_bytes()) ^ hash(&votes.to_bytes()) };
        if let Some(reply) = self.final_reply(id, call)? {
            let is_foreign = self.cross.committer(id).is_some_and(|first| first.request != committer.request);
            return Ok(if is_foreign { self.decided_reply(Decision::Aborted, None) } else { reply });
        }
        self.check_commit(part, guard, &votes, call)?;
        if id.ticket < self.cross.ticket_floor(&call.account) || self.lacks_quota_for_reader(call) {
            return self.abort(id, call);
        }

        let (keys, committer) = (part.footprint(), (!call.is_legacy).then_some(committer));
        self.record_comparisons(&keys);
        if self.cross.is_locked(&keys) || age.is_some_and(|age| self.cross.predecessor(&keys, age).is_some()) {
            let decision = if self.is_doomed(part, call) { Decision::ConditionFailed } else { Decision::Conflict };
            return Ok(self.decide(id, decision, committer, None));
        }
        if !self.evaluate_part(part, guard)? {
            return Ok(self.decide(id, Decision::ConditionFailed, committer, None));
        }

        let reads = self.read_part(part, RESPONSE_BYTES_MAX, call);
        if !votes.is_empty() {
            self.store.timeline.origin.transaction = Some(id);
        }
        self.write_part(part, &guard.ttls, call);
        if let Some(age) = age.filter(|&age| self.check_reservation_owner(age, call).is_ok()) {
            self.cross.reservations.remove(&age);
        }
        Ok(self.decide(id, Decision::Committed(votes), committer, Some(reads.unwrap_or_default())))
    }

    pub(super) fn abort(&mut self, id: TxnId, call: &Call) -> Result<CrossReply, CrossError> {
        // A participant may learn of the home's scope before the home does, so a node's abort is always recorded.
        if call.is_legacy && !self.cross.is_used() && call.account != Account::Node {
            return Err(CrossError::NotInScope);
        }

        let users = self.cross.committer(id).and_then(|committer| committer.user).zip(user_id(call.user_name()));
        let is_foreign = users.is_some_and(|(committer, sender)| committer != sender);
        Ok(match self.final_reply(id, call)? {
            // An `Abort` has no part by which to tell whether the other user has committed the same transaction.
            Some(CrossReply::Decided { decision: Decision::Committed(_), .. }) if is_foreign => CrossReply::Forgotten,
            Some(_) if is_foreign => self.decided_reply(Decision::Aborted, None),
            Some(reply) => reply,
            None if self.is_limited_reader(call) => {
                self.cross.raise_ticket_floor(&call.account, id.ticket);
                self.decided_reply(Decision::Aborted, None)
            }
            None => self.decide(id, Decision::Aborted, None, None),
        })
    }

    /// Whether a command is a `Commit` that only gets a reply, and changes nothing.
    pub(super) fn is_decided_commit(&self, command: &CrossCommand, call: &Call) -> Result<bool, KvError> {
        let (CrossCommand::Commit { id, .. } | CrossCommand::CommitGuarded { id, .. }) = command else { return Ok(false) };
        Ok(self.final_reply(*id, call)?.is_some())
    }

    fn check_commit(&self, part: &Txn, guard: &Guard, votes: &[Vote], call: &Call) -> Result<(), CrossError> {
        self.authorise_call(part, call)?;
        if call.is_legacy || !votes.is_empty() {
            self.check_scope()?;
        }
        self.check_any_permission(call)?;
        self.check_fence(part)?;
        guard.check_history(call.store)?;

        let group_count = || votes.iter().map(|vote| vote.store.group).chain([call.store.group]).collect::<BTreeSet<_>>().len();
        if votes.len() >= STORES_MAX || group_count() <= votes.len() { Err(CrossError::InvalidParts) } else { Ok(()) }
    }

    /// The reply for a transaction that this store can no longer decide.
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

    fn decide(&mut self, id: TxnId, decision: Decision, committer: Option<Committer>, reads: Option<Vec<RangeAnswer>>) -> CrossReply {
        self.cross.record_decision(id, decision.clone(), committer);
        self.decided_reply(decision, reads)
    }

    fn decided_reply(&self, decision: Decision, reads: Option<Vec<RangeAnswer>>) -> CrossReply {
        CrossReply::Decided { decision, reads, revision: self.store.visible_revision(), ticket: self.cross.summary().counter }
    }
}
