//! Tests of etcd's changes to users and permissions.

use concur_proto::authpb;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pb::request_op::Request as Op;
use tonic::{Code, Request};

use super::watch::{WatchSession, assert_not_created, watch_request};
use crate::test_server::{TestServer, assert_error, bytes, put, range, range_all, txn, with_token};

const DENIED: &str = "etcdserver: permission denied";
const EMPTY_USER: &str = "etcdserver: user name is empty";
const BAD_TOKEN: &str = "etcdserver: invalid auth token";

pub(crate) async fn auth_status_needs_no_token() {
    let server = TestServer::start_with_auth().await;
    let mut auth = AuthClient::new(server.channel().await);
    let status = auth.auth_status(pb::AuthStatusRequest {}).await.expect("the status request succeeds").into_inner();
    assert!(status.enabled && status.auth_revision > 1, "{status:?}");
    auth.auth_status(with_token(pb::AuthStatusRequest {}, &server.login("guest").await)).await.expect("the status request succeeds");
    assert_error(auth.auth_status(with_token(pb::AuthStatusRequest {}, "junk.7")).await, Code::Unauthenticated, BAD_TOKEN);
}

pub(crate) async fn txn_put_checks_prev_kv_and_lease_permissions() {
    let server = TestServer::start_with_auth().await;
    let mut kv = server.kv().await;
    let (writer_token, root_token) = (server.login("writer").await, server.login("root").await);
    kv.put(with_token(put("k", "v"), &writer_token)).await.expect("the put succeeds");
    let put_with_prev_kv = Op::RequestPut(pb::PutRequest { prev_kv: true, ..put("k", "w") });
    assert_error(kv.txn(with_token(txn(vec![put_with_prev_kv.clone()]), &writer_token)).await, Code::PermissionDenied, DENIED);
    let nested_txn = txn(vec![Op::RequestTxn(txn(vec![put_with_prev_kv]))]);
    assert_error(kv.txn(with_token(nested_txn, &writer_token)).await, Code::PermissionDenied, DENIED);
    let mut leases = LeaseClient::new(server.channel().await);
    leases.lease_grant(with_token(pb::LeaseGrantRequest { id: 9, ttl: 600 }, &root_token)).await.expect("the lease is granted");
    kv.put(with_token(pb::PutRequest { lease: 9, ..put("other", "v") }, &root_token)).await.expect("the put succeeds");
    let put_with_lease = Op::RequestPut(pb::PutRequest { lease: 9, ..put("k", "w") });
    assert_error(kv.txn(with_token(txn(vec![put_with_lease.clone()]), &writer_token)).await, Code::PermissionDenied, DENIED);
    assert_error(
        kv.txn(with_token(txn(vec![Op::RequestTxn(txn(vec![put_with_lease]))]), &writer_token)).await,
        Code::PermissionDenied,
        DENIED,
    );
    kv.txn(with_token(txn(vec![Op::RequestTxn(txn(vec![Op::RequestPut(put("k", "w"))]))]), &writer_token)).await.expect("the put succeeds");
}

pub(crate) async fn nested_txn_permissions_are_checked() {
    let server = TestServer::start_with_auth().await;
    let mut kv = server.kv().await;
    let reader_token = server.login("reader").await;
    let nested_txn = |op: Op| txn(vec![Op::RequestTxn(txn(vec![op]))]);
    assert_error(kv.txn(with_token(nested_txn(Op::RequestRange(range_all())), &reader_token)).await, Code::PermissionDenied, DENIED);
    assert_error(kv.txn(with_token(nested_txn(Op::RequestPut(put("k", "v"))), &reader_token)).await, Code::PermissionDenied, DENIED);
    let mut txn_with_compare = txn(vec![Op::RequestRange(range("k"))]);
    txn_with_compare.compare = vec![pb::Compare { key: bytes("other"), ..Default::default() }];
    assert_error(kv.txn(with_token(txn_with_compare.clone(), &reader_token)).await, Code::PermissionDenied, DENIED);
    assert_error(kv.txn(with_token(txn(vec![Op::RequestTxn(txn_with_compare)]), &reader_token)).await, Code::PermissionDenied, DENIED);
    kv.txn(with_token(nested_txn(Op::RequestRange(range("k"))), &reader_token)).await.expect("the read succeeds");
}

pub(crate) async fn lease_keys_require_read_permission() {
    let server = TestServer::start_with_auth().await;
    let (reader_token, root_token) = (server.login("reader").await, server.login("root").await);
    let (mut kv, mut leases) = (server.kv().await, LeaseClient::new(server.channel().await));
    leases.lease_grant(with_token(pb::LeaseGrantRequest { id: 9, ttl: 600 }, &root_token)).await.expect("the lease is granted");
    kv.put(with_token(pb::PutRequest { lease: 9, ..put("k", "") }, &root_token)).await.expect("the put succeeds");
    let ttl_request = |keys| with_token(pb::LeaseTimeToLiveRequest { id: 9, keys }, &reader_token);
    assert_eq!(leases.lease_time_to_live(ttl_request(true)).await.expect("the TTL request succeeds").into_inner().keys.len(), 1);
    kv.put(with_token(pb::PutRequest { lease: 9, ..put("other", "") }, &root_token)).await.expect("the put succeeds");
    assert_error(leases.lease_time_to_live(ttl_request(true)).await, Code::PermissionDenied, DENIED);
    assert_eq!(leases.lease_time_to_live(ttl_request(false)).await.expect("the TTL request succeeds").into_inner().granted_ttl, 600);
}

pub(crate) async fn every_call_requires_a_user() {
    let server = TestServer::start_with_auth().await;
    let mut leases = LeaseClient::new(server.channel().await);
    let (mut members, mut maintenance) = (ClusterClient::new(server.channel().await), MaintenanceClient::new(server.channel().await));
    let invalid_argument = Code::InvalidArgument;
    assert_error(server.kv().await.compact(pb::CompactionRequest::default()).await, invalid_argument, EMPTY_USER);
    assert_error(leases.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 60 }).await, invalid_argument, EMPTY_USER);
    assert_error(leases.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await, invalid_argument, EMPTY_USER);
    assert_error(leases.lease_leases(pb::LeaseLeasesRequest {}).await, invalid_argument, EMPTY_USER);
    assert_error(leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: false }).await, invalid_argument, EMPTY_USER);
    let renewal_requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
    let renewal = match leases.lease_keep_alive(renewal_requests).await {
        Ok(stream) => stream.into_inner().message().await,
        Err(status) => Err(status),
    };
    assert_error(renewal, invalid_argument, EMPTY_USER);
    assert_error(members.member_list(pb::MemberListRequest { linearizable: false }).await, invalid_argument, EMPTY_USER);
    for action in [0, 1, 2] {
        assert_error(maintenance.alarm(pb::AlarmRequest { action, member_id: 0, alarm: 1 }).await, invalid_argument, EMPTY_USER);
    }
    assert_error(maintenance.status(pb::StatusRequest {}).await, invalid_argument, EMPTY_USER);
}

pub(crate) async fn maintenance_requires_root() {
    let server = TestServer::start_with_auth().await;
    let (reader_token, root_token) = (server.login("reader").await, server.login("root").await);
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    maintenance.status(with_token(pb::StatusRequest {}, &reader_token)).await.expect("the status request succeeds");
    maintenance.alarm(with_token(pb::AlarmRequest::default(), &reader_token)).await.expect("the alarms are listed");
    let permission_denied = Code::PermissionDenied;
    assert_error(
        maintenance.alarm(with_token(pb::AlarmRequest { action: 1, member_id: 0, alarm: 1 }, &reader_token)).await,
        permission_denied,
        DENIED,
    );
    assert_error(maintenance.defragment(with_token(pb::DefragmentRequest {}, &reader_token)).await, permission_denied, DENIED);
    assert_error(maintenance.hash(with_token(pb::HashRequest {}, &reader_token)).await, permission_denied, DENIED);
    assert_error(maintenance.hash_kv(with_token(pb::HashKvRequest { revision: 0 }, &reader_token)).await, permission_denied, DENIED);
    assert_error(
        maintenance.move_leader(with_token(pb::MoveLeaderRequest { target_id: 1 }, &reader_token)).await,
        permission_denied,
        DENIED,
    );
    assert_error(
        maintenance.downgrade(with_token(pb::DowngradeRequest { action: 2, version: String::new() }, &reader_token)).await,
        permission_denied,
        DENIED,
    );
    let snapshot = match maintenance.snapshot(with_token(pb::SnapshotRequest {}, &reader_token)).await {
        Ok(stream) => stream.into_inner().message().await,
        Err(status) => Err(status),
    };
    assert_error(snapshot, permission_denied, DENIED);
    assert_error(
        server.kv().await.compact(with_token(pb::CompactionRequest { revision: 1, physical: false }, &reader_token)).await,
        permission_denied,
        DENIED,
    );
    maintenance.hash_kv(with_token(pb::HashKvRequest { revision: 0 }, &root_token)).await.expect("the hash is computed");
}

pub(crate) async fn tokens_are_ignored_while_auth_is_disabled() {
    let server = TestServer::start().await;
    server.kv().await.put(with_token(put("a", "v"), "junk")).await.expect("the put succeeds");
    let request = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let result = AuthClient::new(server.channel().await).authenticate(request).await;
    assert_error(result, Code::FailedPrecondition, "etcdserver: authentication is not enabled");
}

pub(crate) async fn permission_on_empty_range_is_rejected() {
    let server = TestServer::start_with_auth().await;
    let root_token = server.login("root").await;
    let mut auth = AuthClient::new(server.channel().await);
    let mut grant = async |perm: Option<(&str, &str)>| {
        let perm = perm.map(|(key, end)| authpb::Permission { perm_type: 0, key: bytes(key), range_end: bytes(end) });
        auth.role_grant_permission(with_token(pb::AuthRoleGrantPermissionRequest { name: "reads".into(), perm }, &root_token)).await
    };
    assert_error(grant(None).await, Code::InvalidArgument, "etcdserver: permission not given");
    for empty_range in [("b", "a"), ("b", "b"), ("", "")] {
        assert_error(grant(Some(empty_range)).await, Code::InvalidArgument, "etcdserver: invalid auth management");
    }
    for valid_range in [("b", "c"), ("b", "\0"), ("b", ""), ("\0", "\0")] {
        grant(Some(valid_range)).await.expect("the permission is granted");
    }
}

pub(crate) async fn watch_requires_read_permission() {
    let server = TestServer::start_with_auth().await;
    let denied_reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let reader_token = server.login("reader").await;
    let mut watches = WatchSession::open(&server, Some(&reader_token)).await;
    for (key, end) in [("k", "\0"), ("k", "l"), ("", "\0"), ("k\0", ""), ("other", ""), ("", "")] {
        assert_not_created(&watches.create(watch_request(key, end)).await, denied_reason);
    }
    let negative_revision = pb::WatchCreateRequest { start_revision: -1, ..watch_request("other", "") };
    assert_not_created(&watches.create(negative_revision).await, "etcdserver: mvcc: required revision has been compacted");
    assert_eq!(watches.create(watch_request("k", "")).await.watch_id, 0);
    let empty_user = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    assert_not_created(&WatchSession::open(&server, None).await.create(watch_request("k", "")).await, empty_user);
    let invalid_token = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    assert_not_created(&WatchSession::open(&server, Some("junk.7")).await.create(watch_request("k", "")).await, invalid_token);
}

pub(crate) async fn token_is_accepted_in_either_header() {
    let server = TestServer::start_with_auth().await;
    let reader_token = server.login("reader").await;
    let mut kv = server.kv().await;
    assert_error(kv.range(with_token(range("k"), "junk.7")).await, Code::Unauthenticated, BAD_TOKEN);
    assert_error(kv.range(range("k")).await, Code::InvalidArgument, EMPTY_USER);
    for name in ["token", "authorization"] {
        let mut request = Request::new(range("k"));
        request.metadata_mut().insert(name, reader_token.parse().expect("the token is valid gRPC metadata"));
        kv.range(request).await.unwrap_or_else(|status| panic!("{name}: {status}"));
    }
    let auth_header = format!("Authorization: {reader_token}\r\n");
    assert_eq!(server.http_request("POST", "/v3/kv/range", &auth_header, r#"{"key":"aw=="}"#).await.0, 200);
    let (status, _, body) = server.http_request("POST", "/v3/kv/range", "Authorization: junk.7\r\n", r#"{"key":"aw=="}"#).await;
    assert!(status == 401 && body.contains(BAD_TOKEN), "{status} {body}");
}
