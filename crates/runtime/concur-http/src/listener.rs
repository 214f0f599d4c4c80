//! `Listener` accepts connections on a TCP port, a Unix socket or an in-process endpoint.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::mpsc;

/// A bound socket.
#[derive(Debug)]
pub enum Listener {
    /// A TCP port.
    Tcp(TcpListener),
    /// A Unix socket, and its file, which is removed with it.
    Unix(UnixListener, SocketFile),
    /// The queue of an [`InProcessEndpoint`](concur_tls::InProcessEndpoint).
    InProcess(mpsc::Receiver<std::net::TcpStream>),
}

/// The file of a Unix socket, removed on drop.
#[derive(Debug)]
pub struct SocketFile(pub PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Listener {
    /// The next connection and its remote address, which is unspecified for a Unix socket.
    pub(super) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, remote_address) = listener.accept().await?;
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%error, "the connection closed before it was served");
                }
                // A dual-stack socket reports an IPv4 client by a mapped address.
                Ok((stream, SocketAddr::new(remote_address.ip().to_canonical(), remote_address.port())))
            }
            Self::InProcess(queue) => match queue.recv().await {
                Some(stream) => Ok((TcpStream::from_std(stream)?, (Ipv6Addr::UNSPECIFIED, 0).into())),
                None => std::future::pending().await,
            },
            Self::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                // A connected Unix socket uses the same read and write calls as TCP, so it is wrapped as a `TcpStream`.
                let stream = std::net::TcpStream::from(OwnedFd::from(stream.into_std()?));
                Ok((TcpStream::from_std(stream)?, (Ipv6Addr::UNSPECIFIED, 0).into()))
            }
        }
    }
}
