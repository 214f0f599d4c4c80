//! `Connection` is the state of one client connection. Replies and events leave it through one queue, so they keep their order.

use super::auth::Authentication;
use super::context::Context;
use super::liveness::Liveness;
use super::pipeline::Pipeline;
use super::statistics::Traffic;
use crate::codec::{ConnectRequest, ReplyHeader, Response, code};
use crate::{CloseReason, ConnectionId, Effect, Peer, ProposalId, ServerConfig};
use bytes::Bytes;
use concur_base::Time;
use concur_tree::{Generation, Reply, SessionId, Zxid};
use std::time::Duration;

/// The size of the frames that may wait for a renewal. Another frame beyond it closes the connection.
const HELD_BYTES_MAX: usize = 16 << 20;

pub(super) struct Connection {
    pub(super) id: ConnectionId,
    pub(super) peer: Peer,
    pub(super) accepted_at: Time,
    /// The time of its entry in the server's timers.
    pub(super) wake_at: Time,
    pub(super) phase: Phase,
    pub(super) auth: Authentication,
    pub(super) liveness: Liveness,
    pub(super) pipeline: Pipeline,
    pub(super) traffic: Traffic,
    /// The highest zxid in its replies.
    pub(super) last_zxid: Zxid,
    /// The frames that wait for the send gate to open.
    held: Vec<Bytes>,
    held_bytes: usize,
}

pub(super) enum Phase {
    Accepted,
    /// A client without a session has seen a zxid that this member has not. A sync shows whether the member merely lags.
    CatchingUp(ConnectRequest),
    /// The command that opens or resumes the session has been proposed.
    Connecting(ConnectRequest),
    Established(Session),
}

#[derive(Clone, Copy)]
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) generation: Generation,
}

impl Connection {
    pub(super) fn new(id: ConnectionId, peer: Peer, config: &ServerConfig, now: Time) -> Self {
        Self {
            id,
            auth: Authentication::new(&peer, config),
            peer,
            accepted_at: now,
            wake_at: now + Duration::from_millis(config.handshake_timeout_ms.into()),
            phase: Phase::Accepted,
            liveness: Liveness::default(),
            pipeline: Pipeline::default(),
            traffic: Traffic::default(),
            last_zxid: Zxid::default(),
            held: Vec::new(),
            held_bytes: 0,
        }
    }

    pub(super) fn session(&self) -> Option<Session> {
        if let Phase::Established(session) = self.phase { Some(session) } else { None }
    }

    pub(super) fn has_begun_handshake(&self) -> bool {
        !matches!(self.phase, Phase::Accepted)
    }

    pub(super) fn handle_frame(&mut self, frame: &Bytes, context: &mut Context) -> Result<(), CloseReason> {
        self.traffic.received += 1;
        context.shared.counters.traffic.received += 1;
        let (length, limit) = (frame.len(), context.shared.config.frame_bytes_max);
        if length > limit {
            return Err(CloseReason::Oversized { length, limit });
        }
        self.liveness.record_request(context.now);
        if self.has_begun_handshake() { self.handle_request(frame, context) } else { self.handle_connect_request(frame, context) }
    }

    pub(super) fn handle_reply(
        &mut self,
        id: ProposalId,
        reply: Reply,
        proposed_at: Time,
        context: &mut Context,
    ) -> Result<(), CloseReason> {
        match &self.phase {
            Phase::Accepted => Ok(()),
            Phase::CatchingUp(request) => self.handle_caught_up(request.clone(), context),
            Phase::Connecting(request) => self.handle_session_reply(request.clone(), reply, proposed_at, context),
            Phase::Established(_) => self.handle_operation_reply(id, reply, proposed_at, context),
        }
    }

    /// Queues the reply to a request, and returns its size.
    pub(super) fn reply(
        &mut self,
        xid: i32,
        zxid: i64,
        result: Result<Response, i32>,
        context: &mut Context,
    ) -> Result<usize, CloseReason> {
        let (response, error) = match result {
            Ok(response) => (response, code::OK),
            Err(error) => (Response::Empty, error),
        };
        let frame = response.encode(ReplyHeader { xid, zxid, error });
        let bytes = frame.len();
        // A failed multi has its code already, because its header reports success.
        context
            .shared
            .counters
            .update_request(|request| (request.code, request.zxid, request.reply_bytes) = (request.code.or(Some(error)), zxid, bytes));
        self.send(frame, context).map(|()| bytes)
    }

    /// Sends a frame, or holds it while the send gate is closed.
    pub(super) fn send(&mut self, frame: Bytes, context: &mut Context) -> Result<(), CloseReason> {
        if self.may_send(context.now) {
            self.send_ungated(frame, context);
        } else if self.held_bytes < HELD_BYTES_MAX {
            self.held_bytes += frame.len();
            self.held.push(frame);
        } else {
            return Err(CloseReason::RenewalTimeout);
        }
        Ok(())
    }

    pub(super) fn may_send(&self, now: Time) -> bool {
        self.held.is_empty() && self.liveness.is_gate_open(now)
    }

    pub(super) fn has_held_frames(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn release_held_frames(&mut self, context: &mut Context) {
        self.held_bytes = 0;
        std::mem::take(&mut self.held).into_iter().for_each(|frame| self.send_ungated(frame, context));
    }

    pub(super) fn send_ungated(&mut self, frame: Bytes, context: &mut Context) {
        self.traffic.sent += 1;
        context.shared.counters.traffic.sent += 1;
        context.out.push(Effect::Send { connection: self.id, frame });
    }
}
