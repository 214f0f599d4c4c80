//! An HTTP/2 proxy in front of each node, which counts a client's connections and requests.
//!
//! It can hold the requests of a method until several have arrived. A client that waits for each response then hangs, so a test shows that
//! requests share a round trip without measuring any time.

use concur_client::Options;
use concur_testkit::TIMEOUT;
use concur_tls::{Dialer, DialerInternals};
use hyper::body::Incoming;
use hyper::{Request, client::conn::http2 as client, server::conn::http2 as server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::collections::BTreeMap;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

#[derive(Debug, Clone, Default)]
pub(crate) struct Traffic {
    /// The connections to each node, by its address.
    pub(crate) connections: BTreeMap<String, usize>,
    /// The methods of all requests in order, such as `Admin/Login`.
    pub(crate) requests: Vec<String>,
    /// The requests of each of these methods wait until there are this many.
    quorums: BTreeMap<String, usize>,
}

impl Traffic {
    pub(crate) fn count(&self, method: &str) -> usize {
        self.requests.iter().filter(|request| *request == method).count()
    }

    pub(crate) fn connection_counts(&self) -> Vec<usize> {
        self.connections.values().copied().collect()
    }
}

pub(crate) struct CountingProxy {
    traffic: watch::Sender<Traffic>,
    nodes: Vec<String>,
    dialer: Dialer,
}

impl CountingProxy {
    pub(crate) async fn start(nodes: Vec<String>) -> Self {
        let traffic = watch::Sender::new(Traffic::default());
        let mut proxies = BTreeMap::new();
        for node in &nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            proxies.insert(node.clone(), listener.local_addr().unwrap().to_string());
            tokio::spawn(accept(listener, node.clone(), traffic.clone()));
        }
        Self { traffic, nodes, dialer: Dialer::default().with_moved_addresses(proxies) }
    }

    /// The options of a client that names all nodes by their own addresses, but reaches the proxy.
    pub(crate) fn options(&self) -> Options {
        Options { timeout: TIMEOUT, attempt_time_max: TIMEOUT, dialer: self.dialer.clone(), ..Options::new(self.nodes.clone()) }
    }

    pub(crate) fn hold_until(&self, method: &str, request_count: usize) {
        self.traffic.send_modify(|traffic| {
            traffic.quorums.insert(method.into(), request_count);
        });
    }

    /// Returns the traffic since the last call, and holds no further request.
    pub(crate) fn take_traffic(&self) -> Traffic {
        self.traffic.send_replace(Traffic::default())
    }
}

async fn accept(listener: TcpListener, node: String, traffic: watch::Sender<Traffic>) {
    while let Ok((socket, _)) = listener.accept().await {
        traffic.send_modify(|traffic| *traffic.connections.entry(node.clone()).or_default() += 1);
        tokio::spawn(forward(socket, TcpStream::connect(&node).await.unwrap(), traffic.clone()));
    }
}

async fn forward(downstream: TcpStream, upstream: TcpStream, traffic: watch::Sender<Traffic>) -> hyper::Result<()> {
    for socket in [&downstream, &upstream] {
        socket.set_nodelay(true).unwrap();
    }
    let (sender, connection) = client::handshake(TokioExecutor::new(), TokioIo::new(upstream)).await?;
    tokio::spawn(connection);

    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let method = request.uri().path().rsplit('.').next().unwrap_or_default().to_owned();
        traffic.send_modify(|traffic| traffic.requests.push(method.clone()));

        let mut changes = traffic.subscribe();
        let mut sender = sender.clone();
        async move {
            let is_released = |traffic: &Traffic| traffic.quorums.get(&method).is_none_or(|quorum| traffic.count(&method) >= *quorum);
            changes.wait_for(is_released).await.map(drop).unwrap_or_default();
            sender.send_request(request).await
        }
    });
    server::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(downstream), service).await
}
