//! The Election service. One candidate per name is the leader, and the next takes over when it resigns or its lease ends.

use bytes::Bytes;
use concur_kv::{DeleteRange, LeaseId, Op, Revision, Txn};
use concur_proto::etcdserverpb::ResponseHeader;
use concur_proto::mvccpb::KeyValue;
use concur_proto::v3electionpb as pb;
use concur_proto::v3electionpb::election_server::Election;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::wait_queue::{WaitQueue, Waiter, created_at, first_result, key_query, put_op, watch_changes};
use super::{Etcd, errors, key_value, requires_leader, unexpected_reply};
use crate::metrics::Call;
use concur_kv_service::watch::WatchSpec;

/// The maximum number of responses queued for one observer.
const OBSERVE_QUEUE_MAX: usize = 4;

type ObserveResult = Result<pb::LeaderResponse, Status>;

#[tonic::async_trait]
impl Election for Etcd {
    type ObserveStream = ReceiverStream<ObserveResult>;

    async fn campaign(&self, request: Request<pb::CampaignRequest>) -> Result<Response<pb::CampaignResponse>, Status> {
        let campaign = async {
            let waiter = Waiter::new(self, Call::Campaign, &request).await?;
            waiter.run_with_deadline(campaign(&waiter, request.into_inner())).await.map(Response::new)
        };
        self.metrics.count(Call::Campaign, campaign).await
    }

    async fn proclaim(&self, request: Request<pb::ProclaimRequest>) -> Result<Response<pb::ProclaimResponse>, Status> {
        let proclaim = async {
            let waiter = Waiter::new(self, Call::Proclaim, &request).await?;
            let pb::ProclaimRequest { leader, value } = request.into_inner();
            let leader = leader.ok_or_else(missing_leader_field)?;
            let header =
                waiter.run_with_deadline(proclaim(&waiter, leader.key, Revision(leader.rev), value, LeaseId(leader.lease))).await?;
            Ok(Response::new(pb::ProclaimResponse { header: Some(header) }))
        };
        self.metrics.count(Call::Proclaim, proclaim).await
    }

    async fn leader(&self, request: Request<pb::LeaderRequest>) -> Result<Response<pb::LeaderResponse>, Status> {
        let leader = async {
            let waiter = Waiter::new(self, Call::Leader, &request).await?;
            let (first, header) = waiter.run_with_deadline(waiter.first_key(WaitQueue::new(&request.get_ref().name).oldest())).await?;
            let first = first.ok_or_else(|| Status::unknown("election: no leader"))?;
            Ok(Response::new(pb::LeaderResponse { header: Some(header), kv: Some(key_value(first)) }))
        };
        self.metrics.count(Call::Leader, leader).await
    }

    async fn observe(&self, request: Request<pb::LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let observe = async {
            let waiter = Waiter::new(self, Call::Observe, &request).await?;
            let queue = WaitQueue::new(&request.get_ref().name);
            let (state, needs_leader) = (self.store.serving_state().clone(), requires_leader(request.metadata()));
            let (leaders, stream) = mpsc::channel(OBSERVE_QUEUE_MAX);
            tokio::spawn(async move {
                // The task ends when the observer disconnects.
                tokio::select! {
                    () = leaders.closed() => {}
                    () = state.leader_lost(), if needs_leader => {
                        let _ = leaders.send(Err(errors::NO_LEADER.into())).await;
                    }
                    result = waiter.run_with_deadline(observe(&waiter, &queue, &leaders)) => if let Err(status) = result {
                        let _ = leaders.send(Err(status)).await;
                    }
                }
            });
            Ok(Response::new(ReceiverStream::new(stream)))
        };
        self.metrics.count(Call::Observe, observe).await
    }

    async fn resign(&self, request: Request<pb::ResignRequest>) -> Result<Response<pb::ResignResponse>, Status> {
        let resign = async {
            let waiter = Waiter::new(self, Call::Resign, &request).await?;
            let leader = request.into_inner().leader.ok_or_else(missing_leader_field)?;
            let delete = Op::DeleteRange(DeleteRange { key: leader.key.clone(), ..DeleteRange::default() });
            let compare = vec![created_at(leader.key, Revision(leader.rev))];
            let (_, _, header) = waiter.run_with_deadline(waiter.txn(Txn { compare, success: vec![delete], failure: vec![] })).await?;
            Ok(Response::new(pb::ResignResponse { header: Some(header) }))
        };
        self.metrics.count(Call::Resign, resign).await
    }
}

fn missing_leader_field() -> Status {
    Status::unknown(r#""leader" field must be provided"#)
}

async fn campaign(waiter: &Waiter, request: pb::CampaignRequest) -> Result<pb::CampaignResponse, Status> {
    let (queue, lease) = (WaitQueue::new(&request.name), waiter.lease_or_grant(request.lease).await?);
    let key = queue.key(lease);
    let enqueue = Txn {
        compare: vec![created_at(key.clone(), Revision(0))],
        success: vec![put_op(&key, request.value.clone(), lease)],
        failure: vec![Op::Range(key_query(&key))],
    };
    let (replies, is_new, header) = waiter.txn(enqueue).await?;
    let own_key = first_result(replies.first());
    let created = if is_new { Revision(header.revision) } else { own_key.ok_or_else(unexpected_reply)?.create_revision };
    let guard = waiter.guard_key(key.clone(), created);
    if own_key.is_some_and(|own_key| own_key.value != request.value) {
        proclaim(waiter, key.clone(), created, request.value, lease).await?;
    }
    waiter.wait_for_predecessors(&queue, created).await?;
    guard.disarm();
    let leader = pb::LeaderKey { name: request.name, key, rev: created.0, lease: lease.0 };
    Ok(pb::CampaignResponse { header: Some(header), leader: Some(leader) })
}

async fn proclaim(waiter: &Waiter, key: Bytes, created: Revision, value: Bytes, lease: LeaseId) -> Result<ResponseHeader, Status> {
    let compare = vec![created_at(key.clone(), created)];
    let (_, is_leader, header) = waiter.txn(Txn { compare, success: vec![put_op(&key, value, lease)], failure: vec![] }).await?;
    if is_leader { Ok(header) } else { Err(Status::unknown("election: not leader")) }
}

/// Sends each leader and its proclaimed values, until the watch ends or the observer disconnects.
async fn observe(waiter: &Waiter, queue: &WaitQueue, leaders: &mpsc::Sender<ObserveResult>) -> Result<(), Status> {
    loop {
        let (first, header) = waiter.first_key(queue.oldest()).await?;
        let (header, kv) = match first {
            Some(first) => (header, key_value(first)),
            None => match next_leader(waiter, queue, header).await? {
                Some(next) => next,
                None => return Ok(()),
            },
        };
        let (key, from) = (kv.key.clone(), header.revision + 1);
        if !send_leader(leaders, header, kv).await || !follow_leader(waiter, key, from, leaders).await? {
            return Ok(());
        }
    }
}

async fn send_leader(leaders: &mpsc::Sender<ObserveResult>, header: ResponseHeader, kv: KeyValue) -> bool {
    leaders.send(Ok(pb::LeaderResponse { header: Some(header), kv: Some(kv) })).await.is_ok()
}

/// Waits for the first candidate of an election that has none.
async fn next_leader(waiter: &Waiter, queue: &WaitQueue, header: ResponseHeader) -> Result<Option<(ResponseHeader, KeyValue)>, Status> {
    let create =
        WatchSpec { key: queue.prefix(), range_end: queue.range_end(), start: header.revision, no_delete: true, ..WatchSpec::default() };
    let mut watch = waiter.watch(create).await?;
    while let Some(response) = watch.next().await {
        if let Some(change) = watch_changes(response)?.1.first() {
            return Ok(Some((waiter.header(change.revision())?, key_value(change.key_value()))));
        }
    }
    Ok(None)
}

/// Sends the values that one leader proclaims. Returns true when its key is deleted, and false if the watch or the observer ended.
async fn follow_leader(waiter: &Waiter, key: Bytes, from: i64, leaders: &mpsc::Sender<ObserveResult>) -> Result<bool, Status> {
    let mut watch = waiter.watch(WatchSpec { key, start: from, ..WatchSpec::default() }).await?;
    while let Some(response) = watch.next().await {
        let (revision, changes) = watch_changes(response)?;
        for change in changes {
            if change.is_delete() {
                return Ok(true);
            }
            if !send_leader(leaders, waiter.header(revision)?, key_value(change.key_value())).await {
                return Ok(false);
            }
        }
    }
    Ok(false)
}
