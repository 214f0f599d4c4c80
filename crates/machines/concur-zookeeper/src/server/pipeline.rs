//! `Pipeline` holds a connection's unanswered requests, and makes them take effect and be answered in their order.
//!
//! Writes are proposed without waiting for earlier replies. Each command has the next number, so the tree applies none after a gap.
//!
//! A read behind an undecided write must see that write and no later one. It waits, and is executed locally after the write's reply. If
//! a later write arrives first, the read goes through the log ahead of it, and its watch is registered at the read's own zxid.
//!
//! Pings and changes of watches need no state of the tree, and take effect directly after the request before them. All other requests
//! are *barriers*: later requests wait until they have been executed.

use super::auth::CREDENTIAL_BYTES_MAX;
use super::connection::Connection;
use super::context::Context;
use super::statistics::{Counters, RequestDetails, ServedRequest};
use super::translation::{self, Action, ResponseContext};
use crate::codec::{ReplyHeader, Request, Response, code, opcode};
use crate::{CloseReason, Effect, ProposalId};
use bytes::Bytes;
use concur_base::Time;
use concur_tree::{Command, Operation, Outcome, Reply, TreeError};
use std::collections::VecDeque;

/// The size of the local replies that one connection produces in one call. The rest follow in later calls.
const BURST_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Pipeline {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The number of entries at the front whose position in the log is fixed.
    ordered_count: usize,
    unproposed_write_count: usize,
    next_command_number: u64,
    /// An upper bound on the size of the identities that the client has added. Each command repeats them, so each request counts them.
    credential_bytes: usize,
    is_paused: bool,
    has_close_request: bool,
    has_proposed_close: bool,
}

pub(super) struct Entry {
    pub(super) xid: i32,
    pub(super) opcode: i32,
    pub(super) action: Action,
    bytes: usize,
    received_at: Time,
    details: Option<Box<RequestDetails>>,
}

impl Pipeline {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn sync_count(&self) -> usize {
        self.entries.iter().filter(|entry| entry.opcode == opcode::SYNC).count()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether the end of the session is the connection's own doing, so that the connection stays open for the reply.
    pub(super) fn has_proposed_close(&self) -> bool {
        self.has_proposed_close
    }

    pub(super) fn front_mut(&mut self) -> Option<&mut Entry> {
        self.entries.front_mut()
    }

    /// Frees the memory of an earlier burst.
    pub(super) fn release_memory(&mut self) {
        self.entries.shrink_to(4);
    }

    fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.bytes;
        self.ordered_count = self.ordered_count.saturating_sub(1);
        Some(entry)
    }
}

impl Connection {
    pub(super) fn handle_request(&mut self, frame: &Bytes, context: &mut Context) -> Result<(), CloseReason> {
        if self.pipeline.has_close_request {
            return Ok(());
        }
        let (xid, opcode) = Request::decode_header(frame).map_err(|_| CloseReason::Malformed)?;
        let action = match Request::decode(frame) {
            Ok((_, request)) => translation::to_action(request, &context.shared.config),
            Err(_) if matches!(opcode, opcode::AUTH | opcode::SASL) => return Err(CloseReason::Malformed),
            Err(_) => translation::malformed_action(opcode),
        };
        if self.peer.awaits_login && !matches!(opcode, opcode::AUTH | opcode::SASL | opcode::CLOSE_SESSION) {
            self.record_login(context);
        }
        let pipeline = &mut self.pipeline;
        pipeline.has_close_request = opcode == opcode::CLOSE_SESSION;
        pipeline.unproposed_write_count += usize::from(matches!(action, Action::Write(..)));
        if let Action::Auth { credential, .. } = &action {
            let bytes_max = CREDENTIAL_BYTES_MAX.saturating_mul(context.shared.config.identities_per_connection_max);
            pipeline.credential_bytes = (pipeline.credential_bytes + credential.len()).min(bytes_max);
        }
        let bytes = frame.len() + pipeline.credential_bytes;
        pipeline.bytes += bytes;
        let details = context
            .shared
            .counters
            .keeps_details
            .then(|| Box::new(RequestDetails { operation: action.to_operation(), ..Default::default() }));
        pipeline.entries.push_back(Entry { xid, opcode, action, bytes, received_at: context.now, details });
        self.advance(context)
    }

    /// Takes the first request, and lists it as served. Its reply, if it gets one, completes that entry.
    pub(super) fn pop_request(&mut self, counters: &mut Counters) -> Option<Entry> {
        let mut entry = self.pipeline.pop()?;
        let mut details = entry.details.take();
        if let Some(details) = &mut details {
            (details.session, details.identities) = (self.session().map(|session| session.id), self.auth.identities().to_vec());
        }

        if let Some(requests) = &mut counters.served_requests {
            let (&Entry { opcode, received_at, bytes, .. }, client) = (&entry, self.peer.address);
            requests.push(ServedRequest { opcode, client, received_at, bytes, route: None, code: None, zxid: 0, reply_bytes: 0, details });
        }
        Some(entry)
    }

    pub(super) fn handle_operation_reply(
        &mut self,
        id: ProposalId,
        reply: Reply,
        proposed_at: Time,
        context: &mut Context,
    ) -> Result<(), CloseReason> {
        let Some(Entry { xid, opcode, action: Action::Proposed { id: expected, response_context, watched_path }, received_at, .. }) =
            self.pop_request(&mut context.shared.counters)
        else {
            return Err(CloseReason::Refused);
        };
        match reply.outcome {
            Outcome::Failed(TreeError::SessionExpired) => return Err(CloseReason::SessionExpired),
            Outcome::Failed(TreeError::SessionMoved) => return Err(CloseReason::SessionMoved),
            Outcome::Failed(TreeError::OutOfOrder) => return Err(CloseReason::Refused),
            _ if id != expected => return Err(CloseReason::Refused),
            _ => {}
        }
        if let Some(path) = watched_path {
            // Only a driver that delays a reply gets here: the events that the watch is due have already been passed.
            if reply.zxid < context.shared.zxid {
                return Err(CloseReason::EventsLost);
            }
            self.watch_read(opcode, &path, &reply.outcome, context)?;
        }
        self.last_zxid = self.last_zxid.max(reply.zxid);
        let zxid = self.last_zxid.0 as i64;
        self.record_latency(xid, opcode, received_at, context);
        context.shared.counters.record_logged(&reply.outcome, zxid);
        if opcode == opcode::CLOSE_SESSION {
            // The gate protects a client's trust in its session, which this client has given up.
            self.release_held_frames(context);
            self.send_ungated(Response::Empty.encode(ReplyHeader { xid, zxid, error: code::OK }), context);
            return Err(CloseReason::SessionClosed);
        }
        self.confirm_renewal(proposed_at, context);
        self.reply(xid, zxid, translation::to_response(opcode, response_context, reply.outcome), context)?;
        self.advance(context)
    }

    /// Executes and proposes all requests whose turn has come.
    pub(super) fn advance(&mut self, context: &mut Context) -> Result<(), CloseReason> {
        if self.session().is_some() {
            self.execute_front(context)?;
            self.propose_writes(context);
        }
        self.apply_backpressure(context);
        Ok(())
    }

    fn execute_front(&mut self, context: &mut Context) -> Result<(), CloseReason> {
        let mut reply_bytes = 0;
        while self.is_front_executable(reply_bytes, context) {
            if self.advance_reconfig(context) {
                break;
            }
            let Some(entry) = self.pop_request(&mut context.shared.counters) else { break };
            let (xid, opcode, received_at) = (entry.xid, entry.opcode, entry.received_at);
            reply_bytes += self.execute(entry, context)?;
            self.record_latency(xid, opcode, received_at, context);
        }
        if self.has_held_frames() {
            self.await_renewal(false, context);
        }
        Ok(())
    }

    /// Whether the first request can be executed now. If it waits for anything but a reply, this arranges for another attempt.
    fn is_front_executable(&mut self, reply_bytes: usize, context: &mut Context) -> bool {
        let Some(entry) = self.pipeline.entries.front() else { return false };
        match entry.action {
            Action::Proposed { .. } => false,
            Action::Write(..) if self.auth.is_sufficient() => false,
            // A later command is in the log, and its reply may be the next call.
            _ if self.pipeline.ordered_count > 0 => true,
            _ if !self.may_send(context.now) => {
                self.await_renewal(entry.opcode == opcode::PING && self.pipeline.len() == 1, context);
                false
            }
            _ if !context.is_current() || reply_bytes >= BURST_BYTES_MAX => {
                context.shared.deferred.insert(self.id);
                false
            }
            _ => true,
        }
    }

    /// Proposes the waiting writes, and the reads before them, up to the first barrier.
    fn propose_writes(&mut self, context: &mut Context) {
        let Some(session) = self.session().filter(|_| self.auth.is_sufficient()) else { return };
        let pipeline = &mut self.pipeline;
        let mut index = pipeline.ordered_count;
        while pipeline.unproposed_write_count > 0
            && let Some(entry) = pipeline.entries.get_mut(index)
        {
            index += 1;
            let (operation, response_context, watched_path) = match std::mem::replace(&mut entry.action, Action::Ping) {
                Action::Write(operation, response_context) => {
                    pipeline.unproposed_write_count -= 1;
                    match context.tree.check_limits(&operation, self.auth.identities(), Some(session.id)) {
                        Ok(()) => (operation, response_context, None),
                        Err(error) => (translation::failing_operation(&operation, error), response_context, None),
                    }
                }
                Action::Read { read, watch } => {
                    let watched_path = translation::watched_path(&read, watch).map(str::to_owned);
                    (Operation::Read(read), ResponseContext::Plain, watched_path)
                }
                action => {
                    // A request at the front is waiting for the gate or the journal, and no reply would trigger it in time.
                    let must_wait = action.is_barrier() || index == 1;
                    entry.action = action;
                    if must_wait {
                        break;
                    }
                    continue;
                }
            };
            pipeline.has_proposed_close = operation == Operation::CloseSession;
            let (number, identities) = (pipeline.next_command_number, self.auth.identities().to_vec());
            let command = Command::InSession { session: session.id, generation: session.generation, number, identities, operation };
            entry.action = Action::Proposed { id: context.propose(self.id, &command), response_context, watched_path };
            pipeline.next_command_number += 1;
            pipeline.ordered_count = index;
        }
    }

    fn apply_backpressure(&mut self, context: &mut Context) {
        let (pipeline, config) = (&mut self.pipeline, &context.shared.config);
        let (count_max, bytes_max) = (config.outstanding_requests_max, config.outstanding_bytes_max);
        if pipeline.is_paused {
            if pipeline.len() <= count_max / 2 && pipeline.bytes <= bytes_max / 2 {
                pipeline.is_paused = false;
                context.out.push(Effect::ResumeReading(self.id));
            }
        } else if pipeline.len() > 0 && (pipeline.len() >= count_max || pipeline.bytes >= bytes_max) {
            pipeline.is_paused = true;
            context.out.push(Effect::PauseReading(self.id));
        }
    }

    fn record_latency(&mut self, xid: i32, opcode: i32, received_at: Time, context: &mut Context) {
        let latency = context.now.since(received_at);
        self.traffic.record_reply(xid, opcode, latency, context.now);
        context.shared.counters.traffic.record_reply(xid, opcode, latency, context.now);
    }
}
