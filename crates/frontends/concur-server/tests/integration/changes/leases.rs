//! Tests of etcd's changes to leases.

use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;

use crate::test_server::{TestServer, assert_error, put, range_all};

const NOT_FOUND: &str = "etcdserver: requested lease not found";

async fn grant(leases: &mut LeaseClient<Channel>, id: i64, ttl: i64) -> Result<i64, tonic::Status> {
    leases.lease_grant(pb::LeaseGrantRequest { id, ttl }).await.map(|response| response.into_inner().ttl)
}

pub(crate) async fn revoked_lease_is_not_renewed() {
    let server = TestServer::start().await;
    let mut leases = LeaseClient::new(server.channel().await);
    let (requests, receiver) = mpsc::channel(1);
    requests.send(pb::LeaseKeepAliveRequest { id: 77 }).await.expect("the channel has capacity");
    let mut responses = leases.lease_keep_alive(ReceiverStream::new(receiver)).await.expect("the stream opens").into_inner();
    let unknown_lease = responses.message().await.expect("the stream has no error").expect("the stream stays open");
    assert_eq!((unknown_lease.id, unknown_lease.ttl), (77, 0));
    let mut renew = async |id| {
        requests.send(pb::LeaseKeepAliveRequest { id }).await.expect("the stream is open");
        let response = responses.message().await.expect("the stream has no error").expect("the stream stays open");
        (response.id, response.ttl)
    };
    for lease_id in 1..20 {
        grant(&mut leases, lease_id, 600).await.expect("the lease is granted");
        assert_eq!(renew(lease_id).await, (lease_id, 600), "immediately after the grant");
        leases.lease_revoke(pb::LeaseRevokeRequest { id: lease_id }).await.expect("the lease is revoked");
        assert_eq!(renew(lease_id).await, (lease_id, 0), "immediately after the revocation");
    }
    assert_eq!(renew(i64::MIN).await, (i64::MIN, 0));
    let revoked_lease =
        leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 3, keys: true }).await.expect("a response arrives").into_inner();
    assert_eq!((revoked_lease.id, revoked_lease.ttl, revoked_lease.granted_ttl), (3, -1, 0));
    assert_error(leases.lease_revoke(pb::LeaseRevokeRequest { id: 3 }).await, Code::NotFound, NOT_FOUND);
}

pub(crate) async fn negative_lease_ids_are_accepted() {
    let server = TestServer::start().await;
    let (mut kv, mut leases) = (server.kv().await, LeaseClient::new(server.channel().await));
    for id in [-5, i64::MIN, i64::MAX] {
        grant(&mut leases, id, 600).await.expect("the lease is granted");
        kv.put(pb::PutRequest { lease: id, ..put("a", "v") }).await.expect("the put succeeds");
        assert_eq!(kv.range(range_all()).await.expect("the range succeeds").into_inner().kvs[0].lease, id);
        let info =
            leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true }).await.expect("the TTL request succeeds").into_inner();
        assert_eq!((info.granted_ttl, info.keys.len()), (600, 1));
    }
    for id in [-5, i64::MIN] {
        leases.lease_revoke(pb::LeaseRevokeRequest { id }).await.expect("the lease is revoked");
    }
    assert_eq!(kv.range(range_all()).await.expect("the range succeeds").into_inner().kvs.len(), 1);
    leases.lease_revoke(pb::LeaseRevokeRequest { id: i64::MAX }).await.expect("the lease is revoked");
    assert_eq!(kv.range(range_all()).await.expect("the range succeeds").into_inner().count, 0);
}

pub(crate) async fn lease_ttl_is_bounded() {
    let server = TestServer::start().await;
    let mut leases = LeaseClient::new(server.channel().await);
    for (id, ttl) in [(1, 0), (2, -1), (3, i64::MIN), (4, 1)] {
        assert_eq!(grant(&mut leases, id, ttl).await.expect("the lease is granted"), 2, "the minimum is one and a half election timeouts");
    }
    assert_eq!(grant(&mut leases, 5, 9_000_000_000).await.expect("the lease is granted"), 9_000_000_000);
    for ttl in [9_000_000_001, i64::MAX] {
        assert_error(grant(&mut leases, 6, ttl).await, Code::OutOfRange, "etcdserver: too large lease TTL");
    }
    assert_error(grant(&mut leases, 5, 60).await, Code::FailedPrecondition, "etcdserver: lease already exists");
}
