//! The Lock service. Each name has one holder, and waiters acquire the lock in arrival order.

use concur_kv::{Op, Put, Revision, Txn};
use concur_proto::v3lockpb as pb;
use concur_proto::v3lockpb::lock_server::Lock;
use tonic::{Request, Response, Status};

use super::wait_queue::{WaitQueue, Waiter, create_revision_equals, first_result, key_query, put_op};
use super::{Etcd, unexpected_reply};
use crate::metrics::Call;

#[tonic::async_trait]
impl Lock for Etcd {
    async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockResponse>, Status> {
        self.metrics.record_call(Call::Lock, self.handle_lock(request)).await
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockResponse>, Status> {
        let unlock = async {
            let waiter = Waiter::new(self, Call::Unlock, &request).await?;
            let header = waiter.run_with_deadline(waiter.delete(request.into_inner().key)).await?;
            Ok(Response::new(pb::UnlockResponse { header: Some(header) }))
        };
        self.metrics.record_call(Call::Unlock, unlock).await
    }
}

impl Etcd {
    async fn handle_lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockResponse>, Status> {
        let waiter = Waiter::new(self, Call::Lock, &request).await?;
        let _reservation = self.wait_budget.reserve(request.get_ref())?;
        let request = request.into_inner();
        waiter.run_with_deadline(lock(&waiter, &request.name, request.lease)).await.map(Response::new)
    }
}

async fn lock(waiter: &Waiter, name: &[u8], lease: i64) -> Result<pb::LockResponse, Status> {
    let (queue, lease) = (WaitQueue::new(name), waiter.lease_or_grant(lease).await?);
    let key = queue.key(lease);
    let (own_key, holder) = (Op::Range(key_query(&key)), Op::Range(queue.oldest_key_query()));
    let rewrite = Op::Put(Put { key: key.clone(), ignore_value: true, ignore_lease: true, ..Put::default() });
    let enqueue_txn = Txn {
        compare: vec![create_revision_equals(key.clone(), Revision(0))],
        success: vec![put_op(&key, Default::default(), lease), holder.clone()],
        failure: vec![own_key, holder, rewrite],
    };
    let (replies, is_new, header) = waiter.execute_txn(enqueue_txn).await?;
    let create_revision =
        if is_new { Revision(header.revision) } else { first_result(replies.first()).ok_or_else(unexpected_reply)?.create_revision };
    let guard = waiter.guard_key(key.clone(), Revision(header.revision));
    if first_result(replies.get(1)).is_none_or(|holder| holder.create_revision == create_revision) {
        guard.disarm();
        return Ok(pb::LockResponse { header: Some(header), key });
    }
    waiter.wait_for_predecessors(&queue, create_revision).await?;
    let (own_key, header) = waiter.first_key(key_query(&key)).await?;
    guard.disarm();
    match own_key {
        Some(_) => Ok(pb::LockResponse { header: Some(header), key }),
        None => Err(Status::unknown("mutex: session is expired")),
    }
}
