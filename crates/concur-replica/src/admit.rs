//! Admit: the replica takes the offered events, and checks all limits before it keeps anything.

use crate::api::{Event, Output, Refused, Request, Token};
use crate::item::Item;
use crate::replica::Replica;
use crate::reply::refuse;
use crate::state::pending::Waiting;
use crate::state::reads::Read;
use bytes::Bytes;
use concur_core::{AnyInput, Epoch, Footprint, Frontier, Health, Ordering, ReplicaId, Seal, Span, StateMachine, Value, Wire};
use concur_execution::Consistency;
use concur_network::{Body, EncodedChunk, Envelope};
use concur_peers::Configuration;

impl<M: StateMachine> Replica<M> {
    /// Handles everything that was offered.
    pub(crate) fn admit(&mut self, out: &mut Output) {
        if std::mem::take(&mut self.messages) > self.settings.inbox_messages_max {
            out.notes.push(("inbox full: messages dropped", None));
        }
        while let Some(event) = self.inbox.pop_front() {
            match event {
                Event::Request { request: Request::Read { .. }, .. } if self.is_applying() => self.defer(event, out),
                Event::Request { token, request } => self.request(token, request, out),
                Event::Message { from, bytes } => self.receive(from, &bytes, out),
                Event::Durable(ticket) => self.durable(ticket, out),
                Event::Stored(frontier) => self.stored(frontier, out),
                Event::Peer(id, health) => {
                    self.peer(id, health);
                    if health == Health::Up {
                        self.share_term_now(out);
                    }
                }
                Event::Level(id, level) => self.knows_level(id, level),
                Event::View(view, part) => self.view_read(view, part, out),
                Event::Leave => {
                    self.stopping = true;
                    self.release_reads(out);
                    self.pending.give_up_held(|token| out.replies.push((token, Err(Refused::Stopping))));
                    self.inputs.push_back(AnyInput::Leave);
                }
            }
        }
    }

    fn request(&mut self, token: Token, request: Request, out: &mut Output) {
        if self.stopping {
            return out.replies.push((token, Err(Refused::Stopping)));
        }
        match request {
            Request::Command { session, body, timeout } => {
                let deadline = self.now + timeout;
                self.queue(Waiting::new(Some(token), Item::Apply { session, body }, deadline), out);
            }
            Request::CommandAfter { after, session, body, timeout } => {
                let waiting = Waiting::new(Some(token), Item::Apply { session, body }, self.now + timeout);
                self.queue_after(after, waiting, out);
            }
            Request::OpenSession { session, timeout } => {
                let deadline = self.now + timeout;
                self.queue(Waiting::new(Some(token), Item::Open { session }, deadline), out);
            }
            Request::Read { consistency, footprint, query, timeout } => {
                let read = Read { token: Some(token), footprint, query, deadline: self.now + timeout };
                match consistency {
                    Consistency::Eventual => self.read_here(read, out),
                    Consistency::After(frontier) => self.read_after(frontier, read, out),
                    Consistency::Bounded(age) => self.read_within(age, read, out),
                    Consistency::Strong => self.read(read, out),
                }
            }
            Request::Change { change, timeout } => self.change(token, change, timeout, out),
        }
    }

    /// Queues a command for the next batch.
    pub(crate) fn queue(&mut self, waiting: Waiting, out: &mut Output) {
        let size = waiting.item.size_bytes();
        let full =
            self.pending.count() >= self.settings.pending_commands_max || self.pending.bytes + size > self.settings.pending_bytes_max;
        let refused = if size > self.settings.config.message_bytes_max {
            Refused::TooLarge
        } else if full {
            Refused::Busy
        } else if waiting.after.is_some() {
            return self.pending.hold(waiting);
        } else {
            return self.pending.push(waiting);
        };
        out.replies.extend(waiting.token.map(|token| (token, Err(refused))));
    }

    /// Queues a command that comes after a position. In a total order it does anyway, since that was decided before it is proposed. In a
    /// partial order this replica has to apply the position first: then it is one that exists, and no client can make others wait for one that
    /// does not.
    fn queue_after(&mut self, after: Frontier, waiting: Waiting, out: &mut Output) {
        let after = (self.settings.order == Ordering::Partial).then(|| Box::new(after));
        self.queue(Waiting { after, ..waiting }, out);
    }

    fn read(&mut self, read: Read, out: &mut Output) {
        if self.life.is_empty() {
            return refuse(read, Refused::Busy, out); // This replica has no state yet.
        }
        if self.settings.order == Ordering::Partial && !is_one_key(&read.footprint) {
            // A barrier or a local read is linearizable for a single key only. To read several keys, the read is decided like a command.
            let Some(body) = read.query else {
                return refuse(read, Refused::NeedsQuery, out);
            };
            let waiting = Waiting::new(read.token, Item::Query { body }, read.deadline);
            return self.queue(Waiting { footprint: Some(Box::new(read.footprint)), ..waiting }, out);
        }
        self.read_behind_barrier(read, out);
    }

    fn receive(&mut self, from: ReplicaId, bytes: &Bytes, out: &mut Output) {
        if from == self.me() {
            // A replica never sends messages to itself over a link. An envelope that claims to be its own did not wait for the disk.
            return out.notes.push(("envelope of oneself dropped", None));
        }
        if let Some(chunk) = EncodedChunk::decode(bytes, self.settings.config.group) {
            self.heard(from);
            return if self.is_applying() {
                self.defer(Event::Message { from, bytes: bytes.clone() }, out)
            } else {
                self.state(from, chunk, out)
            };
        }
        let Ok(envelope) = Envelope::decode(bytes) else {
            return out.notes.push(("malformed envelope dropped", None));
        };
        if envelope.group != self.settings.config.group {
            return out.notes.push(("envelope of another group dropped", None));
        }
        self.heard(from);
        let epoch = envelope.epoch;
        match envelope.body {
            Body::State(_) | Body::StateWanted { .. } | Body::Feed(_) if self.is_applying() => {
                self.defer(Event::Message { from, bytes: bytes.clone() }, out);
            }
            // These messages are about the sender's state or that of others, so they hold in every epoch.
            Body::Progress { executed, stored, incarnation } => self.progress(from, executed, stored, incarnation, out),
            Body::Term { term } => self.handle_term(term),
            Body::HoldsNothing { incarnation } => self.hear_of_no_state(from, incarnation),
            Body::StateWanted { transfer, chunk } => self.state_wanted(from, transfer, chunk, out),
            Body::State(chunk) => self.state(from, chunk.into(), out),
            Body::StateGone { transfer } => self.state_gone(from, transfer, out),
            Body::FollowWanted { frontier, begins } => self.follow_wanted(from, frontier, begins, out),
            Body::Feed(feed) => self.fed(from, feed, out),
            Body::FeedGone {} => self.feed_gone(from, out),
            // The frontier of a barrier names its own epoch.
            Body::Barrier { id, frontier } => self.barrier_answered(id, frontier),
            body if epoch == self.epoch() && !self.life.changes_epoch() => self.handle_current(from, body, out),
            body if epoch >= self.epoch() => self.keep_early_message(from, epoch, body, out),
            // Tells a sender in an earlier epoch how far this replica is.
            _ => {
                out.notes.push(("message of an earlier epoch", None));
                self.tell_how_far(from, out);
            }
        }
    }

    /// Handles a message about decisions of this replica's epoch.
    pub(crate) fn handle_current(&mut self, from: ReplicaId, body: Body, out: &mut Output) {
        match body {
            Body::Protocol(message) => self.inputs.push_back(AnyInput::Receive { from, message }),
            Body::Forward(value) => self.forwarded(from, value, out),
            Body::Declined { id, leader, busy } => self.declined(id, leader, busy, out),
            Body::BarrierWanted { id, footprint } => self.barrier_wanted(from, id, footprint, out),
            _ => unreachable!("handled by the caller"),
        }
    }

    /// Keeps a message of an epoch that this replica has not entered yet.
    fn keep_early_message(&mut self, from: ReplicaId, epoch: Epoch, body: Body, out: &mut Output) {
        if !matches!(body, Body::Declined { .. }) {
            self.early.push(from, epoch, body);
        }
        self.hear_of_epoch(from, epoch, out);
    }

    /// A peer cannot propose and asks this replica to. A batch that was already applied is not proposed again; the peer will learn of it.
    fn forwarded(&mut self, from: ReplicaId, value: Value, out: &mut Output) {
        let sound = |value: &Value| match value {
            Value::Seal(seal) => self.leads_on(seal),
            _ => true,
        };
        match value.id().filter(|id| id.origin == from && sound(&value)) {
            None => out.notes.push(("malformed envelope dropped", None)),
            Some(id) if self.executed.contains(id) => out.notes.push(("duplicate batch skipped", None)),
            Some(_) if self.settings.bundle_commands_min.is_some() => self.bundle.join(from, value, self.now),
            Some(_) => self.inputs.push_back(AnyInput::Submit(value)),
        }
    }

    /// Whether a reconfiguration entry from a peer leads to an epoch that this replica could enter.
    pub(crate) fn leads_on(&self, seal: &Seal) -> bool {
        let next = Epoch(self.epoch().0 + 1);
        Configuration::from_bytes(&seal.body).is_ok_and(|configuration| self.settings.accepts(&configuration, next))
    }

    fn peer(&mut self, id: ReplicaId, health: Health) {
        if self.settings.config.voters().contains(id) {
            self.inputs.push_back(AnyInput::Peer(id, health));
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.down = health == Health::Down;
        }
        if health == Health::Down {
            self.flights.peer_down(id, self.now + self.settings.config.heartbeat / 2);
        }
    }
}

/// Whether a read touches a single key.
fn is_one_key(footprint: &Footprint) -> bool {
    match footprint {
        Footprint::Everything => false,
        Footprint::Spans { reads, writes } => writes.is_empty() && matches!(reads[..], [Span::Key(_)]),
    }
}
