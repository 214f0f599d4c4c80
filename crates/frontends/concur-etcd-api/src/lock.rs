//! The Lock service. Each name has one holder, and waiters acquire the lock in arrival order.

use concur_proto::v3lockpb as pb;
use concur_proto::v3lockpb::lock_server::Lock;
use tonic::{Request, Response, Status};

use super::Etcd;
use super::wait_queue::{WaitQueue, Waiter};
use crate::metrics::Call;

concur_kv_grpc::grpc_service!(
    impl Lock for Etcd {
        async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockResponse>, Status> {
            self.meter(Call::Lock, &request).run(self.handle_lock(request)).await
        }

        async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockResponse>, Status> {
            let meter = self.meter(Call::Unlock, &request);
            let unlock = async {
                let waiter = Waiter::new(self, Call::Unlock, &request).await?;
                let header = waiter.run_with_deadline(waiter.delete(request.into_inner().key)).await?;
                Ok(Response::new(pb::UnlockResponse { header: Some(header) }))
            };
            meter.run(unlock).await
        }
    }
);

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
    let mut entry = waiter.enqueue(&queue, lease, None).await?;
    let header = waiter.wait_for_turn(&queue, &mut entry).await?.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
    Ok(pb::LockResponse { header: Some(header), key: entry.key })
}
