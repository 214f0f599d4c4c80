//! `Listeners` binds a set of addresses and serves them.
//!
//! An address is `host:port` or `unix:PATH`, prefixed with `https://` for TLS. As in etcd, `0.0.0.0` means all local addresses, including
//! IPv6.

use crate::descriptor_budget::descriptor_budget;
use crate::interceptor::ConnectionInterceptor;
use crate::limits::ServeLimits;
use crate::listener::{Listener, SocketFile};
use crate::message::ResponseFuture;
use crate::metered_stream::TrafficCounters;
use crate::server::{Dispatch, Socket, serve_with};
use concur_tls::EndpointInternals;
use concur_tls::{InProcessEndpoint, ServerTls, TlsError, host_port, is_tls, unix_path};
use http::{Request, Response};
use hyper::body::Incoming;
use rustix::net::{AddressFamily, SocketType, sockopt};
use std::convert::Infallible;
use std::io::{Error, ErrorKind};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tonic::body::Body;
use tower_service::Service;

/// The length of the accept queue. The kernel may be configured to cap it.
const BACKLOG: i32 = 4096;
/// The idle time before TCP keepalive probes, and their interval.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// Why an address cannot be bound.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address needs TLS, which is not configured.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The operating system rejected the address.
    #[error("cannot listen on {address}: {source}")]
    Bind {
        /// The address.
        address: String,
        /// The I/O error.
        source: Error,
    },
}

/// Bound sockets, not yet served.
#[derive(Debug, Default)]
pub struct Listeners {
    sockets: Vec<(BoundSocket, Option<Arc<ServerTls>>)>,
    dispatch: Dispatch,
}

#[derive(Debug)]
enum BoundSocket {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFile),
    InProcess(mpsc::Receiver<std::net::TcpStream>),
}

/// The IP addresses and TLS settings of a set of listeners, on which further ports can be bound.
#[derive(Debug, Clone)]
pub struct ListenHosts(Vec<(IpAddr, Option<Arc<ServerTls>>)>);

impl ListenHosts {
    /// Binds `port` on every address.
    ///
    /// # Errors
    ///
    /// Fails if one of them cannot be bound, or if there is none.
    pub fn bind(&self, port: u16) -> Result<Listeners, ListenError> {
        if self.0.is_empty() {
            return Err(ListenError::Bind { address: format!("port {port}"), source: Error::other("no client listener uses TCP") });
        }
        let bind = |(host, tls): &(IpAddr, Option<Arc<ServerTls>>)| {
            let address = SocketAddr::new(*host, port).to_string();
            let socket = bind_port(&address).map_err(|source| ListenError::Bind { address, source })?;
            Ok((BoundSocket::Tcp(socket), tls.clone()))
        };
        Ok(Listeners { sockets: self.0.iter().map(bind).collect::<Result<_, ListenError>>()?, dispatch: Dispatch::default() })
    }
}

impl Listeners {
    /// Binds every address: `host:port` or `unix:PATH`, prefixed with `https://` for TLS.
    ///
    /// # Errors
    ///
    /// Fails if an address cannot be bound, or uses TLS while `tls` is `None`.
    pub fn bind<'a>(addresses: impl IntoIterator<Item = &'a str>, tls: Option<&Arc<ServerTls>>) -> Result<Self, ListenError> {
        let mut sockets = Vec::new();
        for address in addresses {
            let socket_tls = match (is_tls(address), tls) {
                (false, _) => None,
                (true, Some(tls)) => Some(tls.clone()),
                (true, None) => return Err(TlsError::NoCertificate { address: address.to_owned(), whom: "it", prefix: "" }.into()),
            };
            let bind_result = match unix_path(address) {
                Some(path) => bind_unix(Path::new(path)),
                None => bind_port(host_port(address)).map(BoundSocket::Tcp),
            };
            sockets.push((bind_result.map_err(|source| ListenError::Bind { address: address.to_owned(), source })?, socket_tls));
        }
        Ok(Self { sockets, dispatch: Dispatch::default() })
    }

    /// Other handles to the same TCP sockets, to serve them for a while without closing them afterwards.
    ///
    /// # Errors
    ///
    /// Fails if the process has too many open files.
    pub fn try_clone(&self) -> std::io::Result<Self> {
        let copy = |(socket, tls): &(BoundSocket, Option<Arc<ServerTls>>)| match socket {
            BoundSocket::Tcp(listener) => Some(listener.try_clone().map(|copy| (BoundSocket::Tcp(copy), tls.clone()))),
            BoundSocket::Unix(..) | BoundSocket::InProcess(_) => None,
        };
        Ok(Self { sockets: self.sockets.iter().filter_map(copy).collect::<Result<_, _>>()?, dispatch: Dispatch::default() })
    }

    /// Adds a listener for clients in this process.
    pub fn add_in_process(&mut self, endpoint: &InProcessEndpoint) {
        self.sockets.push((BoundSocket::InProcess(endpoint.listen()), None));
    }

    /// Whether no address is bound.
    pub fn is_empty(&self) -> bool {
        self.sockets.is_empty()
    }

    /// The local addresses of the TCP listeners.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let local_address = |(socket, _): &(BoundSocket, _)| match socket {
            BoundSocket::Tcp(listener) => listener.local_addr().ok(),
            BoundSocket::Unix(..) | BoundSocket::InProcess(_) => None,
        };
        self.sockets.iter().filter_map(local_address).collect()
    }

    /// The TLS settings, if a listener uses them.
    pub fn tls(&self) -> Option<Arc<ServerTls>> {
        self.sockets.iter().find_map(|(_, tls)| tls.clone())
    }

    /// The hosts of the TCP listeners. Of several listeners that would need the same address, one with TLS is preferred.
    pub fn hosts(&self) -> ListenHosts {
        let host = |(socket, tls): &(BoundSocket, Option<Arc<ServerTls>>)| match socket {
            BoundSocket::Tcp(listener) => Some((listener.local_addr().ok()?.ip(), tls.clone())),
            BoundSocket::Unix(..) | BoundSocket::InProcess(_) => None,
        };
        let mut hosts: Vec<_> = self.sockets.iter().filter_map(host).collect();
        hosts.sort_by_key(|(host, tls)| (!host.is_unspecified(), *host, tls.is_none()));
        hosts.dedup_by(|(host, _), (kept_host, _)| host == kept_host || kept_host.is_unspecified());
        ListenHosts(hosts)
    }

    /// The non-blocking TCP sockets with their TLS settings, for a protocol other than HTTP. Unix sockets are closed.
    pub fn into_tcp_sockets(self) -> Vec<(TcpListener, Option<Arc<ServerTls>>)> {
        let tcp_socket = |(socket, tls)| match socket {
            BoundSocket::Tcp(listener) => Some((listener, tls)),
            BoundSocket::Unix(..) | BoundSocket::InProcess(_) => None,
        };
        self.sockets.into_iter().filter_map(tcp_socket).collect()
    }

    /// Passes each connection to the interceptor before HTTP, and takes its descriptor from the reserve.
    pub fn for_peers(mut self, interceptor: ConnectionInterceptor) -> Self {
        self.dispatch.uses_reserve = true;
        self.dispatch.interceptor = interceptor;
        self
    }

    /// Keeps gRPC's balancers from choosing a server that only refuses. They wait for its HTTP/2 preface before they send a call, so the
    /// server sends that only to a client that has not waited.
    pub fn hidden_from_balancers(mut self) -> Self {
        self.dispatch.withholds_preface = true;
        self
    }

    /// Serves connections as `dispatch` specifies.
    pub fn with_dispatch(self, dispatch: Dispatch) -> Self {
        Self { dispatch, ..self }
    }

    /// Spawns one task per listener.
    pub fn serve<S>(
        self,
        tasks: &mut JoinSet<()>,
        service: S,
        limits: ServeLimits,
        traffic: &Arc<TrafficCounters>,
        close_signal: watch::Receiver<bool>,
    ) -> std::io::Result<()>
    where
        S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future = ResponseFuture> + Clone + Send + 'static,
    {
        for (socket, tls) in self.sockets {
            let listener = match socket {
                BoundSocket::Tcp(listener) => tokio::net::TcpListener::from_std(listener).map(Listener::Tcp),
                BoundSocket::InProcess(queue) => Ok(Listener::InProcess(queue)),
                BoundSocket::Unix(listener, file) => {
                    tokio::net::UnixListener::from_std(listener).map(|listener| Listener::Unix(listener, file))
                }
            };
            let listener = listener?;
            let socket = Socket { listener, tls, traffic: traffic.clone() };
            let (service, limits, close_signal) = (service.clone(), limits.clone(), close_signal.clone());
            let dispatch = self.dispatch.clone();
            tasks.spawn(async move {
                if let Err(error) = serve_with(socket, dispatch, service, limits, close_signal).await {
                    tracing::error!(%error, "a listener failed");
                }
            });
        }
        Ok(())
    }
}

fn bind_port(address: &str) -> std::io::Result<TcpListener> {
    let lookup = address.to_socket_addrs().map_err(|error| Error::new(error.kind(), format!("DNS does not resolve it: {error}")));
    let mut resolved_addresses: Vec<SocketAddr> = lookup?.collect();
    // Prefer IPv4 for a name such as localhost, because most clients connect there.
    resolved_addresses.sort_by_key(SocketAddr::is_ipv6);
    let wildcard = resolved_addresses.first().filter(|candidate| candidate.is_ipv4() && candidate.ip().is_unspecified());
    // Fall back to IPv4 if IPv6 is unavailable or its port is in use.
    let socket = wildcard
        .and_then(|candidate| bind_dual_stack(candidate.port()).ok())
        .map_or_else(|| TcpListener::bind(&resolved_addresses[..]), Ok)?;
    socket.set_nonblocking(true)?;
    set_socket_options(&socket)?;
    Ok(socket)
}

/// Binds a port on all IPv4 and IPv6 addresses.
fn bind_dual_stack(port: u16) -> rustix::io::Result<TcpListener> {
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

/// Binds a Unix socket. A stale socket file is replaced; any other file is left alone.
fn bind_unix(path: &Path) -> std::io::Result<BoundSocket> {
    if let Ok(metadata) = path.symlink_metadata() {
        if !metadata.file_type().is_socket() {
            return Err(Error::new(ErrorKind::AlreadyExists, "the path exists and is not a socket"));
        }
        if UnixStream::connect(path).is_ok() {
            return Err(ErrorKind::AddrInUse.into());
        }
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(BoundSocket::Unix(listener, SocketFile(path.to_owned())))
}

/// Sets the listener's options, which accepted connections inherit.
fn set_socket_options(socket: &TcpListener) -> rustix::io::Result<()> {
    rustix::net::listen(socket, BACKLOG)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)
}

/// Sets the drain time of a client listener, and warns if its connections do not fit into the open file limit.
pub fn client_limits(limits: &ServeLimits, drain_timeout: Duration) -> ServeLimits {
    let connections_max = descriptor_budget();
    if connections_max < limits.connections_max {
        tracing::warn!(connections_max, "the open file limit allows fewer connections than configured");
    }
    ServeLimits { drain_time_max: drain_timeout, ..limits.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    #[test]
    fn wildcard_address_includes_ipv6() {
        let listeners = Listeners::bind(["0.0.0.0:0"], None).unwrap();
        let port = listeners.addresses()[0].port();
        TcpStream::connect(("127.0.0.1", port)).unwrap();
        if TcpListener::bind("[::1]:0").is_ok() {
            TcpStream::connect(("::1", port)).unwrap();
        }
        let error = Listeners::bind([format!("0.0.0.0:{port}").as_str()], None).unwrap_err();
        assert!(error.to_string().contains("in use"), "{error}");
    }

    #[test]
    fn only_a_stale_socket_file_is_replaced() {
        let path = std::env::temp_dir().join(format!("concur-listen-{}", std::process::id()));
        let address = format!("unix:{}", path.display());
        let bind = || Listeners::bind([address.as_str()], None);
        drop(UnixListener::bind(&path).unwrap());
        let listeners = bind().unwrap();
        assert!(bind().unwrap_err().to_string().contains("in use"));
        drop(listeners);
        assert!(!path.exists());
        std::fs::write(&path, "kept").unwrap();
        assert!(bind().unwrap_err().to_string().contains("not a socket"));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "kept");
        std::fs::remove_file(&path).unwrap();
    }
}
