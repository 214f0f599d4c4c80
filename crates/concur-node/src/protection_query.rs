//! The peer query with which a node that is not a member of the primary namespace learns whether the cluster is protected.
//!
//! A cluster is *protected* while auth is enabled in its primary namespace. Only the members of that namespace have this state, so other
//! nodes ask them, at their peer addresses and for each request. A replicated copy would admit requests until it had caught up.

use crate::directory::DirectoryHandle;
use crate::handle::{GroupStatus, MemberState};
use crate::peers::GrpcChannel;
use concur_http::ResponseFuture;
use futures_util::future::select_ok;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::body::Body;
use tower_service::Service;

const PROTECTION_HEADER: &str = "concur-protected";
/// How long a member tries to catch up before it responds from its applied state.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

impl DirectoryHandle {
    /// Asks the members of the primary namespace whether the cluster is protected. Returns `None` if none responds within `timeout`.
    pub async fn query_protection(&self, timeout: Duration) -> Option<bool> {
        let query_member = async |address: &str| {
            let mut channel = GrpcChannel::connect(&self.0.node.config.dialer, address).await.map_err(drop)?;
            let request = Request::post(self.protection_path()).header("content-type", "application/grpc").body(Body::empty());
            let response = channel.call(request.map_err(drop)?).await.map_err(drop)?;
            response.headers().get(PROTECTION_HEADER).map(|value| value != "false").ok_or(())
        };
        let query = async {
            let addresses = Some(self.primary_peer_addresses().await).filter(|addresses| !addresses.is_empty())?;
            select_ok(addresses.iter().map(|address| Box::pin(query_member(address)))).await.ok().map(|(is_protected, _)| is_protected)
        };
        tokio::time::timeout(timeout, query).await.ok().flatten()
    }

    /// The peer addresses of the primary namespace's members. Without a directory, those of all nodes that this one knows.
    async fn primary_peer_addresses(&self) -> BTreeSet<String> {
        let mut addresses = BTreeSet::new();
        if let Some((_, primary)) = self.local_copy().as_deref().and_then(|directory| directory.primary_namespace()) {
            addresses.extend(primary.configuration.members.iter().map(|member| member.peer.clone()));
        } else {
            addresses.extend(self.0.node.config.members.iter().map(|member| member.peer.clone()));
            for group in self.0.control.snapshot().await.iter().flat_map(|snapshot| snapshot.groups.values()) {
                addresses.extend(group.configuration.members.iter().map(|member| member.peer.clone()));
            }
        }
        addresses.retain(|address| !address.is_empty() && *address != self.0.node.local_identity.peer_address);
        addresses
    }

    /// The path names the cluster, so that a node of another cluster at a reused address does not respond.
    fn protection_path(&self) -> String {
        format!("/concur.peer.v1.Protection/{:016x}", self.0.node.local_identity.link_cluster_id)
    }

    /// Whether the cluster is protected, if this node is a member of the primary namespace.
    async fn local_protection(&self) -> Option<bool> {
        let primary = self.primary_entry()?;
        let _ = primary.any_handle().probe_quorum(CATCH_UP_TIMEOUT).await;
        let status = primary.any_handle().status().await.ok()?;
        let is_member = matches!(status.state, MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch);
        is_member.then(|| status.gauges.get(GroupStatus::AUTH_ENABLED_GAUGE) == Some(&1))
    }
}

/// The service of the peer listener: responds to the query, and passes all other requests on.
#[derive(Clone)]
pub(crate) struct ProtectionResponder<S> {
    pub(crate) directory: DirectoryHandle,
    pub(crate) peers: S,
}

impl<S: Service<Request<Incoming>, Future = ResponseFuture>> Service<Request<Incoming>> for ProtectionResponder<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        if request.uri().path() != self.directory.protection_path() {
            return self.peers.call(request);
        }
        let directory = self.directory.clone();
        Box::pin(async move {
            let mut response = Response::new(Body::empty());
            match directory.local_protection().await.map(|is_protected| if is_protected { "true" } else { "false" }) {
                Some(value) => drop(response.headers_mut().insert(PROTECTION_HEADER, HeaderValue::from_static(value))),
                None => *response.status_mut() = StatusCode::MISDIRECTED_REQUEST,
            }
            Ok(response)
        })
    }
}
