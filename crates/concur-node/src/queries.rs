//! The transport of the queries that nodes send to each other's peer addresses. `peer.proto` specifies them.

use crate::directory::DirectoryHandle;
use crate::peers::{GrpcChannel, QueryHandler};
use concur_core::Wire;
use concur_http::ResponseFuture;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tower_service::Service;

impl DirectoryHandle {
    /// The path names the cluster, so that a node of another cluster at a reused address does not respond.
    pub(crate) fn query_path(&self, query: &str) -> String {
        format!("/concur.peer.v1.{query}/{:016x}", self.0.node.local_identity.link_cluster_id)
    }

    /// Returns `None` unless the peer responds with a `T` of at most `bytes_max`.
    pub(crate) async fn query_peer<T: Wire>(&self, address: &str, path: &str, bytes_max: usize) -> Option<Response<T>> {
        if self.0.node.lineage.is_refused(address) {
            return None;
        }
        self.query_any_history(address, path, bytes_max).await
    }

    /// Like [`query_peer`](Self::query_peer), but also asks a node that is known to have another history.
    pub(crate) async fn query_any_history<T: Wire>(&self, address: &str, path: &str, bytes_max: usize) -> Option<Response<T>> {
        if let Some(queries) = &self.0.in_process_queries {
            return decode_reply(queries.call(address, path)?.await.ok()?, bytes_max).await;
        }

        let mut channel = GrpcChannel::connect(&self.0.node.config.dialer, address).await.ok()?;
        let request = Request::post(path).header("content-type", "application/grpc").body(Body::empty()).ok()?;
        decode_reply(channel.call(request).await.ok()?.map(Body::new), bytes_max).await
    }
}

async fn decode_reply<T: Wire>(response: Response<Body>, bytes_max: usize) -> Option<Response<T>> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.ok()?.to_bytes();
    Some(Response::from_parts(head, T::from_bytes(&body).ok()?))
}

/// Encodes the reply to a query. `None` means that this node cannot answer it.
pub(crate) fn respond<T: Wire>(reply: impl Future<Output = Option<Response<T>>> + Send + 'static) -> ResponseFuture {
    Box::pin(async move {
        let Some(response) = reply.await else {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::MISDIRECTED_REQUEST;
            return Ok(response);
        };
        Ok(response.map(|reply| Body::new(Full::new(reply.to_bytes()))))
    })
}

/// The service of the peer listener.
#[derive(Clone)]
pub(crate) struct QueryRouter<S> {
    pub(crate) queries: Arc<QueryHandler>,
    /// Serves all other requests.
    pub(crate) peers: S,
}

impl<S> Service<Request<Incoming>> for QueryRouter<S>
where
    S: Service<Request<Incoming>, Future = ResponseFuture>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        (self.queries)(request.uri().path()).unwrap_or_else(|| self.peers.call(request))
    }
}
