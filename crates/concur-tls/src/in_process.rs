//! `InProcessEndpoint` connects a client to a member in the same process, through an unnamed socket pair.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// The number of connections that may wait to be accepted. Further clients wait for room.
const BACKLOG: usize = 64;

/// The client endpoint of a member in this process. It needs no port or certificate, and other processes cannot reach it.
#[derive(Debug, Clone)]
pub struct InProcessEndpoint(Arc<Mutex<mpsc::Sender<std::net::TcpStream>>>);

impl InProcessEndpoint {
    /// The address that stands for the endpoint in options and error messages. No host has this name.
    pub const ADDRESS: &str = "in-process.invalid:1";

    /// Creates an endpoint, and the queue of its connections' non-blocking server sockets.
    #[doc(hidden)]
    pub fn with_queue() -> (Self, mpsc::Receiver<std::net::TcpStream>) {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        (Self(Arc::new(Mutex::new(sender))), receiver)
    }

    /// Replaces the queue, so that the clients of a restarted member can reconnect.
    #[doc(hidden)]
    pub fn listen(&self) -> mpsc::Receiver<std::net::TcpStream> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = sender;
        receiver
    }

    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        // A connected Unix socket uses the same system calls as a TCP socket.
        let wrap = |socket: UnixStream| socket.set_nonblocking(true).map(|()| std::net::TcpStream::from(OwnedFd::from(socket)));
        let (client, server) = UnixStream::pair()?;
        let queue = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        queue.send(wrap(server)?).await.map_err(|_| io::Error::new(io::ErrorKind::ConnectionRefused, "the member has stopped"))?;
        TcpStream::from_std(wrap(client)?)
    }
}
