//! The handshake opens or resumes a session. Both are commands, and the reply waits until this member has applied the command.
//!
//! Resuming raises the session's generation, so no command of an earlier connection can be applied afterwards. It also brings this member
//! up to date with everything that the client has seen. Only the tree decides that a session has expired.

use super::auth::PASSWORD_BYTES;
use super::connection::{Connection, Phase, Session};
use super::context::Context;
use crate::codec::{ConnectRequest, ConnectResponse};
use crate::{CloseReason, ServerConfig};
use bytes::Bytes;
use concur_base::Time;
use concur_tree::{Command, Operation, Outcome, Reply, SessionId, Tree, TreeError};
use sha2::{Digest, Sha256};
use std::time::Duration;

/// The form in which the tree stores a session's password: its SHA-256.
pub fn password_hash(password: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&Sha256::digest(password))
}

impl Connection {
    pub(super) fn handle_connect_request(&mut self, frame: &Bytes, context: &mut Context) -> Result<(), CloseReason> {
        let request = ConnectRequest::decode(frame).map_err(|_| CloseReason::Malformed)?;
        if !context.shared.is_serving(context.tree) {
            return Err(CloseReason::NotServing);
        }
        if self.peer.awaits_login && !admit_before_login(&request, context) {
            return Err(CloseReason::LoginOverdue);
        }
        if request.session == 0 && check_not_ahead(&request, context.tree).is_err() {
            context.propose(self.id, &Command::Native { identities: Vec::new(), operation: Operation::Sync });
            self.phase = Phase::CatchingUp(request);
        } else {
            self.propose_session(request, context);
        }
        Ok(())
    }

    pub(super) fn handle_caught_up(&mut self, request: ConnectRequest, context: &mut Context) -> Result<(), CloseReason> {
        check_not_ahead(&request, context.tree)?;
        self.propose_session(request, context);
        Ok(())
    }

    /// Records that the driver has passed on a request that needs a login.
    pub(super) fn record_login(&mut self, context: &mut Context) {
        self.peer.awaits_login = false;
        let session = match &self.phase {
            Phase::Established(session) => session.id,
            Phase::Connecting(request) => SessionId(request.session),
            Phase::Accepted | Phase::CatchingUp(_) => return,
        };
        context.shared.pending_logins.record_login(session);
    }

    fn propose_session(&mut self, mut request: ConnectRequest, context: &mut Context) {
        let timeout_ms = negotiate_timeout_ms(&request, &context.shared.config);
        let command = if request.session == 0 {
            request.password = Bytes::copy_from_slice(&self.peer.random[..PASSWORD_BYTES]);
            Command::OpenSession { password_hash: password_hash(&request.password), timeout_ms }
        } else {
            Command::ResumeSession { session: SessionId(request.session), password_hash: password_hash(&request.password), timeout_ms }
        };
        context.propose(self.id, &command);
        self.phase = Phase::Connecting(request);
    }

    pub(super) fn handle_session_reply(
        &mut self,
        request: ConnectRequest,
        reply: Reply,
        proposed_at: Time,
        context: &mut Context,
    ) -> Result<(), CloseReason> {
        let read_only = request.read_only.map(|_| false);
        let (id, generation) = match reply.outcome {
            Outcome::Session { session, generation } => (session, generation),
            Outcome::Failed(TreeError::SessionExpired) => {
                let password = Bytes::from_static(&[0; PASSWORD_BYTES]);
                self.send_ungated(ConnectResponse { timeout_ms: 0, session: 0, password, read_only }.encode(), context);
                return Err(CloseReason::SessionExpired);
            }
            _ => return Err(CloseReason::Refused),
        };
        check_not_ahead(&request, context.tree)?;
        // A later resume has no zxid of its own, so its journal entry may have been passed while this connection had no session yet.
        match context.tree.session(id) {
            None => return Err(CloseReason::SessionExpired),
            Some(current) if current.generation != generation => return Err(CloseReason::SessionMoved),
            Some(_) => {}
        }
        let timeout_ms = negotiate_timeout_ms(&request, &context.shared.config);
        self.phase = Phase::Established(Session { id, generation });
        self.last_zxid = reply.zxid;
        self.liveness.timeout_ms = timeout_ms;
        context.shared.sessions.insert(id, (generation, self.id));
        self.confirm_renewal(proposed_at, context);
        self.send(
            ConnectResponse { timeout_ms: timeout_ms as i32, session: id.0, password: request.password, read_only }.encode(),
            context,
        )?;
        self.advance(context)
    }
}

/// Counts a resumption before it is proposed, because it renews the session even if the client leaves at once.
fn admit_before_login(request: &ConnectRequest, context: &mut Context) -> bool {
    let (session, tree) = (SessionId(request.session), context.tree);
    // The tree tells any other client that its session has expired.
    if !tree.is_resumable(session, &password_hash(&request.password)) {
        return true;
    }

    let timeout = Duration::from_millis(negotiate_timeout_ms(request, &context.shared.config).into());
    context.shared.pending_logins.admit_handshake(session, timeout, tree, context.now)
}

fn negotiate_timeout_ms(request: &ConnectRequest, config: &ServerConfig) -> u32 {
    let (shortest, longest) = config.session_timeout_range_ms();
    u32::try_from(request.timeout_ms).unwrap_or(0).clamp(shortest, longest)
}

fn check_not_ahead(request: &ConnectRequest, tree: &Tree) -> Result<(), CloseReason> {
    let (seen, current) = (u64::try_from(request.last_zxid_seen).unwrap_or(0), tree.zxid().0);
    if seen > current { Err(CloseReason::ClientAhead { seen, current }) } else { Ok(()) }
}
