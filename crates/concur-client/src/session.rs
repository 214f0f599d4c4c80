//! Client sessions: each command has a sequence number in a session, and the replicas record which numbers were applied.

pub(crate) mod history;
pub(crate) mod succession;
pub(crate) mod token_tracker;

use crate::retry::random_nonzero;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};

/// Manages a client's current session.
#[derive(Debug)]
pub(crate) struct SessionManager {
    current_session: Mutex<Session>,
    /// Held while a session is being opened.
    pub(crate) open_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Session {
    id: u64,
    is_open: bool,
    next_number: u64,
    /// The numbers whose replies are outstanding.
    outstanding_numbers: BTreeSet<u64>,
}

impl Session {
    fn closed() -> Self {
        Self { id: 0, is_open: false, next_number: 1, outstanding_numbers: BTreeSet::new() }
    }
}

/// No session is open.
#[derive(Debug)]
pub(crate) struct NoOpenSession;

/// A command's sequence number in a session. Its reply is outstanding until the guard is dropped.
#[derive(Debug)]
pub(crate) struct SequenceGuard<'s> {
    sessions: &'s SessionManager,
    pub(crate) session: u64,
    pub(crate) number: u64,
}

impl SessionManager {
    pub(crate) fn new() -> Self {
        Self { current_session: Mutex::new(Session::closed()), open_lock: tokio::sync::Mutex::new(()) }
    }

    fn lock(&self) -> MutexGuard<'_, Session> {
        self.current_session.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Allocates the next sequence number, if a session is open.
    pub(crate) fn next_number(&self) -> Result<SequenceGuard<'_>, NoOpenSession> {
        let mut session = self.lock();
        if !session.is_open {
            return Err(NoOpenSession);
        }
        let number = session.next_number;
        session.next_number += 1;
        session.outstanding_numbers.insert(number);
        Ok(SequenceGuard { sessions: self, session: session.id, number })
    }

    /// A random id for a new session.
    pub(crate) fn new_id(&self) -> u64 {
        random_nonzero()
    }

    /// Makes a newly opened session current.
    pub(crate) fn mark_open(&self, id: u64) {
        *self.lock() = Session { id, is_open: true, ..Session::closed() };
    }

    /// Records that the replicas do not know the session, so that the next command opens another.
    pub(crate) fn mark_lost(&self, id: u64) {
        let mut session = self.lock();
        if session.id == id {
            *session = Session::closed();
        }
    }
}

impl SequenceGuard<'_> {
    /// The client has received, or no longer needs, the replies to all numbers below this one.
    pub(crate) fn received_below(&self) -> u64 {
        let session = self.sessions.lock();
        let lowest_outstanding = session.outstanding_numbers.first().copied().unwrap_or(self.number);
        if session.id == self.session { lowest_outstanding.min(self.number) } else { 0 }
    }
}

impl Drop for SequenceGuard<'_> {
    fn drop(&mut self) {
        let mut session = self.sessions.lock();
        if session.id == self.session {
            session.outstanding_numbers.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn received_below_is_the_lowest_outstanding_number() {
        let sessions = SessionManager::new();
        assert!(sessions.next_number().is_err());
        let id = sessions.new_id();
        sessions.mark_open(id);
        let (one, two) = (sessions.next_number().unwrap(), sessions.next_number().unwrap());
        assert_eq!((one.number, two.number, two.received_below()), (1, 2, 1));
        drop(one);
        let three = sessions.next_number().unwrap();
        assert_eq!((two.received_below(), three.received_below()), (2, 2));
        drop(two);
        assert_eq!(three.received_below(), 3);
        sessions.mark_lost(id);
        assert_eq!(three.received_below(), 0);
        assert!(sessions.next_number().is_err());
        assert_ne!(sessions.new_id(), id);
    }
}
