//! `InProcessEndpoint` connects a client to a member in the same process, through an unnamed socket pair.

use crate::Dialer;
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
pub struct InProcessEndpoint {
    queue: Arc<Mutex<mpsc::Sender<std::net::TcpStream>>>,
    member: Arc<Mutex<Option<Arc<dyn LocalMember>>>>,
}

/// The member behind an [`InProcessEndpoint`]. It decides whether, and how, its own clients may reach other nodes.
pub trait LocalMember: std::fmt::Debug + Send + Sync {
    /// Its name in the cluster.
    fn name(&self) -> &str;

    /// The dialer for the other nodes' client addresses.
    fn dialer(&self) -> Dialer;

    /// Whether a client address that the cluster has named may be used.
    fn may_dial(&self, address: &str) -> bool;

    /// Checks that this process may exchange a namespace's data with other nodes. Only [`io::ErrorKind::PermissionDenied`] is final.
    fn check_residency(&self, namespace: &str) -> io::Result<()>;
}

impl InProcessEndpoint {
    /// The address that stands for the endpoint in options and error messages. No host has this name.
    pub const ADDRESS: &str = crate::IN_PROCESS_ADDRESS;

    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        // A connected Unix socket uses the same system calls as a TCP socket.
        let wrap = |socket: UnixStream| socket.set_nonblocking(true).map(|()| std::net::TcpStream::from(OwnedFd::from(socket)));
        let (client, server) = UnixStream::pair()?;
        let queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner).clone();
        queue.send(wrap(server)?).await.map_err(|_| io::Error::new(io::ErrorKind::ConnectionRefused, "the member has stopped"))?;
        TcpStream::from_std(wrap(client)?)
    }
}

/// The member's side of an [`InProcessEndpoint`], which the public crates do not export.
pub trait EndpointInternals: Sized {
    /// Creates an endpoint, and the queue of its connections' non-blocking server sockets.
    fn with_queue() -> (Self, mpsc::Receiver<std::net::TcpStream>);

    /// Replaces the queue, so that the clients of a restarted member can reconnect.
    fn listen(&self) -> mpsc::Receiver<std::net::TcpStream>;

    /// Records the member that has started to serve this endpoint.
    fn set_member(&self, member: Arc<dyn LocalMember>);

    /// The member that has served this endpoint last.
    fn member(&self) -> Option<Arc<dyn LocalMember>>;
}

impl EndpointInternals for InProcessEndpoint {
    fn with_queue() -> (Self, mpsc::Receiver<std::net::TcpStream>) {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        (Self { queue: Arc::new(Mutex::new(sender)), member: Arc::default() }, receiver)
    }

    fn listen(&self) -> mpsc::Receiver<std::net::TcpStream> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        *self.queue.lock().unwrap_or_else(PoisonError::into_inner) = sender;
        receiver
    }

    fn set_member(&self, member: Arc<dyn LocalMember>) {
        *self.member.lock().unwrap_or_else(PoisonError::into_inner) = Some(member);
    }

    fn member(&self) -> Option<Arc<dyn LocalMember>> {
        self.member.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
