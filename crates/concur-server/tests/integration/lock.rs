//! Tests the Lock and Election services: ordering, errors, and that a departed waiter does not block others.

use std::time::Duration;

use crate::common::TestNode;
use bytes::Bytes;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::v3electionpb as epb;
use concur_proto::v3electionpb::election_client::ElectionClient;
use concur_proto::v3lockpb::lock_client::LockClient;
use concur_proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::time::timeout;
use tonic::{Code, Request, Status};

const TIMEOUT: Duration = Duration::from_secs(20);

async fn grant(node: &TestNode, id: i64) -> i64 {
    let grant = pb::LeaseGrantRequest { id, ttl: 600 };
    LeaseClient::new(node.channel().await).lease_grant(grant).await.expect("a lease").into_inner().id
}

async fn keys(node: &TestNode, prefix: &str) -> Vec<String> {
    let key = Bytes::copy_from_slice(prefix.as_bytes());
    let range = pb::RangeRequest { key, range_end: vec![0].into(), ..Default::default() };
    let found = KvClient::new(node.channel().await).range(range).await.expect("a range").into_inner();
    found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

async fn wait_for_key_count(node: &TestNode, prefix: &str, count: usize) {
    let all = async {
        while keys(node, prefix).await.len() != count {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, all).await.expect("the expected number of keys in time");
}

fn lock(name: &'static str, lease: i64) -> LockRequest {
    LockRequest { name: Bytes::from_static(name.as_bytes()), lease }
}

fn error_of(result: Result<impl Sized, Status>) -> (Code, String) {
    let status = result.err().expect("an error");
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn lock_passes_to_the_next_waiter_on_release() {
    let node = TestNode::start().await;
    let mut locks = LockClient::new(node.channel().await);
    grant(&node, 0x1f).await;
    grant(&node, -2).await;
    let held = locks.lock(lock("m", 0x1f)).await.expect("a lock").into_inner();
    assert_eq!(&held.key[..], b"m/1f");
    assert_eq!(held.header.expect("a header").revision, 2);
    let again = locks.lock(lock("m", 0x1f)).await.expect("the same lease already holds the lock").into_inner();
    assert_eq!(again.key, held.key);
    let mut other = locks.clone();
    let next = tokio::spawn(async move { other.lock(lock("m", -2)).await });
    wait_for_key_count(&node, "m/", 2).await;
    assert!(!next.is_finished());
    locks.unlock(UnlockRequest { key: held.key }).await.expect("an unlock");
    let next = timeout(TIMEOUT, next).await.expect("in time").expect("no panic").expect("a lock").into_inner();
    assert_eq!(&next.key[..], b"m/-2");
}

#[tokio::test]
async fn lock_ends_with_its_lease_and_gets_one_by_default() {
    let node = TestNode::start().await;
    let mut locks = LockClient::new(node.channel().await);
    let held = locks.lock(lock("m", 0)).await.expect("a lock").into_inner();
    let range = pb::RangeRequest { key: held.key, ..Default::default() };
    let lease = KvClient::new(node.channel().await).range(range).await.expect("a range").into_inner().kvs[0].lease;
    assert!(lease > 0);
    let mut other = locks.clone();
    let waiter = grant(&node, 5).await;
    let next = tokio::spawn(async move { other.lock(lock("m", waiter)).await });
    wait_for_key_count(&node, "m/", 2).await;
    LeaseClient::new(node.channel().await).lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.expect("a revocation");
    timeout(TIMEOUT, next).await.expect("in time").expect("no panic").expect("a lock");
}

#[tokio::test]
async fn cancelled_waiter_leaves_the_queue() {
    let node = TestNode::start().await;
    let mut locks = LockClient::new(node.channel().await);
    for id in [1, 2, 3] {
        grant(&node, id).await;
    }
    let held = locks.lock(lock("m", 1)).await.expect("a lock").into_inner();
    // One waiter cancels, and one times out.
    let mut other = locks.clone();
    let cancelled = tokio::spawn(async move { other.lock(lock("m", 2)).await });
    wait_for_key_count(&node, "m/", 2).await;
    cancelled.abort();
    wait_for_key_count(&node, "m/", 1).await;
    let mut with_timeout = Request::new(lock("m", 3));
    with_timeout.metadata_mut().insert("grpc-timeout", "100m".parse().expect("a timeout"));
    locks.lock(with_timeout).await.expect_err("the client or the server times the call out");
    wait_for_key_count(&node, "m/", 1).await;
    locks.unlock(UnlockRequest { key: held.key }).await.expect("an unlock");
    locks.lock(lock("m", 3)).await.expect("the queue is empty");
}

#[tokio::test]
async fn waiter_whose_key_is_gone_does_not_get_the_lock() {
    let node = TestNode::start().await;
    let mut locks = LockClient::new(node.channel().await);
    grant(&node, 1).await;
    grant(&node, 2).await;
    let held = locks.lock(lock("m", 1)).await.expect("a lock").into_inner();
    let mut other = locks.clone();
    let next = tokio::spawn(async move { other.lock(lock("m", 2)).await });
    wait_for_key_count(&node, "m/", 2).await;
    LeaseClient::new(node.channel().await).lease_revoke(pb::LeaseRevokeRequest { id: 2 }).await.expect("a revocation");
    locks.unlock(UnlockRequest { key: held.key }).await.expect("an unlock");
    let next = timeout(TIMEOUT, next).await.expect("in time").expect("no panic");
    assert_eq!(error_of(next), (Code::Unknown, "mutex: session is expired".into()));
}

#[tokio::test]
async fn errors_match_those_of_etcds_client() {
    let node = TestNode::start().await;
    let mut locks = LockClient::new(node.channel().await);
    let mut elections = ElectionClient::new(node.channel().await);
    let name = Bytes::from_static(b"e");
    assert_eq!(error_of(locks.lock(lock("m", 77)).await), (Code::Unknown, "etcdserver: requested lease not found".into()));
    assert_eq!(error_of(locks.unlock(UnlockRequest::default()).await), (Code::Unknown, "etcdserver: key is not provided".into()));
    let leader = epb::LeaderRequest { name: name.clone() };
    assert_eq!(error_of(elections.leader(leader).await), (Code::Unknown, "election: no leader".into()));
    let missing_leader = (Code::Unknown, r#""leader" field must be provided"#.to_owned());
    assert_eq!(error_of(elections.resign(epb::ResignRequest::default()).await), missing_leader);
    assert_eq!(error_of(elections.proclaim(epb::ProclaimRequest::default()).await), missing_leader);
    let stale_key = epb::LeaderKey { name: name.clone(), key: Bytes::from_static(b"e/1"), rev: 7, lease: 1 };
    let proclaim = epb::ProclaimRequest { leader: Some(stale_key.clone()), value: name.clone() };
    assert_eq!(error_of(elections.proclaim(proclaim).await), (Code::Unknown, "election: not leader".into()));
    elections.resign(epb::ResignRequest { leader: Some(stale_key) }).await.expect("resigning without leading is a no-op");
    let campaign = epb::CampaignRequest { name, lease: 77, value: Bytes::new() };
    assert_eq!(error_of(elections.campaign(campaign).await), (Code::Unknown, "etcdserver: requested lease not found".into()));
}

#[tokio::test]
async fn election_has_one_leader_at_a_time_and_observers_see_each() {
    let node = TestNode::start().await;
    let mut elections = ElectionClient::new(node.channel().await);
    let name = Bytes::from_static(b"e");
    grant(&node, 1).await;
    grant(&node, 2).await;
    let mut observed = elections.observe(epb::LeaderRequest { name: name.clone() }).await.expect("a stream").into_inner();
    let campaign = |lease, value: &'static str| epb::CampaignRequest { name: name.clone(), lease, value: value.into() };
    let won = elections.campaign(campaign(1, "one")).await.expect("the campaign wins").into_inner().leader.expect("a leader");
    assert_eq!((&won.key[..], won.lease), (&b"e/1"[..], 1));
    let mut next = async || {
        let next = timeout(TIMEOUT, observed.message()).await.expect("in time").expect("no error").expect("no end");
        (next.header.expect("a header").revision, String::from_utf8_lossy(&next.kv.expect("a key").value).into_owned())
    };
    assert_eq!(next().await, (won.rev, "one".into()));
    elections.campaign(campaign(1, "uno")).await.expect("the leader updates its value");
    assert_eq!(next().await.1, "uno");
    let mut other = elections.clone();
    let second = campaign(2, "two");
    let waiter = tokio::spawn(async move { other.campaign(second).await });
    wait_for_key_count(&node, "e/", 2).await;
    // A change of the cluster's leader does not affect waiters.
    node.serving_state.set_leader(0, 2);
    node.serving_state.set_leader(crate::common::IDENTITY.member, 3);
    elections.proclaim(epb::ProclaimRequest { leader: Some(won.clone()), value: "eins".into() }).await.expect("the leader proclaims");
    assert_eq!(next().await.1, "eins");
    assert!(!waiter.is_finished());
    elections.resign(epb::ResignRequest { leader: Some(won) }).await.expect("the leader resigns");
    timeout(TIMEOUT, waiter).await.expect("in time").expect("no panic").expect("the next candidate wins");
    assert_eq!(next().await.1, "two");
    let leader = elections.leader(epb::LeaderRequest { name: name.clone() }).await.expect("a leader").into_inner();
    assert_eq!(&leader.kv.expect("a key").value[..], b"two");
}
