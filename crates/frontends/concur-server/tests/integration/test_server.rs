//! The server under test: Concur's etcd frontend over a store, or a real etcd if `CONCUR_TEST_ETCD` names its binary.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use concur_kv_service::auth::AuthOptions;
use concur_kv_service::watch::WatchLimits;
use concur_proto::authpb;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_testkit::{Cluster, Server, TempDir, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::common::{TestNode, TestOptions, auth_commands};

pub(crate) use concur_testkit::TIMEOUT;

/// Overrides of the server's default options.
#[derive(Default)]
pub(crate) struct ServerOptions {
    /// Enables auth with the users `root`, `reader`, `writer` and `guest`. `reader` may read the key `k`, and `writer` may write it.
    pub(crate) is_auth_enabled: bool,
    /// The interval of progress notifications. Zero selects the default.
    pub(crate) progress_interval: Duration,
    /// The store's quota. Zero selects the default.
    pub(crate) quota_bytes: u64,
}

/// A running server, stopped on drop.
pub(crate) struct TestServer {
    pub(crate) address: SocketAddr,
    node: Option<TestNode>,
    _etcd: Option<Cluster>,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        Self::start_with(ServerOptions::default()).await
    }

    pub(crate) async fn start_with_auth() -> Self {
        Self::start_with(ServerOptions { is_auth_enabled: true, ..ServerOptions::default() }).await
    }

    pub(crate) async fn start_with(options: ServerOptions) -> Self {
        match std::env::var_os("CONCUR_TEST_ETCD") {
            Some(binary) => Self::start_etcd(binary.into(), options).await,
            None => Self::start_concur(options).await,
        }
    }

    async fn start_concur(options: ServerOptions) -> Self {
        let mut node_options = TestOptions { auth: AuthOptions { bcrypt_cost: 4, ..AuthOptions::default() }, ..TestOptions::default() };
        if options.is_auth_enabled {
            node_options.initial_commands = auth_commands(true);
        }
        if options.progress_interval > Duration::ZERO {
            node_options.watch_limits = WatchLimits { notify_interval: options.progress_interval, ..WatchLimits::default() };
        }
        if options.quota_bytes > 0 {
            node_options.store_config = concur_kv::Config { quota_bytes: options.quota_bytes, ..concur_kv::Config::default() };
        }
        let node = TestNode::start_with(node_options).await;
        Self { address: node.address, node: Some(node), _etcd: None }
    }

    async fn start_etcd(binary: PathBuf, options: ServerOptions) -> Self {
        let mut cluster = Cluster::new(Server::Etcd(binary), TempDir::new("etcd"), 1);
        let mut command = cluster.command(0);
        command.arg("--bcrypt-cost=4");
        if options.progress_interval > Duration::ZERO {
            command.arg(format!("--watch-progress-notify-interval={}ms", options.progress_interval.as_millis()));
        }
        if options.quota_bytes > 0 {
            command.arg(format!("--quota-backend-bytes={}", options.quota_bytes));
        }
        cluster.spawn(0, &mut command);
        let mut server =
            Self { address: cluster.client_address(0).parse().expect("the client address is a socket address"), node: None, _etcd: None };
        wait_until!(cluster, server.is_ready().await);
        server._etcd = Some(cluster);
        if options.is_auth_enabled {
            server.create_users().await;
        }
        server
    }

    /// Whether the server has a leader and its final storage version. etcd starts with an older storage version and raises it shortly after
    /// it first responds.
    async fn is_ready(&self) -> bool {
        let Ok(mut maintenance) = MaintenanceClient::connect(format!("http://{}", self.address)).await else { return false };
        let major_minor = |version: &str| version.rsplit_once('.').map(|(major_minor, _)| major_minor.to_owned());
        match maintenance.status(pb::StatusRequest {}).await {
            Ok(status) => {
                status.get_ref().leader != 0 && major_minor(&status.get_ref().version) == major_minor(&status.get_ref().storage_version)
            }
            Err(_) => false,
        }
    }

    async fn create_users(&self) {
        let mut auth = AuthClient::new(self.channel().await);
        for (role, access) in [("reads", authpb::permission::Type::Read), ("writes", authpb::permission::Type::Write)] {
            auth.role_add(pb::AuthRoleAddRequest { name: role.into() }).await.expect("the role is added");
            let perm = Some(authpb::Permission { perm_type: access as i32, key: bytes("k"), ..Default::default() });
            auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: role.into(), perm })
                .await
                .expect("the permission is granted");
        }
        auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.expect("the role is added");
        for (name, role) in [("guest", ""), ("reader", "reads"), ("writer", "writes"), ("root", "root")] {
            let user = pb::AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() };
            auth.user_add(user).await.expect("the user is added");
            if !role.is_empty() {
                let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: role.into() };
                auth.user_grant_role(grant).await.expect("the role is granted");
            }
        }
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect("auth is enabled");
    }

    /// The node, if the server is Concur. Tests use it to inject states that no client can cause in a single node.
    pub(crate) fn node(&self) -> Option<&TestNode> {
        self.node.as_ref()
    }

    pub(crate) async fn channel(&self) -> Channel {
        Channel::from_shared(format!("http://{}", self.address))
            .expect("the address forms a valid URL")
            .connect()
            .await
            .expect("the client connects")
    }

    pub(crate) async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel().await)
    }

    /// Authenticates a user and returns the token.
    pub(crate) async fn login(&self, name: &str) -> String {
        let request = pb::AuthenticateRequest { name: name.into(), password: "secret".into() };
        AuthClient::new(self.channel().await).authenticate(request).await.expect("the login succeeds").into_inner().token
    }

    /// Sends a plain HTTP request, and returns the status, the lowercased headers and the raw body.
    pub(crate) async fn http_request(&self, method: &str, path: &str, headers: &str, body: &str) -> (u16, String, String) {
        let mut stream = TcpStream::connect(self.address).await.expect("the client connects");
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n");
        stream.write_all((head + body).as_bytes()).await.expect("the request is sent");
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.expect("a response arrives");
        let response = String::from_utf8(response).expect("the bytes are valid UTF-8");
        let status = response.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("the response has a status line");
        let (head, body) = response.split_once("\r\n\r\n").expect("a blank line ends the headers");
        (status, head.to_ascii_lowercase(), body.to_owned())
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, String) {
        let (status, _, body) = self.http_request("GET", path, "", "").await;
        (status, body)
    }

    /// Calls the JSON gateway.
    pub(crate) async fn post(&self, path: &str, body: &str) -> (u16, serde_json::Value) {
        let (status, _, body) = self.http_request("POST", path, "", body).await;
        (status, serde_json::from_str(&body).unwrap_or_else(|error| panic!("{error}: {body}")))
    }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(key), ..Default::default() }
}

/// A range over all keys.
pub(crate) fn range_all() -> pb::RangeRequest {
    pb::RangeRequest { key: bytes("\0"), range_end: bytes("\0"), ..Default::default() }
}

pub(crate) fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

pub(crate) fn delete(key: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: bytes(key), ..Default::default() }
}

/// An unconditional transaction.
pub(crate) fn txn(ops: Vec<pb::request_op::Request>) -> pb::TxnRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// A request with an auth token.
pub(crate) fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("the token is valid gRPC metadata"));
    request
}

/// Asserts that a call failed with this code and text.
#[track_caller]
pub(crate) fn assert_error(result: Result<impl Sized, Status>, code: Code, text: &str) {
    let status = result.err().unwrap_or_else(|| panic!("expected the error: {text}"));
    assert_eq!((status.code(), status.message()), (code, text));
}
