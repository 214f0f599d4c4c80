//! `PeerClient` sends a running node's queries, on connections of their own or through an in-process network.

use super::peer_query::{PeerQuery, QueryReply, path_prefix};
use crate::data_dir::lineage::LineageStore;
use crate::peers::{GrpcChannel, InProcessQueries};
use bytes::Bytes;
use concur_tls::Dialer;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use std::sync::Arc;
use tonic::body::Body;
use tower_service::Service;

#[derive(Debug)]
pub(crate) struct PeerClient {
    pub(crate) link_cluster_id: u64,
    pub(crate) lineage: Arc<LineageStore>,
    pub(crate) dialer: Dialer,
    /// The other nodes' query handlers, which replace the dialer on an in-process network.
    pub(crate) in_process: Option<InProcessQueries>,
}

/// A connection for a series of queries. It never reconnects, so all of them reach the same process.
#[derive(Debug)]
pub(crate) struct QueryConnection {
    address: String,
    /// `None` before the first query, and on an in-process network.
    channel: Option<GrpcChannel>,
}

impl QueryConnection {
    pub(crate) fn to(address: String) -> Self {
        Self { address, channel: None }
    }
}

impl PeerClient {
    /// Returns `None` unless the peer responds with a valid reply. The caller limits the time.
    pub(crate) async fn query<Q: PeerQuery>(&self, address: &str, query: &Q) -> Option<Q::Reply> {
        self.query_on(&mut QueryConnection::to(address.into()), query).await
    }

    /// Like [`query`](Self::query), on a connection that the caller keeps.
    pub(crate) async fn query_on<Q: PeerQuery>(&self, connection: &mut QueryConnection, query: &Q) -> Option<Q::Reply> {
        if !Q::CROSSES_HISTORIES && self.lineage.is_refused(&connection.address) {
            return None;
        }

        let path = path_prefix::<Q>(self.link_cluster_id) + &query.encode_arguments();
        let response = self.post(connection, &path, query.body(), Q::REPLY_BYTES_MAX).await?;
        <Q::Reply as QueryReply>::from_response(&response)
    }

    async fn post(&self, connection: &mut QueryConnection, path: &str, body: Bytes, reply_bytes_max: usize) -> Option<Response<Bytes>> {
        let body = Body::new(Full::new(body));
        if let Some(queries) = &self.in_process {
            let response = queries.call(&connection.address, path, body)?.await.ok()?;
            return collect_body(response, reply_bytes_max).await;
        }

        let channel = match &mut connection.channel {
            Some(channel) => channel,
            unconnected => unconnected.insert(GrpcChannel::connect(&self.dialer, &connection.address).await.ok()?),
        };
        let request = Request::post(path).header("content-type", "application/grpc").body(body).ok()?;
        let response = channel.call(request).await.ok()?;
        collect_body(response.map(Body::new), reply_bytes_max).await
    }
}

async fn collect_body(response: Response<Body>, bytes_max: usize) -> Option<Response<Bytes>> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.ok()?.to_bytes();
    Some(Response::from_parts(head, body))
}
