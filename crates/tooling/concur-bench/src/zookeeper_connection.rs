//! `ZooKeeperConnection` is the client's side of ZooKeeper's protocol, for the load generator, the demo and the system tests.

use std::io::{Error, ErrorKind, Result};

use bytes::{Bytes, BytesMut};
use concur_zookeeper::codec::{ConnectRequest, ConnectResponse, Framer, Input, ReplyHeader, Request, Response, WatchEvent, xid};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::grpc_client::RESPONSE_BYTES_MAX;

/// The free space that a read is offered at least.
const READ_BYTES_MIN: usize = 1024;

/// A session on one connection. It has no timeouts and never reconnects.
///
/// Every call fails if the stream does, and with [`ErrorKind::InvalidData`] on a malformed reply. The connection is then unusable.
#[derive(Debug)]
pub struct ZooKeeperConnection<S = TcpStream> {
    /// The stream.
    pub stream: S,
    /// The server's handshake. Its timeout is 0 if the session has expired.
    pub session: ConnectResponse,
    /// The watch events received so far.
    pub events: Vec<WatchEvent>,
    framer: Framer,
    received: BytesMut,
    last_xid: i32,
    is_writing: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ZooKeeperConnection<S> {
    /// Opens or resumes a session.
    pub async fn open(mut stream: S, handshake: &ConnectRequest) -> Result<Self> {
        stream.write_all(&handshake.encode()).await?;
        let (framer, (session, events, received)) = (Framer::new(RESPONSE_BYTES_MAX), Default::default());
        let mut connection = Self { stream, session, events, framer, received, last_xid: 0, is_writing: false };
        connection.session = ConnectResponse::decode(&connection.read_frame().await?).map_err(malformed)?;
        Ok(connection)
    }

    /// Sends a request, and waits for its reply.
    pub async fn call(&mut self, request: &Request) -> Result<(ReplyHeader, Response)> {
        let (xid, frame) = self.encode(request);
        self.is_writing = true;
        self.stream.write_all(&frame).await?;
        self.is_writing = false;
        self.receive(xid, request).await
    }

    /// Returns a request's id and frame, for a caller that writes several before it [receives](Self::receive) their replies.
    pub fn encode(&mut self, request: &Request) -> (i32, Bytes) {
        // Negative ids are reserved.
        self.last_xid = self.last_xid.checked_add(1).unwrap_or(1);
        let xid = if matches!(request, Request::Ping) { xid::PING } else { self.last_xid };
        (xid, request.encode(xid))
    }

    /// Waits for the next reply, which must be that to `request`.
    pub async fn receive(&mut self, request_xid: i32, request: &Request) -> Result<(ReplyHeader, Response)> {
        loop {
            let frame = self.read_frame().await?;
            match ReplyHeader::decode(&frame).map_err(malformed)?.xid {
                xid::EVENT => self.events.push(WatchEvent::decode(&frame).map_err(malformed)?),
                xid if xid == request_xid => return Response::decode(&frame, request.opcode()).map_err(malformed),
                xid => return Err(malformed(format!("expected the reply to request {request_xid}, but got that to {xid}"))),
            }
        }
    }

    /// Waits for the next frame.
    pub async fn read_frame(&mut self) -> Result<Bytes> {
        loop {
            match self.framer.next(&mut self.received).map_err(malformed)? {
                Some(Input::Frame(frame)) => return Ok(frame),
                Some(Input::FourLetterWord(_)) => return Err(malformed("the server sent text instead of a frame")),
                None => self.received.reserve(READ_BYTES_MIN),
            }
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(Error::new(ErrorKind::UnexpectedEof, "the server closed the connection"));
            }
        }
    }
}

impl ZooKeeperConnection {
    /// Closes the session without waiting. If the request is lost, or another is partly written, the session expires instead.
    pub(crate) fn close(mut self) {
        if !self.is_writing {
            let (_, frame) = self.encode(&Request::CloseSession);
            drop(self.stream.try_write(&frame));
        }
    }
}

fn malformed(error: impl ToString) -> Error {
    Error::new(ErrorKind::InvalidData, error.to_string())
}
