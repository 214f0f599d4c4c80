//! `PeerQuery` describes a query between the running nodes of a cluster: a POST whose arguments are in its path.

use bytes::Bytes;
use concur_base::Wire;
use http::Response;

/// A query, as a value that holds its arguments.
pub(crate) trait PeerQuery: Sized {
    /// The name in the path. Queries may share one if no arguments are valid for both.
    const NAME: &'static str;
    /// The sender discards a larger reply.
    const REPLY_BYTES_MAX: usize = 1 << 20;
    /// The receiver refuses a larger body. Most queries have none.
    const BODY_BYTES_MAX: usize = 0;
    /// Whether the sender also asks a node that is known to have another history.
    const CROSSES_HISTORIES: bool = false;

    type Reply: QueryReply;

    /// The end of the path. Each argument follows a slash.
    fn encode_arguments(&self) -> String;

    /// Returns `None` unless the end of a path has this query's arguments.
    fn decode_arguments(arguments: &str) -> Option<Self>;

    /// The data that is too large for a path.
    fn body(&self) -> Bytes {
        Bytes::new()
    }

    /// Completes a decoded query.
    fn with_body(self, _body: Bytes) -> Self {
        self
    }
}

/// The encoding of a reply in a response.
pub(crate) trait QueryReply: Sized {
    fn into_response(self) -> Response<Bytes>;

    fn from_response(response: &Response<Bytes>) -> Option<Self>;
}

/// The body has the reply's binary encoding, without gRPC's framing.
impl<T: Wire> QueryReply for T {
    fn into_response(self) -> Response<Bytes> {
        Response::new(self.to_bytes())
    }

    fn from_response(response: &Response<Bytes>) -> Option<Self> {
        T::from_bytes(response.body()).ok()
    }
}

/// The path before the arguments. It names the cluster, so that a node of another cluster at a reused address does not respond.
pub(super) fn path_prefix<Q: PeerQuery>(link_cluster_id: u64) -> String {
    format!("/concur.peer.v1.{}/{link_cluster_id:016x}", Q::NAME)
}
