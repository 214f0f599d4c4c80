//! The `StateMachine` implementation of the store: encoded commands in, encoded replies out.

use crate::budget::{ANSWER_BYTES_MAX, Budget, Oversized};
use crate::command::{Command, Query};
use crate::footprint::footprint;
use crate::reply::{Answer, Reply};
use crate::snapshot_loader::SnapshotLoader;
use crate::stored_index::IndexWriter;
use crate::{Kv, KvError, Ordering};
use bytes::Bytes;
use concur_core::wire::encode_with_capacity;
use concur_core::{ApplyContext, ApplyStep, Change, Corrupt, Footprint, Loader, ReplyNeeds, StateMachine, StoredState, Wire};
use std::sync::Arc;

impl Kv {
    /// A [loader](StateMachine::loader) that can be sent to another thread.
    pub fn sendable_loader(&self) -> Box<dyn Loader<Self> + Send> {
        Box::new(SnapshotLoader::new(self.config))
    }

    /// Applies a command to completion and returns the reply.
    fn apply_directly(&mut self, command: &Bytes, at: &ApplyContext, needs: ReplyNeeds) -> Bytes {
        let mut step = self.begin_apply(command, at, needs);
        loop {
            match step {
                ApplyStep::Done { answer, .. } => return answer,
                _ => step = self.continue_apply(),
            }
        }
    }

    /// Encodes the required replies. A reply above its size limit becomes an [`Oversized`].
    fn encode_replies(&self, reply: &Reply, is_write: bool, budget: &Budget, needs: ReplyNeeds) -> ApplyStep {
        let oversized = || {
            let succeeded = if let Reply::Txn(txn) = reply { Some(txn.succeeded) } else { None };
            Oversized { applied: is_write, succeeded, revision: self.revision() }.to_bytes()
        };
        let answer = match (needs.answer || needs.session_bytes_max.is_some(), budget.is_exceeded()) {
            (false, _) => Bytes::new(),
            (true, true) => oversized(),
            (true, false) => encode_with_capacity(budget.used_bytes(), |out| reply.put(out)),
        };
        let session_reply = match needs.session_bytes_max {
            Some(bytes_max) if budget.used_bytes() > bytes_max => oversized(),
            Some(_) => answer.clone(),
            None => Bytes::new(),
        };
        ApplyStep::Done { answer, session_reply }
    }
}

impl StateMachine for Kv {
    fn footprint(&self, command: &[u8]) -> Footprint {
        match Command::from_bytes(&Bytes::copy_from_slice(command)) {
            Ok(command) => footprint(&command, self.config.ordering),
            Err(_) => Footprint::Everything,
        }
    }

    fn apply(&mut self, command: &Bytes, at: &ApplyContext) -> Bytes {
        self.apply_directly(command, at, ReplyNeeds::new(true, None))
    }

    fn apply_unanswered(&mut self, command: &Bytes, at: &ApplyContext) {
        self.apply_directly(command, at, ReplyNeeds::new(false, None));
    }

    fn begin_apply(&mut self, command: &Bytes, at: &ApplyContext, needs: ReplyNeeds) -> ApplyStep {
        let mut budget = match (needs.answer, needs.session_bytes_max) {
            (false, None) => Budget::exceeded(),
            (false, Some(bytes_max)) => Budget::new(bytes_max),
            (true, bytes_max) => Budget::new(ANSWER_BYTES_MAX.max(bytes_max.unwrap_or(0))),
        };
        let Ok(command) = Command::from_bytes(command) else {
            self.store.begin();
            return self.encode_replies(&Reply::Refused(KvError::Malformed), false, &budget, needs);
        };
        let reply = match self.begin_command(&command).and_then(|command| Ok((command, self.plan_job(command, at.time_ms)?))) {
            Ok((_, Some(job))) => {
                self.job = Some(Box::new((job, budget, needs)));
                return ApplyStep::Pending;
            }
            Ok((command, None)) => self.dispatch(command, at.time_ms, &mut budget).unwrap_or_else(Reply::Refused),
            Err(error) => Reply::Refused(error),
        };
        let command = command.split_account().1;
        let is_read = matches!(command, Command::Read(_));
        self.end_command(is_read);
        let is_write = !is_read && !matches!(command, Command::Txn(txn) if txn.is_read_only());
        self.encode_replies(&reply, is_write, &budget, needs)
    }

    fn continue_apply(&mut self) -> ApplyStep {
        let Some(mut pending) = self.job.take() else { return ApplyStep::done(Bytes::new()) };
        let (job, budget, needs) = &mut *pending;
        let Some(reply) = self.advance_job(job, budget) else {
            self.job = Some(pending);
            return ApplyStep::Pending;
        };
        self.end_command(false);
        self.encode_replies(&reply, true, budget, *needs)
    }

    fn elapse(&mut self, by_ms: u64) {
        Kv::elapse(self, by_ms);
    }

    fn awaits_time(&self) -> bool {
        self.leases.len() > 0
    }

    fn deadline_allowance_ms(&self) -> Option<u64> {
        Some(self.leases.allowance_ms())
    }

    fn set_deadline_allowance_ms(&mut self, allowance_ms: u64) {
        self.leases.set_allowance_ms(allowance_ms);
        self.meta_dirty = true;
    }

    /// Returns an encoded [`Reply::Read`], as for a replicated read, or an [`Oversized`].
    fn query(&self, query: &[u8]) -> Bytes {
        let answer = match Query::from_bytes(&Bytes::copy_from_slice(query)) {
            Ok(query) => {
                let (account, query) = query.split_account();
                self.answer_within(account, query, ANSWER_BYTES_MAX)
            }
            Err(_) => Ok(Answer::Refused(KvError::Malformed)),
        };
        answer.map_or_else(|oversized| oversized.to_bytes(), |answer| Reply::Read(answer).to_bytes())
    }

    fn query_footprint(&self, query: &[u8]) -> Footprint {
        match Query::from_bytes(&Bytes::copy_from_slice(query)) {
            Ok(Query::As { query, .. }) => footprint(&Command::Read(*query), self.config.ordering),
            Ok(query) => footprint(&Command::Read(query), self.config.ordering),
            Err(_) => Footprint::Everything,
        }
    }

    fn changes(&mut self) -> Vec<Change> {
        Kv::changes(self)
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(Kv::state_entries(self))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.replace(Self::from_state_entries(self.config, entries)?);
        Ok(())
    }

    fn loader(&self) -> Box<dyn Loader<Self>> {
        self.sendable_loader()
    }

    fn resume(&mut self, stored: Arc<dyn StoredState>) -> Result<(), Corrupt> {
        self.replace(Self::from_stored(self.config, &stored)?);
        Ok(())
    }

    fn stored_in(&mut self, stored: Arc<dyn StoredState>) {
        self.store.values.stored = Some(stored);
        self.store.evict();
    }

    fn index_changes(&mut self) -> Vec<Change> {
        let Self { store, index_writer, encoded_changes, .. } = self;
        // An index part must not include a change that may never reach the stored state.
        let stored = store
            .values
            .stored
            .as_ref()
            .filter(|_| store.ordering == Ordering::Total && store.dirty.is_empty() && encoded_changes.is_empty());
        let Some(index) = stored.and_then(|stored| stored.index()) else { return Vec::new() };
        if index_writer.is_none() {
            *index_writer = IndexWriter::replacing(index.as_ref(), store);
        }
        index_writer.as_mut().map_or_else(Vec::new, |writer| writer.advance(index.as_ref(), store))
    }

    fn digest(&self) -> u64 {
        Kv::digest(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, DeleteRange, Put, Revision};

    #[test]
    fn state_is_the_same_with_and_without_a_reply() {
        let put = Command::Put(Put { key: "a".into(), prev_kv: true, ..Put::default() });
        let delete = Command::DeleteRange(DeleteRange { key: "a".into(), range_end: Bytes::new(), prev_kv: true });
        let commands = [put.clone(), put, delete, Command::Compact { revision: Revision(3) }].map(|command| command.to_bytes());
        let (mut replying, mut other, at) = (Kv::new(Config::default()), Kv::new(Config::default()), ApplyContext { time_ms: 1 });
        for command in commands.iter().chain([&Bytes::from("malformed")]) {
            replying.apply(command, &at);
            other.apply_unanswered(command, &at);
            assert_eq!((replying.digest(), replying.changes()), (other.digest(), other.changes()));
        }
        assert_eq!(other.revision(), Revision(4));
    }
}
