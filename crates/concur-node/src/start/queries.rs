//! Both sides of the queries that a node sends before it starts.
//!
//! Each is a POST to the peer listener, in Concur's binary encoding. The reply is an optional value and the reason for its absence.
//!
//! Only nodes with a list accept announcements. Such a node starts only if its peer listener verifies certificates, or its network is
//! declared trusted.

use crate::config::NodeConfig;
use crate::directory::DirectoryHandle;
use crate::ids::member_id;
use crate::peers::GrpcChannel;
use crate::queries::respond;
use bytes::Bytes;
use concur_core::Wire;
use concur_core::internal::root_cause;
use concur_directory::{Applicant, Boot, DirectoryError, Lineage, NodeState, Presence};
use concur_http::ResponseFuture;
use concur_store::dir::Identity;
use concur_tls::{Dialer, timeout_after_lookup};
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::timeout;
use tonic::body::Body;
use tower_service::Service;

pub(super) const PRESENCE_PATH: &str = "/concur.peer.v1.Presence";
const ANNOUNCE_PATH: &str = "/concur.peer.v1.Announce";
const NODE_STATE_PATH: &str = "/concur.peer.v1.NodeState";
const CONNECTION_PATH: &str = "/concur.peer.v1.Connection";
const MOVE_PATH: &str = "/concur.peer.v1.Move";
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// An announcement includes a read, a query and a write.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Asks the node at a peer address whether it has data.
///
/// # Errors
///
/// The reason why it has not answered. Earlier releases never do.
pub(crate) async fn query_presence(dialer: &Dialer, address: &str) -> Result<Presence, String> {
    query(dialer, address, PRESENCE_PATH, Bytes::new(), QUERY_TIMEOUT).await
}

/// Asks a member to admit this node. Returns the last incarnation that had the node's name.
pub(super) async fn announce(config: &NodeConfig, address: &str, cluster: u64, applicant: &Applicant) -> Result<u64, String> {
    let body = (cluster, config.cluster_token.clone(), applicant.clone()).to_bytes();
    query(&config.dialer, address, ANNOUNCE_PATH, body, ANNOUNCE_TIMEOUT).await
}

/// Asks a member for this node's current state in the directory, and for its own lineage.
pub(super) async fn query_node_state(config: &NodeConfig, address: &str, disk: &Identity) -> Result<(Option<NodeState>, Lineage), String> {
    let body = (disk.cluster, config.cluster_token.clone(), disk.name.clone()).to_bytes();
    query(&config.dialer, address, NODE_STATE_PATH, body, QUERY_TIMEOUT).await
}

/// Asks a member whether it is connected to a node of this name.
pub(super) async fn query_connection(config: &NodeConfig, address: &str, cluster: u64, name: &str) -> Result<bool, String> {
    let body = (cluster, config.cluster_token.clone(), name.to_owned()).to_bytes();
    query(&config.dialer, address, CONNECTION_PATH, body, QUERY_TIMEOUT).await
}

/// Asks a member to commit this node's address for the disk's next boot. Returns false if it agrees, but cannot commit.
pub(super) async fn request_move(config: &NodeConfig, address: &str, disk: &Identity) -> Result<bool, String> {
    let boot = Boot { incarnation: disk.incarnation, count: disk.boot_count + 1 };
    let peer = config.members[usize::from(config.me.0)].peer.clone();
    let body = (disk.cluster, config.cluster_token.clone(), (disk.name.clone(), peer, boot)).to_bytes();
    query(&config.dialer, address, MOVE_PATH, body, ANNOUNCE_TIMEOUT).await
}

/// Encodes a value, or the reason for a refusal.
pub(super) fn reply<T: Wire + 'static>(result: impl Future<Output = Result<T, String>> + Send + 'static) -> ResponseFuture {
    respond(async move { Some(Response::new(result.await.map_or_else(|reason| (None, reason), |value| (Some(value), String::new())))) })
}

async fn query<T: Wire>(dialer: &Dialer, address: &str, path: &str, body: Bytes, time_max: Duration) -> Result<T, String> {
    let exchange = async {
        let mut channel = GrpcChannel::connect(dialer, address).await?;
        let request = Request::post(path).header("content-type", "application/grpc").body(Body::new(Full::new(body)));
        let response = channel.call(request.map_err(|error| error.to_string())?).await.map_err(|error| root_cause(&*error))?;
        let (value, reason): (Option<T>, String) = decode(response.into_body()).await.ok_or("it is starting, or runs another release")?;
        value.ok_or(reason.replace(char::is_control, " "))
    };
    timeout_after_lookup(address, time_max, exchange).await.map_err(|_| "timed out")?
}

async fn decode<T: Wire>(body: Body) -> Option<T> {
    let body = timeout(QUERY_TIMEOUT, Limited::new(body, MESSAGE_BYTES_MAX).collect()).await.ok()?.ok()?;
    T::from_bytes(&body.to_bytes()).ok()
}

/// Serves these queries at a running node, and passes other requests to `next`.
#[derive(Clone)]
pub(crate) struct EnrolmentRouter<S> {
    pub(crate) directory: DirectoryHandle,
    pub(crate) next: S,
}

impl<S: Service<Request<Incoming>, Future = ResponseFuture>> Service<Request<Incoming>> for EnrolmentRouter<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        match request.uri().path() {
            PRESENCE_PATH | ANNOUNCE_PATH | NODE_STATE_PATH | CONNECTION_PATH | MOVE_PATH => self.directory.handle_enrolment_query(request),
            _ => self.next.call(request),
        }
    }
}

impl DirectoryHandle {
    fn handle_enrolment_query(&self, request: Request<Incoming>) -> ResponseFuture {
        let (handle, (head, body)) = (self.clone(), request.map(Body::new).into_parts());
        match head.uri.path() {
            ANNOUNCE_PATH => reply(handle.handle_announcement(body)),
            NODE_STATE_PATH => reply(handle.handle_node_state(body)),
            CONNECTION_PATH => reply(async move { handle.has_connection_to(&handle.authorize::<String>(body).await?).await }),
            MOVE_PATH => reply(handle.handle_move(body)),
            _ => {
                let (cluster, is_blank) = (self.0.node.local_identity.link_cluster_id, self.0.node.lineage.current().is_blank);
                reply(std::future::ready(Ok(Presence::Member { name: self.node_name().into(), cluster, is_blank })))
            }
        }
    }

    async fn handle_announcement(self, body: Body) -> Result<u64, String> {
        let applicant: Applicant = self.authorize(body).await?;
        let (directory, members) = self.read_with_members().await?;
        let snapshot = self.0.control.snapshot().await.map_err(|error| error.to_string())?;
        let environment = self.environment(&directory, &snapshot, Vec::new());
        let admission = directory.prepare_admission(&applicant.node, &members, &environment).map_err(|error| error.to_string())?;
        let (name, address) = (&applicant.node.name, &applicant.node.peer);
        self.dial_back(address, |found| matches!(found, Presence::Empty(node) if node.applicant == applicant)).await?;
        if let Some(command) = admission.command {
            self.0.execute(command, Some(directory.fingerprint())).await.map_err(|error| error.to_string())?;
            tracing::info!(name, address, replaces_disk = admission.last_incarnation != 0, "admitted an empty node");
        }
        Ok(admission.last_incarnation)
    }

    async fn handle_move(self, body: Body) -> Result<bool, String> {
        let (name, address, boot): (String, String, Boot) = self.authorize(body).await?;
        let cluster = self.0.node.local_identity.link_cluster_id;
        self.dial_back(&address, |found| *found == Presence::Member { name: name.clone(), cluster, is_blank: false }).await?;
        if self.has_connection_to(&name).await? {
            return Err(format!("another node named {name} is running"));
        }

        let Ok((directory, members)) = self.read_with_members().await else { return Ok(false) };
        let command = match directory.prepare_move(&name, &address, boot, &members) {
            Err(DirectoryError::NotReady(_)) => return Ok(false),
            result => result.map_err(|error| error.to_string())?,
        };
        if let Some(command) = command {
            self.0.execute(command, Some(directory.fingerprint())).await.map_err(|error| error.to_string())?;
            tracing::info!(name, address, "moved a node");
        }
        Ok(true)
    }

    /// Checks that the caller answers at the address that it claims.
    async fn dial_back(&self, address: &str, is_caller: impl FnOnce(&Presence) -> bool) -> Result<(), String> {
        if concur_tls::unix_path(address).is_some() {
            return Err("a listed node needs a TCP address".into());
        }
        let presence = query_presence(&self.0.node.config.dialer, address).await;
        let presence = presence.map_err(|reason| format!("it cannot reach {address}: {reason}"))?;
        if is_caller(&presence) { Ok(()) } else { Err(format!("it has found another node at {address}")) }
    }

    async fn has_connection_to(&self, name: &str) -> Result<bool, String> {
        let snapshot = self.0.control.snapshot().await.map_err(|error| error.to_string())?;
        let node = member_id(self.0.node.local_identity.link_cluster_id, name);
        Ok(name == self.node_name() || snapshot.connected_nodes.contains(&node))
    }

    async fn handle_node_state(self, body: Body) -> Result<(Option<NodeState>, Lineage), String> {
        let name: String = self.authorize(body).await?;
        let (directory, _) = self.read_with_members().await?;
        Ok((directory.nodes.get(&name).map(|node| node.state), self.0.node.lineage.current()))
    }

    /// Checks a request's cluster and token, and returns its argument.
    async fn authorize<T: Wire>(&self, body: Body) -> Result<T, String> {
        let (cluster, token, argument): (u64, String, T) = decode(body).await.ok_or("it cannot decode the request")?;
        let node = &self.0.node;
        match () {
            () if node.config.listing.is_none() => Err("it was not started with --nodes; use `concur node add`".into()),
            () if cluster != node.local_identity.link_cluster_id => Err("it belongs to another cluster".into()),
            () if token != node.config.cluster_token => Err("it has a different token; correct --initial-cluster-token".into()),
            () => Ok(argument),
        }
    }
}
