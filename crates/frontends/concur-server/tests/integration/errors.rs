//! Triggers every error in etcd's table over the wire and checks its code and text, or records why Concur never returns it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{IDENTITY, TestNode, TestOptions, etcd_with_mock_store};
use bytes::Bytes;
use concur_base::{Epoch, ReplicaId, Wire};
use concur_etcd_api::EtcdLimits;
use concur_etcd_api::errors::{self, EtcdError};
use concur_etcd_api::frontend::EtcdFrontend;
use concur_kv::Kv;
use concur_kv_service::{StoreHandle, TOKEN_TTL, WatchRequests};
use concur_node::handle::{DefragmentError, GroupRequest, GroupStatus, Handle, Level, MemberStatus, Refused, Reply, Stamp};
use concur_peers::{ChangeError, Member, Outcome};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use concur_http::{ServeLimits, Socket, serve};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The errors that Concur never returns, with the reasons.
const UNREACHABLE_ERRORS: &[(EtcdError, &str)] = &[
    (errors::MEMBER_NOT_ENOUGH_STARTED, "a change without a quorum fails with `unhealthy cluster` instead"),
    (errors::TOO_MANY_LEARNERS, "the number of learners is unlimited"),
    (errors::NOT_LEADER, "every member accepts and forwards every request"),
    (errors::NOT_CAPABLE, "all members support the same API"),
    (errors::LEADER_CHANGED, "a request survives a leader change and is forwarded to the new leader"),
    (errors::TIMED_OUT_LEADER_FAILED, "an expired request fails with a plain timeout, or with `no leader`"),
    (errors::TIMED_OUT_CONNECTION_LOST, "same as TIMED_OUT_LEADER_FAILED"),
    (errors::WATCH_CANCELED, "a client that cancels its own watch stream receives nothing"),
    (errors::CLUSTER_VERSION_UNAVAILABLE, "there is no older version to downgrade to, so downgrades are not supported"),
    (errors::BAD_DOWNGRADE_FORMAT, "same as CLUSTER_VERSION_UNAVAILABLE"),
    (errors::INVALID_DOWNGRADE_TARGET, "same as CLUSTER_VERSION_UNAVAILABLE"),
    (errors::DOWNGRADE_IN_PROCESS, "same as CLUSTER_VERSION_UNAVAILABLE"),
    (errors::NO_DOWNGRADE, "internal to etcd: cancelling when no downgrade is in progress succeeds"),
    (errors::CLUSTER_ID_MISMATCH, "only used between members, which speak Concur's own protocol"),
    (errors::TIMED_OUT_APPLYING, "an expired request fails with a plain timeout, whatever it waited for"),
    (errors::CANCELED, "a client that cancels a request receives nothing"),
    (errors::DEADLINE_EXCEEDED, "the client's own library reports its deadline"),
];

/// Whether an error belongs to auth, which has separate tests.
fn is_auth_error(error: &EtcdError) -> bool {
    ["user", "role", "auth", "permission", "password"].iter().any(|word| error.text.contains(word))
}

#[derive(Default)]
struct TriggeredErrors(BTreeMap<&'static str, ()>);

impl TriggeredErrors {
    fn assert_error(&mut self, expected: EtcdError, result: Result<impl Sized, Status>) {
        let status = result.err().unwrap_or_else(|| panic!("expected the error: {}", expected.text));
        assert_eq!((status.code(), status.message()), (expected.code, expected.text));
        self.0.insert(expected.text, ());
    }
}

/// A node that rejects every request.
#[derive(Clone, Default)]
struct RejectingNode {
    rejection: Option<Refused>,
    is_leaderless: bool,
    is_disk_full: bool,
    /// The error for membership changes.
    change_error: Option<ChangeError>,
}

impl RejectingNode {
    async fn start(self) -> Channel {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a loopback port is free");
        let address = listener.local_addr().expect("the listener has an address");
        let (handle, requests) = Handle::new(16);
        let (store, serving_state, watch_requests) = StoreHandle::new(handle, TOKEN_TTL);
        serving_state.set_leader(if self.is_leaderless { 0 } else { IDENTITY.member }, 1);
        serving_state.set_disk_full(self.is_disk_full);
        let limits = EtcdLimits { request_timeout: Duration::from_millis(100), ..EtcdLimits::default() };

        let frontend = EtcdFrontend::new(etcd_with_mock_store(store, limits));
        tokio::spawn(self.reject_all(requests, watch_requests));
        // Keep the stop signal's sender alive for as long as the listener runs.
        let (stop, stop_receiver) = tokio::sync::watch::channel(false);
        tokio::spawn(async move {
            let _stop = stop;
            serve(Socket { listener: listener.into(), tls: None, traffic: Arc::default() }, frontend, ServeLimits::default(), stop_receiver)
                .await
        });
        Channel::from_shared(format!("http://{address}"))
            .expect("the address forms a valid URL")
            .connect()
            .await
            .expect("the client connects")
    }

    /// Rejects requests until all handles are dropped.
    async fn reject_all(self, mut requests: mpsc::Receiver<GroupRequest<Kv>>, _watches: WatchRequests) {
        let reason = self.rejection.unwrap_or(Refused::Busy);
        let member = Member { id: ReplicaId(1), name: "n7".into(), ..Member::default() };
        let members = vec![MemberStatus { member, node: 7, ..MemberStatus::default() }];
        let stamp = Stamp { level: Level::Strong, epoch: Epoch(0), position: 1, replica: ReplicaId(0) };
        while let Some(request) = requests.recv().await {
            match request {
                GroupRequest::Command { reply, .. } => drop(reply.send(Err(reason))),
                GroupRequest::OpenSession { reply, .. } | GroupRequest::Query { reply, .. } => drop(reply.send(Err(reason))),
                GroupRequest::Token { reply, .. } => drop(reply.send(Err(reason.into()))),
                GroupRequest::Read { callback, .. } => callback(Err(reason)),
                GroupRequest::Change { reply, .. } => {
                    let outcome =
                        Outcome::Refused(self.change_error.clone().expect("only tests that set an error request a membership change"));
                    drop(reply.send(Ok(Reply { body: outcome.to_bytes(), stamp })));
                }
                GroupRequest::Status(reply) => {
                    drop(reply.send(GroupStatus { leader: 1, members: members.clone(), ..GroupStatus::default() }))
                }
                GroupRequest::Snapshot { .. } => {}
                GroupRequest::Defragment(reply) => drop(reply.send(Err(DefragmentError::Busy))),
            }
        }
    }
}

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: Bytes::from_static(key.as_bytes()), ..Default::default() }
}

fn put_op(put: pb::PutRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

async fn trigger_store_errors(triggered_errors: &mut TriggeredErrors) {
    let node = TestNode::start().await;
    let mut kv = KvClient::new(node.channel().await);
    let mut leases = LeaseClient::new(node.channel().await);
    let range = |revision| pb::RangeRequest { key: Bytes::from_static(b"a"), revision, ..Default::default() };
    for _ in 0..4 {
        kv.put(put("a")).await.expect("the put succeeds");
    }
    kv.compact(pb::CompactionRequest { revision: 4, physical: false }).await.expect("the compaction succeeds");
    triggered_errors.assert_error(errors::EMPTY_KEY, kv.put(put("")).await);
    triggered_errors.assert_error(errors::KEY_NOT_FOUND, kv.put(pb::PutRequest { ignore_value: true, ..put("none") }).await);
    triggered_errors
        .assert_error(errors::VALUE_PROVIDED, kv.put(pb::PutRequest { ignore_value: true, value: "v".into(), ..put("a") }).await);
    triggered_errors.assert_error(errors::LEASE_PROVIDED, kv.put(pb::PutRequest { ignore_lease: true, lease: 3, ..put("a") }).await);
    let duplicate_puts = |count| pb::TxnRequest { success: vec![put_op(put("a")); count], ..Default::default() };
    triggered_errors.assert_error(errors::DUPLICATE_KEY, kv.txn(duplicate_puts(2)).await);
    triggered_errors.assert_error(errors::TOO_MANY_OPS, kv.txn(duplicate_puts(129)).await);
    triggered_errors.assert_error(errors::INVALID_SORT_OPTION, kv.range(pb::RangeRequest { sort_target: 9, ..range(0) }).await);
    let mut non_utf8_request = Request::new(range(0));
    non_utf8_request
        .metadata_mut()
        .insert("client-api-version", tonic::metadata::MetadataValue::try_from(&b"\xff"[..]).expect("the value is valid gRPC metadata"));
    triggered_errors.assert_error(errors::INVALID_CLIENT_API_VERSION, kv.range(non_utf8_request).await);
    triggered_errors.assert_error(errors::COMPACTED, kv.range(range(3)).await);
    triggered_errors.assert_error(errors::FUTURE_REVISION, kv.range(range(6)).await);
    triggered_errors.assert_error(errors::LEASE_NOT_FOUND, leases.lease_revoke(pb::LeaseRevokeRequest { id: 5 }).await);
    leases.lease_grant(pb::LeaseGrantRequest { id: 5, ttl: 60 }).await.expect("the lease is granted");
    triggered_errors.assert_error(errors::LEASE_EXISTS, leases.lease_grant(pb::LeaseGrantRequest { id: 5, ttl: 60 }).await);
    triggered_errors.assert_error(errors::LEASE_TTL_TOO_LARGE, leases.lease_grant(pb::LeaseGrantRequest { id: 6, ttl: i64::MAX }).await);
    triggered_errors.assert_error(errors::REQUEST_TOO_LARGE, kv.put(pb::PutRequest { value: vec![0; 3 << 19].into(), ..put("a") }).await);
    let mut members = ClusterClient::new(node.channel().await);
    triggered_errors.assert_error(errors::MEMBER_NOT_FOUND, members.member_remove(pb::MemberRemoveRequest { id: 99 }).await);
    let add_request = pb::MemberAddRequest { peer_ur_ls: vec!["no URL".into()], is_learner: false };
    triggered_errors.assert_error(errors::MEMBER_BAD_URLS, members.member_add(add_request).await);
    let mut maintenance = MaintenanceClient::new(node.channel().await);
    triggered_errors.assert_error(errors::BAD_TRANSFEREE, maintenance.move_leader(pb::MoveLeaderRequest { target_id: 99 }).await);
    let corruption_alarm = pb::AlarmRequest { action: 1, member_id: 0, alarm: pb::AlarmType::Corrupt as i32 };
    maintenance.alarm(corruption_alarm).await.expect("the alarm is raised");
    triggered_errors.assert_error(errors::CORRUPT, kv.put(put("a")).await);
    node.serving_state.set_leader(0, 2);
    let mut require_leader_request = Request::new(range(0));
    require_leader_request.metadata_mut().insert("hasleader", "true".parse().expect("the value is valid gRPC metadata"));
    triggered_errors.assert_error(errors::NO_LEADER, kv.range(require_leader_request).await);
    let store_config = concur_kv::Config { quota_bytes: 300, ..concur_kv::Config::default() };
    let small_quota_node = TestNode::start_with(TestOptions { store_config, ..TestOptions::default() }).await;
    let mut kv = KvClient::new(small_quota_node.channel().await);
    triggered_errors.assert_error(errors::NO_SPACE, kv.put(pb::PutRequest { value: vec![0; 400].into(), ..put("a") }).await);
}

async fn trigger_replica_errors(triggered_errors: &mut TriggeredErrors) {
    let (rejecting_node, is_leaderless) = (RejectingNode::default(), true);
    for (node, expected) in [
        (rejecting_node.clone(), errors::TOO_MANY_REQUESTS),
        (RejectingNode { rejection: Some(Refused::Expired), ..rejecting_node.clone() }, errors::TIMED_OUT),
        (RejectingNode { rejection: Some(Refused::Expired), is_leaderless, ..rejecting_node.clone() }, errors::NO_LEADER),
        (RejectingNode { rejection: Some(Refused::Stopping), ..rejecting_node }, errors::STOPPED),
    ] {
        let mut kv = KvClient::new(node.start().await);
        triggered_errors.assert_error(expected, kv.put(put("a")).await);
        triggered_errors.assert_error(expected, kv.range(pb::RangeRequest { key: Bytes::from_static(b"a"), ..Default::default() }).await);
    }
    let mut kv = KvClient::new(RejectingNode { is_disk_full: true, ..RejectingNode::default() }.start().await);
    triggered_errors.assert_error(errors::NO_SPACE, kv.put(put("a")).await);
    let delete = pb::DeleteRangeRequest { key: Bytes::from_static(b"a"), ..Default::default() };
    triggered_errors.assert_error(errors::TOO_MANY_REQUESTS, kv.delete_range(delete).await);
}

async fn trigger_membership_errors(triggered_errors: &mut TriggeredErrors) {
    let (name, address) = ("n7".to_owned(), "127.0.0.1:1".to_owned());
    for (change, expected) in [
        (ChangeError::NameTaken { name: name.clone() }, errors::MEMBER_EXISTS),
        (ChangeError::AddressTaken { address, name: name.clone() }, errors::PEER_URL_EXISTS),
        (ChangeError::Same { what: name.clone() }, errors::MEMBER_NOT_LEARNER),
        (ChangeError::NotSeen { name: name.clone() }, errors::LEARNER_NOT_READY),
        (ChangeError::NoMember { who: name.clone() }, errors::MEMBER_NOT_FOUND),
        (ChangeError::NoVoter { name: name.clone() }, errors::BAD_TRANSFEREE),
        (ChangeError::NoQuorum { voters: name.clone(), close: String::new() }, errors::UNHEALTHY),
        (ChangeError::NotIn, errors::NOT_FOR_LEARNER),
    ] {
        let mut members = ClusterClient::new(RejectingNode { change_error: Some(change), ..RejectingNode::default() }.start().await);
        triggered_errors.assert_error(expected, members.member_promote(pb::MemberPromoteRequest { id: 7 }).await);
    }
}

#[tokio::test]
async fn every_etcd_error_is_triggered_or_unreachable() {
    let mut triggered_errors = TriggeredErrors::default();
    trigger_store_errors(&mut triggered_errors).await;
    trigger_replica_errors(&mut triggered_errors).await;
    trigger_membership_errors(&mut triggered_errors).await;
    for error in errors::ALL.iter().filter(|error| !is_auth_error(error)) {
        let exemption = UNREACHABLE_ERRORS.iter().find(|(other, _)| other == error);
        match (triggered_errors.0.contains_key(error.text), exemption) {
            (true, None) | (false, Some(_)) => {}
            (true, Some((_, reason))) => panic!("triggered, but listed as unreachable: {} ({reason})", error.text),
            (false, None) => panic!("neither triggered nor listed as unreachable: {}", error.text),
        }
    }
    assert!(UNREACHABLE_ERRORS.iter().all(|(error, reason)| errors::ALL.contains(error) && !reason.is_empty()));
}
