//! A test node without replication: a store that applies commands directly, behind the real frontend on a real socket.
#![allow(dead_code, missing_docs, unreachable_pub)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use concur_base::{Epoch, ReplicaId, Wire};
use concur_etcd_api::frontend::EtcdFrontend;
use concur_etcd_api::{Etcd, EtcdLimits};
use concur_http::{RequestMemoryBudget, ServeLimits, Socket};
use concur_kv::{Command, Config, Kv, Reply};
use concur_kv_service::auth::{AuthOptions, Authenticator};
use concur_kv_service::watch::{WatchHub, WatchLimits};
use concur_kv_service::{ServingState, StoreHandle, WatchRequests};
use concur_node::handle::{
    self, Consistency, GroupRequest, GroupStatus, InFlightBudget, Level, MemberStatus, PENDING_COMMANDS_MAX, Refused, Stamp,
};
use concur_node::monitor::Monitor;
use concur_node::{GroupEntry, Groups, Identity, group_id};
use concur_peers::Member;
use concur_testkit::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

pub const IDENTITY: Identity = Identity { cluster: 0xc1, member: 0x11 };

pub struct TestNode {
    pub address: SocketAddr,
    pub serving_state: Arc<ServingState>,
    pub stop_sender: watch::Sender<bool>,
    pub server_task: JoinHandle<std::io::Result<usize>>,
    pub etcd: Etcd,
}

pub struct TestOptions {
    pub store_config: Config,
    pub watch_limits: WatchLimits,
    pub etcd_limits: EtcdLimits,
    pub serve_limits: ServeLimits,
    pub in_flight_budget: InFlightBudget,
    pub auth: AuthOptions,
    /// Commands that are applied before the first request.
    pub initial_commands: Vec<Command>,
}

impl Default for TestOptions {
    fn default() -> Self {
        Self {
            store_config: Config::default(),
            watch_limits: WatchLimits::default(),
            etcd_limits: EtcdLimits { request_timeout: TIMEOUT, ..EtcdLimits::default() },
            serve_limits: ServeLimits::default(),
            in_flight_budget: InFlightBudget::default(),
            auth: AuthOptions::default(),
            initial_commands: Vec::new(),
        }
    }
}

impl TestNode {
    pub async fn start() -> Self {
        Self::start_on("127.0.0.1:0", TestOptions::default()).await
    }

    pub async fn start_with(options: TestOptions) -> Self {
        Self::start_on("127.0.0.1:0", options).await
    }

    pub async fn start_on(listen_address: &str, options: TestOptions) -> Self {
        let listener = TcpListener::bind(listen_address).await.expect("a loopback port is free");
        let address = listener.local_addr().expect("the listener has an address");
        let (handle, requests) = handle::channel(PENDING_COMMANDS_MAX, Arc::new(options.in_flight_budget));
        let (store, serving_state, watch_requests) = StoreHandle::new(handle.clone(), options.auth.token_ttl);
        serving_state.set_leader(IDENTITY.member, 1);
        let groups = Groups::default();
        groups.insert(Arc::new(GroupEntry::new(group_id("default"), "default".into(), handle, None)));
        let monitor = Monitor::for_groups(groups, options.etcd_limits.request_timeout);
        let mut kv = Kv::new(options.store_config);
        for command in options.initial_commands {
            kv.execute(&command, now_ms());
        }
        serving_state.auth().update_from(kv.auth());
        let watch_hub = WatchHub::new(options.watch_limits, serving_state.clone(), store.watch_stats().clone(), kv.revision());
        tokio::spawn(
            LocalDriver { kv, watch_hub, serving_state: serving_state.clone(), address, applied_count: 0 }.run(requests, watch_requests),
        );

        let authenticator = Arc::new(Authenticator::new(&options.auth).expect("the auth options are valid"));
        let etcd = Etcd::new("default", store, IDENTITY, options.etcd_limits, monitor).with_authenticator(authenticator);
        let traffic = etcd.metrics().traffic.clone();
        let frontend = EtcdFrontend::new(etcd.clone()).with_request_budget(RequestMemoryBudget::new(&options.serve_limits));
        let (stop_sender, stop_receiver) = watch::channel(false);
        let server_task =
            tokio::spawn(frontend.serve(Socket { listener: listener.into(), tls: None, traffic }, options.serve_limits, stop_receiver));
        Self { address, serving_state, stop_sender, server_task, etcd }
    }

    pub async fn channel(&self) -> Channel {
        Channel::from_shared(format!("http://{}", self.address))
            .expect("the address forms a valid URL")
            .connect()
            .await
            .expect("the client connects")
    }
}

/// Sends an HTTP GET, and returns the status and body.
pub async fn http_get(node: &TestNode, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(node.address).await.expect("the client connects");
    let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("a response arrives");
    let status = response.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("the response has a status line");
    (status, response.split_once("\r\n\r\n").map_or(String::new(), |(_, body)| body.to_owned()))
}

struct LocalDriver {
    kv: Kv,
    watch_hub: WatchHub,
    serving_state: Arc<ServingState>,
    address: SocketAddr,
    applied_count: u64,
}

impl LocalDriver {
    async fn run(mut self, mut requests: mpsc::Receiver<GroupRequest<Kv>>, mut watch_requests: WatchRequests) {
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        loop {
            tokio::select! {
                group_request = requests.recv() => match group_request {
                    Some(group_request) => self.handle_request(group_request),
                    None => return,
                },
                Some(request) = watch_requests.recv() => self.watch_hub.handle_request(request, &self.kv),
                _ = ticks.tick() => self.tick(),
            }
            while let Ok(group_request) = requests.try_recv() {
                self.handle_request(group_request);
            }
            while let Ok(request) = watch_requests.try_recv() {
                self.watch_hub.handle_request(request, &self.kv);
            }
            self.watch_hub.advance(&self.kv);
            while self.watch_hub.has_pending_work() {
                tokio::task::yield_now().await;
                self.watch_hub.advance(&self.kv);
            }
        }
    }

    fn tick(&mut self) {
        let leases = self.kv.expired(now_ms(), 100);
        if !leases.is_empty() {
            self.execute(&Command::LeaseExpire { leases }.by_node());
        }
        self.watch_hub.tick(&self.kv, Instant::now());
    }

    fn execute(&mut self, command: &Command) -> Reply {
        self.applied_count += 1;
        let reply = self.kv.execute(command, now_ms());
        self.serving_state.auth().update_from(self.kv.auth());
        self.watch_hub.advance(&self.kv);
        reply
    }

    fn reply(&self, level: Level, body: Bytes) -> handle::Answer {
        Ok(handle::Reply { body, stamp: self.stamp(level) })
    }

    fn stamp(&self, level: Level) -> Stamp {
        Stamp { level, epoch: Epoch(0), position: self.applied_count, replica: ReplicaId(0) }
    }

    fn handle_request(&mut self, group_request: GroupRequest<Kv>) {
        match group_request {
            GroupRequest::Command { body, reply, .. } => {
                let command = Command::from_bytes(&body).expect("the body decodes as a command");
                let reply_body = self.execute(&command).to_bytes();
                let _ = reply.send(self.reply(Level::Strong, reply_body).map(|reply| (reply, None)));
            }
            GroupRequest::Read { consistency, callback, .. } => {
                let level = if consistency == Consistency::Strong { Level::Strong } else { Level::Eventual };
                callback(Ok((&self.kv, self.stamp(level))));
            }
            GroupRequest::Status(reply) => drop(reply.send(self.status())),
            GroupRequest::Defragment(reply) => drop(reply.send(Ok(()))),
            // This node has a fixed membership and no disk, and the etcd frontend uses neither sessions nor encoded queries.
            GroupRequest::Change { reply, .. } | GroupRequest::OpenSession { reply, .. } | GroupRequest::Query { reply, .. } => {
                drop(reply.send(Err(Refused::NeedsQuery)))
            }
            GroupRequest::Token { reply, .. } => drop(reply.send(Err(Refused::NeedsQuery.into()))),
            GroupRequest::Snapshot { .. } => {}
        }
    }

    fn status(&self) -> GroupStatus {
        let url = format!("http://{}", self.address);
        let member = Member { id: ReplicaId(0), name: "n1".into(), peer: url.clone(), ..Member::default() };
        let used_bytes = self.kv.status().used_bytes;
        GroupStatus {
            node: IDENTITY.member,
            voters: vec![IDENTITY.member],
            leader: self.serving_state.leader(),
            term: self.serving_state.term(),
            executed: self.applied_count,
            members: vec![MemberStatus { member, node: IDENTITY.member, client_urls: vec![url], ..MemberStatus::default() }],
            storage_bytes: used_bytes,
            storage_used_bytes: used_bytes,
            ..GroupStatus::default()
        }
    }
}

/// The etcd API over a mock store: the test itself responds to the store's requests.
pub fn etcd_with_mock_store(store: StoreHandle, limits: EtcdLimits) -> Etcd {
    let monitor = Monitor::for_groups(Groups::default(), limits.request_timeout);
    Etcd::new("default", store, IDENTITY, limits, monitor)
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970").as_millis() as u64
}

/// Commands that create test users with the password `secret` and permissions on the key `k` only, and optionally enable auth.
pub fn auth_commands(is_auth_enabled: bool) -> Vec<Command> {
    use concur_kv::{Access, AuthCommand, Permission};
    let hash = bytes::Bytes::from(bcrypt::hash("secret", 4).expect("the hash is computed"));
    let mut commands = Vec::new();
    let mut add_user = |name: &str, role: Option<(&str, Access)>| {
        commands.push(AuthCommand::UserAdd { name: name.into(), password: hash.clone(), no_password: false });
        if let Some((role, access)) = role {
            let permission = Permission { access, key: "k".into(), range_end: "".into() };
            commands.push(AuthCommand::RoleAdd { name: role.into() });
            commands.push(AuthCommand::RoleGrantPermission { name: role.into(), permission: Some(permission) });
            commands.push(AuthCommand::UserGrantRole { name: name.into(), role: role.into() });
        }
    };
    add_user("guest", None);
    add_user("reader", Some(("reads", Access::Read)));
    add_user("writer", Some(("writes", Access::Write)));
    add_user("root", Some(("root", Access::Read)));
    if is_auth_enabled {
        commands.push(AuthCommand::Enable);
    }
    commands.into_iter().map(|command| Command::Auth(command).by_node()).collect()
}
