//! Opening, resuming, renewing and ending sessions.

use crate::session::{Session, SessionRecord};
use crate::validation::WRITE_COST_NS;
use crate::{Generation, JournalEvent, Outcome, SessionId, Tree, TreeError};
use bytes::Bytes;

impl Tree {
    /// The id is the zxid of the opening, which no later history repeats.
    pub(crate) fn open_session(&mut self, password_hash: &[u8], timeout_ms: u32) -> Outcome {
        let mut session = SessionId(self.take_zxid().0);
        // An imported session can have any id.
        while self.sessions.by_id.contains_key(&session) {
            session = SessionId(self.take_zxid().0);
        }
        let (password_hash, generation) = (Some(Bytes::copy_from_slice(password_hash)), Generation(0));
        let deadline_ms = self.deadline_ms(timeout_ms.into());
        self.sessions.insert(session, SessionRecord { password_hash, timeout_ms, generation, next_number: 0, deadline_ms });
        self.sessions.dirty_ids.insert(session);
        Outcome::Session { session, generation }
    }

    pub(crate) fn resume_session(&mut self, session: SessionId, password_hash: &[u8], timeout_ms: u32) -> Result<Outcome, TreeError> {
        let generation = self.sessions.update(session, self.deadline_ms(0), |record| {
            if record.password_hash.as_deref() != Some(password_hash) {
                return Err(TreeError::SessionExpired);
            }
            record.generation.0 = record.generation.0.wrapping_add(1);
            (record.timeout_ms, record.next_number) = (timeout_ms, 0);
            Ok(record.generation)
        })?;
        self.journal.push(self.zxid(), JournalEvent::SessionResumed { session, generation }, 0);
        Ok(Outcome::Session { session, generation })
    }

    /// Accepts only the next command of the session's latest connection, and renews the session.
    pub(crate) fn admit_command(&mut self, session: SessionId, generation: Generation, number: u64) -> Result<(), TreeError> {
        self.sessions.update(session, self.deadline_ms(0), |record| {
            record.check_generation(generation)?;
            if number != record.next_number {
                return Err(TreeError::OutOfOrder);
            }
            record.next_number = number.wrapping_add(1);
            Ok(())
        })
    }

    pub(crate) fn renew_sessions(&mut self, sessions: &[(SessionId, Generation)]) -> Outcome {
        let start_ms = self.deadline_ms(0);
        let mut renew = |id, generation| self.sessions.update(id, start_ms, |record| record.check_generation(generation));
        Outcome::Renewed {
            rejected: sessions.iter().filter(|&&(id, generation)| renew(id, generation).is_err()).map(|&(id, _)| id).collect(),
        }
    }

    /// Makes all sessions unusable. Each keeps its ephemeral nodes for one more timeout, in which its client may still rely on them.
    pub(crate) fn revoke_sessions(&mut self) {
        let start_ms = self.deadline_ms(0);
        for id in self.sessions.by_id.keys().copied().collect::<Vec<_>>() {
            // It fails only for a session that is already revoked.
            let _ = self.sessions.update(id, start_ms, |record| Ok(record.password_hash.take()));
        }
    }

    /// Ends a session and deletes its ephemeral nodes, all at one zxid. Returns the number of those nodes.
    pub(crate) fn end_session(&mut self, id: SessionId) -> usize {
        let Some(Session { record, ephemerals }) = self.sessions.by_id.remove(&id) else { return 0 };
        self.sessions.by_deadline.remove(&(record.deadline_ms, id));
        self.sessions.dirty_ids.insert(id);
        let (zxid, count) = (self.take_zxid(), ephemerals.len());
        self.journal.push(zxid, JournalEvent::SessionEnded { session: id }, 0);
        self.work_ns += count * WRITE_COST_NS;
        for path in ephemerals {
            self.delete_node(path.into());
        }
        count
    }
}
