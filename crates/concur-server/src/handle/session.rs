//! Commands of one client that are applied at most once, however often they are sent.

use super::{Answer, Handle, InSession, Refused};
use crate::random::random;
use bytes::Bytes;
use concur_core::{SessionId, StateMachine};
use std::time::Duration;

/// A session of one group, which every member knows: a command whose outcome is unknown ([`Refused::Unknown`]) is sent
/// [again](Session::again), to the same member or another, and is applied once.
///
/// A session that sends nothing for ten minutes expires ([`Refused::NoSession`]).
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    /// The number of the latest command; the first is 1.
    number: u64,
    latest: Bytes,
}

impl Session {
    /// Opens a session through a member.
    pub async fn open<M: StateMachine>(handle: &Handle<M>, timeout: Duration) -> Result<Self, Refused> {
        let id = SessionId(random().max(1));
        handle.open_session(id, timeout).await?;
        Ok(Self { id, number: 0, latest: Bytes::new() })
    }

    /// Sends the next command through a member, and waits for its reply.
    pub async fn execute<M: StateMachine>(&mut self, handle: &Handle<M>, command: Bytes, timeout: Duration) -> Answer {
        (self.number, self.latest) = (self.number + 1, command);
        self.again(handle, timeout).await
    }

    /// Sends the latest command once more, if there was one. If it was applied already, its reply comes again.
    pub async fn again<M: StateMachine>(&self, handle: &Handle<M>, timeout: Duration) -> Answer {
        if self.number == 0 {
            return Err(Refused::NoSession);
        }
        let place = InSession { session: self.id, number: self.number, received_below: self.number };
        handle.execute(Some(place), self.latest.clone(), timeout).await
    }
}
