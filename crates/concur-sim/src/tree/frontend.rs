//! Drives a node's ZooKeeper server as the tree service does, and shows every frame to the ledger.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::hash::mix;
use crate::tree::connection::ClientMessage;
use crate::tree::machine::ObservedTree;
use crate::tree::node::Frontend;
use crate::tree::wire;
use crate::tree::world::{Event, ProcessEvent, World};
use bytes::Bytes;
use concur_core::Time;
use concur_replica::{ClientId, CommandOptions, Event as ReplicaEvent, MemberState, Output, Priority, Refused, Request, RequestId};
use concur_tree::{Command, Tree};
use concur_zookeeper::{CloseReason, ConnectionId, Effect, MemberInfo, Peer, ProposalId, TICK_INTERVAL};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const CONTAINER_INTERVAL_MS: u64 = 1000;
const REFUSALS_PER_MILLION: u32 = 15_000;

impl World {
    /// Passes the replies and the changes of a replica's step to the server.
    pub(super) fn serve_step(&mut self, node: usize, out: &mut Output) -> Result<(), Violation> {
        self.ledger.coverage.extend(out.installed_snapshot.is_some().then_some("snapshot installed"));
        self.ledger.coverage.extend(out.replies.iter().filter_map(|(_, result)| match result {
            Err(Refused::Busy) => Some("queue of commands full"),
            Err(Refused::Unknown) => Some("command timed out"),
            _ => None,
        }));
        let member = self.changed_member(node);
        self.call_server(node, |Frontend { server, proposals, refused_proposals, .. }, tree, now, effects| {
            for (request_id, result) in out.replies.drain(..) {
                match (proposals.remove(&request_id), result) {
                    (Some(id), Ok(reply)) => server.handle_reply(id, reply.body, tree, now, effects),
                    (Some(id), Err(_)) => server.handle_refusal(id, now, effects),
                    (None, _) => {}
                }
            }
            refused_proposals.drain(..).for_each(|id| server.handle_refusal(id, now, effects));
            server.after_apply(tree, now, effects);
            member.into_iter().for_each(|member| server.set_member(member, tree, now, effects));
        })
    }

    fn changed_member(&mut self, node: usize) -> Option<MemberInfo> {
        let process = self.process_mut(node);
        let (replica, configuration) = (&process.replica, &process.replica.settings().configuration);
        let is_member = matches!(replica.member_state(), MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch);
        let (is_serving, epoch) = (is_member && replica.has_state(), configuration.epoch.0);
        if process.frontend.member.replace((is_serving, epoch)) == Some((is_serving, epoch)) {
            return None;
        }
        let settings = Some(concur_tree::Settings { container_interval_ms: CONTAINER_INTERVAL_MS, ..Default::default() });
        let ensemble = ensemble_text(configuration);
        Some(MemberInfo { is_serving, history: configuration.history.0, epoch, ensemble, settings, ..MemberInfo::default() })
    }

    pub(super) fn tick_server(&mut self, node: usize) -> Result<(), Violation> {
        self.call_server(node, |frontend, tree, now, effects| {
            frontend.is_ticking = false;
            frontend.server.tick(tree, now, effects);
        })
    }

    pub(super) fn handle_client_message(&mut self, connection: usize, message: ClientMessage) -> Result<(), Violation> {
        let (node, id) = (self.connections[connection].node, ConnectionId(connection as u64));
        self.note(|world| format!("{}  → {message:x?}", world.describe(connection)));
        let frame = match message {
            ClientMessage::Connect(session, seen_zxid) => {
                let random = std::array::from_fn(|_| self.rng.next_u64() as u8);
                let peer = Peer {
                    address: SocketAddr::from((Ipv4Addr::LOCALHOST, connection as u16)),
                    certificate_identities: Vec::new(),
                    random,
                };
                self.call_server(node, |frontend, _, now, effects| frontend.server.handle_connect(id, peer, now, effects))?;
                self.ledger.record_connect(connection, session.as_ref().map(|session| session.id), seen_zxid, self.now);
                wire::encode_connect(session.as_ref(), seen_zxid, self.parameters.session_timeout)
            }
            ClientMessage::Request(xid, request) => {
                let frame = wire::encode_request(xid, &request);
                self.ledger.record_request(connection, xid, request, self.now);
                frame
            }
            ClientMessage::Disconnect => {
                self.ledger.connections[connection].is_closed = true;
                return self.call_server(node, |frontend, _, _, _| frontend.server.handle_disconnect(id));
            }
        };
        self.call_server(node, |frontend, tree, now, effects| frontend.server.handle_frame(id, frame, tree, now, effects))
    }

    /// Calls the server, and performs its effects.
    fn call_server(&mut self, node: usize, call: impl FnOnce(&mut Frontend, &Tree, Time, &mut Vec<Effect>)) -> Result<(), Violation> {
        let (now, mut effects) = (self.now, Vec::new());
        let process = self.process_mut(node);
        call(&mut process.frontend, &ObservedTree::of(process.replica.machine()).tree, now, &mut effects);
        if process.frontend.server.needs_ticks() && !std::mem::replace(&mut process.frontend.is_ticking, true) {
            let event = ProcessEvent::ServerTick { run: process.run };
            self.schedule(TICK_INTERVAL, Event::Process(node, event));
        }
        effects.into_iter().try_for_each(|effect| self.perform_effect(node, effect))
    }

    fn perform_effect(&mut self, node: usize, effect: Effect) -> Result<(), Violation> {
        match effect {
            Effect::Send { connection: ConnectionId(id), frame } => {
                let result = self.send_frame(id as usize, &frame);
                result
                    .map_err(|violation| Violation::new(violation.kind, format!("{}: {}", self.describe(id as usize), violation.message)))?
            }
            Effect::Close { connection: ConnectionId(id), reason } => {
                self.note(|world| format!("{}  is closed: {reason}", world.describe(id as usize)));
                self.ledger.coverage.extend(match reason {
                    CloseReason::SessionMoved => Some("closed: session moved"),
                    CloseReason::RenewalTimeout => Some("closed: no renewal"),
                    CloseReason::Refused => Some("closed: command refused"),
                    CloseReason::EventsLost => Some("closed: snapshot installed"),
                    _ => None,
                });
                self.close_connection(id as usize);
            }
            Effect::Propose { id, command, connection } => self.propose(node, id, command, connection),
            Effect::PauseReading(ConnectionId(id)) => {
                self.connections[id as usize].is_reading_paused = true;
                self.cover("reading paused");
            }
            Effect::ResumeReading(ConnectionId(id)) => {
                self.connections[id as usize].is_reading_paused = false;
                self.schedule(Duration::ZERO, Event::Process(node, ProcessEvent::Readable(id as usize)));
            }
            Effect::Reconfigure { .. } => unreachable!("no client sends a reconfig"),
        }
        Ok(())
    }

    fn send_frame(&mut self, connection: usize, frame: &Bytes) -> Result<(), Violation> {
        self.fingerprint = mix(self.fingerprint, frame);
        let history = &self.ledger.connections[connection];
        let response =
            if history.is_established { wire::decode_response(frame, history.oldest_request())? } else { wire::decode_connected(frame)? };
        self.note(|world| format!("{}  ← {response:x?}", world.describe(connection)));
        self.ledger.check_response(connection, &response, self.now)?;
        self.send_to_client(connection, Some(response));
        Ok(())
    }

    fn propose(&mut self, node: usize, id: ProposalId, command: Bytes, connection: Option<ConnectionId>) {
        if self.strikes(Fault::SlowDisk, REFUSALS_PER_MILLION) {
            self.process_mut(node).frontend.refused_proposals.push(id);
            return self.request_step(node, self.now);
        }
        self.ledger.origins.extend(connection.map(|connection| (command.clone(), connection.0 as usize)));
        let request_id = RequestId(self.next_id());
        let frontend = &mut self.process_mut(node).frontend;
        frontend.proposals.insert(request_id, id);
        if !frontend.refused_proposals.is_empty() && connection.is_some() {
            self.cover("refusal inside a pipeline");
        }
        let priority = if Command::is_critical(&command) { Priority::High } else { Priority::Normal };
        let options = CommandOptions { priority, client: ClientId(connection.map_or(0, |id| id.0)), executes_everywhere: false };
        let request = Request::Command { session: None, body: command, timeout: REQUEST_TIMEOUT };
        self.offer(node, ReplicaEvent::Command { request_id, request, options });
    }

    fn describe(&self, id: usize) -> String {
        format!("connection {id} (c{}, n{})", self.connections[id].client, self.connections[id].node)
    }
}

/// The data that `/zookeeper/config` should have.
pub(super) fn ensemble_text(configuration: &concur_peers::Configuration) -> String {
    let lines = configuration.members.iter().map(|member| format!("server.{}={}:2888:3888\n", member.id.0, member.name));
    lines.collect::<Vec<_>>().concat()
}
