//! A node without replication: a store applied directly behind a real front end on a real socket.
#![allow(dead_code, missing_docs, unreachable_pub)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use concur_core::{Epoch, ReplicaId, Wire};
use concur_kv::{Command, Config, Kv, Reply};
use concur_peers::Member;
use concur_server::auth::{AuthOptions, Authority};
use concur_server::etcd::front::Front;
use concur_server::etcd::{Etcd, EtcdLimits, Identity};
use concur_server::handle::store::{StoreHandle, StoreLimits, WatchRequests};
use concur_server::handle::{
    self, Ask, Consistency, GroupStatus, Handle, Level, MemberStatus, PENDING_COMMANDS_MAX, Pulse, Refused, Stamp,
};
use concur_server::metrics::{Labels, Metrics};
use concur_server::serve::{Intake, ServeLimits, Socket};
use concur_server::watch::{Hub, HubLimits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

pub const IDENTITY: Identity = Identity { cluster: 0xc1, member: 0x11 };

pub struct Node {
    pub address: SocketAddr,
    pub pulse: Arc<Pulse>,
    pub stop: watch::Sender<bool>,
    pub serving: JoinHandle<std::io::Result<usize>>,
    pub etcd: Etcd,
}

#[derive(Default)]
pub struct Setup {
    pub store: Config,
    pub hub: HubLimits,
    pub etcd: EtcdLimits,
    pub serve: ServeLimits,
    pub handle: StoreLimits,
    pub auth: AuthOptions,
    /// Commands that are applied before the first request.
    pub seed: Vec<Command>,
}

impl Node {
    pub async fn start() -> Self {
        Self::start_on("127.0.0.1:0", Setup::default()).await
    }

    pub async fn start_with(setup: Setup) -> Self {
        Self::start_on("127.0.0.1:0", setup).await
    }

    pub async fn start_on(listen: &str, setup: Setup) -> Self {
        let listener = TcpListener::bind(listen).await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        let (handle, asks) = Handle::new(PENDING_COMMANDS_MAX);
        let (store, pulse, watches) = StoreHandle::new(handle, setup.handle);
        pulse.set_leader(IDENTITY.member, 1);
        let metrics = Arc::new(Metrics::new(IDENTITY, Labels::default()));
        let mut kv = Kv::new(setup.store);
        for command in setup.seed {
            kv.execute(&command, now_ms());
        }
        pulse.auth().observe(kv.auth());
        let hub = Hub::new(setup.hub, pulse.clone(), metrics.watches.clone(), kv.revision());
        tokio::spawn(Driver { kv, hub, pulse: pulse.clone(), address, executed: 0 }.run(asks, watches));
        let traffic = metrics.traffic.clone();
        let authority = Arc::new(Authority::new(&setup.auth).expect("options of tokens"));
        let etcd = Etcd::new(store, IDENTITY, setup.etcd, metrics).guarded_by(authority);
        let front = Front::new(etcd.clone()).with_intake(Intake::new(&setup.serve));
        let (stop, stopped) = watch::channel(false);
        let serving = tokio::spawn(front.serve(Socket { listener: listener.into(), tls: None, traffic }, setup.serve, stopped));
        Self { address, pulse, stop, serving, etcd }
    }

    pub async fn channel(&self) -> Channel {
        Channel::from_shared(format!("http://{}", self.address)).expect("a URL").connect().await.expect("a connection")
    }
}

/// A page over plain HTTP: its status and body.
pub async fn get(node: &Node, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(node.address).await.expect("a connection");
    let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("an answer");
    let status = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status line");
    (status, answer.split_once("\r\n\r\n").map_or(String::new(), |(_, body)| body.to_owned()))
}

struct Driver {
    kv: Kv,
    hub: Hub,
    pulse: Arc<Pulse>,
    address: SocketAddr,
    executed: u64,
}

impl Driver {
    async fn run(mut self, mut asks: mpsc::Receiver<Ask<Kv>>, mut watches: WatchRequests) {
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        loop {
            tokio::select! {
                ask = asks.recv() => match ask {
                    Some(ask) => self.answer(ask),
                    None => return,
                },
                Some(request) = watches.recv() => self.hub.handle(request, &self.kv),
                _ = ticks.tick() => self.tick(),
            }
            while let Ok(ask) = asks.try_recv() {
                self.answer(ask);
            }
            while let Ok(request) = watches.try_recv() {
                self.hub.handle(request, &self.kv);
            }
            self.hub.advance(&self.kv);
            while self.hub.is_unfinished() {
                tokio::task::yield_now().await;
                self.hub.advance(&self.kv);
            }
        }
    }

    fn tick(&mut self) {
        let leases = self.kv.expired(now_ms(), 100);
        if !leases.is_empty() {
            self.execute(&Command::LeaseExpire { leases }.by_node());
        }
        self.hub.tick(&self.kv, Instant::now());
    }

    fn execute(&mut self, command: &Command) -> Reply {
        self.executed += 1;
        let reply = self.kv.execute(command, now_ms());
        self.pulse.auth().observe(self.kv.auth());
        self.hub.advance(&self.kv);
        reply
    }

    fn reply(&self, level: Level, body: Bytes) -> handle::Answer {
        Ok(handle::Reply { body, stamp: self.stamp(level) })
    }

    fn stamp(&self, level: Level) -> Stamp {
        Stamp { level, epoch: Epoch(0), position: self.executed, replica: ReplicaId(0) }
    }

    fn answer(&mut self, ask: Ask<Kv>) {
        match ask {
            Ask::Command { body, reply, .. } => {
                let command = Command::from_bytes(&body).expect("a command");
                let answer = self.execute(&command).to_bytes();
                let _ = reply.send(self.reply(Level::Strong, answer));
            }
            Ask::Look { consistency, run, .. } => {
                let level = if consistency == Consistency::Strong { Level::Strong } else { Level::Eventual };
                run(Ok((&self.kv, self.stamp(level))));
            }
            Ask::Status(reply) => drop(reply.send(self.status())),
            Ask::Defragment(reply) => drop(reply.send(Ok(()))),
            // Members do not change here, no store of etcd's asks for sessions and queries, and nothing is kept on a disk.
            Ask::Change { reply, .. } | Ask::Open { reply, .. } | Ask::Query { reply, .. } => drop(reply.send(Err(Refused::NeedsQuery))),
            Ask::Token { reply, .. } => drop(reply.send(Err(Refused::NeedsQuery.into()))),
            Ask::Kept { .. } => {}
        }
    }

    fn status(&self) -> GroupStatus {
        let url = format!("http://{}", self.address);
        let member = Member { id: ReplicaId(0), name: "n1".into(), peer: url.clone(), ..Member::default() };
        let used = self.kv.status().used_bytes;
        GroupStatus {
            node: IDENTITY.member,
            voters: vec![IDENTITY.member],
            leader: self.pulse.leader(),
            term: self.pulse.term(),
            executed: self.executed,
            members: vec![MemberStatus { member, node: IDENTITY.member, client_urls: vec![url], ..MemberStatus::default() }],
            storage_bytes: used,
            storage_used_bytes: used,
            ..GroupStatus::default()
        }
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

/// Users with the password `secret`, and what they may do on the key `k` alone; auth is on if `enabled`.
pub fn users(enabled: bool) -> Vec<Command> {
    use concur_kv::{Access, AuthCommand, Permission};
    let hash = bytes::Bytes::from(bcrypt::hash("secret", 4).expect("a hash"));
    let mut commands = Vec::new();
    let mut user = |name: &str, role: Option<(&str, Access)>| {
        commands.push(AuthCommand::UserAdd { name: name.into(), password: hash.clone(), no_password: false });
        if let Some((role, access)) = role {
            let permission = Permission { access, key: "k".into(), range_end: "".into() };
            commands.push(AuthCommand::RoleAdd { name: role.into() });
            commands.push(AuthCommand::RoleGrantPermission { name: role.into(), permission: Some(permission) });
            commands.push(AuthCommand::UserGrantRole { name: name.into(), role: role.into() });
        }
    };
    user("guest", None);
    user("reader", Some(("reads", Access::Read)));
    user("writer", Some(("writes", Access::Write)));
    user("root", Some(("root", Access::Read)));
    if enabled {
        commands.push(AuthCommand::Enable);
    }
    commands.into_iter().map(|command| Command::Auth(command).by_node()).collect()
}
