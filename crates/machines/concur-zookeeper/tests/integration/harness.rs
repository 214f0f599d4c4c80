//! `Member` drives one server and its tree by hand. A test decides when proposed commands are applied and when time passes.

use bytes::Bytes;
use concur_base::wire::Wire;
use concur_base::{StateMachine, Time};
use concur_tree::{Acl, Command, Identity, NodeKind, Operation, Tree, Write};
use concur_zookeeper::codec::{
    ConnectRequest, ConnectResponse, Create, EventKind, ReplyHeader, Request, Response, WatchEvent, opcode, xid,
};
use concur_zookeeper::{CloseReason, ConnectionId, Effect, MemberInfo, Peer, ProposalId, Reconfiguration, Server, ServerConfig};
use std::collections::{BTreeMap, VecDeque};

pub(crate) const TIMEOUT_MS: u64 = 6000;

pub(crate) struct Member {
    pub(crate) server: Server,
    pub(crate) tree: Tree,
    pub(crate) requires_login: bool,
    pub(crate) now_ms: u64,
    /// The commands that were proposed and are not applied yet.
    pub(crate) log: VecDeque<(ProposalId, Command)>,
    pub(crate) reconfigurations: Vec<(ProposalId, Reconfiguration)>,
    pub(crate) clients: BTreeMap<ConnectionId, Client>,
}

#[derive(Default)]
pub(crate) struct Client {
    pub(crate) frames: VecDeque<Bytes>,
    pub(crate) closed: Option<CloseReason>,
    pub(crate) is_paused: bool,
    pub(crate) session: ConnectResponse,
    /// The ids and operations of the unanswered requests.
    pub(crate) pending: VecDeque<(i32, i32)>,
    next_xid: i32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    Reply(Result<Response, i32>),
    Event(EventKind, String),
}

impl Member {
    pub(crate) fn new() -> Self {
        Self::with_config(ServerConfig::default())
    }

    pub(crate) fn with_config(config: ServerConfig) -> Self {
        let tree = Tree::new();
        let server = Server::new(config, &tree);
        let mut member = Self {
            server,
            tree,
            now_ms: 0,
            log: VecDeque::new(),
            reconfigurations: Vec::new(),
            clients: BTreeMap::new(),
            requires_login: false,
        };
        member.set_member(|info| info.is_serving = true);
        member.settle();
        member
    }

    pub(crate) fn set_member(&mut self, change: impl FnOnce(&mut MemberInfo)) {
        let mut info = self.server.member().clone();
        change(&mut info);
        self.call(|server, tree, now, out| server.set_member(info, tree, now, out));
    }

    pub(crate) fn call(&mut self, call: impl FnOnce(&mut Server, &Tree, Time, &mut Vec<Effect>)) {
        let mut effects = Vec::new();
        call(&mut self.server, &self.tree, Time::from_millis(self.now_ms), &mut effects);
        for effect in effects {
            match effect {
                Effect::Send { connection, frame } => {
                    assert_eq!(frame[..4], (frame.len() as u32 - 4).to_be_bytes());
                    self.open_client(connection).frames.push_back(frame.slice(4..));
                }
                Effect::Close { connection, reason } => self.open_client(connection).closed = Some(reason),
                Effect::Propose { id, command, .. } => self.log.push_back((id, Command::from_bytes(&command).unwrap())),
                Effect::PauseReading(connection) => self.open_client(connection).is_paused = true,
                Effect::ResumeReading(connection) => self.open_client(connection).is_paused = false,
                Effect::Reconfigure { id, request } => self.reconfigurations.push((id, request)),
            }
        }
    }

    pub(crate) fn client(&mut self, connection: ConnectionId) -> &mut Client {
        self.clients.get_mut(&connection).unwrap()
    }

    fn open_client(&mut self, connection: ConnectionId) -> &mut Client {
        let client = self.client(connection);
        assert_eq!(client.closed, None, "an effect follows the close of {connection:?}");
        client
    }

    /// Applies commands as one step of the replica: all of them, then their replies. A command of another member has no id.
    pub(crate) fn step(&mut self, commands: impl IntoIterator<Item = (Option<ProposalId>, Command)>) {
        let replies: Vec<_> = commands.into_iter().map(|(id, command)| (id, self.tree.execute(command, self.now_ms))).collect();
        for (id, reply) in replies {
            if let Some(id) = id {
                self.call(|server, tree, now, out| server.handle_reply(id, reply.to_bytes(), tree, now, out));
            }
        }
        self.call(Server::after_apply);
    }

    pub(crate) fn take_log(&mut self) -> Vec<(Option<ProposalId>, Command)> {
        self.log.drain(..).map(|(id, command)| (Some(id), command)).collect()
    }

    pub(crate) fn settle(&mut self) {
        while !self.log.is_empty() {
            let commands = self.take_log();
            self.step(commands);
        }
    }

    /// Lets 100 ms pass on this member's clock alone, as if it were cut off.
    pub(crate) fn tick(&mut self) {
        self.now_ms += 100;
        self.call(Server::tick);
    }

    /// Lets time pass in a healthy group.
    pub(crate) fn run_for(&mut self, duration_ms: u64) {
        for _ in 0..duration_ms / 100 {
            self.tree.elapse(100);
            self.tick();
            self.settle();
        }
    }

    pub(crate) fn accept_from(&mut self, address: &str, certificate_subject: Option<&str>) -> ConnectionId {
        self.accept_with_subject(address, certificate_subject.map(str::to_owned).as_slice(), u32::MAX)
    }

    pub(crate) fn accept_with_subject(&mut self, address: &str, names: &[String], feature_level: u32) -> ConnectionId {
        let connection = ConnectionId(self.clients.len() as u64);
        let certificate_identities = concur_zookeeper::certificate_identities(names, feature_level, self.server.config());
        let peer = Peer {
            address: address.parse().unwrap(),
            certificate_identities,
            random: [connection.0 as u8 ^ 0xa5; 32],
            awaits_login: self.requires_login,
        };
        self.clients.insert(connection, Client::default());
        self.call(|server, _, now, out| server.handle_connect(connection, peer, now, out));
        connection
    }

    pub(crate) fn send_frame(&mut self, connection: ConnectionId, frame: Bytes) {
        self.call(|server, tree, now, out| server.handle_frame(connection, frame, tree, now, out));
    }

    pub(crate) fn begin_handshake(&mut self, request: &ConnectRequest) -> ConnectionId {
        let connection = self.accept_from("127.0.0.1:5000", None);
        self.send_frame(connection, request.encode().slice(4..));
        connection
    }

    pub(crate) fn finish_handshake(&mut self, connection: ConnectionId) -> Option<ConnectResponse> {
        self.settle();
        let client = self.client(connection);
        client.session = ConnectResponse::decode(&client.frames.pop_front()?).unwrap();
        Some(client.session.clone())
    }

    pub(crate) fn connect(&mut self) -> ConnectionId {
        let connection = self.begin_handshake(&new_session());
        self.finish_handshake(connection).unwrap();
        connection
    }

    pub(crate) fn resume_request(&self, connection: ConnectionId) -> ConnectRequest {
        let ConnectResponse { session, password, .. } = self.clients[&connection].session.clone();
        ConnectRequest { session, password, ..new_session() }
    }

    pub(crate) fn send(&mut self, connection: ConnectionId, request: Request) {
        let client = self.client(connection);
        client.next_xid += 1;
        let xid = if request == Request::Ping { xid::PING } else { client.next_xid };
        client.pending.push_back((xid, request.opcode()));
        self.send_frame(connection, request.encode(xid).slice(4..));
    }

    /// Takes the received frames with their zxids, and checks that replies have the order of the requests.
    pub(crate) fn receive_with_zxids(&mut self, connection: ConnectionId) -> Vec<(i64, Message)> {
        let Client { frames, pending, .. } = self.client(connection);
        let decode = |frame: Bytes| {
            let header = ReplyHeader::decode(&frame).unwrap();
            if header.xid == xid::EVENT {
                let event = WatchEvent::decode(&frame).unwrap();
                return (header.zxid, Message::Event(event.kind, event.path));
            }
            let (xid, opcode) = pending.pop_front().expect("a reply has a request");
            assert_eq!(header.xid, xid);
            let response = Response::decode(&frame, opcode).unwrap().1;
            let body = if opcode == opcode::SASL && header.error != 0 { &Response::Token(None) } else { &response };
            assert_eq!(body.encode(header).slice(4..), frame);
            (header.zxid, Message::Reply(if header.error == 0 { Ok(response) } else { Err(header.error) }))
        };
        frames.drain(..).map(decode).collect()
    }

    pub(crate) fn receive(&mut self, connection: ConnectionId) -> Vec<Message> {
        self.receive_with_zxids(connection).into_iter().map(|(_, message)| message).collect()
    }

    /// The received frames in short: an event, the data of a read, an error code, or `ok`.
    pub(crate) fn transcript(&mut self, connection: ConnectionId) -> Vec<String> {
        let describe = |message| match message {
            Message::Event(kind, path) => format!("{kind:?} {path}"),
            Message::Reply(Ok(Response::Data { data: Some(data), .. })) => String::from_utf8_lossy(&data).into_owned(),
            Message::Reply(Ok(_)) => "ok".to_owned(),
            Message::Reply(Err(code)) => code.to_string(),
        };
        self.receive(connection).into_iter().map(describe).collect()
    }

    /// Sends a request whose reply is the only frame that follows.
    pub(crate) fn request(&mut self, connection: ConnectionId, request: Request) -> Result<Response, i32> {
        self.send(connection, request);
        self.settle();
        match &self.receive(connection)[..] {
            [Message::Reply(result)] => result.clone(),
            other => panic!("expected one reply, got {other:?}"),
        }
    }

    /// Applies a write that came through another member.
    pub(crate) fn write_elsewhere(&mut self, write: Write) {
        self.step([foreign(write)]);
    }
}

pub(crate) fn new_session() -> ConnectRequest {
    ConnectRequest { timeout_ms: TIMEOUT_MS as i32, read_only: Some(false), ..ConnectRequest::default() }
}

pub(crate) fn foreign(write: Write) -> (Option<ProposalId>, Command) {
    (None, Command::Native { identities: vec![Identity::superuser()], operation: Operation::Write(write) })
}

pub(crate) fn create_write(path: &str, acl: Vec<Acl>) -> Write {
    Write::Create { path: path.into(), data: Some("0".into()), acl, kind: NodeKind::Persistent, is_sequential: false, is_hidden: false }
}

pub(crate) fn set_write(path: &str, data: &'static str) -> Write {
    Write::SetData { path: path.into(), data: Some(data.into()), version: -1 }
}

pub(crate) fn node(path: &str, flags: i32) -> Create {
    Create { path: path.into(), data: Some("0".into()), acl: Acl::open(), flags }
}

pub(crate) fn create(path: &str) -> Request {
    Request::Create(node(path, 0))
}

pub(crate) fn set(path: &str, data: &'static str) -> Request {
    Request::SetData { path: path.into(), data: Some(data.into()), version: -1 }
}

pub(crate) fn get(path: &str, watch: bool) -> Request {
    Request::GetData { path: path.into(), watch }
}

pub(crate) fn digest_auth(credential: &str) -> Request {
    Request::Auth { scheme: "digest".into(), credential: credential.to_owned().into() }
}
