//! The `StateMachine` implementation of the tree: encoded commands in, encoded replies out.

use crate::loader::TreeLoader;
use crate::tree::Progress;
use crate::{Command, Operation, Outcome, Query, Reply, Tree, TreeError};
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Change, Corrupt, Footprint, Loader, ReplyNeeds, StateMachine, Wire};
use std::time::Duration;

impl Tree {
    /// A [loader](StateMachine::loader) that can be sent to another thread.
    pub fn sendable_loader(&self) -> Box<dyn Loader<Self> + Send> {
        Box::new(TreeLoader::new())
    }

    fn encode_reply(&self, outcome: Outcome) -> Bytes {
        Reply { zxid: self.zxid(), outcome }.to_bytes()
    }

    /// In place of a large reply, a replica's session keeps `ReplyTooLarge` for a read, and `Done` for writes that were applied.
    fn encode_replies(&self, outcome: Outcome, is_read: bool, needs: ReplyNeeds) -> ApplyStep {
        // Errors are shorter than this, so they are never replaced.
        const SHORT_REPLY_BYTES: usize = 32;
        let client_reply = if is_answered(needs) { self.encode_reply(outcome) } else { Bytes::new() };
        if needs.session_bytes_max.is_none_or(|bytes_max| client_reply.len() <= bytes_max.max(SHORT_REPLY_BYTES)) {
            return ApplyStep::done(client_reply);
        }
        let outcome = if is_read { Outcome::Failed(TreeError::ReplyTooLarge) } else { Outcome::Done };
        ApplyStep::Done { client_reply, session_reply: self.encode_reply(outcome) }
    }
}

impl StateMachine for Tree {
    fn footprint(&self, _command: &[u8]) -> Footprint {
        Footprint::Everything
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        match Command::from_bytes(command) {
            Ok(command) => self.execute(command, context.time_ms).to_bytes(),
            Err(_) => self.encode_reply(Outcome::Failed(TreeError::Marshalling)),
        }
    }

    fn apply_unanswered(&mut self, command: &Bytes, context: &ApplyContext) {
        self.begin_apply(command, context, ReplyNeeds::new(false, None));
        while self.is_applying() {
            self.continue_apply();
        }
    }

    fn begin_apply(&mut self, command: &Bytes, context: &ApplyContext, needs: ReplyNeeds) -> ApplyStep {
        let command = Command::from_bytes(command).map_err(|_| TreeError::Marshalling);
        let is_read = matches!(
            command,
            Ok(Command::Native { operation: Operation::Read(_), .. } | Command::InSession { operation: Operation::Read(_), .. })
        );
        match command.and_then(|command| self.dispatch(command, context.time_ms, is_answered(needs))) {
            Ok(Progress::Done(outcome)) => self.encode_replies(outcome, is_read, needs),
            Ok(Progress::Pending(multi)) => {
                self.pending_multi = Some((multi, needs));
                self.continue_apply()
            }
            Err(error) => self.encode_replies(Outcome::Failed(error), is_read, needs),
        }
    }

    fn continue_apply(&mut self) -> ApplyStep {
        let Some((mut multi, needs)) = self.pending_multi.take() else { return ApplyStep::done(Bytes::new()) };
        let Some(outcome) = multi.advance(self) else {
            self.pending_multi = Some((multi, needs));
            return ApplyStep::Pending;
        };
        self.encode_replies(outcome, false, needs)
    }

    fn take_work_estimate(&mut self) -> Duration {
        Duration::from_nanos(std::mem::take(&mut self.work_ns) as u64)
    }

    fn take_reply_redactor(&mut self) -> Option<concur_base::ReplyRedactor> {
        self.erased_path.take().map(crate::erasure::redactor)
    }

    fn elapse(&mut self, elapsed_ms: u64) {
        self.advance_clock(elapsed_ms);
    }

    fn awaits_time(&self) -> bool {
        !self.sessions.by_id.is_empty() || self.sweep_index.awaits_time()
    }

    fn deadline_tolerance_ms(&self) -> Option<u64> {
        Some(self.header.tolerance_ms)
    }

    fn set_deadline_tolerance_ms(&mut self, tolerance_ms: u64) {
        self.header.tolerance_ms = tolerance_ms;
    }

    fn query(&self, query: &[u8]) -> Bytes {
        self.encode_reply(match Query::from_bytes(&Bytes::copy_from_slice(query)) {
            Ok(Query { identities, read }) => self.read(&read, &identities, None),
            Err(_) => Outcome::Failed(TreeError::Marshalling),
        })
    }

    fn changes(&mut self) -> Vec<Change> {
        self.take_changes()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(self.stored_entries())
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let mut loader = Box::new(TreeLoader::new());
        for (key, value) in entries {
            loader.add_entry(key, value)?;
        }
        loader.finish(self)
    }

    fn loader(&self) -> Box<dyn Loader<Self>> {
        self.sendable_loader()
    }

    fn digest(&self) -> u64 {
        self.sum_entry_hashes()
    }

    fn digest_version(&self) -> Option<u32> {
        Some(1)
    }
}

fn is_answered(needs: ReplyNeeds) -> bool {
    needs.is_client_waiting || needs.session_bytes_max.is_some()
}
