//! A ZooKeeper client that panics on failure, and never reconnects by itself.

use bytes::Bytes;
use concur_bench::ZooKeeperConnection;
use concur_tls::{Dialer, Stream};
use concur_tree::Acl;
use concur_zookeeper::codec::{ConnectRequest, ConnectResponse, Create, ReplyHeader, Request, Response};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const DEADLINE: Duration = concur_testkit::TIMEOUT;

pub(super) struct Client {
    pub(super) connection: ZooKeeperConnection<Stream>,
}

impl Client {
    /// Opens a session, or resumes one, once the server accepts clients.
    pub(super) async fn connect(address: &str, session: Option<&ConnectResponse>) -> Self {
        Self::connect_with(&Dialer::default(), address, session).await
    }

    pub(super) async fn connect_with(dialer: &Dialer, address: &str, session: Option<&ConnectResponse>) -> Self {
        let (started_at, ConnectResponse { session, password, .. }) = (Instant::now(), session.cloned().unwrap_or_default());
        let request = ConnectRequest { timeout_ms: 40_000, session, password, ..ConnectRequest::default() };
        loop {
            let attempt = async { timeout(DEADLINE, ZooKeeperConnection::open(dialer.dial(address).await?, &request)).await? };
            match attempt.await {
                Ok(connection) => return Self { connection },
                Err(error) => assert!(started_at.elapsed() < DEADLINE, "cannot connect to {address}: {error}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(super) async fn call(&mut self, request: Request) -> (ReplyHeader, Response) {
        self.pipeline(&[request]).await.remove(0)
    }

    /// Sends all requests before it reads the first reply.
    pub(super) async fn pipeline(&mut self, requests: &[Request]) -> Vec<(ReplyHeader, Response)> {
        let (xids, frames): (Vec<_>, Vec<_>) = requests.iter().map(|request| self.connection.encode(request)).unzip();
        self.send(&frames.concat()).await;
        let mut replies = Vec::new();
        for (xid, request) in xids.into_iter().zip(requests) {
            replies.push(timeout(DEADLINE, self.connection.receive(xid, request)).await.unwrap().unwrap());
        }
        replies
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.connection.stream.write_all(bytes).await.unwrap();
    }

    /// Creates a node that anybody may use, and returns the write's zxid.
    pub(super) async fn create(&mut self, path: &str, data: impl Into<Bytes>, flags: i32) -> i64 {
        let (header, _) = self.call(Request::Create(Create { path: path.into(), data: Some(data.into()), acl: Acl::open(), flags })).await;
        assert_eq!(header.error, 0, "cannot create {path}");
        header.zxid
    }

    /// A node's latest data, or the error code.
    pub(super) async fn get(&mut self, path: &str) -> Result<Bytes, i32> {
        match self.pipeline(&[Request::Sync { path: "/".into() }, Request::GetData { path: path.into(), watch: false }]).await.remove(1) {
            (_, Response::Data { data, .. }) => Ok(data.unwrap_or_default()),
            (header, _) => Err(header.error),
        }
    }

    /// Waits until the server closes the connection.
    pub(super) async fn assert_closed(mut self) {
        timeout(DEADLINE, self.connection.read_frame()).await.unwrap().unwrap_err();
    }
}

pub(super) async fn four_letter_word(address: &str, word: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(format!("{word}\n").as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    timeout(DEADLINE, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    answer
}
