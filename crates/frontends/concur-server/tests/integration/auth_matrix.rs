//! The permission matrix: the expected outcome of every API call for every kind of user.
//!
//! The tests read the list of calls from the `.proto` files, and fail if the table differs from it.

use std::collections::BTreeSet;

use crate::common::{IDENTITY, TestNode, TestOptions, auth_commands};
use bytes::Bytes;
use concur_kv::{Command, LeaseId, Put};
use concur_proto::authpb;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_proto::v3electionpb as election;
use concur_proto::v3electionpb::election_client::ElectionClient;
use concur_proto::v3lockpb as lock;
use concur_proto::v3lockpb::lock_client::LockClient;
use pb::request_op::Request as Op;
use pb::watch_request::RequestUnion;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

/// The user of each column: auth disabled; no token; a user without permissions; a reader of `k`; a writer of `k`; root.
const USER_COLUMNS: [&str; 6] = ["off", "nobody", "guest", "reader", "writer", "root"];

/// `ok`: success; `no_user`: "user name is empty"; `denied`: "permission denied"; `other`: unsupported for all users, or rejected for
/// another reason.
const PERMISSION_TABLE: &[(&str, [&str; 6])] = &[
    ("KV/Range", ["ok", "no_user", "denied", "ok", "denied", "ok"]),
    ("KV/RangeStream", ["ok", "no_user", "denied", "ok", "denied", "ok"]),
    ("KV/Put", ["ok", "no_user", "denied", "denied", "ok", "ok"]),
    ("KV/Put with prev_kv", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("KV/DeleteRange", ["ok", "no_user", "denied", "denied", "ok", "ok"]),
    ("KV/Txn", ["ok", "no_user", "denied", "denied", "ok", "ok"]),
    ("KV/Txn that reads", ["ok", "no_user", "denied", "ok", "denied", "ok"]),
    ("KV/Compact", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Watch/Watch", ["ok", "no_user", "denied", "ok", "denied", "ok"]),
    ("Watch/Watch with an open range", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Lease/LeaseGrant", ["ok", "no_user", "ok", "ok", "ok", "ok"]),
    ("Lease/LeaseRevoke", ["ok", "no_user", "denied", "denied", "ok", "ok"]),
    ("Lease/LeaseKeepAlive", ["ok", "no_user", "denied", "denied", "ok", "ok"]),
    ("Lease/LeaseTimeToLive", ["ok", "no_user", "ok", "ok", "ok", "ok"]),
    ("Lease/LeaseTimeToLive with keys", ["ok", "no_user", "denied", "ok", "denied", "ok"]),
    ("Lease/LeaseLeases", ["ok", "no_user", "denied", "ok", "denied", "ok"]),
    ("Cluster/MemberAdd", ["other", "no_user", "denied", "denied", "denied", "other"]),
    ("Cluster/MemberRemove", ["other", "no_user", "denied", "denied", "denied", "other"]),
    ("Cluster/MemberUpdate", ["other", "no_user", "denied", "denied", "denied", "other"]),
    ("Cluster/MemberPromote", ["other", "no_user", "denied", "denied", "denied", "other"]),
    ("Cluster/MemberList", ["ok", "no_user", "ok", "ok", "ok", "ok"]),
    ("Maintenance/Alarm", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Maintenance/Alarm that lists", ["ok", "no_user", "ok", "ok", "ok", "ok"]),
    ("Maintenance/Status", ["ok", "no_user", "ok", "ok", "ok", "ok"]),
    ("Maintenance/Defragment", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Maintenance/Hash", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Maintenance/HashKV", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Maintenance/Snapshot", ["other", "no_user", "denied", "denied", "denied", "other"]),
    ("Maintenance/MoveLeader", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Maintenance/Downgrade", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/AuthEnable", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/AuthDisable", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/AuthStatus", ["ok", "ok", "ok", "ok", "ok", "ok"]),
    ("Auth/Authenticate", ["other", "ok", "ok", "ok", "ok", "ok"]),
    ("Auth/UserAdd", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/UserGet", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/UserGet of the reader", ["ok", "no_user", "denied", "ok", "denied", "ok"]),
    ("Auth/UserList", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/UserDelete", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/UserChangePassword", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/UserGrantRole", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/UserRevokeRole", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/RoleAdd", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/RoleGet", ["ok", "no_user", "denied", "ok", "denied", "ok"]),
    ("Auth/RoleList", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/RoleDelete", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/RoleGrantPermission", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Auth/RoleRevokePermission", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Lock/Lock", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Lock/Unlock", ["ok", "no_user", "denied", "denied", "ok", "ok"]),
    ("Election/Campaign", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Election/Proclaim", ["other", "no_user", "denied", "denied", "denied", "other"]),
    ("Election/Leader", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Election/Observe", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
    ("Election/Resign", ["ok", "no_user", "denied", "denied", "denied", "ok"]),
];

/// The calls that etcd's `.proto` files declare.
fn declared_rpcs() -> BTreeSet<String> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../concur-proto/proto/etcd");
    let mut calls = BTreeSet::new();
    for file in std::fs::read_dir(directory).expect("the .proto directory is readable") {
        let text = std::fs::read_to_string(file.expect("the directory entry is readable").path()).expect("the .proto file is readable");
        let mut service = "";
        for line in text.lines().map(str::trim) {
            if let Some(rest) = line.strip_prefix("service ") {
                service = rest.split([' ', '{']).next().unwrap_or_default();
            } else if let Some(rest) = line.strip_prefix("rpc ") {
                calls.insert(format!("{service}/{}", rest.split(['(', ' ']).next().unwrap_or_default()));
            }
        }
    }
    calls
}

#[test]
fn table_covers_every_rpc() {
    let call_name = |row: &&(&str, [&str; 6])| row.0.split(' ').next().unwrap_or_default().to_owned();
    let table: BTreeSet<String> = PERMISSION_TABLE.iter().map(|row| call_name(&row)).collect();
    assert_eq!(table, declared_rpcs());
    assert_eq!(table.len(), 49);
}

#[tokio::test]
async fn permissions_match_the_table() {
    let mut mismatches = Vec::new();
    for column in 0..USER_COLUMNS.len() {
        let node = start_node(column > 0).await;
        let token = match USER_COLUMNS[column] {
            "off" | "nobody" => None,
            user => Some(authenticate(node.channel().await, user).await),
        };
        for (call, expected) in PERMISSION_TABLE {
            // A call that changes users or deletes the key gets a fresh node.
            let needs_fresh_node = ["Auth/", "KV/Delete", "Lease/LeaseRevoke", "Maintenance/Alarm", "Lock/", "Election/"]
                .iter()
                .any(|prefix| call.starts_with(prefix));
            let (fresh_node, token) = match (&token, needs_fresh_node) {
                (token, false) => (None, token.clone()),
                (None, true) => (Some(start_node(column > 0).await), None),
                (Some(_), true) => {
                    let node = start_node(true).await;
                    let token = authenticate(node.channel().await, USER_COLUMNS[column]).await;
                    (Some(node), Some(token))
                }
            };
            let status = make_call(fresh_node.as_ref().unwrap_or(&node), call, token.as_deref()).await.err();
            let actual = match status.as_ref().map(|status| (status.code(), status.message())) {
                None => "ok",
                Some((Code::InvalidArgument, "etcdserver: user name is empty")) => "no_user",
                Some((Code::PermissionDenied, "etcdserver: permission denied")) => "denied",
                // etcd serves locks and elections through an internal client, which drops the code.
                Some((Code::Unknown, "etcdserver: user name is empty")) if uses_wait_queue(call) => "no_user",
                Some((Code::Unknown, "etcdserver: permission denied")) if uses_wait_queue(call) => "denied",
                Some((Code::Unknown, "election: not leader")) => "other",
                // The test node has no state on disk.
                Some((Code::Unavailable, _)) if *call == "Maintenance/Snapshot" => "other",
                // The test node's membership is fixed.
                Some((Code::Unimplemented | Code::FailedPrecondition, _)) => "other",
                Some(_) => "unexpected",
            };
            if actual != expected[column] {
                mismatches.push(format!("{call}, {}: expected {}, saw {actual}: {status:?}", USER_COLUMNS[column], expected[column]));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

fn uses_wait_queue(call: &str) -> bool {
    call.starts_with("Lock/") || call.starts_with("Election/")
}

/// Starts a node with users, a key `k` on lease 7, a lease 8 without keys, and an election `led` that has a leader.
async fn start_node(is_auth_enabled: bool) -> TestNode {
    let mut initial_commands = vec![
        Command::LeaseGrant { id: LeaseId(7), ttl_s: 600 },
        Command::LeaseGrant { id: LeaseId(8), ttl_s: 600 },
        Command::Put(Put { key: "k".into(), value: "v".into(), lease: LeaseId(7), ..Put::default() }),
        Command::Put(Put { key: "led/8".into(), value: "v".into(), ..Put::default() }),
    ];
    initial_commands.extend(auth_commands(is_auth_enabled));
    TestNode::start_with(TestOptions { initial_commands, ..TestOptions::default() }).await
}

async fn authenticate(channel: Channel, name: &str) -> String {
    let request = pb::AuthenticateRequest { name: name.into(), password: "secret".into() };
    AuthClient::new(channel).authenticate(request).await.expect("the login succeeds").into_inner().token
}

/// Makes a call. For a stream, the first response decides the outcome.
async fn make_call(node: &TestNode, call: &str, token: Option<&str>) -> Result<(), Status> {
    let channel = node.channel().await;
    match call.split_once('/').expect("the call is `Service/Method`").0 {
        "KV" => call_kv(KvClient::new(channel), call, token).await,
        "Watch" => call_watch(WatchClient::new(channel), call, token).await,
        "Lease" => call_lease(LeaseClient::new(channel), call, token).await,
        "Cluster" => call_cluster(ClusterClient::new(channel), call, token).await,
        "Maintenance" => call_maintenance(MaintenanceClient::new(channel), call, token).await,
        "Auth" => call_auth(AuthClient::new(channel), call, token).await,
        _ => call_lock_or_election(channel, call, token).await,
    }
}

fn with_token<T>(message: T, token: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("the token is valid gRPC metadata"));
    }
    request
}

async fn first_message<T>(mut stream: Streaming<T>) -> Result<(), Status> {
    stream.message().await.map(drop)
}

fn test_key() -> Bytes {
    Bytes::from_static(b"k")
}

async fn call_kv(mut client: KvClient<Channel>, call: &str, token: Option<&str>) -> Result<(), Status> {
    let put = pb::PutRequest { key: test_key(), ignore_lease: true, ..Default::default() };
    let range = pb::RangeRequest { key: test_key(), ..Default::default() };
    let op = |request| pb::RequestOp { request: Some(request) };
    let nested_txn = |request| op(Op::RequestTxn(pb::TxnRequest { success: vec![op(request)], ..Default::default() }));
    match call {
        "KV/Range" => client.range(with_token(range, token)).await.map(drop),
        "KV/RangeStream" => first_message(client.range_stream(with_token(range, token)).await?.into_inner()).await,
        "KV/Put" => client.put(with_token(put, token)).await.map(drop),
        "KV/Put with prev_kv" => client.put(with_token(pb::PutRequest { prev_kv: true, ..put }, token)).await.map(drop),
        "KV/DeleteRange" => {
            client.delete_range(with_token(pb::DeleteRangeRequest { key: test_key(), ..Default::default() }, token)).await.map(drop)
        }
        "KV/Txn" => {
            let txn = pb::TxnRequest { failure: vec![nested_txn(Op::RequestPut(put))], ..Default::default() };
            client.txn(with_token(txn, token)).await.map(drop)
        }
        "KV/Txn that reads" => {
            let txn = pb::TxnRequest { success: vec![nested_txn(Op::RequestRange(range))], ..Default::default() };
            client.txn(with_token(txn, token)).await.map(drop)
        }
        "KV/Compact" => client.compact(with_token(pb::CompactionRequest { revision: 2, physical: false }, token)).await.map(drop),
        _ => panic!("{call}"),
    }
}

async fn call_watch(mut client: WatchClient<Channel>, call: &str, token: Option<&str>) -> Result<(), Status> {
    let range_end = if call == "Watch/Watch" { Bytes::new() } else { Bytes::from_static(&[0]) };
    let create = pb::WatchCreateRequest { key: test_key(), range_end, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stream = client.watch(with_token(tokio_stream::iter([request]), token)).await?.into_inner();
    let response = stream.message().await?.expect("a response arrives");
    assert!(response.created);
    if !response.canceled {
        return Ok(());
    }
    assert_eq!(response.watch_id, -1);
    let rejection = response.cancel_reason.strip_prefix("rpc error: code = ").and_then(|rest| rest.split_once(" desc = "));
    Err(match rejection.expect("the cancel reason is a gRPC status") {
        ("InvalidArgument", text) => Status::invalid_argument(text),
        ("PermissionDenied", text) => Status::permission_denied(text),
        unexpected => panic!("{unexpected:?}"),
    })
}

async fn call_lease(mut client: LeaseClient<Channel>, call: &str, token: Option<&str>) -> Result<(), Status> {
    let time_to_live = |keys| pb::LeaseTimeToLiveRequest { id: 7, keys };
    match call {
        "Lease/LeaseGrant" => client.lease_grant(with_token(pb::LeaseGrantRequest { ttl: 60, id: 0 }, token)).await.map(drop),
        "Lease/LeaseRevoke" => client.lease_revoke(with_token(pb::LeaseRevokeRequest { id: 7 }, token)).await.map(drop),
        "Lease/LeaseKeepAlive" => {
            let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
            first_message(client.lease_keep_alive(with_token(requests, token)).await?.into_inner()).await
        }
        "Lease/LeaseTimeToLive" => client.lease_time_to_live(with_token(time_to_live(false), token)).await.map(drop),
        "Lease/LeaseTimeToLive with keys" => client.lease_time_to_live(with_token(time_to_live(true), token)).await.map(drop),
        "Lease/LeaseLeases" => client.lease_leases(with_token(pb::LeaseLeasesRequest {}, token)).await.map(drop),
        _ => panic!("{call}"),
    }
}

async fn call_cluster(mut client: ClusterClient<Channel>, call: &str, token: Option<&str>) -> Result<(), Status> {
    let (id, urls) = (IDENTITY.member, vec!["http://127.0.0.1:1".to_owned()]);
    match call {
        "Cluster/MemberAdd" => {
            client.member_add(with_token(pb::MemberAddRequest { peer_ur_ls: urls, ..Default::default() }, token)).await.map(drop)
        }
        "Cluster/MemberRemove" => client.member_remove(with_token(pb::MemberRemoveRequest { id }, token)).await.map(drop),
        "Cluster/MemberUpdate" => client.member_update(with_token(pb::MemberUpdateRequest { id, peer_ur_ls: urls }, token)).await.map(drop),
        "Cluster/MemberPromote" => client.member_promote(with_token(pb::MemberPromoteRequest { id }, token)).await.map(drop),
        "Cluster/MemberList" => client.member_list(with_token(pb::MemberListRequest { linearizable: true }, token)).await.map(drop),
        _ => panic!("{call}"),
    }
}

async fn call_maintenance(mut client: MaintenanceClient<Channel>, call: &str, token: Option<&str>) -> Result<(), Status> {
    match call {
        "Maintenance/Alarm" => client.alarm(with_token(pb::AlarmRequest { action: 1, member_id: 5, alarm: 1 }, token)).await.map(drop),
        "Maintenance/Alarm that lists" => client.alarm(with_token(pb::AlarmRequest::default(), token)).await.map(drop),
        "Maintenance/Status" => client.status(with_token(pb::StatusRequest {}, token)).await.map(drop),
        "Maintenance/Defragment" => client.defragment(with_token(pb::DefragmentRequest {}, token)).await.map(drop),
        "Maintenance/Hash" => client.hash(with_token(pb::HashRequest {}, token)).await.map(drop),
        "Maintenance/HashKV" => client.hash_kv(with_token(pb::HashKvRequest { revision: 0 }, token)).await.map(drop),
        "Maintenance/Snapshot" => first_message(client.snapshot(with_token(pb::SnapshotRequest {}, token)).await?.into_inner()).await,
        "Maintenance/MoveLeader" => {
            client.move_leader(with_token(pb::MoveLeaderRequest { target_id: IDENTITY.member }, token)).await.map(drop)
        }
        "Maintenance/Downgrade" => {
            client.downgrade(with_token(pb::DowngradeRequest { version: "3.6.0".into(), ..Default::default() }, token)).await.map(drop)
        }
        _ => panic!("{call}"),
    }
}

async fn call_auth(mut client: AuthClient<Channel>, call: &str, token: Option<&str>) -> Result<(), Status> {
    let (name, role) = ("guest".to_owned(), "reads".to_owned());
    let perm = authpb::Permission { perm_type: 0, key: test_key(), range_end: Bytes::new() };
    match call {
        "Auth/AuthEnable" => client.auth_enable(with_token(pb::AuthEnableRequest {}, token)).await.map(drop),
        "Auth/AuthDisable" => client.auth_disable(with_token(pb::AuthDisableRequest {}, token)).await.map(drop),
        "Auth/AuthStatus" => client.auth_status(with_token(pb::AuthStatusRequest {}, token)).await.map(drop),
        "Auth/Authenticate" => client
            .authenticate(with_token(pb::AuthenticateRequest { name: "root".into(), password: "secret".into() }, token))
            .await
            .map(drop),
        "Auth/UserAdd" => {
            let options = Some(authpb::UserAddOptions { no_password: true });
            let request = pb::AuthUserAddRequest { name: "more".into(), options, ..Default::default() };
            client.user_add(with_token(request, token)).await.map(drop)
        }
        "Auth/UserGet" => client.user_get(with_token(pb::AuthUserGetRequest { name: "root".into() }, token)).await.map(drop),
        "Auth/UserGet of the reader" => {
            client.user_get(with_token(pb::AuthUserGetRequest { name: "reader".into() }, token)).await.map(drop)
        }
        "Auth/UserList" => client.user_list(with_token(pb::AuthUserListRequest {}, token)).await.map(drop),
        "Auth/UserDelete" => client.user_delete(with_token(pb::AuthUserDeleteRequest { name }, token)).await.map(drop),
        "Auth/UserChangePassword" => {
            client.user_change_password(with_token(pb::AuthUserChangePasswordRequest { name, ..Default::default() }, token)).await.map(drop)
        }
        "Auth/UserGrantRole" => {
            client.user_grant_role(with_token(pb::AuthUserGrantRoleRequest { user: name, role }, token)).await.map(drop)
        }
        "Auth/UserRevokeRole" => {
            let request = pb::AuthUserRevokeRoleRequest { name: "reader".into(), role };
            client.user_revoke_role(with_token(request, token)).await.map(drop)
        }
        "Auth/RoleAdd" => client.role_add(with_token(pb::AuthRoleAddRequest { name: "more".into() }, token)).await.map(drop),
        "Auth/RoleGet" => client.role_get(with_token(pb::AuthRoleGetRequest { role }, token)).await.map(drop),
        "Auth/RoleList" => client.role_list(with_token(pb::AuthRoleListRequest {}, token)).await.map(drop),
        "Auth/RoleDelete" => client.role_delete(with_token(pb::AuthRoleDeleteRequest { role }, token)).await.map(drop),
        "Auth/RoleGrantPermission" => {
            let request = pb::AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) };
            client.role_grant_permission(with_token(request, token)).await.map(drop)
        }
        "Auth/RoleRevokePermission" => {
            let request = pb::AuthRoleRevokePermissionRequest { role, key: test_key(), range_end: Bytes::new() };
            client.role_revoke_permission(with_token(request, token)).await.map(drop)
        }
        _ => panic!("{call}"),
    }
}

async fn call_lock_or_election(channel: Channel, call: &str, token: Option<&str>) -> Result<(), Status> {
    let (mut locks, mut elections) = (LockClient::new(channel.clone()), ElectionClient::new(channel));
    let (key, leader_request) = (test_key(), election::LeaderRequest { name: "led".into() });
    let leader = Some(election::LeaderKey { name: test_key(), key: test_key(), rev: 1, lease: 7 });
    match call {
        "Lock/Lock" => locks.lock(with_token(lock::LockRequest { name: key, lease: 0 }, token)).await.map(drop),
        "Lock/Unlock" => locks.unlock(with_token(lock::UnlockRequest { key }, token)).await.map(drop),
        "Election/Campaign" => {
            elections.campaign(with_token(election::CampaignRequest { name: key, ..Default::default() }, token)).await.map(drop)
        }
        "Election/Proclaim" => elections.proclaim(with_token(election::ProclaimRequest { leader, value: key }, token)).await.map(drop),
        "Election/Leader" => elections.leader(with_token(leader_request, token)).await.map(drop),
        "Election/Observe" => first_message(elections.observe(with_token(leader_request, token)).await?.into_inner()).await,
        "Election/Resign" => elections.resign(with_token(election::ResignRequest { leader }, token)).await.map(drop),
        _ => panic!("{call}"),
    }
}
