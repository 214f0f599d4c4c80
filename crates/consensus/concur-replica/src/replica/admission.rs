//! Admission: the replica dispatches each offered event to the component that handles it.

use super::Replica;
use crate::api::{CommandOptions, Event, Output, Refused, Reply, Request, RequestId};
use crate::batch_item::Item;
use crate::feed::sender::deny_request;
use crate::membership::announce_stop;
use crate::peers::progress::ReportOutcome;
use crate::proposer::command_queue::QueuedCommand;
use crate::reads::{PendingRead, reject_read};
use crate::relay::handle_leader_query;
use crate::session_limits;
use crate::snapshot::sender::ChunkRequest;
use bytes::Bytes;
use concur_base::{AnyInput, Epoch, Footprint, Frontier, Health, Ordering, REPLICAS_MAX, Refusal, ReplicaId, Span, StateMachine, Wire};
use concur_execution::Consistency;
use concur_network::{Body, CoalescedMessages, EncodedChunk, Envelope};
use concur_peers::{ChangeError, Outcome};

impl<M: StateMachine> Replica<M> {
    /// Handles all offered events.
    pub(super) fn process_inbox(&mut self, out: &mut Output) {
        self.inbox.reset_message_count(&self.cx, out);
        while let Some(event) = self.inbox.pop() {
            match event {
                Event::Request { request: Request::Read { .. }, .. } if self.is_applying() => self.inbox.defer(event, &self.cx, out),
                Event::Request { request_id, request } => self.handle_request(request_id, request, CommandOptions::default(), out),
                Event::Command { request_id, request, options } => {
                    if options.executes_everywhere {
                        self.confirmations.waiter.register(request_id, request.timeout(), &self.cx);
                    }
                    self.handle_request(request_id, request, options, out)
                }
                Event::Message { from, bytes } => self.handle_message(from, &bytes, out),
                Event::RecordsDurable(ticket) => self.replication.handle_durable(ticket, &self.cx, out),
                Event::StateStored(frontier) => self.handle_state_stored(frontier, out),
                Event::PeerHealth(id, health) => self.handle_peer_health(id, health, out),
                Event::PeerFeatureLevel(id, level) => self.peers.record_level(id, level),
                Event::PeerIdentity(name, identity) => {
                    if let Some(id) = self.cx.settings.configuration.member_by_name(&name).map(|member| member.id) {
                        self.peers.forget_later_disk(id, identity.incarnation);
                    }
                    self.cx.residency.record_identity(name, identity);
                }
                Event::ViewChunkRead(view, chunk) => self.snapshots.sender.handle_view_chunk(view, chunk, &self.cx, out),
                Event::Resources(load) => {
                    self.slow_members.record_sync_latency(load.sync_latency);
                    self.congestion.handle_resources(&load, &self.cx, out);
                    self.publish_congestion();
                }
                Event::ResponsiveMembers(members) => self.handle_responsive_members(members),
                Event::Wake => self.sleep.must_wake |= self.awaits_wake(),
                Event::TieBreak { epoch, arbiter, pair } => {
                    self.membership.handle_grant(epoch, arbiter, pair, &self.peers, &mut self.cx, out)
                }
                Event::Shutdown => {
                    self.cx.is_stopping = true;
                    announce_stop(&self.cx, out);
                    self.reads.reject_held_reads(out);
                    self.proposer.reject_blocked_commands(out);
                    self.replication.push_input(AnyInput::Leave);
                }
            }
        }
    }

    fn handle_request(&mut self, request_id: RequestId, request: Request, options: CommandOptions, out: &mut Output) {
        let CommandOptions { priority, client, .. } = options;
        let needs_state = !matches!(request, Request::Change { .. } | Request::ChangeInEpoch { .. });
        if self.cx.is_stopping || self.cx.is_removed() || (self.cx.is_diverged() && needs_state) || self.cx.refuses_data() {
            return out.replies.push((request_id, Err(Refused::Stopping)));
        }
        if let Err(rejection) = session_limits::check_request(&request, &self.state.applied_table, &self.cx) {
            return out.replies.push((request_id, Err(rejection)));
        }
        match request {
            Request::Command { session, body, timeout } => {
                let command = QueuedCommand::new(Some(request_id), Item::Command { session, body }, self.cx.now + timeout);
                self.proposer.enqueue_command(QueuedCommand { priority, client, ..command }, &self.cx, out);
            }
            Request::CommandAfter { required_frontier, session, body, timeout } => {
                let command = QueuedCommand::new(Some(request_id), Item::Command { session, body }, self.cx.now + timeout);
                self.proposer.enqueue_command_after(required_frontier, QueuedCommand { priority, client, ..command }, &self.cx, out);
            }
            Request::OpenSession { session, timeout } => {
                let deadline = self.cx.now + timeout;
                self.proposer.enqueue_command(QueuedCommand::new(Some(request_id), Item::OpenSession { session }, deadline), &self.cx, out);
            }
            Request::Read { consistency, footprint, query, timeout } => {
                let is_strong = consistency == Consistency::Strong;
                let read = PendingRead { request_id: Some(request_id), footprint, query, deadline: self.cx.now + timeout, is_strong };
                match consistency {
                    Consistency::Eventual => self.reads.handle_eventual_read(read, &self.state, &self.cx, out),
                    Consistency::After(frontier) => self.reads.handle_read_after(frontier, read, &self.state, &self.cx, out),
                    Consistency::Bounded(staleness_max) => self.reads.handle_bounded_read(staleness_max, read, &self.state, &self.cx, out),
                    Consistency::Strong => self.handle_strong_read(read, out),
                }
            }
            Request::ChangeInEpoch { epoch, .. } if epoch != self.cx.epoch() => {
                let body = Outcome::Refused(ChangeError::Superseded { epoch: self.cx.epoch() }).to_bytes();
                out.replies.push((request_id, Ok(Reply { body, stamp: self.current_stamp() })));
            }
            Request::Change { change, timeout } | Request::ChangeInEpoch { change, timeout, .. } => {
                let (membership, mut components) = self.split_membership();
                membership.handle_change_request(request_id, change, timeout, &mut components, out);
            }
        }
    }

    fn handle_strong_read(&mut self, read: PendingRead, out: &mut Output) {
        if self.cx.lifecycle.is_empty() {
            return reject_read(read, Refused::Busy, out); // This replica has no state yet.
        }
        if self.cx.settings.order == Ordering::Partial && !is_single_key(&read.footprint) {
            // A barrier or a local read is linearizable only for a single key. A multi-key read is committed like a command.
            let Some(body) = read.query else {
                return reject_read(read, Refused::NeedsQuery, out);
            };
            let command = QueuedCommand::new(read.request_id, Item::Query { body }, read.deadline);
            return self.proposer.enqueue_command(QueuedCommand { footprint: Some(Box::new(read.footprint)), ..command }, &self.cx, out);
        }
        self.reads.handle_linearizable_read(read, &self.state.sequencer, &self.cx, out);
    }

    fn handle_message(&mut self, from: ReplicaId, bytes: &Bytes, out: &mut Output) {
        if from == self.cx.me() {
            // A replica never sends to itself over a link. An envelope that claims to be its own has bypassed the durability wait.
            return out.trace_notes.push(("envelope from self dropped", None));
        }
        if let Some(chunk) = EncodedChunk::decode(bytes, self.cx.settings.config.group) {
            self.peers.record_contact(from, &self.cx);
            return if self.is_applying() {
                self.inbox.defer(Event::Message { from, bytes: bytes.clone() }, &self.cx, out)
            } else {
                self.receive_snapshot_chunk(from, chunk, out)
            };
        }
        let Ok(envelope) = Envelope::decode(bytes) else {
            return out.trace_notes.push(("malformed envelope dropped", None));
        };
        if envelope.group != self.cx.settings.config.group {
            return out.trace_notes.push(("envelope of another group dropped", None));
        }
        self.peers.record_contact(from, &self.cx);
        self.wake_for_message(from, &envelope.body);
        let epoch = envelope.epoch;
        match envelope.body {
            Body::SnapshotChunk(_) | Body::SnapshotRequest { .. } | Body::FeedChunk(_) if self.is_applying() => {
                self.inbox.defer(Event::Message { from, bytes: bytes.clone() }, &self.cx, out);
            }
            // It must not overtake the postponed entries.
            Body::FeedChunk(_) if self.applier.has_resumed() && !self.cx.lifecycle.is_voter() => {
                self.inbox.defer(Event::Message { from, bytes: bytes.clone() }, &self.cx, out);
            }
            // These messages describe replica state rather than decisions, so they are valid in every epoch.
            Body::Progress { applied_frontier, durable_frontier, incarnation } => {
                self.handle_progress(from, applied_frontier, durable_frontier, incarnation, out)
            }
            Body::Sleep(message) => self.handle_sleep_message(from, message, out),
            Body::Stopping {} => self.peers.record_announced_stop(from),
            Body::Term { term } => self.membership.terms.handle_term(term),
            Body::NoDurableState { incarnation } => {
                self.cx.record_disk(from, incarnation, false);
                self.peers.handle_no_durable_state(from, incarnation, &self.cx)
            }
            Body::NotAMember {} => self.handle_eviction(epoch, out),
            Body::SnapshotRequest { .. } if self.cx.is_diverged() => self.redirect_snapshot_request(from, out),
            Body::SnapshotRedirect { source } => self.snapshots.receiver.handle_redirect(from, source, &self.peers, &self.cx, out),
            Body::SnapshotRequest { .. } if self.cx.denies_snapshot_to(from) => deny_request(from, &self.cx, out),
            Body::SnapshotRequest { transfer_id, chunk_index } => {
                let request = ChunkRequest { from, transfer_id, chunk_index, is_link_busy: self.congestion.is_sending_snapshot_to(from) };
                self.snapshots.sender.handle_request(request, &self.state.sequencer, &self.feeds.sender, &mut self.cx, out)
            }
            Body::SnapshotChunk(chunk) => self.receive_snapshot_chunk(from, chunk.into(), out),
            Body::SnapshotGone { transfer_id } => {
                self.snapshots.receiver.handle_snapshot_gone(from, transfer_id, &self.peers, &self.cx, out)
            }
            Body::FeedRequest { frontier, is_start } => self.feeds.sender.handle_request(from, frontier, is_start, &self.cx, out),
            Body::FeedChunk(feed) => self.handle_feed(from, feed, out),
            Body::SnapshotRequired {} => self.handle_feed_gone(from, out),
            Body::ConfirmationRequest { id, frontier } => self.confirmations.responder.handle_request(from, id, frontier),
            Body::Confirmation { id } => self.confirmations.waiter.handle_confirmation(from, id, &self.cx),
            Body::Congestion { receiver_delay_ms, quorum_delay_ms, is_saturated } => {
                self.congestion.handle_report(from, receiver_delay_ms, quorum_delay_ms, is_saturated, &self.cx);
                self.publish_congestion();
            }
            Body::DiskSpace { is_full } => self.full_disks.handle_report(from, is_full, &self.cx),
            Body::SpeedProbe { id, starts_round, .. } => {
                self.slow_members.handle_probe(from, id, starts_round, &self.congestion, &self.cx, out)
            }
            Body::SpeedProbeAck { id } => self.slow_members.handle_probe_ack(from, id, &self.congestion, &self.cx, out),
            Body::DistanceProbe { sent_at } => self.feeds.receiver.handle_distance_probe(from, sent_at, &self.cx, out),
            Body::DistanceEcho { sent_at, is_upstream } => self.feeds.receiver.handle_distance_echo(from, sent_at, is_upstream, &self.cx),
            Body::ProcessPause { pause_ms } => self.slow_members.handle_pause(from, pause_ms, &self.cx),
            Body::Speed(speed) => self.slow_members.handle_speed(from, speed, &self.cx),
            // A barrier's frontier carries its own epoch.
            Body::BarrierResponse { id, frontier } => self.reads.handle_barrier_response(from, id, frontier, &self.cx, out),
            body if epoch == self.cx.epoch() && !self.cx.lifecycle.is_changing_epoch() => {
                self.handle_current_epoch_message(from, body, out)
            }
            body if epoch >= self.cx.epoch() => self.buffer_future_message(from, epoch, body, out),
            // The sender is in an earlier epoch: report this replica's progress to it.
            _ => {
                out.trace_notes.push(("message of an earlier epoch", None));
                self.peers.send_progress_to(from, &self.state.sequencer, &self.storage, &self.cx, out);
            }
        }
    }

    /// Handles a message about decisions of this replica's epoch.
    pub(super) fn handle_current_epoch_message(&mut self, from: ReplicaId, body: Body, out: &mut Output) {
        match body {
            Body::Protocol(message) => self.replication.push_input(AnyInput::Receive { from, message }),
            Body::Coalesced(CoalescedMessages { messages, probe, echo }) => {
                self.replication.thrifty.handle_probe_and_echo(from, probe, echo, &self.cx);
                self.replication.push_inputs(messages.into_iter().map(|message| AnyInput::Receive { from, message }));
            }
            Body::Forward(value) => {
                self.proposer.handle_forward(from, value, &self.state.applied_table, &mut self.replication, &self.cx, out)
            }
            Body::Relay { value, is_urgent } => {
                self.proposer.handle_relay(from, (value, is_urgent), &self.state.applied_table, &mut self.replication, &self.cx, out)
            }
            Body::LeaderQuery {} => handle_leader_query(from, &self.cx, out),
            Body::LeaderReport { leader } => {
                if self.relay.handle_leader_report(from, leader, &mut self.cx) {
                    out.trace_notes.push(("relay to the leader chosen", None));
                    self.feeds.receiver.follow_relay(&self.cx);
                }
            }
            Body::ForwardRejected { id, leader, is_busy } => {
                let reason = if is_busy { Refusal::Busy } else { Refusal::Redirect(leader) };
                self.proposer.handle_forward_rejected(id, reason, &self.peers, &mut self.replication, &self.cx, out)
            }
            Body::BarrierRequest { id, footprint } => {
                self.reads.handle_barrier_request(from, id, footprint, &mut self.replication, &self.cx, out)
            }
            _ => unreachable!("`handle_message` handles all messages that are valid in every epoch"),
        }
    }

    /// Buffers a message of an epoch that this replica has not entered yet.
    fn buffer_future_message(&mut self, from: ReplicaId, epoch: Epoch, body: Body, out: &mut Output) {
        if !matches!(body, Body::ForwardRejected { .. }) {
            self.membership.future_messages.push(from, epoch, body);
        }
        self.observe_epoch(from, epoch, out);
    }

    /// Handles a member's progress report.
    fn handle_progress(
        &mut self,
        from: ReplicaId,
        applied_frontier: Frontier,
        durable_frontier: Frontier,
        incarnation: u64,
        out: &mut Output,
    ) {
        if durable_frontier.lanes.len().max(applied_frontier.lanes.len()) > REPLICAS_MAX {
            return;
        }
        let (epoch, peer_epoch) = (self.cx.epoch(), applied_frontier.epoch);
        self.cx.record_disk(from, incarnation, applied_frontier.count() > 0 || peer_epoch > self.cx.settings.configuration.history);
        self.snapshots.sender.close_if_stored(from, &durable_frontier);
        let is_member = |id| self.cx.settings.configuration.member(id).is_some();
        // A removed member stops once it learns that the others have stored this epoch.
        let was_removed = peer_epoch == epoch && !is_member(from) && is_member(self.cx.me());
        if peer_epoch < epoch || was_removed {
            self.peers.send_progress_to(from, &self.state.sequencer, &self.storage, &self.cx, out);
        }
        let outcome = self.peers.record_report(from, applied_frontier, durable_frontier, incarnation, &mut self.replication, &self.cx);
        if outcome != ReportOutcome::Stale {
            self.observe_epoch(from, peer_epoch, out);
        }
        if outcome == ReportOutcome::Recorded {
            self.advance_floor();
        }
    }

    fn handle_peer_health(&mut self, id: ReplicaId, health: Health, out: &mut Output) {
        if self.sleep.is_paused() {
            self.defer_peer_health(id, health);
        } else if self.cx.settings.config.voters().contains(id) {
            self.replication.push_input(AnyInput::Peer(id, health));
        }
        self.peers.record_health(id, health);
        self.proposer.record_path_change();
        let others = self.cx.disconnected_members.without(id);
        self.cx.disconnected_members = if health == Health::Down { others.with(id) } else { others };
        self.group_time.track_members(&self.peers, &self.cx);
        if health == Health::Down {
            self.proposer.handle_peer_down(id, &self.cx);
        }
        if health == Health::Up {
            self.membership.terms.send_term_now(&self.cx, out);
        }
    }

    /// Handles the engine's report that the state up to `frontier` is durable.
    fn handle_state_stored(&mut self, frontier: Frontier, out: &mut Output) {
        self.storage.record_durable_frontier(&frontier);
        if self.cx.lifecycle.has_no_durable_state() {
            self.peers.expedite_report(self.cx.now);
        }
        self.snapshots.receiver.notify_if_stored(self.storage.durable_frontier(), &mut self.replication, &self.cx);
        self.begin_epoch(out);
        self.advance_floor();
    }
}

/// Whether a read touches a single key.
fn is_single_key(footprint: &Footprint) -> bool {
    match footprint {
        Footprint::Everything => false,
        Footprint::Spans { reads, writes } => writes.is_empty() && matches!(reads[..], [Span::Key(_)]),
    }
}
