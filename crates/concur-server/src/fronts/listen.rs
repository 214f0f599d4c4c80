//! A node's listeners and their limits.
//!
//! An address is `host:port`, or `unix:` and the path of a socket, with `https://` before it for one with TLS. As in etcd `0.0.0.0` is every address of
//! this machine, those of IPv6 too.

use crate::node::error::io;
use crate::node::{NodeError, NodeOptions};
use crate::serve::{Answering, Dispatch, Divert, Listener, ServeLimits, Socket, SocketFile, Traffic, serve_with};
use concur_tls::{ServerTls, TlsError, host_port, is_tls, unix_path};
use http::{Request, Response};
use hyper::body::Incoming;
use rustix::net::{AddressFamily, SocketType, sockopt};
use rustix::process::{Resource, getrlimit};
use std::convert::Infallible;
use std::io::{Error, ErrorKind};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::body::Body;
use tower_service::Service;

/// Connections that may wait to be accepted; the kernel allows fewer if it is told to.
const BACKLOG: i32 = 4096;
/// The idle time before TCP keepalive probes, and their interval.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Open files that clients' connections leave to the log, the engine, the other members and diagnostics.
const FILES_RESERVED: u64 = 512;

/// Bound sockets, not yet served.
#[derive(Debug, Default)]
pub struct Listeners {
    sockets: Vec<(Bound, Option<Arc<ServerTls>>)>,
    dispatch: Dispatch,
}

#[derive(Debug)]
enum Bound {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFile),
}

impl Listeners {
    /// Binds every address, `host:port` or `unix:PATH`, with `https://` before it for one with TLS. Addresses with TLS need `tls`.
    pub fn bind<'a>(addresses: impl IntoIterator<Item = &'a str>, tls: Option<&Arc<ServerTls>>) -> Result<Self, NodeError> {
        let mut sockets = Vec::new();
        for address in addresses {
            let own = match (is_tls(address), tls) {
                (false, _) => None,
                (true, Some(tls)) => Some(tls.clone()),
                (true, None) => return Err(TlsError::NoCertificate { address: address.to_owned(), whom: "it", prefix: "" }.into()),
            };
            let bound = match unix_path(address) {
                Some(path) => bind_unix(Path::new(path)),
                None => bind_port(host_port(address)).map(Bound::Tcp),
            };
            sockets.push((bound.map_err(|source| NodeError::Listen { address: address.to_owned(), source })?, own));
        }
        Ok(Self { sockets, dispatch: Dispatch::default() })
    }

    /// The ports that they listen on.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let port = |(socket, _): &(Bound, _)| match socket {
            Bound::Tcp(listener) => listener.local_addr().ok(),
            Bound::Unix(..) => None,
        };
        self.sockets.iter().filter_map(port).collect()
    }

    /// Shows each connection to `divert` before HTTP.
    pub(crate) fn diverting(mut self, divert: Divert) -> Self {
        self.dispatch.divert = divert;
        self
    }

    /// Serves connections as `dispatch` says.
    pub(crate) fn dispatching(self, dispatch: Dispatch) -> Self {
        Self { dispatch, ..self }
    }

    /// Serves each on a task of its own.
    pub(crate) fn serve<S>(
        self,
        tasks: &mut JoinSet<()>,
        service: S,
        limits: ServeLimits,
        traffic: &Arc<Traffic>,
        closed: watch::Receiver<bool>,
    ) -> Result<(), NodeError>
    where
        S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future = Answering> + Clone + Send + 'static,
    {
        for (socket, tls) in self.sockets {
            let listener = match socket {
                Bound::Tcp(listener) => tokio::net::TcpListener::from_std(listener).map(Listener::Tcp),
                Bound::Unix(listener, file) => tokio::net::UnixListener::from_std(listener).map(|listener| Listener::Unix(listener, file)),
            };
            let listener = listener.map_err(io("cannot listen"))?;
            let socket = Socket { listener, tls, traffic: traffic.clone() };
            let (service, limits, closed) = (service.clone(), limits.clone(), closed.clone());
            let dispatch = self.dispatch.clone();
            tasks.spawn(async move {
                if let Err(error) = serve_with(socket, dispatch, service, limits, closed).await {
                    tracing::error!(%error, "a listener failed");
                }
            });
        }
        Ok(())
    }
}

fn bind_port(address: &str) -> std::io::Result<TcpListener> {
    let mut places: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
    // Prefer IPv4 for a name such as localhost: most clients look there.
    places.sort_by_key(SocketAddr::is_ipv6);
    let everywhere = places.first().filter(|place| place.is_ipv4() && place.ip().is_unspecified());
    // Where there is no IPv6, or somebody else has the port there, IPv4 alone is left.
    let socket = everywhere.and_then(|place| bind_both(place.port()).ok()).map_or_else(|| TcpListener::bind(&places[..]), Ok)?;
    socket.set_nonblocking(true)?;
    prepare(&socket)?;
    Ok(socket)
}

/// A port on all addresses, of IPv4 and IPv6.
fn bind_both(port: u16) -> rustix::io::Result<TcpListener> {
    #[cfg(not(target_vendor = "apple"))]
    let socket = rustix::net::socket_with(AddressFamily::INET6, SocketType::STREAM, rustix::net::SocketFlags::CLOEXEC, None)?;
    // macOS cannot set the flag when it creates the socket.
    #[cfg(target_vendor = "apple")]
    let socket = rustix::net::socket(AddressFamily::INET6, SocketType::STREAM, None)?;
    #[cfg(target_vendor = "apple")]
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// A Unix socket. The file of one that nobody listens on any more is replaced; any other file stays.
fn bind_unix(path: &Path) -> std::io::Result<Bound> {
    if let Ok(there) = path.symlink_metadata() {
        if !there.file_type().is_socket() {
            return Err(Error::new(ErrorKind::AlreadyExists, "a file that is no socket stands there"));
        }
        if UnixStream::connect(path).is_ok() {
            return Err(ErrorKind::AddrInUse.into());
        }
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(Bound::Unix(listener, SocketFile(path.to_owned())))
}

/// Sets the listener's options, which accepted connections inherit.
fn prepare(socket: &TcpListener) -> rustix::io::Result<()> {
    rustix::net::listen(socket, BACKLOG)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE)
}

/// Peers are few and send much.
pub(crate) fn peer_limits() -> ServeLimits {
    ServeLimits {
        connections_max: 256,
        stream_window_bytes: 16 << 20,
        connection_window_bytes: 32 << 20,
        frame_bytes_max: 1 << 20,
        ping_apart_min: Duration::ZERO,
        drain_time_max: Duration::ZERO,
        ..ServeLimits::default()
    }
}

pub(crate) fn client_limits(options: &NodeOptions) -> ServeLimits {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let most = usize::try_from(files.saturating_sub(FILES_RESERVED).max(files / 2)).unwrap_or(usize::MAX);
    let connections_max = options.serve.connections_max.min(most);
    if connections_max < options.serve.connections_max {
        tracing::warn!(files, connections_max, "the limit of open files allows fewer connections than the configuration");
    }
    ServeLimits { connections_max, drain_time_max: options.stop_time_max / 4, ..options.serve.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    #[test]
    fn everywhere_means_ipv6_too() {
        let listeners = Listeners::bind(["0.0.0.0:0"], None).unwrap();
        let port = listeners.addresses()[0].port();
        TcpStream::connect(("127.0.0.1", port)).unwrap();
        if TcpListener::bind("[::1]:0").is_ok() {
            TcpStream::connect(("::1", port)).unwrap();
        }
        let taken = Listeners::bind([format!("0.0.0.0:{port}").as_str()], None).unwrap_err();
        assert!(taken.to_string().contains("in use"), "{taken}");
    }

    #[test]
    fn only_the_file_of_a_dead_socket_is_replaced() {
        let path = std::env::temp_dir().join(format!("concur-listen-{}", std::process::id()));
        let address = format!("unix:{}", path.display());
        let bind = || Listeners::bind([address.as_str()], None);
        drop(UnixListener::bind(&path).unwrap());
        let bound = bind().unwrap();
        assert!(bind().unwrap_err().to_string().contains("in use"));
        drop(bound);
        assert!(!path.exists());
        std::fs::write(&path, "kept").unwrap();
        assert!(bind().unwrap_err().to_string().contains("no socket"));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "kept");
        std::fs::remove_file(&path).unwrap();
    }
}
