//! Sessions: their deadlines, their ephemeral nodes, and the order of their commands.

use crate::{Generation, SessionId, TreeError};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The public state of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionInfo {
    /// The generation of its latest connection.
    pub generation: Generation,
    /// The negotiated timeout.
    pub timeout_ms: u32,
}

/// The stored fields of a session.
#[derive(Debug, Clone)]
pub(crate) struct SessionRecord {
    /// `None` if the session is from another history or from an import. No client can use it, and it ends at its deadline.
    pub(crate) password_hash: Option<Bytes>,
    pub(crate) timeout_ms: u32,
    pub(crate) generation: Generation,
    pub(crate) next_number: u64,
    /// In group time.
    pub(crate) deadline_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) record: SessionRecord,
    pub(crate) ephemerals: BTreeSet<Box<str>>,
}

impl Session {
    pub(crate) fn info(&self) -> SessionInfo {
        SessionInfo { generation: self.record.generation, timeout_ms: self.record.timeout_ms }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    pub(crate) by_id: BTreeMap<SessionId, Session>,
    pub(crate) by_deadline: BTreeSet<(u64, SessionId)>,
    /// The sessions whose changes are not yet in the stored state.
    pub(crate) dirty_ids: BTreeSet<SessionId>,
}

impl Sessions {
    pub(crate) fn insert(&mut self, id: SessionId, record: SessionRecord) {
        self.by_deadline.insert((record.deadline_ms, id));
        self.by_id.insert(id, Session { record, ephemerals: BTreeSet::new() });
    }

    /// The session with the earliest deadline, if that has passed.
    pub(crate) fn first_due(&self, clock_ms: u64) -> Option<SessionId> {
        self.by_deadline.first().filter(|(deadline_ms, _)| *deadline_ms <= clock_ms).map(|&(_, id)| id)
    }

    /// Changes a session if `update` accepts it, and then renews it. A renewal never shortens a deadline.
    pub(crate) fn update<T>(
        &mut self,
        id: SessionId,
        start_ms: u64,
        update: impl FnOnce(&mut SessionRecord) -> Result<T, TreeError>,
    ) -> Result<T, TreeError> {
        let session = self.by_id.get_mut(&id).filter(|session| session.record.password_hash.is_some());
        let record = &mut session.ok_or(TreeError::SessionExpired)?.record;
        let result = update(record)?;
        let deadline_ms = start_ms.saturating_add(record.timeout_ms.into());
        if deadline_ms > record.deadline_ms {
            self.by_deadline.remove(&(record.deadline_ms, id));
            self.by_deadline.insert((deadline_ms, id));
            record.deadline_ms = deadline_ms;
        }
        self.dirty_ids.insert(id);
        Ok(result)
    }
}

impl SessionRecord {
    pub(crate) fn check_generation(&self, generation: Generation) -> Result<(), TreeError> {
        if self.generation == generation { Ok(()) } else { Err(TreeError::SessionMoved) }
    }
}
