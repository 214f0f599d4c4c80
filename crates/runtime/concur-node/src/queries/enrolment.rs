//! The queries that a node sends before it starts. It may know no cluster yet, so their paths name none.
//!
//! Each is a POST to the peer listener, with a body in Concur's binary encoding. The reply is an optional value and the reason for its absence.
//!
//! Only nodes with a list accept announcements. Such a node starts only if its peer listener verifies certificates or is on loopback, or if
//! its network is declared trusted.

use crate::config::NodeConfig;
use crate::peers::GrpcChannel;
use bytes::Bytes;
use concur_base::helpers::root_cause;
use concur_base::{Wire, wire_struct};
use concur_directory::{Applicant, Boot, Lineage, NodeState, Presence};
use concur_http::ResponseFuture;
use concur_tls::{Dialer, timeout_after_lookup};
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use std::time::Duration;
use tokio::time::timeout;
use tonic::body::Body;
use tower_service::Service;

pub(crate) const PRESENCE_PATH: &str = "/concur.peer.v1.Presence";
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// An announcement or a move includes a read, a query and a write.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// A query to a member. Its body has the cluster's id on peer links, the cluster's token, and this value.
pub(crate) trait EnrolmentQuery: Wire {
    const PATH: &'static str;
    const TIMEOUT: Duration;

    type Reply: Wire + 'static;
}

/// Asks a member to admit this node.
pub(crate) struct AnnounceQuery {
    pub(crate) applicant: Applicant,
}

impl EnrolmentQuery for AnnounceQuery {
    const PATH: &'static str = "/concur.peer.v1.Announce";
    const TIMEOUT: Duration = CHANGE_TIMEOUT;
    /// The last incarnation that had the node's name.
    type Reply = u64;
}

/// Asks a member whether its cluster has authentication.
pub(crate) struct AuthenticationQuery {}

impl EnrolmentQuery for AuthenticationQuery {
    const PATH: &'static str = "/concur.peer.v1.Authentication";
    const TIMEOUT: Duration = QUERY_TIMEOUT;
    type Reply = bool;
}

/// Asks a member for a node's current state in the directory, and for its own lineage.
pub(crate) struct NodeStateQuery {
    pub(crate) name: String,
}

impl EnrolmentQuery for NodeStateQuery {
    const PATH: &'static str = "/concur.peer.v1.NodeState";
    const TIMEOUT: Duration = QUERY_TIMEOUT;
    type Reply = (Option<NodeState>, Lineage);
}

/// Asks a member whether it is connected to a node of this name.
pub(crate) struct ConnectionQuery {
    pub(crate) name: String,
}

impl EnrolmentQuery for ConnectionQuery {
    const PATH: &'static str = "/concur.peer.v1.Connection";
    const TIMEOUT: Duration = QUERY_TIMEOUT;
    type Reply = bool;
}

/// Asks a member to commit this node's peer address for the disk's next boot.
pub(crate) struct MoveQuery {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) boot: Boot,
}

impl EnrolmentQuery for MoveQuery {
    const PATH: &'static str = "/concur.peer.v1.Move";
    const TIMEOUT: Duration = CHANGE_TIMEOUT;
    /// False if the member agrees, but cannot commit.
    type Reply = bool;
}

wire_struct!(AnnounceQuery { applicant });
wire_struct!(AuthenticationQuery {});
wire_struct!(NodeStateQuery { name });
wire_struct!(ConnectionQuery { name });
wire_struct!(MoveQuery { name, address, boot });

/// Decides whose enrolment queries a running node answers.
pub(crate) struct EnrolmentGuard {
    /// Whether the node was started with a list of nodes.
    pub(crate) has_node_list: bool,
    pub(crate) link_cluster_id: u64,
    pub(crate) cluster_token: String,
}

impl EnrolmentGuard {
    /// Checks a request's cluster and token, and returns its query.
    pub(super) async fn authorize<Q: EnrolmentQuery>(&self, body: Body) -> Result<Q, String> {
        let (cluster, token, query): (u64, String, Q) = decode(body).await.ok_or("it cannot decode the request")?;
        if !self.has_node_list {
            return Err("it was not started with --nodes; use `concur node add`".into());
        }
        if cluster != self.link_cluster_id {
            return Err("it belongs to another cluster".into());
        }
        if token != self.cluster_token {
            return Err("it has a different token; correct --initial-cluster-token".into());
        }
        Ok(query)
    }
}

/// Asks the node at a peer address whether it has data.
///
/// # Errors
///
/// The reason why it has not answered. Earlier releases never do.
pub(crate) async fn query_presence(dialer: &Dialer, address: &str) -> Result<Presence, String> {
    post(dialer, address, PRESENCE_PATH, Bytes::new(), QUERY_TIMEOUT).await
}

/// Sends a query to a member of `cluster`.
///
/// # Errors
///
/// The reason why it has refused, or has not answered.
pub(crate) async fn query_member<Q: EnrolmentQuery>(
    config: &NodeConfig,
    address: &str,
    cluster: u64,
    query: Q,
) -> Result<Q::Reply, String> {
    let body = (cluster, config.cluster_token.clone(), query).to_bytes();
    post(&config.dialer, address, Q::PATH, body, Q::TIMEOUT).await
}

/// Encodes a value, or the reason for a refusal.
pub(crate) fn respond_to_enrolment<T: Wire>(result: impl Future<Output = Result<T, String>> + Send + 'static) -> ResponseFuture {
    Box::pin(async move {
        let reply = match result.await {
            Ok(value) => (Some(value), String::new()),
            Err(reason) => (None, reason),
        };
        Ok(Response::new(Body::new(Full::new(reply.to_bytes()))))
    })
}

async fn post<T: Wire>(dialer: &Dialer, address: &str, path: &str, body: Bytes, time_max: Duration) -> Result<T, String> {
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
