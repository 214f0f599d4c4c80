//! `QueryRouter` finds the handler of a query by its path, checks the caller's cluster, and encodes the reply.

use super::enrolment::{EnrolmentGuard, EnrolmentQuery, PRESENCE_PATH, respond_to_enrolment};
use super::peer_query::{PeerQuery, QueryReply, path_prefix};
use crate::peers::{QueryHandler, Responder};
use concur_directory::Presence;
use concur_http::ResponseFuture;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tower_service::Service;

/// Responds to the body of an enrolment query.
type EnrolmentHandler = dyn Fn(Body) -> ResponseFuture + Send + Sync;

/// The handlers of a running node's queries. Each call of a handler gets a clone of the `owner` with which it was added.
pub(crate) struct QueryRouter {
    guard: Arc<EnrolmentGuard>,
    peer_routes: Vec<Box<QueryHandler>>,
    /// By path.
    enrolment_routes: BTreeMap<&'static str, Box<EnrolmentHandler>>,
}

impl QueryRouter {
    /// A router without handlers, for the cluster that `guard` names.
    pub(crate) fn new(guard: EnrolmentGuard) -> Self {
        Self { guard: Arc::new(guard), peer_routes: Vec::new(), enrolment_routes: BTreeMap::new() }
    }

    /// Adds the handler of a query. It returns `None` if this node cannot answer.
    pub(crate) fn route<Owner, Q, F>(mut self, owner: &Owner, handler: fn(Owner, Q) -> F) -> Self
    where
        Owner: Clone + Send + Sync + 'static,
        Q: PeerQuery + Send + 'static,
        F: Future<Output = Option<Q::Reply>> + Send + 'static,
    {
        let owner = owner.clone();
        let prefix = path_prefix::<Q>(self.guard.link_cluster_id);
        self.peer_routes.push(Box::new(move |path: &str| {
            let query = Q::decode_arguments(path.strip_prefix(&prefix)?)?;
            let owner = owner.clone();
            let responder: Responder = Box::new(move |body: Body| {
                respond(async move {
                    let body = Limited::new(body, Q::BODY_BYTES_MAX).collect().await.ok()?.to_bytes();
                    handler(owner, query.with_body(body)).await
                })
            });
            Some(responder)
        }));
        self
    }

    /// Adds the handler of an enrolment query, which runs only once the guard has accepted the caller.
    pub(crate) fn route_enrolment<Owner, Q, F>(mut self, owner: &Owner, handler: fn(Owner, Q) -> F) -> Self
    where
        Owner: Clone + Send + Sync + 'static,
        Q: EnrolmentQuery + Send + 'static,
        F: Future<Output = Result<Q::Reply, String>> + Send + 'static,
    {
        let owner = owner.clone();
        let guard = self.guard.clone();
        let route = move |body: Body| {
            let owner = owner.clone();
            let guard = guard.clone();
            respond_to_enrolment(async move {
                let query: Q = guard.authorize(body).await?;
                handler(owner, query).await
            })
        };
        self.enrolment_routes.insert(Q::PATH, Box::new(route));
        self
    }

    /// Adds the handler of polls for the node's presence. They need no token, and come from nodes that know no cluster yet.
    pub(crate) fn route_presence<Owner>(mut self, owner: &Owner, handler: fn(&Owner) -> Presence) -> Self
    where
        Owner: Clone + Send + Sync + 'static,
    {
        let owner = owner.clone();
        let route = move |_: Body| respond_to_enrolment(std::future::ready(Ok(handler(&owner))));
        self.enrolment_routes.insert(PRESENCE_PATH, Box::new(route));
        self
    }

    /// The handler for an in-process network, which has no enrolment.
    pub(crate) fn in_process_handler(self: Arc<Self>) -> Arc<QueryHandler> {
        Arc::new(move |path: &str| self.handle_peer_query(path))
    }

    fn handle_peer_query(&self, path: &str) -> Option<Responder> {
        self.peer_routes.iter().find_map(|route| route(path))
    }
}

fn respond<R: QueryReply>(reply: impl Future<Output = Option<R>> + Send + 'static) -> ResponseFuture {
    Box::pin(async move {
        let Some(reply) = reply.await else {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::MISDIRECTED_REQUEST;
            return Ok(response);
        };
        Ok(reply.into_response().map(|bytes| Body::new(Full::new(bytes))))
    })
}

/// The service of the peer listener.
#[derive(Clone)]
pub(crate) struct QueryService<S> {
    pub(crate) router: Arc<QueryRouter>,
    /// Serves all other requests.
    pub(crate) peers: S,
}

impl<S> Service<Request<Incoming>> for QueryService<S>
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
        if let Some(refusal) = concur_http::refuse_web_page(&request) {
            return refusal;
        }
        if let Some(route) = self.router.enrolment_routes.get(request.uri().path()) {
            return route(Body::new(request.into_body()));
        }
        match self.router.handle_peer_query(request.uri().path()) {
            Some(responder) => responder(Body::new(request.into_body())),
            None => self.peers.call(request),
        }
    }
}
