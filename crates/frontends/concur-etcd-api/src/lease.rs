//! The Lease service.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{SystemTime, UNIX_EPOCH};

use concur_base::ErrorCause;
use concur_kv::{Answer, Command, LeaseId, Query, Reply};
use concur_node::random::random_id;
use concur_proto::cause::CauseMetadata;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::lease_server::Lease;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use super::{Etcd, RequestContext, check_client_version, errors, requires_leader, unexpected_reply};
use crate::metrics::{Call, CountedStream};
use concur_kv_service::auth::Credentials;
use concur_node::handle::Level;

/// The number of random ids to try if they collide with existing leases.
const ID_ATTEMPTS_MAX: usize = 4;

/// The maximum number of leases renewed by one command.
const RENEWALS_MAX: usize = 1024;

concur_kv_grpc::grpc_service!(
    impl Lease for Etcd {
        type LeaseKeepAliveStream = CountedStream<KeepAliveStream>;

        async fn lease_grant(&self, request: Request<pb::LeaseGrantRequest>) -> Result<Response<pb::LeaseGrantResponse>, Status> {
            self.meter(Call::LeaseGrant, &request).run(self.handle_grant(request)).await
        }

        async fn lease_revoke(&self, request: Request<pb::LeaseRevokeRequest>) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
            self.meter(Call::LeaseRevoke, &request).run(self.handle_revoke(request)).await
        }

        async fn lease_keep_alive(
            &self,
            request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
        ) -> Result<Response<CountedStream<KeepAliveStream>>, Status> {
            self.metrics.record_stream(Call::LeaseKeepAlive, self.handle_keep_alive(request)).await
        }

        async fn lease_time_to_live(
            &self,
            request: Request<pb::LeaseTimeToLiveRequest>,
        ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
            self.meter(Call::LeaseTimeToLive, &request).run(self.handle_time_to_live(request)).await
        }

        async fn lease_leases(&self, request: Request<pb::LeaseLeasesRequest>) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
            self.meter(Call::LeaseLeases, &request).run(self.handle_leases(request)).await
        }
    }
);

impl Etcd {
    async fn handle_grant(&self, request: Request<pb::LeaseGrantRequest>) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let context = self.authorize_in_order(Call::LeaseGrant, &request).await?;
        self.grant_lease(request.into_inner(), &context).await.map(Response::new)
    }

    pub(super) async fn grant_lease(
        &self,
        request: pb::LeaseGrantRequest,
        context: &RequestContext,
    ) -> Result<pb::LeaseGrantResponse, Status> {
        let ttl_s = request.ttl.max(self.limits.lease_ttl_min_s);
        let mut attempt_count = 0;
        loop {
            let id = LeaseId(if request.id == 0 { random_id().cast_signed() } else { request.id });
            attempt_count += 1;
            match self.execute(Command::LeaseGrant { id, ttl_s }, context).await {
                Ok(Reply::LeaseGranted { revision, id, ttl_s }) => {
                    let header = self.header(revision);
                    return Ok(pb::LeaseGrantResponse { header, id: id.0, ttl: ttl_s, error: String::new() });
                }
                Ok(_) => return Err(unexpected_reply()),
                Err(status)
                    if request.id == 0
                        && attempt_count < ID_ATTEMPTS_MAX
                        && ErrorCause::attached_to(&status) == Some(ErrorCause::LeaseExists) => {}
                Err(status) => return Err(status),
            }
        }
    }

    async fn handle_revoke(&self, request: Request<pb::LeaseRevokeRequest>) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let context = self.authorize_in_order(Call::LeaseRevoke, &request).await?;
        let id = LeaseId(request.into_inner().id);
        match self.execute(Command::LeaseRevoke { id }, &context).await? {
            Reply::Done { revision } => Ok(context.response(pb::LeaseRevokeResponse { header: self.header(revision) })),
            _ => Err(unexpected_reply()),
        }
    }

    /// Batches renewals: all pending requests go into one command, and those that arrive meanwhile into the next. The stream needs no task.
    async fn handle_keep_alive(&self, request: Request<Streaming<pb::LeaseKeepAliveRequest>>) -> Result<Response<KeepAliveStream>, Status> {
        check_client_version(request.metadata())?;
        let leader_lost = requires_leader(request.metadata()).then(|| {
            let state = self.store.serving_state().clone();
            Box::pin(async move { state.leader_lost().await }) as Pin<Box<dyn Future<Output = ()> + Send>>
        });
        let state = self.store.serving_state().clone();
        let stopping = Box::pin(async move { state.stopping().await });
        let credentials = Arc::new(concur_kv_grpc::credentials_from(request.metadata(), request.extensions()));
        let (etcd, requests) = (self.clone(), request.into_inner());
        Ok(Response::new(KeepAliveStream {
            etcd,
            credentials,
            leader_lost,
            stopping,
            requests,
            end_status: None,
            pending_renewal: None,
            responses: VecDeque::new(),
        }))
    }

    async fn renew_leases(self, ids: Vec<LeaseId>, credentials: Arc<Credentials>) -> RenewOutcome {
        let mut outcome = self.renew_batch(&ids, &credentials).await;
        if outcome.1.as_ref().is_some_and(|error| ids.len() > 1 && ErrorCause::attached_to(error) == Some(ErrorCause::PermissionDenied)) {
            // Renew one by one, so that the leases before the denied one still succeed.
            outcome = (VecDeque::new(), None);
            for id in &ids {
                let (response, error) = self.renew_batch(std::slice::from_ref(id), &credentials).await;
                outcome.0.extend(response);
                outcome.1 = error;
                if outcome.1.is_some() {
                    break;
                }
            }
        }
        outcome
    }

    async fn renew_batch(&self, ids: &[LeaseId], credentials: &Credentials) -> RenewOutcome {
        let meter = self.meter_named(Call::LeaseKeepAlive.method(), &Default::default(), size_of_val(ids));
        match meter.run_unsized(self.try_renew(ids, credentials)).await {
            Ok(responses) => (responses, None),
            Err(status) => (VecDeque::new(), Some(status)),
        }
    }

    async fn try_renew(&self, ids: &[LeaseId], credentials: &Credentials) -> Result<RenewResponses, Status> {
        let context = self.reauthenticate(Call::LeaseKeepAlive, credentials).await?;
        match self.execute(Command::LeaseRenew { ids: ids.to_vec() }, &context).await? {
            Reply::LeasesRenewed { revision, ttls_s } if ttls_s.len() == ids.len() => {
                let header = self.header(revision);
                let response = |(id, ttl): (&LeaseId, i64)| pb::LeaseKeepAliveResponse { header, id: id.0, ttl };
                Ok(ids.iter().zip(ttls_s).map(response).collect())
            }
            _ => Err(unexpected_reply()),
        }
    }

    async fn handle_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let context = self.authorize_request(Call::LeaseTimeToLive, &request).await?;
        let request = request.into_inner();
        let query = Query::LeaseTimeToLive { id: LeaseId(request.id), keys: request.keys, now_ms: now_ms() };
        match self.query(query, Level::Strong, &context).await? {
            Answer::Lease(lease) => Ok(context.response(pb::LeaseTimeToLiveResponse {
                header: self.header(lease.revision),
                id: request.id,
                ttl: lease.ttl_s,
                granted_ttl: lease.granted_ttl_s,
                keys: lease.keys,
            })),
            _ => Err(unexpected_reply()),
        }
    }

    async fn handle_leases(&self, request: Request<pb::LeaseLeasesRequest>) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let context = self.authorize_request(Call::LeaseLeases, &request).await?;
        match self.query(Query::Leases, Level::Strong, &context).await? {
            Answer::Leases { revision, ids } => Ok(context.response(pb::LeaseLeasesResponse {
                header: self.header(revision),
                leases: ids.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect(),
            })),
            _ => Err(unexpected_reply()),
        }
    }
}

type RenewResponses = VecDeque<pb::LeaseKeepAliveResponse>;

/// The responses, and the error that ends the stream after them, if any.
type RenewOutcome = (RenewResponses, Option<Status>);

/// The response stream of `LeaseKeepAlive`.
pub struct KeepAliveStream {
    etcd: Etcd,
    credentials: Arc<Credentials>,
    /// Completes when the client requires a leader and none has been known for a while.
    leader_lost: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    stopping: Pin<Box<dyn Future<Output = ()> + Send>>,
    requests: Streaming<pb::LeaseKeepAliveRequest>,
    /// Set when the request stream has ended, with its error if there was one.
    end_status: Option<Option<Status>>,
    pending_renewal: Option<Pin<Box<dyn Future<Output = RenewOutcome> + Send>>>,
    responses: RenewResponses,
}

impl Stream for KeepAliveStream {
    type Item = Result<pb::LeaseKeepAliveResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(response) = self.responses.pop_front() {
                return Poll::Ready(Some(Ok(response)));
            }
            if self.leader_lost.as_mut().is_some_and(|leader_lost| leader_lost.as_mut().poll(cx).is_ready()) {
                (self.leader_lost, self.pending_renewal, self.end_status) =
                    (None, None, Some(Some(ErrorCause::NoLeader.attach(errors::NO_LEADER.into()))));
            }
            if let Some(renewal) = &mut self.pending_renewal {
                let outcome = std::task::ready!(renewal.as_mut().poll(cx));
                self.pending_renewal = None;
                let (responses, error) = outcome;
                self.responses = responses;
                if error.is_some() {
                    self.end_status = Some(error);
                }
                continue;
            }
            let ids = self.drain_requests(cx);
            if !ids.is_empty() {
                self.pending_renewal = Some(Box::pin(self.etcd.clone().renew_leases(ids, self.credentials.clone())));
                continue;
            }
            if self.end_status.is_none() && self.stopping.as_mut().poll(cx).is_ready() {
                self.end_status = Some(Some(crate::rejection_status(concur_kv_service::StoreRequestError::Stopped)));
            }
            return match &mut self.end_status {
                None => Poll::Pending,
                Some(end_error) => Poll::Ready(end_error.take().map(Err)),
            };
        }
    }
}

impl KeepAliveStream {
    /// Takes the lease ids of all pending requests.
    fn drain_requests(&mut self, cx: &mut Context<'_>) -> Vec<LeaseId> {
        let mut ids = Vec::new();
        while ids.len() < RENEWALS_MAX && self.end_status.is_none() {
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Ready(Some(Ok(request))) => ids.push(LeaseId(request.id)),
                Poll::Ready(Some(Err(status))) => self.end_status = Some(Some(errors::translate_decode_error(status))),
                Poll::Ready(None) => self.end_status = Some(None),
                Poll::Pending => break,
            }
        }
        ids
    }
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since_epoch| since_epoch.as_millis() as u64)
}
