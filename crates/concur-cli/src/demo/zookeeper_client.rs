//! A minimal client of ZooKeeper's protocol for the tour: one request at a time, in a session that moves to the next server after a failure.

use bytes::Bytes;
use concur_bench::ZooKeeperConnection;
use concur_client::tree::Acl;
use concur_zookeeper::codec::{ConnectRequest, Create, ReplyHeader, Request, Response, WatchEvent, code};
use std::io::{Error, Result};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SESSION_TIMEOUT_MS: i32 = 40_000;

/// One session.
#[derive(Debug)]
pub(super) struct Session {
    ports: Vec<u16>,
    /// The index in `ports` of the server that it uses, or tries next.
    pub(super) server: usize,
    timeout: Duration,
    connection: Option<ZooKeeperConnection>,
    /// The request that opens the session, or resumes it once it is open.
    handshake: ConnectRequest,
    /// The watch events received so far.
    pub(super) events: Vec<WatchEvent>,
}

impl Session {
    /// Creates a session, which opens with its first call. Each call has a `timeout`.
    pub(super) fn new(ports: Vec<u16>, server: usize, timeout: Duration) -> Self {
        let password = Bytes::from_static(&[0; 16]);
        let handshake = ConnectRequest { last_zxid_seen: 0, timeout_ms: SESSION_TIMEOUT_MS, session: 0, password, read_only: Some(false) };
        Self { ports, server, timeout, connection: None, handshake, events: Vec::new() }
    }

    pub(super) fn id(&self) -> u64 {
        self.handshake.session
    }

    /// Creates a node with one of the `create_mode` flags, and returns its path.
    pub(super) async fn create(&mut self, path: &str, data: &'static str, flags: i32) -> Result<String> {
        match self.call(&Request::Create(Create { path: path.into(), data: Some(data.into()), acl: Acl::open(), flags })).await? {
            Response::Path(path) => Ok(path),
            other => Err(Error::other(format!("unexpected reply {other:?}"))),
        }
    }

    /// Sends a request once. If the connection fails, the next call goes to the next server.
    pub(super) async fn call(&mut self, request: &Request) -> Result<Response> {
        let result = tokio::time::timeout(self.timeout, self.exchange(request)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let (header, response) = result.inspect_err(|_| self.server = (self.server + 1) % self.ports.len())?;
        if header.error == code::OK { Ok(response) } else { Err(Error::other(format!("ZooKeeper error {}", header.error))) }
    }

    async fn exchange(&mut self, request: &Request) -> Result<(ReplyHeader, Response)> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let (header, response) = connection.call(request).await?;
        self.events.append(&mut connection.events);
        self.handshake.last_zxid_seen = self.handshake.last_zxid_seen.max(header.zxid);
        self.connection = Some(connection);
        Ok((header, response))
    }

    async fn connect(&mut self) -> Result<ZooKeeperConnection> {
        let stream = TcpStream::connect(("127.0.0.1", self.ports[self.server])).await?;
        stream.set_nodelay(true)?;
        let connection = ZooKeeperConnection::open(stream, &self.handshake).await?;
        if connection.session.timeout_ms <= 0 {
            return Err(Error::other("the session has expired"));
        }
        (self.handshake.session, self.handshake.password) = (connection.session.session, connection.session.password.clone());
        Ok(connection)
    }
}

/// Whether the server on `port` reports the mode `leader`.
pub(super) async fn is_leader(port: u16, timeout: Duration) -> bool {
    let ask = async {
        let (mut stream, mut answer) = (TcpStream::connect(("127.0.0.1", port)).await?, String::new());
        stream.write_all(b"srvr").await?;
        stream.read_to_string(&mut answer).await.map(|_| answer)
    };
    matches!(tokio::time::timeout(timeout, ask).await, Ok(Ok(answer)) if answer.contains("Mode: leader"))
}
