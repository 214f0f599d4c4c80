//! Authentication in an in-process cluster: users and tokens are valid on every member under any strategy, and every frontend checks them.

use crate::started::wait_until_started;
use concur::{Cluster, Leadership, Optimistic, System, Timeouts};
use concur_base::Wire;
use concur_client::kv::{Command, KvError, Put, Query};
use concur_client::{ClientError, ErrorCause, Login, Options, Store, Watch};
use concur_kv::Account;
use concur_proto::concur::v1 as native;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_testkit::TIMEOUT;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

pub(crate) async fn start_cluster(system: System) -> (Cluster, Vec<Channel>) {
    let heartbeat = Duration::from_millis(50);
    let timeouts = Timeouts { heartbeat, election: 20 * heartbeat, request: TIMEOUT, ..Timeouts::default() };
    let cluster = System { quorum_size: 3, timeouts, ..system }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let mut channels = Vec::new();
    for member in cluster.members() {
        let url = format!("http://{}", member.client_addresses()[0]);
        channels.push(Channel::from_shared(url).unwrap().connect().await.unwrap());
    }
    (cluster, channels)
}

/// Adds root, and alice with write access to `a`, through different members, then enables auth.
pub(crate) async fn enable_auth(channels: &[Channel]) {
    let mut auth: Vec<_> = channels.iter().cloned().map(AuthClient::new).collect();
    let user = |name: &str| pb::AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() };
    let grant = |user: &str, role: &str| pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    auth[0].user_add(user("root")).await.unwrap();
    auth[1].user_grant_role(grant("root", "root")).await.unwrap();
    auth[2].user_add(user("alice")).await.unwrap();
    auth[0].role_add(pb::AuthRoleAddRequest { name: "r".into() }).await.unwrap();
    let perm = concur_proto::authpb::Permission { perm_type: 2, key: "a".into(), range_end: "".into() };
    auth[1].role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) }).await.unwrap();
    auth[2].user_grant_role(grant("alice", "r")).await.unwrap();
    auth[0].auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    wait_for_all_members(channels).await;
}

/// Waits until every member has applied all acknowledged writes. As in etcd, a lagging member makes its clients retry.
async fn wait_for_all_members(channels: &[Channel]) {
    for channel in channels {
        AuthClient::new(channel.clone()).auth_status(pb::AuthStatusRequest {}).await.unwrap();
    }
}

pub(crate) async fn authenticate(channel: &Channel, name: &str) -> String {
    let request = pb::AuthenticateRequest { name: name.into(), password: "secret".into() };
    AuthClient::new(channel.clone()).authenticate(request).await.unwrap().into_inner().token
}

pub(crate) fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

fn put_request(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: bytes::Bytes::copy_from_slice(key.as_bytes()), ..Default::default() }
}

fn status_code<T>(result: Result<T, Status>) -> Code {
    result.err().map_or(Code::Ok, |status| status.code())
}

async fn check_token_on_every_member(system: System) {
    let (cluster, channels) = start_cluster(system).await;
    enable_auth(&channels).await;
    for issuer in &channels {
        let alice_token = authenticate(issuer, "alice").await;
        for channel in &channels {
            let mut kv = KvClient::new(channel.clone());
            kv.put(with_token(put_request("a"), &alice_token)).await.unwrap();
            assert_eq!(status_code(kv.put(with_token(put_request("b"), &alice_token)).await), Code::PermissionDenied);
            let range = pb::RangeRequest { key: "a".into(), ..Default::default() };
            assert_eq!(kv.range(with_token(range.clone(), &alice_token)).await.unwrap().into_inner().count, 1);
            assert_eq!(status_code(kv.range(range).await), Code::InvalidArgument);
        }
    }
    let (root_token, alice_token) = (authenticate(&channels[0], "root").await, authenticate(&channels[1], "alice").await);
    let mut auth = AuthClient::new(channels[2].clone());
    auth.role_delete(with_token(pb::AuthRoleDeleteRequest { role: "r".into() }, &root_token)).await.unwrap();
    wait_for_all_members(&channels).await;
    for channel in &channels {
        assert_eq!(
            status_code(KvClient::new(channel.clone()).put(with_token(put_request("a"), &alice_token)).await),
            Code::PermissionDenied
        );
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn token_is_valid_on_every_member_with_a_leader() {
    check_token_on_every_member(System { decision_making: Leadership::Raft.into(), ..System::default() }).await;
}

#[tokio::test]
async fn token_is_valid_on_every_member_without_a_leader() {
    check_token_on_every_member(System { decision_making: Optimistic::EPaxos.into(), ..System::default() }).await;
}

#[tokio::test]
async fn native_frontend_enforces_auth() {
    let (cluster, channels) = start_cluster(System { decision_making: Leadership::Raft.into(), ..System::default() }).await;
    enable_auth(&channels).await;
    let (root_token, alice_token) = (authenticate(&channels[0], "root").await, authenticate(&channels[0], "alice").await);
    let mut client = ConcurClient::new(channels[0].clone());
    let execute = |command: Command| native::ExecuteRequest { command: command.to_bytes(), ..Default::default() };
    let read = |query: Query| native::ReadRequest { query: query.to_bytes(), ..Default::default() };
    let put_command = |key: &'static str| Command::Put(Put { key: key.into(), ..Put::default() });
    let is_rejected =
        |reply: bytes::Bytes| matches!(concur_client::kv::Reply::from_bytes(&reply), Ok(concur_client::kv::Reply::Refused(_)));
    // The store authorises these commands like those of any other frontend.
    assert!(is_rejected(client.execute(execute(put_command("a"))).await.unwrap().into_inner().reply));
    assert!(is_rejected(client.execute(with_token(execute(put_command("b")), &alice_token)).await.unwrap().into_inner().reply));
    assert!(!is_rejected(client.execute(with_token(execute(put_command("a")), &alice_token)).await.unwrap().into_inner().reply));
    assert_eq!(status_code(client.execute(with_token(execute(put_command("a")), "nobodys.1")).await), Code::Unauthenticated);
    // An external request cannot assert its own identity.
    assert_eq!(status_code(client.execute(execute(put_command("b").by_node())).await), Code::InvalidArgument);
    assert_eq!(status_code(client.execute(with_token(execute(put_command("b").by_node()), &alice_token)).await), Code::InvalidArgument);
    let forged_query = Query::As { asker: Account::Node, query: Box::new(Query::Users) };
    assert_eq!(status_code(client.read(with_token(read(forged_query), &alice_token)).await), Code::InvalidArgument);
    // Requests that the store does not authorise itself.
    assert_eq!(status_code(client.status(native::StatusRequest {}).await), Code::InvalidArgument);
    assert_eq!(status_code(client.status(with_token(native::StatusRequest {}, &alice_token)).await), Code::Ok);
    assert_eq!(status_code(client.snapshot(native::SnapshotRequest::default()).await), Code::InvalidArgument);
    assert_eq!(status_code(client.snapshot(with_token(native::SnapshotRequest::default(), &alice_token)).await), Code::PermissionDenied);
    assert_eq!(status_code(client.snapshot(with_token(native::SnapshotRequest::default(), &root_token)).await), Code::Ok);
    assert_eq!(status_code(client.change(with_token(native::ChangeRequest::default(), &alice_token)).await), Code::PermissionDenied);
    assert_eq!(
        status_code(client.open_session(native::OpenSessionRequest { session: 5, ..Default::default() }).await),
        Code::InvalidArgument
    );
    let create = native::WatchCreate { id: 1, key: "b".into(), ..Default::default() };
    let request = native::WatchRequest { request: Some(native::watch_request::Request::Create(create)) };
    let mut watcher = client.watch(with_token(tokio_stream::iter([request]), &alice_token)).await.unwrap().into_inner();
    let reply = watcher.message().await.unwrap().unwrap();
    assert!(reply.ended.contains("permission denied"), "{reply:?}");
    let metadata = reply.metadata.unwrap().append_to(Default::default()).unwrap();
    assert_eq!(metadata.get(concur_proto::metadata::ERROR_CAUSE).unwrap(), "permission_denied");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn login_renews_the_token_of_calls_and_watches() {
    let (cluster, channels) = start_cluster(System::default()).await;
    let open = |password: &str| {
        let defaults = Options::new(cluster.members().iter().map(|member| member.client_addresses()[0].to_string()));
        Store::open(Options { login: Some(Login::new("alice", password)), timeout: TIMEOUT, attempt_time_max: TIMEOUT, ..defaults })
            .unwrap()
    };
    let store = open("secret");
    store.put("a", "open").await.unwrap();
    enable_auth(&channels).await;
    // The store itself rejects a request without a token, and the frontend one with an invalid token.
    for (token, version) in [("", 2), ("expired.1", 3)] {
        store.client().set_auth_token(token).unwrap();
        let mut watcher = store.watch(Watch::key("a")).await.unwrap();
        store.client().set_auth_token(token).unwrap();
        store.put("a", token).await.unwrap();
        store.client().set_auth_token(token).unwrap();
        assert_eq!(store.get("a").await.unwrap().unwrap().version, version);
        assert_eq!(watcher.next().await.unwrap().unwrap().value, Some(token.into()));
    }
    let denial = store.put("b", "").await.unwrap_err();
    assert!(denial.is_permission_denied() && !denial.is_unauthenticated(), "{denial}");
    let lock_denial = store.lock("b", TIMEOUT).await.unwrap_err();
    let registration_denial = store.service("b").register("one", "", TIMEOUT).await.unwrap_err();
    for denial in [lock_denial, registration_denial] {
        assert_eq!(denial, ClientError::Store(KvError::PermissionDenied));
    }
    let refusal = open("wrong").put("a", "").await.unwrap_err();
    assert!(refusal.is_unauthenticated() && !refusal.is_transient(), "{refusal}");
    assert_eq!([denial.error_cause(), refusal.error_cause()], [ErrorCause::PermissionDenied, ErrorCause::WrongPassword]);
    cluster.stop().await.unwrap();
}
