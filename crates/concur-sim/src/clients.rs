//! Clients: what they ask, whom, how they retry, and the history that they remember.
//!
//! A client does one operation after the other. With a session it retries a command whose outcome it does not know, under the same number,
//! at another node; without one it counts it as unknown and goes on. All clients retry reads, and requests that were refused without
//! effect. Some clients send several commands in a row without waiting, and never retry them.

use crate::checkers::ledger::Violation;
use crate::requests;
use crate::requests::OpId;
use crate::schedule::Act;
use crate::world::World;
use crate::world::client::{Doing, Event, Sent};
use crate::world::events::Thing;
use crate::world::group::Group;
use crate::world::local::Asker;
use bytes::Bytes;
use concur_core::{Epoch, Freshness, Frontier, GroupId, Position, ReadToken, ReplicaId, SessionId};
use concur_replica::{InSession, Refused, Reply, Request};
use std::time::Duration;

/// The cluster that tokens name.
const CLUSTER: u64 = 1;

/// The frontier that a write must follow.
fn asks(token: &ReadToken, group: usize) -> Option<Frontier> {
    token.asks(Freshness::Causal, CLUSTER, GroupId(group as u64), Epoch(0)).expect("there is one history")
}

impl World<'_> {
    /// A client continues its operation, or begins the next.
    pub(crate) fn act(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        self.send_ahead(group, index);
        let now = self.now;
        let Group { clients, ledger, .. } = &mut self.groups[group];
        let others = clients.len();
        let client = &mut clients[index];
        if client.doing.is_none() {
            let Some(&operation) = client.operations.get(client.next) else { return Ok(()) };
            let giver = self.schedule.hands_on(client.index, operation.number, others);
            let handed = giver.map(|giver| (giver, clients[giver].over()));
            let token = giver.map(|giver| clients[giver].token.clone());
            let client = &mut clients[index];
            token.iter().for_each(|token| client.token.join(token).expect("there is one history"));
            let level = client.level_of(&operation);
            client.next += 1;
            let id = OpId { client: client.index as u16, number: operation.number };
            let seen = client.seen.get(&operation.key).copied().unwrap_or_default();
            let command = (!operation.act.is_read()).then(|| requests::command(id, &operation, seen));
            if let Some(command) = &command {
                ledger.ask(command.clone(), id);
            }
            let node = client.home;
            let event = Event {
                id,
                operation,
                level,
                handed,
                awaited: true,
                invoked: now,
                returned: None,
                answered_by: node,
                answer: Bytes::new(),
                query: Bytes::new(),
            };
            client.history.push(event);
            let moves = client.moves || self.nodes[usize::from(node.0)].locals[group].id.is_none();
            client.doing =
                Some(Doing { operation, id, command, attempt: 0, failures: 0, node, opening: None, doubtful: false, query: Bytes::new() });
            if moves {
                self.move_on(group, index);
            }
        }
        self.attempt(group, index);
        Ok(())
    }

    /// Sends commands without waiting for answers, as long as another command follows. They are never retried, so the outcome of some stays
    /// unknown.
    fn send_ahead(&mut self, group: usize, index: usize) {
        let (now, timeout, delay) = (self.now, self.schedule.tuning.election * 4, self.schedule.network.client);
        for _ in 0..self.schedule.tuning.unawaited_max {
            let Group { clients, ledger, .. } = &mut self.groups[group];
            let client = &mut clients[index];
            let idle = client.doing.is_none() && !client.moves && !client.wants_session;
            let Some([operation, next]) = client.operations.get(client.next..client.next + 2) else { return };
            if !idle || operation.act.is_read() || next.act.is_read() {
                return;
            }
            let (operation, id, node) = (*operation, OpId { client: client.index as u16, number: operation.number }, client.home);
            let body = requests::command(id, &operation, client.seen.get(&operation.key).copied().unwrap_or_default());
            ledger.ask(body.clone(), id);
            (client.next, client.attempts) = (client.next + 1, client.attempts + 1);
            let attempt = client.attempts;
            client.unawaited.insert(attempt, client.history.len());
            client.history.push(Event {
                id,
                operation,
                level: Freshness::Strong,
                handed: None,
                awaited: false,
                invoked: now,
                returned: None,
                answered_by: node,
                answer: Bytes::new(),
                query: Bytes::new(),
            });
            let request = Request::Command { session: None, body, timeout };
            let sent = Sent { group, by: Asker::Client(index), attempt, request, writes: true, query: None };
            self.after(delay, Thing::Request { node: usize::from(node.0), sent: Box::new(sent) });
        }
    }

    /// The client turns to another node: a member, or now and then one that was removed, or is none yet.
    fn move_on(&mut self, group: usize, index: usize) {
        let stray = self.schedule.operated && !self.healed && self.rng.chance(80_000);
        let members = self.groups[group].roster.newest().everyone();
        let nodes: Vec<usize> = if stray {
            (0..self.nodes.len()).collect()
        } else {
            members.iter().filter_map(|id| self.groups[group].roster.machine(id)).collect()
        };
        let node = ReplicaId(nodes[self.rng.below(nodes.len() as u64) as usize] as u8);
        if let Some(doing) = &mut self.groups[group].clients[index].doing {
            doing.node = node;
        }
    }

    /// Sends the next attempt of the client's current operation.
    fn attempt(&mut self, group: usize, index: usize) {
        let election = self.schedule.tuning.election.as_nanos() as u64;
        let timeout = Duration::from_nanos(self.rng.between(election, 4 * election));
        let alone = self.rng.chance(200_000);
        let seed = self.schedule.seed;
        let client = &mut self.groups[group].clients[index];
        client.attempts += 1;
        let attempt = client.attempts;
        let doing = client.doing.as_mut().expect("a client that attempts is doing something");
        doing.attempt = attempt;
        doing.opening = None;
        let mut driver_reads = None;
        let request = match (&doing.command, client.session) {
            (Some(_), None) if client.wants_session => {
                client.sessions += 1;
                let session = SessionId(seed.wrapping_mul(1 << 20) ^ (client.index as u64) << 10 ^ client.sessions);
                doing.opening = Some(session);
                client.number = 0;
                Request::OpenSession { session, timeout }
            }
            (Some(body), session) => {
                let number = client.number;
                let session = session.map(|session| InSession { session, number, received_below: number });
                let after = client.freshness.uses_token().then(|| asks(&client.token, group)).flatten();
                match after {
                    Some(after) => Request::CommandAfter { after, session, body: body.clone(), timeout },
                    None => Request::Command { session, body: body.clone(), timeout },
                }
            }
            (None, _) => {
                let level = client.history.last().expect("it was begun").level;
                let consistency = client.token.consistency(level, CLUSTER, GroupId(group as u64), Epoch(0)).expect("there is one history");
                let footprint = requests::footprint(&doing.operation);
                let query = requests::query(doing.id, attempt, &doing.operation);
                doing.query = query.clone();
                // Some drivers read the machine themselves, which they may for one key.
                let query = if alone && doing.operation.act != Act::GetAll {
                    driver_reads = Some(query);
                    None
                } else {
                    Some(query)
                };
                Request::Read { consistency, footprint, query, timeout }
            }
        };
        let (writes, node) = (doing.command.is_some(), usize::from(doing.node.0));
        let sent = Sent { group, by: Asker::Client(index), attempt, request, writes, query: driver_reads };
        let delay = self.schedule.network.client;
        self.after(delay, Thing::Request { node, sent: Box::new(sent) });
        self.after(delay * 2 + timeout + self.schedule.tuning.heartbeat * 2, Thing::Timeout { group, client: index, attempt });
    }

    pub(crate) fn replied(
        &mut self,
        group: usize,
        index: usize,
        attempt: u32,
        result: Result<Reply, Refused>,
        applied: Frontier,
    ) -> Result<(), Violation> {
        let now = self.now;
        let client = &mut self.groups[group].clients[index];
        if let Some(sent) = client.unawaited.remove(&attempt) {
            if let Ok(reply) = result {
                let event = &mut client.history[sent];
                (event.returned, event.answer) = (Some(now), reply.body);
            }
            return Ok(());
        }
        let Some(doing) = client.doing.as_mut().filter(|doing| doing.attempt == attempt) else {
            return Ok(());
        };
        match result {
            Ok(_) if doing.opening.is_some() => {
                let session = doing.opening.take();
                let client = &mut self.groups[group].clients[index];
                (client.session, client.before_session) = (session, client.history.len() - 1);
                self.attempt(group, index);
            }
            Ok(reply) => self.complete(group, index, reply.body, applied),
            Err(Refused::Unknown) => self.in_doubt(group, index),
            Err(Refused::NoSession) => {
                let doubtful = doing.doubtful;
                self.met.insert("session lost");
                self.groups[group].clients[index].session = None;
                if doubtful { self.give_up(group, index) } else { self.try_later(group, index) }
            }
            Err(Refused::NeedsQuery | Refused::TooLarge) => {
                return Err(Violation::new("refused", format!("{result:?} to {} ", doing.id)));
            }
            Err(Refused::Busy | Refused::Expired | Refused::Stopping) => {
                if result == Err(Refused::Busy) {
                    self.met.insert("busy");
                }
                self.try_later(group, index);
            }
        }
        Ok(())
    }

    pub(crate) fn timed_out(&mut self, group: usize, index: usize, attempt: u32) -> Result<(), Violation> {
        if self.groups[group].clients[index].doing.as_ref().is_some_and(|doing| doing.attempt == attempt) {
            self.met.insert("client timeout");
            self.in_doubt(group, index);
        }
        Ok(())
    }

    /// The attempt may have been applied, or may yet be.
    fn in_doubt(&mut self, group: usize, index: usize) {
        let client = &mut self.groups[group].clients[index];
        let doing = client.doing.as_mut().expect("it is in doubt of something");
        if doing.opening.is_some() || doing.command.is_none() {
            return self.try_later(group, index);
        }
        doing.doubtful = true;
        if client.session.is_some() {
            self.met.insert("retried in a session");
            self.try_later(group, index);
        } else {
            self.give_up(group, index);
        }
    }

    /// The outcome stays unknown.
    fn give_up(&mut self, group: usize, index: usize) {
        self.met.insert("outcome unknown");
        let client = &mut self.groups[group].clients[index];
        client.doing = None;
        // If it was applied in a session, it may still be: that number is used.
        client.number += 1;
        self.think(group, index);
    }

    fn try_later(&mut self, group: usize, index: usize) {
        let doing = self.groups[group].clients[index].doing.as_mut().expect("it tries something");
        doing.failures += 1;
        // No later reply to this attempt counts.
        self.groups[group].clients[index].attempts += 1;
        let attempt = self.groups[group].clients[index].attempts;
        let doing = self.groups[group].clients[index].doing.as_mut().expect("it tries something");
        doing.attempt = attempt;
        let failures = doing.failures.min(5);
        self.move_on(group, index);
        let most = (2_000_u64 << failures).min(self.schedule.tuning.election.as_micros() as u64 / 2);
        let later = Duration::from_micros(self.rng.between(500, most.max(501)));
        self.after(later, Thing::Act { group, client: index });
    }

    fn complete(&mut self, group: usize, index: usize, answer: Bytes, applied: Frontier) {
        let now = self.now;
        let client = &mut self.groups[group].clients[index];
        let doing = client.doing.take().expect("something was answered");
        client.remember(&doing.operation, &answer);
        let at = Position { cluster: CLUSTER, group: GroupId(group as u64), history: Epoch(0), applied };
        client.token.note(at, doing.command.is_some());
        let event = client.history.last_mut().expect("it was begun");
        (event.returned, event.answered_by, event.answer, event.query) = (Some(now), doing.node, answer, doing.query);
        client.progress = now;
        if doing.command.is_some() {
            client.number += 1;
        }
        self.think(group, index);
    }

    fn think(&mut self, group: usize, index: usize) {
        let client = &self.groups[group].clients[index];
        let Some(operation) = client.operations.get(client.next) else { return };
        let hurry = if self.healed { 8 } else { 1 };
        self.after(operation.think / hurry, Thing::Act { group, client: index });
    }
}
