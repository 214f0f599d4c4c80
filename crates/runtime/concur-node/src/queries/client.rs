//! `PeerClient` sends a running node's queries, each on a connection of its own or through an in-process network.

use super::peer_query::{PeerQuery, QueryReply, path_prefix};
use crate::data_dir::lineage::LineageStore;
use crate::peers::{GrpcChannel, InProcessQueries};
use bytes::Bytes;
use concur_tls::Dialer;
use http::{Request, Response};
use http_body_util::{BodyExt, Limited};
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

impl PeerClient {
    /// Returns `None` unless the peer responds with a valid reply. The caller limits the time.
    pub(crate) async fn query<Q: PeerQuery>(&self, address: &str, query: &Q) -> Option<Q::Reply> {
        if !Q::CROSSES_HISTORIES && self.lineage.is_refused(address) {
            return None;
        }

        let path = path_prefix::<Q>(self.link_cluster_id) + &query.encode_arguments();
        let response = self.post(address, &path, Q::REPLY_BYTES_MAX).await?;
        <Q::Reply as QueryReply>::from_response(&response)
    }

    async fn post(&self, address: &str, path: &str, reply_bytes_max: usize) -> Option<Response<Bytes>> {
        if let Some(queries) = &self.in_process {
            let response = queries.call(address, path)?.await.ok()?;
            return collect_body(response, reply_bytes_max).await;
        }

        let mut channel = GrpcChannel::connect(&self.dialer, address).await.ok()?;
        let request = Request::post(path).header("content-type", "application/grpc").body(Body::empty()).ok()?;
        let response = channel.call(request).await.ok()?;
        collect_body(response.map(Body::new), reply_bytes_max).await
    }
}

async fn collect_body(response: Response<Body>, bytes_max: usize) -> Option<Response<Bytes>> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.ok()?.to_bytes();
    Some(Response::from_parts(head, body))
}
