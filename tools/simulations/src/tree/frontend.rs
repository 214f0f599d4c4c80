//! Drives a node's ZooKeeper server as the tree service does, and shows every frame to the ledger.

use crate::single_group::REQUEST_TIMEOUT;
use crate::tree::connection::ClientMessage;
use crate::tree::network::NetworkExt;
use crate::tree::wire;
use crate::tree::world::{Event, Frontend, GROUP, World, tree_of};
use bytes::Bytes;
use concur_base::Time;
use concur_replica::{ClientId, CommandOptions, Event as ReplicaEvent, MemberState, Output, Priority, Refused, Request, RequestId};
use concur_simulator::kind::OpId;
use concur_simulator::{Fault, Violation, mix};
use concur_tree::{Command, Tree};
use concur_zookeeper::{CloseReason, ConnectionId, Effect, MemberInfo, Peer, ProposalId, TICK_INTERVAL};
use easy_ext::ext;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

const CONTAINER_INTERVAL_MS: u64 = 1000;
const REFUSALS_PER_MILLION: u32 = 15_000;

#[ext(FrontendExt)]
pub(super) impl World<'_> {
    /// Passes the replies and the changes of a replica's step to the server.
    fn serve_step(&mut self, node: usize, out: &mut Output) -> Result<(), Violation> {
        let requests_max = self.run.outstanding_requests_max;
        self.run.frontends.entry(node).or_insert_with(|| Frontend::new(requests_max, tree_of(&self.nodes[node])));
        out.replies.iter().for_each(|(id, result)| self.record_reply(node, (GROUP, 0, id.0), result.as_ref().map(|_| None)));
        self.coverage.extend(out.replies.iter().filter_map(|(_, result)| match result {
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
        let replica = self.nodes[node].replica(GROUP)?;
        let configuration = &replica.settings().configuration;
        let is_member = matches!(replica.member_state(), MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch);
        let (is_serving, epoch) = (is_member && replica.has_state(), configuration.epoch.0);
        if self.run.frontends.get_mut(&node)?.member.replace((is_serving, epoch)) == Some((is_serving, epoch)) {
            return None;
        }
        let settings = Some(concur_tree::Settings { container_interval_ms: CONTAINER_INTERVAL_MS, ..Default::default() });
        let ensemble = ensemble_text(configuration);
        Some(MemberInfo { is_serving, history: configuration.history.0, epoch, ensemble, settings, ..MemberInfo::default() })
    }

    fn tick_server(&mut self, node: usize) -> Result<(), Violation> {
        self.call_server(node, |frontend, tree, now, effects| {
            frontend.is_ticking = false;
            frontend.server.tick(tree, now, effects);
        })
    }

    fn handle_client_message(&mut self, connection: usize, message: ClientMessage) -> Result<(), Violation> {
        let (node, id) = (self.run.connections[connection].node, ConnectionId(connection as u64));
        self.note(node, |world| format!("{}  → {message:x?}", world.describe(connection)));
        let frame = match message {
            ClientMessage::Connect(session, seen_zxid) => {
                let random = std::array::from_fn(|_| self.rng.next_u64() as u8);
                let peer = Peer {
                    awaits_login: false,
                    address: SocketAddr::from((Ipv4Addr::LOCALHOST, connection as u16)),
                    certificate_identities: Vec::new(),
                    random,
                };
                self.call_server(node, |frontend, _, now, effects| frontend.server.handle_connect(id, peer, now, effects))?;
                self.run.ledger.record_connect(connection, session.as_ref().map(|session| session.id), seen_zxid, self.now);
                wire::encode_connect(session.as_ref(), seen_zxid, self.run.session_timeout)
            }
            ClientMessage::Request(xid, request) => {
                let frame = wire::encode_request(xid, &request);
                self.run.ledger.record_request(connection, xid, request, self.now);
                frame
            }
            ClientMessage::Disconnect => {
                self.run.ledger.connections[connection].is_closed = true;
                return self.call_server(node, |frontend, _, _, _| frontend.server.handle_disconnect(id));
            }
        };
        self.call_server(node, |frontend, tree, now, effects| frontend.server.handle_frame(id, frame, tree, now, effects))
    }

    /// Calls the server, and performs its effects.
    fn call_server(&mut self, node: usize, call: impl FnOnce(&mut Frontend, &Tree, Time, &mut Vec<Effect>)) -> Result<(), Violation> {
        let (now, mut effects) = (self.now, Vec::new());
        let frontend = self.run.frontends.get_mut(&node).expect("the process is running");
        call(frontend, tree_of(&self.nodes[node]), now, &mut effects);
        if frontend.server.needs_ticks() && !std::mem::replace(&mut frontend.is_ticking, true) {
            self.schedule_after(TICK_INTERVAL, Event::ServerTick { node, boot: self.nodes[node].boot_count });
        }
        effects.into_iter().try_for_each(|effect| self.perform_effect(node, effect))
    }

    fn perform_effect(&mut self, node: usize, effect: Effect) -> Result<(), Violation> {
        match effect {
            Effect::Send { connection: ConnectionId(id), frame } => {
                let result = self.send_frame(node, id as usize, &frame);
                result
                    .map_err(|violation| Violation::new(violation.kind, format!("{}: {}", self.describe(id as usize), violation.message)))?
            }
            Effect::Close { connection: ConnectionId(id), reason } => {
                self.note(node, |world| format!("{}  is closed: {reason}", world.describe(id as usize)));
                self.coverage.extend(match reason {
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
                self.run.connections[id as usize].is_reading_paused = true;
                self.coverage.insert("reading paused");
            }
            Effect::ResumeReading(ConnectionId(id)) => {
                self.run.connections[id as usize].is_reading_paused = false;
                self.schedule_after(Duration::ZERO, Event::ServerReadable { node, connection: id as usize });
            }
            Effect::Reconfigure { .. } => unreachable!("no client sends a reconfig"),
        }
        Ok(())
    }

    fn send_frame(&mut self, node: usize, connection: usize, frame: &Bytes) -> Result<(), Violation> {
        self.fingerprint = mix(self.fingerprint, frame);
        let history = &self.run.ledger.connections[connection];
        let response =
            if history.is_established { wire::decode_response(frame, history.oldest_request())? } else { wire::decode_connected(frame)? };
        self.note(node, |world| format!("{}  ← {response:x?}", world.describe(connection)));
        self.run.ledger.check_response(connection, &response, self.now)?;
        self.send_to_client(connection, Some(response));
        Ok(())
    }

    fn propose(&mut self, node: usize, id: ProposalId, command: Bytes, connection: Option<ConnectionId>) {
        let (is_refused, request_id) = (self.strikes(node, Fault::SlowDisk, REFUSALS_PER_MILLION), RequestId(self.next_id()));
        let frontend = self.run.frontends.get_mut(&node).expect("the process is running");
        if is_refused {
            frontend.refused_proposals.push(id);
            return self.queue_step(node);
        }
        frontend.proposals.insert(request_id, id);
        if let Some(connection) = connection.map(|id| id.0 as usize) {
            self.coverage.extend((!frontend.refused_proposals.is_empty()).then_some("refusal inside a pipeline"));
            self.run.ledger.origins.insert(command.clone(), connection);
            let op = OpId { client: self.run.connections[connection].client as u16, number: request_id.0 as u32 };
            self.record_request(node, (GROUP, 0, request_id.0), op, "command", Some(&command));
        }
        let priority = if Command::is_critical(&command) { Priority::High } else { Priority::Normal };
        let options = CommandOptions { priority, client: ClientId(connection.map_or(0, |id| id.0)), executes_everywhere: false };
        let request = Request::Command { session: None, body: command, timeout: REQUEST_TIMEOUT };
        self.queue_input(GROUP, node, ReplicaEvent::Command { request_id, request, options });
    }

    fn describe(&self, id: usize) -> String {
        format!("connection {id} (c{}, n{})", self.run.connections[id].client, self.run.connections[id].node)
    }
}

/// The data that `/zookeeper/config` should have.
pub(super) fn ensemble_text(configuration: &concur_peers::Configuration) -> String {
    let lines = configuration.members.iter().map(|member| format!("server.{}={}:2888:3888\n", member.id.0, member.name));
    lines.collect::<Vec<_>>().concat()
}
