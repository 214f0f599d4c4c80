//! Admission: the replica dispatches offered events, and checks all limits before it queues anything.

use crate::api::{Event, Output, Refused, Request, Token};
use crate::batch_item::Item;
use crate::read_replies::reject_read;
use crate::replica::Replica;
use crate::state::command_queue::QueuedCommand;
use crate::state::read_queue::PendingRead;
use bytes::Bytes;
use concur_core::{AnyInput, Epoch, Footprint, Frontier, Health, Ordering, ReconfigEntry, ReplicaId, Span, StateMachine, Value, Wire};
use concur_execution::Consistency;
use concur_network::{Body, EncodedChunk, Envelope};
use concur_peers::Configuration;

impl<M: StateMachine> Replica<M> {
    /// Handles all offered events.
    pub(crate) fn process_inbox(&mut self, out: &mut Output) {
        if std::mem::take(&mut self.inbox_message_count) > self.settings.inbox_messages_max {
            out.notes.push(("inbox full: messages dropped", None));
        }
        while let Some(event) = self.inbox.pop_front() {
            match event {
                Event::Request { request: Request::Read { .. }, .. } if self.is_applying() => self.defer_event(event, out),
                Event::Request { token, request } => self.handle_request(token, request, out),
                Event::Message { from, bytes } => self.handle_message(from, &bytes, out),
                Event::Durable(ticket) => self.handle_durable(ticket, out),
                Event::Stored(frontier) => self.handle_stored(frontier, out),
                Event::Peer(id, health) => {
                    self.handle_peer_health(id, health);
                    if health == Health::Up {
                        self.share_term_now(out);
                    }
                }
                Event::Level(id, level) => self.record_peer_level(id, level),
                Event::View(view, part) => self.handle_view_part(view, part, out),
                Event::Leave => {
                    self.stopping = true;
                    self.reject_held_reads(out);
                    self.pending.reject_blocked(|token| out.replies.push((token, Err(Refused::Stopping))));
                    self.inputs.push_back(AnyInput::Leave);
                }
            }
        }
    }

    fn handle_request(&mut self, token: Token, request: Request, out: &mut Output) {
        if self.stopping {
            return out.replies.push((token, Err(Refused::Stopping)));
        }
        match request {
            Request::Command { session, body, timeout } => {
                let deadline = self.now + timeout;
                self.enqueue_command(QueuedCommand::new(Some(token), Item::Apply { session, body }, deadline), out);
            }
            Request::CommandAfter { after, session, body, timeout } => {
                let command = QueuedCommand::new(Some(token), Item::Apply { session, body }, self.now + timeout);
                self.enqueue_command_after(after, command, out);
            }
            Request::OpenSession { session, timeout } => {
                let deadline = self.now + timeout;
                self.enqueue_command(QueuedCommand::new(Some(token), Item::OpenSession { session }, deadline), out);
            }
            Request::Read { consistency, footprint, query, timeout } => {
                let read = PendingRead { token: Some(token), footprint, query, deadline: self.now + timeout };
                match consistency {
                    Consistency::Eventual => self.handle_eventual_read(read, out),
                    Consistency::After(frontier) => self.handle_read_after(frontier, read, out),
                    Consistency::Bounded(age) => self.handle_bounded_read(age, read, out),
                    Consistency::Strong => self.handle_strong_read(read, out),
                }
            }
            Request::Change { change, timeout } => self.handle_change_request(token, change, timeout, out),
        }
    }

    /// Queues a command for the next batch.
    pub(crate) fn enqueue_command(&mut self, command: QueuedCommand, out: &mut Output) {
        let size = command.item.size_bytes();
        let is_full =
            self.pending.total_len() >= self.settings.pending_commands_max || self.pending.bytes + size > self.settings.pending_bytes_max;
        let error = if size > self.settings.config.message_bytes_max {
            Refused::TooLarge
        } else if is_full {
            Refused::Busy
        } else if command.after.is_some() {
            return self.pending.push_blocked(command);
        } else {
            return self.pending.push(command);
        };
        out.replies.extend(command.token.map(|token| (token, Err(error))));
    }

    /// Queues a command that must be applied after a position. In a total order this always holds, because the position was committed
    /// before the command is proposed. In a partial order this replica must apply the position first. That proves that it exists, so a
    /// client cannot block others with a bogus position.
    fn enqueue_command_after(&mut self, after: Frontier, command: QueuedCommand, out: &mut Output) {
        let after = (self.settings.order == Ordering::Partial).then(|| Box::new(after));
        self.enqueue_command(QueuedCommand { after, ..command }, out);
    }

    fn handle_strong_read(&mut self, read: PendingRead, out: &mut Output) {
        if self.lifecycle.is_empty() {
            return reject_read(read, Refused::Busy, out); // This replica has no state yet.
        }
        if self.settings.order == Ordering::Partial && !is_single_key(&read.footprint) {
            // A barrier or a local read is linearizable only for a single key. A multi-key read is committed like a command.
            let Some(body) = read.query else {
                return reject_read(read, Refused::NeedsQuery, out);
            };
            let command = QueuedCommand::new(read.token, Item::Query { body }, read.deadline);
            return self.enqueue_command(QueuedCommand { footprint: Some(Box::new(read.footprint)), ..command }, out);
        }
        self.enqueue_read(read, out);
    }

    fn handle_message(&mut self, from: ReplicaId, bytes: &Bytes, out: &mut Output) {
        if from == self.me() {
            // A replica never sends to itself over a link. An envelope that claims to be its own has bypassed the durability wait.
            return out.notes.push(("envelope from self dropped", None));
        }
        if let Some(chunk) = EncodedChunk::decode(bytes, self.settings.config.group) {
            self.record_contact(from);
            return if self.is_applying() {
                self.defer_event(Event::Message { from, bytes: bytes.clone() }, out)
            } else {
                self.handle_snapshot_chunk(from, chunk, out)
            };
        }
        let Ok(envelope) = Envelope::decode(bytes) else {
            return out.notes.push(("malformed envelope dropped", None));
        };
        if envelope.group != self.settings.config.group {
            return out.notes.push(("envelope of another group dropped", None));
        }
        self.record_contact(from);
        let epoch = envelope.epoch;
        match envelope.body {
            Body::SnapshotChunk(_) | Body::SnapshotRequest { .. } | Body::Feed(_) if self.is_applying() => {
                self.defer_event(Event::Message { from, bytes: bytes.clone() }, out);
            }
            // These messages describe replica state rather than decisions, so they are valid in every epoch.
            Body::Progress { executed, stored, incarnation } => self.handle_progress(from, executed, stored, incarnation, out),
            Body::Term { term } => self.handle_term(term),
            Body::NoDurableState { incarnation } => self.handle_no_durable_state(from, incarnation),
            Body::SnapshotRequest { transfer, chunk } => self.handle_snapshot_request(from, transfer, chunk, out),
            Body::SnapshotChunk(chunk) => self.handle_snapshot_chunk(from, chunk.into(), out),
            Body::SnapshotGone { transfer } => self.handle_snapshot_gone(from, transfer, out),
            Body::FeedRequest { frontier, is_start } => self.handle_feed_request(from, frontier, is_start, out),
            Body::Feed(feed) => self.handle_feed(from, feed, out),
            Body::FeedGone {} => self.handle_feed_gone(from, out),
            // A barrier's frontier carries its own epoch.
            Body::BarrierResponse { id, frontier } => self.handle_barrier_response(id, frontier),
            body if epoch == self.epoch() && !self.lifecycle.is_changing_epoch() => self.handle_current_epoch_message(from, body, out),
            body if epoch >= self.epoch() => self.buffer_future_message(from, epoch, body, out),
            // The sender is in an earlier epoch: report this replica's progress to it.
            _ => {
                out.notes.push(("message of an earlier epoch", None));
                self.send_progress_to(from, out);
            }
        }
    }

    /// Handles a message about decisions of this replica's epoch.
    pub(crate) fn handle_current_epoch_message(&mut self, from: ReplicaId, body: Body, out: &mut Output) {
        match body {
            Body::Protocol(message) => self.inputs.push_back(AnyInput::Receive { from, message }),
            Body::Forward(value) => self.handle_forward(from, value, out),
            Body::ForwardRejected { id, leader, busy } => self.handle_forward_rejected(id, leader, busy, out),
            Body::BarrierRequest { id, footprint } => self.handle_barrier_request(from, id, footprint, out),
            _ => unreachable!("handled by the caller"),
        }
    }

    /// Buffers a message of an epoch that this replica has not entered yet.
    fn buffer_future_message(&mut self, from: ReplicaId, epoch: Epoch, body: Body, out: &mut Output) {
        if !matches!(body, Body::ForwardRejected { .. }) {
            self.future_messages.push(from, epoch, body);
        }
        self.observe_epoch(from, epoch, out);
    }

    /// Handles a value that a peer forwards for proposal. An already applied batch is not proposed again; the peer will learn its decision.
    fn handle_forward(&mut self, from: ReplicaId, value: Value, out: &mut Output) {
        let is_valid = |value: &Value| match value {
            Value::Seal(reconfig) => self.is_valid_reconfig(reconfig),
            _ => true,
        };
        match value.id().filter(|id| id.origin == from && is_valid(&value)) {
            None => out.notes.push(("malformed envelope dropped", None)),
            Some(id) if self.executed.contains(id) => out.notes.push(("duplicate batch skipped", None)),
            Some(_) if self.settings.bundle_commands_min.is_some() => self.bundler.add_forwarded(from, value, self.now),
            Some(_) => self.inputs.push_back(AnyInput::Submit(value)),
        }
    }

    /// Whether a reconfiguration entry from a peer leads to an epoch that this replica could enter.
    pub(crate) fn is_valid_reconfig(&self, reconfig: &ReconfigEntry) -> bool {
        let next = Epoch(self.epoch().0 + 1);
        Configuration::from_bytes(&reconfig.body).is_ok_and(|configuration| self.settings.is_valid_configuration(&configuration, next))
    }

    fn handle_peer_health(&mut self, id: ReplicaId, health: Health) {
        if self.settings.config.voters().contains(id) {
            self.inputs.push_back(AnyInput::Peer(id, health));
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.down = health == Health::Down;
        }
        if health == Health::Down {
            self.inflight.handle_peer_down(id, self.now + self.settings.config.heartbeat / 2);
        }
    }
}

/// Whether a read touches a single key.
fn is_single_key(footprint: &Footprint) -> bool {
    match footprint {
        Footprint::Everything => false,
        Footprint::Spans { reads, writes } => writes.is_empty() && matches!(reads[..], [Span::Key(_)]),
    }
}
