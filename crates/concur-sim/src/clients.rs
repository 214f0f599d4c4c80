//! Simulated clients: their requests, choice of node, retries and recorded histories.
//!
//! A client runs one operation at a time. If a command's outcome is unknown, a client with a session retries it at another node under the
//! same sequence number; a client without one records it as unknown and continues. All clients retry reads, and requests that were rejected
//! without effect. Some clients pipeline several commands without waiting, and never retry them.

use crate::checkers::ledger::Violation;
use crate::kind::{HistoryEntry, OpId, ReadQuery};
use crate::world::World;
use crate::world::client::{InflightRequest, PendingOp};
use crate::world::events::Event;
use crate::world::group::Group;
use crate::world::local_group::Requester;
use bytes::Bytes;
use concur_core::{Epoch, Footprint, Freshness, Frontier, GroupId, Position, ReadToken, ReplicaId, SessionId, Span};
use concur_replica::{Refused, Reply, Request, SessionPosition};
use std::time::Duration;

/// The cluster id in read tokens.
const CLUSTER: u64 = 1;

/// The frontier that a write must follow.
fn required_frontier(token: &ReadToken, group: usize) -> Option<Frontier> {
    token.required_frontier(Freshness::Causal, CLUSTER, GroupId(group as u64), Epoch(0)).expect("a run has only one cluster history")
}

fn reads_single_key(footprint: &Footprint) -> bool {
    matches!(footprint, Footprint::Spans { reads, .. } if matches!(reads[..], [Span::Key(_)]))
}

impl World<'_> {
    /// Continues a client's current operation, or begins its next.
    pub(crate) fn advance_client(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        self.send_pipelined(group, index);
        let now = self.now;
        let Group { clients, ledger, .. } = &mut self.groups[group];
        let client_count = clients.len();
        let client = &mut clients[index];
        if client.pending.is_none() {
            let Some(&operation) = client.operations.get(client.next) else { return Ok(()) };
            let token_source = self.schedule.token_source(client.index, operation.number, client_count);
            let received_token = token_source.map(|token_source| (token_source, clients[token_source].finished_count()));
            let token = token_source.map(|token_source| clients[token_source].token.clone());
            let client = &mut clients[index];
            token.iter().for_each(|token| client.token.join(token).expect("a run has only one cluster history"));
            let level = client.level_of(&operation);
            client.next += 1;
            let id = OpId { client: client.index as u16, number: operation.number };
            let mut rng = self.schedule.operation_rng(client.index, operation.number);
            let command = (!operation.act.is_read()).then(|| client.workload.command(id, &operation, &mut rng));
            if let Some(command) = &command {
                ledger.record_request(command.clone(), id);
            }
            let node = client.home;
            let entry = HistoryEntry {
                id,
                operation,
                level,
                received_token,
                awaited: true,
                invoked: now,
                returned: None,
                answered_by: node,
                answer: Bytes::new(),
                query: Bytes::new(),
            };
            client.history.push(entry);
            let moves = client.moves || self.nodes[usize::from(node.0)].groups[group].id.is_none();
            client.pending = Some(PendingOp {
                operation,
                id,
                command,
                attempt: 0,
                failures: 0,
                node,
                opening_session: None,
                in_doubt: false,
                query: Bytes::new(),
            });
            if moves {
                self.switch_node(group, index);
            }
        }
        self.send_attempt(group, index);
        Ok(())
    }

    /// Pipelines commands without waiting for replies, as long as another command follows. They are never retried, so some outcomes stay
    /// unknown.
    fn send_pipelined(&mut self, group: usize, index: usize) {
        let (now, timeout, delay) = (self.now, self.schedule.tuning.election * 4, self.schedule.network.client);
        for _ in 0..self.schedule.tuning.unawaited_max {
            let Group { clients, ledger, .. } = &mut self.groups[group];
            let client = &mut clients[index];
            let idle = client.pending.is_none() && !client.moves && !client.wants_session;
            let Some([operation, next]) = client.operations.get(client.next..client.next + 2) else { return };
            if !idle || operation.act.is_read() || next.act.is_read() {
                return;
            }
            let (operation, id, node) = (*operation, OpId { client: client.index as u16, number: operation.number }, client.home);
            let body = client.workload.command(id, &operation, &mut self.schedule.operation_rng(client.index, operation.number));
            ledger.record_request(body.clone(), id);
            (client.next, client.attempts) = (client.next + 1, client.attempts + 1);
            let attempt = client.attempts;
            client.pipelined.insert(attempt, client.history.len());
            client.history.push(HistoryEntry {
                id,
                operation,
                level: Freshness::Strong,
                received_token: None,
                awaited: false,
                invoked: now,
                returned: None,
                answered_by: node,
                answer: Bytes::new(),
                query: Bytes::new(),
            });
            let request = Request::Command { session: None, body, timeout };
            let sent = InflightRequest { group, requester: Requester::Client(index), attempt, request, writes: true, query: None };
            self.schedule_after(delay, Event::Request { node: usize::from(node.0), sent: Box::new(sent) });
        }
    }

    /// Moves the client to another node: usually a member, but occasionally a removed or spare machine.
    fn switch_node(&mut self, group: usize, index: usize) {
        let is_stray = self.schedule.operated && !self.healed && self.rng.chance(80_000);
        let members = self.groups[group].roster.latest().member_ids();
        let nodes: Vec<usize> = if is_stray {
            (0..self.nodes.len()).collect()
        } else {
            members.iter().filter_map(|id| self.groups[group].roster.machine(id)).collect()
        };
        let node = ReplicaId(nodes[self.rng.below(nodes.len() as u64) as usize] as u8);
        if let Some(pending) = &mut self.groups[group].clients[index].pending {
            pending.node = node;
        }
    }

    /// Sends the next attempt of the client's current operation.
    fn send_attempt(&mut self, group: usize, index: usize) {
        let election = self.schedule.tuning.election.as_nanos() as u64;
        let timeout = Duration::from_nanos(self.rng.between(election, 4 * election));
        let driver_queries = self.rng.chance(200_000);
        let seed = self.schedule.seed;
        let client = &mut self.groups[group].clients[index];
        client.attempts += 1;
        let attempt = client.attempts;
        let pending = client.pending.as_mut().expect("an attempt belongs to a pending operation");
        pending.attempt = attempt;
        pending.opening_session = None;
        let mut driver_reads = None;
        let request = match (&pending.command, client.session) {
            (Some(_), None) if client.wants_session => {
                client.sessions += 1;
                let session = SessionId(seed.wrapping_mul(1 << 20) ^ (client.index as u64) << 10 ^ client.sessions);
                pending.opening_session = Some(session);
                client.sequence = 0;
                Request::OpenSession { session, timeout }
            }
            (Some(body), session) => {
                let number = client.sequence;
                let session = session.map(|session| SessionPosition { session, number, received_below: number });
                let after = client.freshness.uses_token().then(|| required_frontier(&client.token, group)).flatten();
                match after {
                    Some(after) => Request::CommandAfter { after, session, body: body.clone(), timeout },
                    None => Request::Command { session, body: body.clone(), timeout },
                }
            }
            (None, _) => {
                let level = client.history.last().expect("a pending operation has a history entry").level;
                let consistency =
                    client.token.consistency(level, CLUSTER, GroupId(group as u64), Epoch(0)).expect("a run has only one cluster history");
                let mut rng = self.schedule.operation_rng(client.index, pending.operation.number);
                let ReadQuery { query, footprint } = client.workload.query(pending.id, attempt, &pending.operation, &mut rng);
                pending.query = query.clone();
                // Some drivers query the state machine themselves, which is allowed for a single key.
                let query = if driver_queries && reads_single_key(&footprint) {
                    driver_reads = Some(query);
                    None
                } else {
                    Some(query)
                };
                Request::Read { consistency, footprint, query, timeout }
            }
        };
        let (writes, node) = (pending.command.is_some(), usize::from(pending.node.0));
        let sent = InflightRequest { group, requester: Requester::Client(index), attempt, request, writes, query: driver_reads };
        let delay = self.schedule.network.client;
        self.schedule_after(delay, Event::Request { node, sent: Box::new(sent) });
        self.schedule_after(
            delay * 2 + timeout + self.schedule.tuning.heartbeat * 2,
            Event::ClientTimeout { group, client: index, attempt },
        );
    }

    pub(crate) fn handle_reply(
        &mut self,
        group: usize,
        index: usize,
        attempt: u32,
        result: Result<Reply, Refused>,
        applied: Frontier,
    ) -> Result<(), Violation> {
        let now = self.now;
        let client = &mut self.groups[group].clients[index];
        if let Some(sent) = client.pipelined.remove(&attempt) {
            if let Ok(reply) = result {
                let entry = &mut client.history[sent];
                (entry.returned, entry.answer) = (Some(now), reply.body);
            }
            return Ok(());
        }
        let Some(pending) = client.pending.as_mut().filter(|pending| pending.attempt == attempt) else {
            return Ok(());
        };
        match result {
            Ok(_) if pending.opening_session.is_some() => {
                let session = pending.opening_session.take();
                let client = &mut self.groups[group].clients[index];
                (client.session, client.session_start) = (session, client.history.len() - 1);
                self.send_attempt(group, index);
            }
            Ok(reply) => self.complete_operation(group, index, reply.body, applied),
            Err(Refused::Unknown) => self.handle_unknown_outcome(group, index),
            Err(Refused::NoSession) => {
                let in_doubt = pending.in_doubt;
                self.covered.insert("session lost");
                self.groups[group].clients[index].session = None;
                if in_doubt { self.abandon_operation(group, index) } else { self.schedule_retry(group, index) }
            }
            Err(Refused::NeedsQuery | Refused::TooLarge) => {
                return Err(Violation::new("refused", format!("unexpected {result:?} for {} ", pending.id)));
            }
            Err(Refused::Busy | Refused::Expired | Refused::Stopping) => {
                if result == Err(Refused::Busy) {
                    self.covered.insert("busy");
                }
                self.schedule_retry(group, index);
            }
        }
        Ok(())
    }

    pub(crate) fn handle_timeout(&mut self, group: usize, index: usize, attempt: u32) -> Result<(), Violation> {
        if self.groups[group].clients[index].pending.as_ref().is_some_and(|pending| pending.attempt == attempt) {
            self.covered.insert("client timeout");
            self.handle_unknown_outcome(group, index);
        }
        Ok(())
    }

    /// Handles an attempt that may have been applied, or may still be.
    fn handle_unknown_outcome(&mut self, group: usize, index: usize) {
        let client = &mut self.groups[group].clients[index];
        let pending = client.pending.as_mut().expect("an unknown outcome belongs to a pending operation");
        if pending.opening_session.is_some() || pending.command.is_none() {
            return self.schedule_retry(group, index);
        }
        pending.in_doubt = true;
        if client.session.is_some() {
            self.covered.insert("retried in a session");
            self.schedule_retry(group, index);
        } else {
            self.abandon_operation(group, index);
        }
    }

    /// Abandons the current operation, leaving its outcome unknown.
    fn abandon_operation(&mut self, group: usize, index: usize) {
        self.covered.insert("outcome unknown");
        let client = &mut self.groups[group].clients[index];
        client.pending = None;
        // The command may still be applied in the session, so its sequence number cannot be reused.
        client.sequence += 1;
        self.schedule_next_operation(group, index);
    }

    fn schedule_retry(&mut self, group: usize, index: usize) {
        let pending = self.groups[group].clients[index].pending.as_mut().expect("a retry belongs to a pending operation");
        pending.failures += 1;
        // Ignore any late reply to this attempt.
        self.groups[group].clients[index].attempts += 1;
        let attempt = self.groups[group].clients[index].attempts;
        let pending = self.groups[group].clients[index].pending.as_mut().expect("a retry belongs to a pending operation");
        pending.attempt = attempt;
        let failures = pending.failures.min(5);
        self.switch_node(group, index);
        let backoff_max = (2_000_u64 << failures).min(self.schedule.tuning.election.as_micros() as u64 / 2);
        let backoff = Duration::from_micros(self.rng.between(500, backoff_max.max(501)));
        self.schedule_after(backoff, Event::AdvanceClient { group, client: index });
    }

    fn complete_operation(&mut self, group: usize, index: usize, answer: Bytes, applied: Frontier) {
        let now = self.now;
        let client = &mut self.groups[group].clients[index];
        let pending = client.pending.take().expect("a reply belongs to a pending operation");
        client.workload.record_reply(&pending.operation, &answer);
        let at = Position { cluster: CLUSTER, group: GroupId(group as u64), history: Epoch(0), applied };
        client.token.record(at, pending.command.is_some());
        let entry = client.history.last_mut().expect("a pending operation has a history entry");
        (entry.returned, entry.answered_by, entry.answer, entry.query) = (Some(now), pending.node, answer, pending.query);
        client.last_progress = now;
        if pending.command.is_some() {
            client.sequence += 1;
        }
        self.schedule_next_operation(group, index);
    }

    fn schedule_next_operation(&mut self, group: usize, index: usize) {
        let client = &self.groups[group].clients[index];
        let Some(operation) = client.operations.get(client.next) else { return };
        let speedup = if self.healed { 8 } else { 1 };
        self.schedule_after(operation.think / speedup, Event::AdvanceClient { group, client: index });
    }
}
