//! Client sessions, whose commands are applied at most once however often they are retried.

use super::{Answer, ConfirmedResult, Handle, Refused, SessionPosition};
use crate::random::random_id;
use bytes::Bytes;
use concur_base::{SessionId, StateMachine};
use std::time::Duration;

/// A client session with one group, known to all its members. A command whose outcome is unknown ([`Refused::Unknown`]) can be
/// [retried](Session::retry) on any member, and is applied only once.
///
/// A session expires after ten minutes of inactivity ([`Refused::NoSession`]).
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    /// The sequence number of the latest command, starting at 1.
    sequence_number: u64,
    last_command: Bytes,
}

impl Session {
    /// Opens a session through a member.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Handle::open_session`].
    pub async fn open<M: StateMachine>(handle: &Handle<M>, timeout: Duration) -> Result<Self, Refused> {
        let id = SessionId(random_id());
        handle.open_session(id, timeout).await?;
        Ok(Self { id, sequence_number: 0, last_command: Bytes::new() })
    }

    /// Sends the next command through a member, and waits for its reply.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Handle::execute`], and with [`Refused::NoSession`] if the session has expired.
    pub async fn execute<M: StateMachine>(&mut self, handle: &Handle<M>, command: Bytes, timeout: Duration) -> Answer {
        self.execute_confirmed(handle, command, timeout).await.map(|(reply, _)| reply)
    }

    /// Like [`execute`](Self::execute), with the confirmation that [`Handle::execute_confirmed`] returns.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`execute`](Self::execute).
    pub async fn execute_confirmed<M: StateMachine>(&mut self, handle: &Handle<M>, command: Bytes, timeout: Duration) -> ConfirmedResult {
        (self.sequence_number, self.last_command) = (self.sequence_number + 1, command);
        self.retry_confirmed(handle, timeout).await
    }

    /// Resends the latest command. If it was already applied, returns its original reply.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`execute`](Self::execute), and with [`Refused::NoSession`] if no command has been sent yet.
    pub async fn retry<M: StateMachine>(&self, handle: &Handle<M>, timeout: Duration) -> Answer {
        self.retry_confirmed(handle, timeout).await.map(|(reply, _)| reply)
    }

    /// Like [`retry`](Self::retry). The members confirm again, even if the command was already applied.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`retry`](Self::retry).
    pub async fn retry_confirmed<M: StateMachine>(&self, handle: &Handle<M>, timeout: Duration) -> ConfirmedResult {
        if self.sequence_number == 0 {
            return Err(Refused::NoSession);
        }
        let position = SessionPosition { session: self.id, number: self.sequence_number, received_below: self.sequence_number };
        handle.execute_confirmed(Some(position), self.last_command.clone(), timeout).await
    }
}
