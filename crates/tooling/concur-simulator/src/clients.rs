//! Simulated clients: their requests, choice of node, retries and recorded histories.
//!
//! A client runs one operation at a time. If a command's outcome is unknown, a client with a session retries it at another node under the
//! same sequence number; a client without one records it as unknown and continues. All clients retry reads, and requests that were rejected
//! without effect. Some clients pipeline several commands without waiting, and never retry them.

use crate::checkers::ledger::Violation;
use crate::cluster::local_group::Requester;
use crate::kind::{HistoryEntry, OpId, ReadQuery};
use crate::world::World;
use crate::world::client::{InflightRequest, PendingOp};
use crate::world::events::Event;
use crate::world::group::Group;
use bytes::Bytes;
use concur_base::{Epoch, Footprint, Frontier, GroupId, Level, Position, ReadToken, ReplicaId, SessionId, Span};
use concur_replica::{Consistency, Refused, Reply, Request, SessionPosition};
use std::time::Duration;

/// The cluster id in read tokens.
const CLUSTER_ID: u64 = 1;

/// The frontier that a write must follow.
fn required_frontier(token: &ReadToken, group: usize) -> Option<Frontier> {
    token.required_frontier(Level::Causal, CLUSTER_ID, GroupId(group as u64), Epoch(0)).expect("a run has only one cluster history")
}

fn reads_single_key(footprint: &Footprint) -> bool {
    matches!(footprint, Footprint::Spans { reads, .. } if matches!(reads[..], [Span::Key(_)]))
}

impl World<'_> {
    /// Continues a client's current operation, or begins its next.
    pub(crate) fn advance_client(&mut self, group: usize, client_index: usize) -> Result<(), Violation> {
        self.send_pipelined(group, client_index);
        let now = self.now;
        let Group { clients, ledger, .. } = &mut self.run.groups[group];
        let client_count = clients.len();
        let client = &mut clients[client_index];
        if client.pending_op.is_none() {
            let Some(&operation) = client.operations.get(client.next_operation) else { return Ok(()) };
            let token_source = self.schedule.token_source(client.index, operation.number, client_count);
            let received_token = token_source.map(|token_source| (token_source, clients[token_source].finished_count()));
            let token = token_source.map(|token_source| clients[token_source].read_token.clone());
            let client = &mut clients[client_index];
            token.iter().for_each(|token| client.read_token.join(token).expect("a run has only one cluster history"));
            let level = client.level_of(&operation);
            client.next_operation += 1;
            let id = OpId { client: client.index as u16, number: operation.number };
            let mut rng = self.schedule.operation_rng(client.index, operation.number);
            let command = (!operation.act.is_read()).then(|| client.workload.command(id, &operation, &mut rng));
            if let Some(command) = &command {
                ledger.record_request(command.clone(), id);
            }
            let node = client.home_node;
            let entry = HistoryEntry {
                id,
                operation,
                level,
                token_source: received_token,
                is_awaited: true,
                invoked_at: now,
                returned_at: None,
                replied_by: node,
                reply: Bytes::new(),
                query: Bytes::new(),
            };
            client.history.push(entry);
            let switches_node = client.switches_node || self.nodes[usize::from(node.0)].groups[group].id.is_none();
            client.pending_op = Some(PendingOp {
                operation,
                id,
                command,
                attempt: 0,
                failure_count: 0,
                node,
                opening_session: None,
                is_in_doubt: false,
                query: Bytes::new(),
            });
            if switches_node {
                self.switch_node(group, client_index);
            }
        }
        self.send_attempt(group, client_index);
        Ok(())
    }

    /// Pipelines commands without waiting for replies, as long as another command follows. They are never retried, so some outcomes stay
    /// unknown.
    fn send_pipelined(&mut self, group: usize, client_index: usize) {
        let (now, timeout, delay) = (self.now, self.schedule.tuning.election * 4, self.schedule.network.client);
        for _ in 0..self.schedule.tuning.unawaited_max {
            let Group { clients, ledger, .. } = &mut self.run.groups[group];
            let client = &mut clients[client_index];
            let is_idle = client.pending_op.is_none() && !client.switches_node && !client.wants_session;
            let Some([operation, next]) = client.operations.get(client.next_operation..client.next_operation + 2) else { return };
            if !is_idle || operation.act.is_read() || next.act.is_read() {
                return;
            }
            let (operation, id, node) = (*operation, OpId { client: client.index as u16, number: operation.number }, client.home_node);
            let body = client.workload.command(id, &operation, &mut self.schedule.operation_rng(client.index, operation.number));
            ledger.record_request(body.clone(), id);
            (client.next_operation, client.attempt_count) = (client.next_operation + 1, client.attempt_count + 1);
            let attempt = client.attempt_count;
            client.pipelined_attempts.insert(attempt, client.history.len());
            client.history.push(HistoryEntry {
                id,
                operation,
                level: Level::Strong,
                token_source: None,
                is_awaited: false,
                invoked_at: now,
                returned_at: None,
                replied_by: node,
                reply: Bytes::new(),
                query: Bytes::new(),
            });
            let request = Request::Command { session: None, body, timeout };
            let inflight =
                InflightRequest { group, requester: Requester::Client(client_index), attempt, request, is_write: true, query: None };
            self.schedule_after(delay, Event::Request { node: usize::from(node.0), inflight: Box::new(inflight) });
        }
    }

    /// Moves the client to another node: usually a member, but occasionally a removed or spare machine.
    fn switch_node(&mut self, group: usize, client_index: usize) {
        let picks_any_machine = self.schedule.operated && !self.is_healed && self.rng.chance(80_000);
        let members = self.run.groups[group].membership.latest().replica_ids();
        let nodes: Vec<usize> = if picks_any_machine {
            (0..self.nodes.len()).collect()
        } else {
            members.iter().filter_map(|id| self.run.groups[group].membership.machine_of(id)).collect()
        };
        let node = ReplicaId(nodes[self.rng.below(nodes.len() as u64) as usize] as u8);
        if let Some(pending) = &mut self.run.groups[group].clients[client_index].pending_op {
            pending.node = node;
        }
    }

    /// Sends the next attempt of the client's current operation.
    fn send_attempt(&mut self, group: usize, client_index: usize) {
        let election_ns = self.schedule.tuning.election.as_nanos() as u64;
        let timeout = Duration::from_nanos(self.rng.between(election_ns, 4 * election_ns));
        let is_driver_query = self.rng.chance(200_000);
        let seed = self.schedule.seed;
        let client = &mut self.run.groups[group].clients[client_index];
        client.attempt_count += 1;
        let attempt = client.attempt_count;
        let pending = client.pending_op.as_mut().expect("an attempt belongs to a pending operation");
        pending.attempt = attempt;
        pending.opening_session = None;
        let mut driver_query = None;
        let request = match (&pending.command, client.session) {
            (Some(_), None) if client.wants_session => {
                client.session_count += 1;
                let session = SessionId(seed.wrapping_mul(1 << 20) ^ (client.index as u64) << 10 ^ client.session_count);
                pending.opening_session = Some(session);
                client.next_sequence_number = 0;
                Request::OpenSession { session, timeout }
            }
            (Some(body), session) => {
                let sequence_number = client.next_sequence_number;
                let session = session.map(|session| SessionPosition { session, number: sequence_number, received_below: sequence_number });
                let after = client.weak_read_level.uses_token().then(|| required_frontier(&client.read_token, group)).flatten();
                match after {
                    Some(required_frontier) => Request::CommandAfter { required_frontier, session, body: body.clone(), timeout },
                    None => Request::Command { session, body: body.clone(), timeout },
                }
            }
            (None, _) => {
                let level = client.history.last().expect("a pending operation has a history entry").level;
                let consistency = Consistency::of_read(&client.read_token, level, CLUSTER_ID, GroupId(group as u64), Epoch(0))
                    .expect("a run has only one cluster history");
                let mut rng = self.schedule.operation_rng(client.index, pending.operation.number);
                let ReadQuery { query, footprint } = client.workload.query(pending.id, attempt, &pending.operation, &mut rng);
                pending.query = query.clone();
                // Some drivers query the state machine themselves, which is allowed for a single key.
                let query = if is_driver_query && reads_single_key(&footprint) {
                    driver_query = Some(query);
                    None
                } else {
                    Some(query)
                };
                Request::Read { consistency, footprint, query, timeout }
            }
        };
        let (is_write, node) = (pending.command.is_some(), usize::from(pending.node.0));
        let inflight =
            InflightRequest { group, requester: Requester::Client(client_index), attempt, request, is_write, query: driver_query };
        let delay = self.schedule.network.client;
        self.schedule_after(delay, Event::Request { node, inflight: Box::new(inflight) });
        self.schedule_after(
            delay * 2 + timeout + self.schedule.tuning.heartbeat * 2,
            Event::ClientTimeout { group, client: client_index, attempt },
        );
    }

    pub(crate) fn handle_client_reply(
        &mut self,
        group: usize,
        client_index: usize,
        attempt: u32,
        result: Result<Reply, Refused>,
        applied_frontier: Frontier,
    ) -> Result<(), Violation> {
        let now = self.now;
        let client = &mut self.run.groups[group].clients[client_index];
        if let Some(history_index) = client.pipelined_attempts.remove(&attempt) {
            if let Ok(reply) = result {
                let entry = &mut client.history[history_index];
                (entry.returned_at, entry.reply) = (Some(now), reply.body);
            }
            return Ok(());
        }
        let Some(pending) = client.pending_op.as_mut().filter(|pending| pending.attempt == attempt) else {
            return Ok(());
        };
        match result {
            Ok(_) if pending.opening_session.is_some() => {
                let session = pending.opening_session.take();
                let client = &mut self.run.groups[group].clients[client_index];
                (client.session, client.session_start) = (session, client.history.len() - 1);
                self.send_attempt(group, client_index);
            }
            Ok(reply) => self.complete_operation(group, client_index, reply.body, applied_frontier),
            Err(Refused::Unknown) => self.handle_unknown_outcome(group, client_index),
            Err(Refused::NoSession) => {
                let is_in_doubt = pending.is_in_doubt;
                self.coverage.insert("session lost");
                self.run.groups[group].clients[client_index].session = None;
                if is_in_doubt { self.abandon_operation(group, client_index) } else { self.schedule_retry(group, client_index) }
            }
            Err(Refused::NeedsQuery | Refused::TooLarge) => {
                return Err(Violation::new("refused", format!("unexpected {result:?} for {} ", pending.id)));
            }
            Err(Refused::Busy | Refused::Expired | Refused::Stopping) => {
                if result == Err(Refused::Busy) {
                    self.coverage.insert("busy");
                }
                self.schedule_retry(group, client_index);
            }
        }
        Ok(())
    }

    pub(crate) fn handle_client_timeout(&mut self, group: usize, client_index: usize, attempt: u32) -> Result<(), Violation> {
        if self.run.groups[group].clients[client_index].pending_op.as_ref().is_some_and(|pending| pending.attempt == attempt) {
            self.coverage.insert("client timeout");
            self.handle_unknown_outcome(group, client_index);
        }
        Ok(())
    }

    /// Handles an attempt that may have been applied, or may still be.
    fn handle_unknown_outcome(&mut self, group: usize, client_index: usize) {
        let client = &mut self.run.groups[group].clients[client_index];
        let pending = client.pending_op.as_mut().expect("an unknown outcome belongs to a pending operation");
        if pending.opening_session.is_some() || pending.command.is_none() {
            return self.schedule_retry(group, client_index);
        }
        pending.is_in_doubt = true;
        if client.session.is_some() {
            self.coverage.insert("retried in a session");
            self.schedule_retry(group, client_index);
        } else {
            self.abandon_operation(group, client_index);
        }
    }

    /// Abandons the current operation, leaving its outcome unknown.
    fn abandon_operation(&mut self, group: usize, client_index: usize) {
        self.coverage.insert("outcome unknown");
        let client = &mut self.run.groups[group].clients[client_index];
        client.pending_op = None;
        // The command may still be applied in the session, so its sequence number cannot be reused.
        client.next_sequence_number += 1;
        self.schedule_next_operation(group, client_index);
    }

    fn schedule_retry(&mut self, group: usize, client_index: usize) {
        let pending = self.run.groups[group].clients[client_index].pending_op.as_mut().expect("a retry belongs to a pending operation");
        pending.failure_count += 1;
        // Ignore any late reply to this attempt.
        self.run.groups[group].clients[client_index].attempt_count += 1;
        let attempt = self.run.groups[group].clients[client_index].attempt_count;
        let pending = self.run.groups[group].clients[client_index].pending_op.as_mut().expect("a retry belongs to a pending operation");
        pending.attempt = attempt;
        let failure_count = pending.failure_count.min(5);
        self.switch_node(group, client_index);
        let backoff_max = (2_000_u64 << failure_count).min(self.schedule.tuning.election.as_micros() as u64 / 2);
        let backoff = Duration::from_micros(self.rng.between(500, backoff_max.max(501)));
        self.schedule_after(backoff, Event::AdvanceClient { group, client: client_index });
    }

    fn complete_operation(&mut self, group: usize, client_index: usize, reply: Bytes, applied_frontier: Frontier) {
        let now = self.now;
        let client = &mut self.run.groups[group].clients[client_index];
        let pending = client.pending_op.take().expect("a reply belongs to a pending operation");
        client.workload.record_reply(&pending.operation, &reply);
        let position = Position { cluster: CLUSTER_ID, group: GroupId(group as u64), history: Epoch(0), applied: applied_frontier };
        client.read_token.record(position, pending.command.is_some());
        let entry = client.history.last_mut().expect("a pending operation has a history entry");
        (entry.returned_at, entry.replied_by, entry.reply, entry.query) = (Some(now), pending.node, reply, pending.query);
        client.last_progress_at = now;
        if pending.command.is_some() {
            client.next_sequence_number += 1;
        }
        self.schedule_next_operation(group, client_index);
    }

    fn schedule_next_operation(&mut self, group: usize, client_index: usize) {
        let client = &self.run.groups[group].clients[client_index];
        let Some(operation) = client.operations.get(client.next_operation) else { return };
        let think_time = if self.is_healed { operation.think / 8 } else { self.schedule.think_time(operation.think, self.now) };
        self.schedule_after(think_time, Event::AdvanceClient { group, client: client_index });
    }
}
