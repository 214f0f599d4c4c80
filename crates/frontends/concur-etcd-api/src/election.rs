//! The Election service. One candidate per name is the leader, and the next takes over when it resigns or its lease ends.

use bytes::Bytes;
use concur_base::ErrorCause;
use concur_kv::{DeleteRange, LeaseId, Op, Revision, Txn};
use concur_proto::cause::CauseMetadata;
use concur_proto::etcdserverpb::ResponseHeader;
use concur_proto::mvccpb::KeyValue;
use concur_proto::v3electionpb as pb;
use concur_proto::v3electionpb::election_server::Election;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::wait_queue::{WaitQueue, Waiter, create_revision_equals, put_op, watch_changes};
use super::{Etcd, errors, key_value, requires_leader};
use crate::metrics::Call;
use concur_kv_service::watch::WatchSpec;

/// The maximum number of responses queued for one observer.
const OBSERVE_QUEUE_MAX: usize = 4;

type ObserveResult = Result<pb::LeaderResponse, Status>;

concur_kv_grpc::grpc_service!(
    impl Election for Etcd {
        type ObserveStream = ReceiverStream<ObserveResult>;

        async fn campaign(&self, request: Request<pb::CampaignRequest>) -> Result<Response<pb::CampaignResponse>, Status> {
            let meter = self.meter(Call::Campaign, &request);
            let campaign = async {
                let waiter = Waiter::new(self, Call::Campaign, &request).await?;
                let _reservation = self.wait_budget.reserve(request.get_ref())?;
                waiter.run_with_deadline(campaign(&waiter, request.into_inner())).await.map(Response::new)
            };
            meter.run(campaign).await
        }

        async fn proclaim(&self, request: Request<pb::ProclaimRequest>) -> Result<Response<pb::ProclaimResponse>, Status> {
            let meter = self.meter(Call::Proclaim, &request);
            let proclaim = async {
                let waiter = Waiter::new(self, Call::Proclaim, &request).await?;
                let pb::ProclaimRequest { leader, value } = request.into_inner();
                let leader = leader.ok_or_else(missing_leader_field)?;
                let header =
                    waiter.run_with_deadline(proclaim(&waiter, leader.key, Revision(leader.rev), value, LeaseId(leader.lease))).await?;
                Ok(Response::new(pb::ProclaimResponse { header: Some(header) }))
            };
            meter.run(proclaim).await
        }

        async fn leader(&self, request: Request<pb::LeaderRequest>) -> Result<Response<pb::LeaderResponse>, Status> {
            let leader = async {
                let waiter = Waiter::new(self, Call::Leader, &request).await?;
                let (oldest_key, header) =
                    waiter.run_with_deadline(waiter.first_key(WaitQueue::new(&request.get_ref().name).oldest_key_query())).await?;
                let oldest_key = oldest_key.ok_or_else(|| Status::unknown("election: no leader"))?;
                Ok(Response::new(pb::LeaderResponse { header: Some(header), kv: Some(key_value(oldest_key)) }))
            };
            self.meter(Call::Leader, &request).run(leader).await
        }

        async fn observe(&self, request: Request<pb::LeaderRequest>) -> Result<Response<ReceiverStream<ObserveResult>>, Status> {
            let observe = async {
                let waiter = Waiter::new(self, Call::Observe, &request).await?;
                let queue = WaitQueue::new(&request.get_ref().name);
                let (state, needs_leader) = (self.store.serving_state().clone(), requires_leader(request.metadata()));
                let (leader_sender, stream) = mpsc::channel(OBSERVE_QUEUE_MAX);
                let reservation = self.wait_budget.reserve(request.get_ref())?;
                tokio::spawn(async move {
                    let _reservation = reservation;
                    // The task ends when the observer disconnects.
                    tokio::select! {
                        () = leader_sender.closed() => {}
                        () = state.leader_lost(), if needs_leader => {
                            let _ = leader_sender.send(Err(ErrorCause::NoLeader.attach(errors::NO_LEADER.into()))).await;
                        }
                        result = waiter.run_with_deadline(observe(&waiter, &queue, &leader_sender)) => if let Err(status) = result {
                            let _ = leader_sender.send(Err(status)).await;
                        }
                    }
                });
                Ok(Response::new(ReceiverStream::new(stream)))
            };
            self.meter(Call::Observe, &request).run_unsized(observe).await
        }

        async fn resign(&self, request: Request<pb::ResignRequest>) -> Result<Response<pb::ResignResponse>, Status> {
            let meter = self.meter(Call::Resign, &request);
            let resign = async {
                let waiter = Waiter::new(self, Call::Resign, &request).await?;
                let leader = request.into_inner().leader.ok_or_else(missing_leader_field)?;
                let delete = Op::DeleteRange(DeleteRange { key: leader.key.clone(), ..DeleteRange::default() });
                let compare = vec![create_revision_equals(leader.key, Revision(leader.rev))];
                let (_, _, header) =
                    waiter.run_with_deadline(waiter.execute_txn(Txn { compare, success: vec![delete], failure: vec![] })).await?;
                Ok(Response::new(pb::ResignResponse { header: Some(header) }))
            };
            meter.run(resign).await
        }
    }
);

fn missing_leader_field() -> Status {
    Status::unknown(r#""leader" field must be provided"#)
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

async fn campaign(waiter: &Waiter, request: pb::CampaignRequest) -> Result<pb::CampaignResponse, Status> {
    let (queue, lease) = (WaitQueue::new(&request.name), waiter.lease_or_grant(request.lease).await?);
    let mut entry = waiter.enqueue(&queue, lease, Some(request.value)).await?;
    waiter.wait_for_turn(&queue, &mut entry).await?.ok_or_else(not_leader)?;
    let leader = pb::LeaderKey { name: request.name, key: entry.key, rev: entry.create_revision.0, lease: lease.0 };
    Ok(pb::CampaignResponse { header: Some(entry.header), leader: Some(leader) })
}

async fn proclaim(waiter: &Waiter, key: Bytes, create_revision: Revision, value: Bytes, lease: LeaseId) -> Result<ResponseHeader, Status> {
    let compare = vec![create_revision_equals(key.clone(), create_revision)];
    let (_, is_leader, header) = waiter.execute_txn(Txn { compare, success: vec![put_op(&key, value, lease)], failure: vec![] }).await?;
    if is_leader { Ok(header) } else { Err(not_leader()) }
}

/// Sends each leader and its proclaimed values, until the watch ends or the observer disconnects.
async fn observe(waiter: &Waiter, queue: &WaitQueue, leader_sender: &mpsc::Sender<ObserveResult>) -> Result<(), Status> {
    loop {
        let (oldest_key, header) = waiter.first_key(queue.oldest_key_query()).await?;
        let (header, kv) = match oldest_key {
            Some(oldest_key) => (header, key_value(oldest_key)),
            None => match next_leader(waiter, queue, header).await? {
                Some(next) => next,
                None => return Ok(()),
            },
        };
        let (key, start_revision) = (kv.key.clone(), header.revision + 1);
        if !send_leader(leader_sender, header, kv).await || !follow_leader(waiter, key, start_revision, leader_sender).await? {
            return Ok(());
        }
    }
}

async fn send_leader(leader_sender: &mpsc::Sender<ObserveResult>, header: ResponseHeader, kv: KeyValue) -> bool {
    leader_sender.send(Ok(pb::LeaderResponse { header: Some(header), kv: Some(kv) })).await.is_ok()
}

/// Waits for the first candidate of an election that has none.
async fn next_leader(waiter: &Waiter, queue: &WaitQueue, header: ResponseHeader) -> Result<Option<(ResponseHeader, KeyValue)>, Status> {
    let spec = WatchSpec {
        key: queue.prefix(),
        range_end: queue.range_end(),
        start_revision: header.revision,
        no_delete: true,
        ..WatchSpec::default()
    };
    let mut watch = waiter.watch(spec).await?;
    while let Some(response) = watch.next().await {
        if let Some(change) = watch_changes(response)?.1.first() {
            return Ok(Some((waiter.header(change.revision())?, key_value(change.key_value()))));
        }
    }
    Ok(None)
}

/// Sends the values that one leader proclaims. Returns true when its key is deleted, and false if the watch or the observer ended.
async fn follow_leader(
    waiter: &Waiter,
    key: Bytes,
    start_revision: i64,
    leader_sender: &mpsc::Sender<ObserveResult>,
) -> Result<bool, Status> {
    let mut watch = waiter.watch(WatchSpec { key, start_revision, ..WatchSpec::default() }).await?;
    while let Some(response) = watch.next().await {
        let (revision, changes) = watch_changes(response)?;
        for change in changes {
            if change.is_delete() {
                return Ok(true);
            }
            if !send_leader(leader_sender, waiter.header(revision)?, key_value(change.key_value())).await {
                return Ok(false);
            }
        }
    }
    Ok(false)
}
