//! A minimal ZooKeeper client, which never reconnects by itself.

use bytes::Bytes;
use concur_tls::{Dialer, Stream};
use concur_tree::Acl;
use concur_zookeeper::codec::{ConnectRequest, ConnectResponse, Create, ReplyHeader, Request, Response, WatchEvent, xid};
use std::io;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const DEADLINE: Duration = Duration::from_secs(120);

pub(super) struct Client {
    stream: Stream,
    pub(super) session: ConnectResponse,
    pub(super) events: Vec<WatchEvent>,
    next_xid: i32,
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
            let attempt = async {
                let mut stream = dialer.dial(address).await?;
                stream.write_all(&request.encode()).await?;
                let session = ConnectResponse::decode(&read_frame(&mut stream).await?).unwrap();
                io::Result::Ok(Self { stream, session, events: Vec::new(), next_xid: 1 })
            };
            match attempt.await {
                Ok(client) => return client,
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
        let frames: Vec<Bytes> = (self.next_xid..).zip(requests).map(|(xid, request)| request.encode(xid)).collect();
        self.send(&frames.concat()).await;
        let mut replies = Vec::new();
        while let Some(request) = requests.get(replies.len()) {
            let frame = read_frame(&mut self.stream).await.unwrap();
            if ReplyHeader::decode(&frame).unwrap().xid == xid::EVENT {
                self.events.push(WatchEvent::decode(&frame).unwrap());
                continue;
            }
            let (header, response) = Response::decode(&frame, request.opcode()).unwrap();
            assert_eq!(header.xid, self.next_xid);
            self.next_xid += 1;
            replies.push((header, response));
        }
        replies
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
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
        assert_ne!(read_frame(&mut self.stream).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}

pub(super) async fn four_letter_word(address: &str, word: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(format!("{word}\n").as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    tokio::time::timeout(DEADLINE, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    answer
}

async fn read_frame(stream: &mut Stream) -> io::Result<Bytes> {
    let read = async {
        let mut frame = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut frame).await?;
        Ok(frame.into())
    };
    tokio::time::timeout(DEADLINE, read).await?
}
