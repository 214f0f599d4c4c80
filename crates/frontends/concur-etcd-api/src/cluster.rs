//! The Cluster service: lists and changes the membership.
//!
//! A member that is added as a voter starts as a learner, and the voters promote it once it has caught up. etcd's `MemberAdd` has no name
//! field, so the configuration names the member after its peer address. The node that joins from that address becomes this member.

use concur_peers::{Change, ChangeError, Configuration, Newcomer, Outcome};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_server::Cluster;
use tonic::{Code, Request, Response, Status};

use super::{Etcd, RequestContext, errors, rejection_status};
use crate::metrics::Call;
use concur_base::Wire;
use concur_kv_grpc::planned_members_message;
use concur_kv_service::Member;
use concur_node::handle::Level;
use std::time::{Duration, Instant};

/// The interval between retries of a change that failed with a transient error.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long a change waits for a quorum. Live members can be unresponsive for a while after an epoch change or a disk stall.
const QUORUM_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

concur_kv_grpc::grpc_service!(
    impl Cluster for Etcd {
        async fn member_add(&self, request: Request<pb::MemberAddRequest>) -> Result<Response<pb::MemberAddResponse>, Status> {
            self.meter(Call::MemberAdd, &request).run(self.handle_member_add(request)).await
        }

        async fn member_remove(&self, request: Request<pb::MemberRemoveRequest>) -> Result<Response<pb::MemberRemoveResponse>, Status> {
            self.meter(Call::MemberRemove, &request).run(self.handle_member_remove(request)).await
        }

        async fn member_update(&self, request: Request<pb::MemberUpdateRequest>) -> Result<Response<pb::MemberUpdateResponse>, Status> {
            self.meter(Call::MemberUpdate, &request).run(self.handle_member_update(request)).await
        }

        async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Result<Response<pb::MemberListResponse>, Status> {
            self.meter(Call::MemberList, &request).run(self.handle_member_list(request)).await
        }

        async fn member_promote(&self, request: Request<pb::MemberPromoteRequest>) -> Result<Response<pb::MemberPromoteResponse>, Status> {
            self.meter(Call::MemberPromote, &request).run(self.handle_member_promote(request)).await
        }
    }
);

impl Etcd {
    async fn handle_member_list(&self, request: Request<pb::MemberListRequest>) -> Result<Response<pb::MemberListResponse>, Status> {
        let context = self.authorize_request(Call::MemberList, &request).await?;
        if request.get_ref().linearizable {
            self.read(Level::Strong, self.store.metadata_footprint(), &context, |_| ()).await?;
        }
        Ok(Response::new(pb::MemberListResponse { header: self.header_without_revision(), members: self.proto_members().await? }))
    }

    async fn handle_member_add(&self, request: Request<pb::MemberAddRequest>) -> Result<Response<pb::MemberAddResponse>, Status> {
        let context = self.authorize_request(Call::MemberAdd, &request).await?;
        let message = request.into_inner();
        let peer = peer_address(&message.peer_ur_ls)?;
        let new_member = Newcomer { name: concur_tls::host_port(&peer).to_owned(), peer: peer.clone(), ..Newcomer::default() };
        self.change_membership(&context, Change::Add { newcomer: new_member, votes: !message.is_learner }).await?;
        let mut members = self.proto_members().await?;
        let member = members.iter_mut().find(|member| member.peer_ur_ls == [concur_tls::url(&peer)]).map(|member| {
            // Report the requested role, although a voter first catches up as a learner.
            member.is_learner = message.is_learner;
            member.clone()
        });
        Ok(Response::new(pb::MemberAddResponse { header: self.header_without_revision(), member, members }))
    }

    async fn handle_member_remove(&self, request: Request<pb::MemberRemoveRequest>) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let context = self.authorize_request(Call::MemberRemove, &request).await?;
        let message = request.into_inner();
        let member = self.find_member(message.id).await?;
        self.change_membership(&context, Change::Remove { id: member.replica_id }).await?;
        self.warn_of_other_votes(&member.name);
        Ok(Response::new(pb::MemberRemoveResponse { header: self.header_without_revision(), members: self.proto_members().await? }))
    }

    /// etcd's operators stop a node once they have removed it. The response has no field for a warning.
    fn warn_of_other_votes(&self, node: &str) {
        let Some(hosting) = &self.hosting else { return };
        for group in hosting.access.namespaces.groups.all().iter().filter(|group| group.id != hosting.group.id && !group.is_planned()) {
            let Some(configuration) = group.views().map(|views| views.borrow().configuration.clone()) else { continue };
            if configuration.members.iter().any(|member| member.name == node && member.role == concur_peers::Role::Voter) {
                let namespace = &group.name;
                tracing::warn!("{node} still votes in `{namespace}`: before you stop it, run `concur member remove {node} -n {namespace}`");
            }
        }
    }

    async fn handle_member_update(&self, request: Request<pb::MemberUpdateRequest>) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let context = self.authorize_request(Call::MemberUpdate, &request).await?;
        let message = request.into_inner();
        let member = self.find_member(message.id).await?;
        let client = member.client_urls.first().map(|url| concur_tls::address(url)).unwrap_or_default();
        let peer = peer_address(&message.peer_ur_ls)?;
        self.change_membership(&context, Change::Move { id: member.replica_id, peer, client }).await?;
        Ok(Response::new(pb::MemberUpdateResponse { header: self.header_without_revision(), members: self.proto_members().await? }))
    }

    async fn handle_member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let context = self.authorize_request(Call::MemberPromote, &request).await?;
        let message = request.into_inner();
        let id = self.find_member(message.id).await?.replica_id;
        self.change_membership(&context, Change::Promote { id, incarnation: 0 }).await?;
        Ok(Response::new(pb::MemberPromoteResponse { header: self.header_without_revision(), members: self.proto_members().await? }))
    }

    /// Transfers leadership to a member.
    pub(super) async fn transfer_leadership(&self, context: &RequestContext, target_id: u64) -> Result<(), Status> {
        let status = self.store.status().await.map_err(rejection_status)?;
        if status.leader == target_id {
            return Ok(());
        }
        let member = status.members.iter().find(|member| member.id == target_id && !member.is_observer);
        let Some(member) = member else { return Err(errors::BAD_TRANSFEREE.into()) };
        self.change_membership(context, Change::Lead { id: member.replica_id }).await.map(drop)
    }

    /// Commits a membership change. etcd's clients send changes back to back and expect each to succeed, so a change is retried until the
    /// previous one has completed.
    async fn change_membership(&self, context: &RequestContext, change: Change) -> Result<Configuration, Status> {
        let is_planned = self.hosting.as_ref().is_some_and(|hosting| hosting.group.is_planned());
        if is_planned && matches!(change, Change::Add { .. } | Change::Remove { .. } | Change::Promote { .. }) {
            return Err(Status::failed_precondition(format!("concur: {}", planned_members_message(&self.namespace))));
        }
        let start = Instant::now();
        loop {
            let body = self.store.change_membership(change.clone(), context.deadline).await.map_err(rejection_status)?;
            let error = match Outcome::from_bytes(&body) {
                Ok(Outcome::Done(configuration)) => return Ok(configuration),
                Ok(Outcome::Refused(error)) => error,
                Err(_) => return Err(Status::internal("cannot decode the result of the membership change")),
            };
            let retry_at = Instant::now() + RETRY_INTERVAL;
            if retry_at >= context.deadline || !is_transient(&error, start.elapsed()) {
                return Err(change_error_status(&error));
            }
            tokio::time::sleep_until(retry_at.into()).await;
        }
    }

    async fn find_member(&self, id: u64) -> Result<Member, Status> {
        let status = self.store.status().await.map_err(rejection_status)?;
        let member_with_id = status.members.into_iter().find(|member| member.id == id);
        member_with_id.ok_or_else(|| errors::MEMBER_NOT_FOUND.into())
    }

    async fn proto_members(&self) -> Result<Vec<pb::Member>, Status> {
        let status = self.store.status().await.map_err(rejection_status)?;
        let member = |member: Member| pb::Member {
            id: member.id,
            name: if has_started(&member) { member.name } else { String::new() },
            peer_ur_ls: member.peer_urls,
            client_ur_ls: match self.advertised_port {
                Some(port) => with_port(&member.client_urls, port),
                None => member.client_urls,
            },
            is_learner: member.is_observer,
        };
        Ok(status.members.into_iter().map(member).collect())
    }
}

/// The URLs of a namespace's port on a member with these client URLs. A host that has several gets one, with TLS if any has it.
fn with_port(client_urls: &[String], port: u16) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for scheme in ["https://", "http://"] {
        for (host, _) in client_urls.iter().filter_map(|url| url.strip_prefix(scheme)?.rsplit_once(':')) {
            let address = format!("//{host}:{port}");
            if !urls.iter().any(|url| url.ends_with(&address)) {
                urls.push(format!("{scheme}{host}:{port}"));
            }
        }
    }
    urls
}

/// Whether a member that was added without a name has started. Until then, etcd's clients see an empty name.
fn has_started(member: &Member) -> bool {
    let is_unnamed = member.peer_urls.iter().any(|url| concur_tls::host_port(&concur_tls::address(url)) == member.name);
    !is_unnamed || !member.client_urls.is_empty()
}

/// Whether a change that has been failing with `error` for `elapsed` is worth retrying.
fn is_transient(error: &ChangeError, elapsed: Duration) -> bool {
    match error {
        ChangeError::UnderWay { .. } | ChangeError::Superseded { .. } => true,
        // Either the peers have not yet sent a message in a new epoch, or they are down.
        ChangeError::NoQuorum { .. } => elapsed < QUORUM_WAIT_TIMEOUT,
        _ => false,
    }
}

/// Validates all peer URLs, and returns the first as `host:port`, prefixed with `https://` for TLS.
fn peer_address(urls: &[String]) -> Result<String, Status> {
    match urls.first() {
        Some(first) if urls.iter().all(|url| is_valid_peer_url(url)) => Ok(concur_tls::address(first)),
        _ => Err(errors::MEMBER_BAD_URLS.into()),
    }
}

fn is_valid_peer_url(url: &str) -> bool {
    if let Some(("unix" | "unixs", path)) = url.split_once("://") {
        return !path.is_empty();
    }
    let has_valid_scheme = url.starts_with("http://") || concur_tls::is_tls(url);
    has_valid_scheme
        && concur_tls::host_port(url).rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Converts a `ChangeError` to etcd's equivalent status, or to a Concur-specific one if there is none.
fn change_error_status(error: &ChangeError) -> Status {
    let etcd_error = match error {
        ChangeError::NoMember { .. } => errors::MEMBER_NOT_FOUND,
        ChangeError::AddressTaken { .. } => errors::PEER_URL_EXISTS,
        ChangeError::NameTaken { .. } => errors::MEMBER_EXISTS,
        ChangeError::NoQuorum { .. } => errors::UNHEALTHY,
        ChangeError::LastVoter { .. } => errors::MEMBER_NOT_ENOUGH_STARTED,
        ChangeError::Behind { .. } | ChangeError::NotSeen { .. } => errors::LEARNER_NOT_READY,
        ChangeError::Same { .. } => errors::MEMBER_NOT_LEARNER,
        ChangeError::NoVoter { .. } | ChangeError::NoLeader { .. } => errors::BAD_TRANSFEREE,
        ChangeError::NotIn => errors::NOT_FOR_LEARNER,
        other => return Status::new(Code::FailedPrecondition, format!("concur: {other}")),
    };
    etcd_error.into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn namespace_port_has_one_url_per_tcp_host() {
        let urls = ["http://a:2378", "https://a:2379", "http://[::1]:2379", "unix://socket:1"].map(String::from);
        assert_eq!(super::with_port(&urls, 2479), ["https://a:2479", "http://[::1]:2479"]);
    }
}
