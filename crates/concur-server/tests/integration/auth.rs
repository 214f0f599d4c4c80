//! Tests users, tokens and certificates over a real socket, including the error codes and texts.

use std::time::Duration;

use crate::common::{TestNode, TestOptions, auth_commands};
use bytes::Bytes;
use concur_etcd_api::errors::{self, EtcdError};
use concur_kv_service::auth::AuthOptions;
use concur_proto::authpb;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::kv_server::Kv;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::maintenance_server::Maintenance;
use concur_tls::ClientName;

use tonic::transport::Channel;
use tonic::{Code, Request, Status};

async fn start_with_auth(auth: AuthOptions) -> TestNode {
    TestNode::start_with(TestOptions { initial_commands: auth_commands(true), auth, ..TestOptions::default() }).await
}

fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("a value"));
    request
}

async fn login(channel: &Channel, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(AuthClient::new(channel.clone()).authenticate(request).await?.into_inner().token)
}

fn range() -> pb::RangeRequest {
    pb::RangeRequest { key: Bytes::from_static(b"k"), ..Default::default() }
}

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..Default::default() }
}

fn assert_error(result: Result<impl Sized, Status>, error: EtcdError) {
    let status = result.err().expect("an error");
    assert_eq!((status.code(), status.message()), (error.code, error.text));
}

#[tokio::test]
async fn auth_errors_have_etcds_codes_and_texts() {
    let node = TestNode::start().await;
    let mut auth = AuthClient::new(node.channel().await);
    let user = |name: &str| pb::AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() };
    let grant = |user: &str, role: &str| pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    let revoke = |name: &str, role: &str| pb::AuthUserRevokeRoleRequest { name: name.into(), role: role.into() };
    let role = |name: &str| pb::AuthRoleAddRequest { name: name.into() };
    let grant_permission = |name: &str, perm| pb::AuthRoleGrantPermissionRequest { name: name.into(), perm };
    let permission_on = |key: &str, end: &str, perm_type| {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        Some(authpb::Permission { perm_type, key: bytes(key), range_end: bytes(end) })
    };
    let revoke_permission = |key: &str| pb::AuthRoleRevokePermissionRequest {
        role: "r".into(),
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::new(),
    };
    assert_error(auth.authenticate(pb::AuthenticateRequest::default()).await, errors::AUTH_NOT_ENABLED);
    assert_error(auth.auth_enable(pb::AuthEnableRequest {}).await, errors::ROOT_USER_NOT_EXIST);
    assert_error(auth.user_add(user("")).await, errors::USER_EMPTY);
    auth.user_add(user("root")).await.expect("a user");
    assert_error(auth.user_add(user("root")).await, errors::USER_EXISTS);
    assert_error(auth.auth_enable(pb::AuthEnableRequest {}).await, errors::ROOT_ROLE_NOT_EXIST);
    assert_error(auth.user_get(pb::AuthUserGetRequest { name: "nobody".into() }).await, errors::USER_NOT_FOUND);
    assert_error(auth.user_grant_role(grant("root", "r")).await, errors::ROLE_NOT_FOUND);
    assert_error(auth.role_get(pb::AuthRoleGetRequest { role: "r".into() }).await, errors::ROLE_NOT_FOUND);
    assert_error(auth.role_add(role("")).await, errors::ROLE_EMPTY);
    auth.role_add(role("r")).await.expect("a role");
    assert_error(auth.role_add(role("r")).await, errors::ROLE_EXISTS);
    assert_error(auth.role_grant_permission(grant_permission("r", None)).await, errors::PERMISSION_NOT_GIVEN);
    assert_error(auth.role_grant_permission(grant_permission("r", permission_on("b", "a", 0))).await, errors::INVALID_AUTH_MANAGEMENT);
    assert_error(auth.role_grant_permission(grant_permission("r", permission_on("a", "b", 9))).await, errors::INVALID_AUTH_MANAGEMENT);
    assert_error(auth.role_revoke_permission(revoke_permission("k")).await, errors::PERMISSION_NOT_GRANTED);
    assert_error(auth.user_revoke_role(revoke("root", "r")).await, errors::ROLE_NOT_GRANTED);
    auth.user_grant_role(grant("root", "root")).await.expect("a grant");
    let options = Some(authpb::UserAddOptions { no_password: true });
    auth.user_add(pb::AuthUserAddRequest { options, ..user("card") }).await.expect("a user");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("auth is on");
    assert_error(login(&node.channel().await, "root", "wrong").await, errors::AUTH_FAILED);
    assert_error(login(&node.channel().await, "nobody", "secret").await, errors::AUTH_FAILED);
    let passwordless = login(&node.channel().await, "card", "secret").await.expect_err("a refusal");
    let text = "auth: authentication failed, password was given for no password user";
    assert_eq!((passwordless.code(), passwordless.message()), (Code::Unknown, text));
    let root = login(&node.channel().await, "root", "secret").await.expect("a token");
    assert_error(
        auth.user_delete(with_token(pb::AuthUserDeleteRequest { name: "root".into() }, &root)).await,
        errors::INVALID_AUTH_MANAGEMENT,
    );
    assert_error(auth.user_revoke_role(with_token(revoke("root", "root"), &root)).await, errors::INVALID_AUTH_MANAGEMENT);
    let mut kv = KvClient::new(node.channel().await);
    assert_error(kv.range(range()).await, errors::USER_EMPTY);
    assert_error(kv.range(with_token(range(), "abc.1")).await, errors::INVALID_AUTH_TOKEN);
    assert_error(kv.range(with_token(range(), "abc")).await, errors::INVALID_AUTH_TOKEN);
    auth.user_add(with_token(user("alice"), &root)).await.expect("a user");
    let alice = login(&node.channel().await, "alice", "secret").await.expect("a token");
    assert_error(kv.range(with_token(range(), &alice)).await, errors::PERMISSION_DENIED);
    kv.range(with_token(range(), &root)).await.expect("root reads");
    let status = auth.auth_status(pb::AuthStatusRequest {}).await.expect("a status").into_inner();
    assert!(status.enabled && status.auth_revision == 6, "{status:?}");
}

#[tokio::test]
async fn users_and_roles_are_listed_as_created() {
    let node = TestNode::start_with(TestOptions { initial_commands: auth_commands(false), ..TestOptions::default() }).await;
    let mut auth = AuthClient::new(node.channel().await);
    let all = auth.user_list(pb::AuthUserListRequest {}).await.expect("users").into_inner();
    assert_eq!(all.users, ["guest", "reader", "root", "writer"]);
    let roles = auth.role_list(pb::AuthRoleListRequest {}).await.expect("roles").into_inner();
    assert_eq!(roles.roles, ["reads", "root", "writes"]);
    let reader = auth.user_get(pb::AuthUserGetRequest { name: "reader".into() }).await.expect("a user").into_inner();
    assert_eq!(reader.roles, ["reads"]);
    let writes = auth.role_get(pb::AuthRoleGetRequest { role: "writes".into() }).await.expect("a role").into_inner();
    assert_eq!((writes.perm.len(), writes.perm[0].perm_type, &writes.perm[0].key[..]), (1, 1, &b"k"[..]));
    let root = auth.role_get(pb::AuthRoleGetRequest { role: "root".into() }).await.expect("a role").into_inner();
    assert_eq!((root.perm[0].perm_type, &root.perm[0].key[..], &root.perm[0].range_end[..]), (2, &b""[..], &[0][..]));
}

#[tokio::test]
async fn token_is_invalidated_by_user_deletion_password_change_and_expiry() {
    let node = start_with_auth(AuthOptions::default()).await;
    let channel = node.channel().await;
    let (mut kv, mut auth) = (KvClient::new(channel.clone()), AuthClient::new(channel.clone()));
    let root = login(&channel, "root", "secret").await.expect("a token");
    let reader = login(&channel, "reader", "secret").await.expect("a token");
    let (prefix, number) = reader.split_once('.').expect("a prefix and a number");
    assert!(prefix.len() == 16 && number.parse::<u64>().is_ok(), "{reader}");
    kv.range(with_token(range(), &reader)).await.expect("a range");
    let password = |name: &str| pb::AuthUserChangePasswordRequest { name: name.into(), password: "new".into(), ..Default::default() };
    auth.user_change_password(with_token(password("writer"), &root)).await.expect("a change");
    kv.range(with_token(range(), &reader)).await.expect("another user's password change keeps the token valid");
    auth.user_change_password(with_token(password("reader"), &root)).await.expect("a change");
    assert_error(kv.range(with_token(range(), &reader)).await, errors::INVALID_AUTH_TOKEN);
    assert_error(login(&channel, "reader", "secret").await, errors::AUTH_FAILED);
    let reader = login(&channel, "reader", "new").await.expect("a token");
    kv.range(with_token(range(), &reader)).await.expect("a range");
    auth.user_delete(with_token(pb::AuthUserDeleteRequest { name: "reader".into() }, &root)).await.expect("a change");
    assert_error(kv.range(with_token(range(), &reader)).await, errors::INVALID_AUTH_TOKEN);
    auth.auth_disable(with_token(pb::AuthDisableRequest {}, &root)).await.expect("auth is off");
    kv.range(with_token(range(), &root)).await.expect("tokens are ignored while auth is disabled");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("auth is on");
    assert_error(kv.range(with_token(range(), &root)).await, errors::INVALID_AUTH_TOKEN);
    let auth = AuthOptions { token_ttl: Duration::ZERO, ..AuthOptions::default() };
    let short_ttl_node = TestNode::start_with(TestOptions { initial_commands: auth_commands(true), auth, ..TestOptions::default() }).await;
    let root = login(&short_ttl_node.channel().await, "root", "secret").await.expect("a token");
    assert_error(KvClient::new(short_ttl_node.channel().await).range(with_token(range(), &root)).await, errors::INVALID_AUTH_TOKEN);
}

#[tokio::test]
async fn jwt_is_valid_until_users_or_roles_change() {
    let keys = concat!(env!("CARGO_MANIFEST_DIR"), "/../concur-kv-service/tests/keys");
    let auth_token = format!("jwt,sign-method=ES256,pub-key={keys}/ec.pub.pem,priv-key={keys}/ec.pem,ttl=1h");
    let node = start_with_auth(AuthOptions { auth_token, ..AuthOptions::default() }).await;
    let channel = node.channel().await;
    let (mut kv, mut auth) = (KvClient::new(channel.clone()), AuthClient::new(channel.clone()));
    let reader = login(&channel, "reader", "secret").await.expect("a token");
    let root = login(&channel, "root", "secret").await.expect("a token");
    assert_eq!(reader.split('.').count(), 3);
    kv.range(with_token(range(), &reader)).await.expect("a range");
    assert_error(kv.put(with_token(put("k"), &reader)).await, errors::PERMISSION_DENIED);
    assert_error(kv.range(with_token(range(), &format!("{reader}x"))).await, errors::INVALID_AUTH_TOKEN);
    auth.role_add(with_token(pb::AuthRoleAddRequest { name: "more".into() }, &root)).await.expect("a change");
    assert_error(kv.range(with_token(range(), &reader)).await, errors::AUTH_OLD_REVISION);
    assert_error(kv.put(with_token(put("k"), &root)).await, errors::AUTH_OLD_REVISION);
    let reader = login(&channel, "reader", "secret").await.expect("a token");
    kv.range(with_token(range(), &reader)).await.expect("a range");
}

#[tokio::test]
async fn certificate_identifies_the_user_without_a_token() {
    let node = start_with_auth(AuthOptions::default()).await;
    let with_certificate = |name: &str, gateway: bool| {
        let mut request = Request::new(range());
        request.extensions_mut().insert(ClientName(name.into()));
        if gateway {
            request.metadata_mut().insert("grpcgateway-accept", "*/*".parse().expect("a value"));
        }
        request
    };
    node.etcd.range(with_certificate("reader", false)).await.expect("a range");
    assert_error(node.etcd.range(with_certificate("writer", false)).await, errors::PERMISSION_DENIED);
    // The check of `etcdctl endpoint health` passes even if the certificate has no name, or one that the store does not know.
    for name in ["", "stranger"] {
        assert_error(node.etcd.range(with_certificate(name, false)).await, errors::PERMISSION_DENIED);
        let mut alarms = Request::new(pb::AlarmRequest::default());
        alarms.extensions_mut().insert(ClientName(name.into()));
        node.etcd.alarm(alarms).await.expect("the alarms");
    }
    assert_error(node.etcd.range(with_certificate("reader", true)).await, errors::USER_EMPTY);
    let guest = login(&node.channel().await, "guest", "secret").await.expect("a token");
    let mut both = with_certificate("reader", false);
    both.metadata_mut().insert("token", guest.parse().expect("a value"));
    assert_error(node.etcd.range(both).await, errors::PERMISSION_DENIED);
}

#[tokio::test]
async fn keep_alive_renews_the_leases_before_a_denied_one() {
    let node = start_with_auth(AuthOptions::default()).await;
    let channel = node.channel().await;
    let (mut kv, mut lease) = (KvClient::new(channel.clone()), LeaseClient::new(channel.clone()));
    let root = login(&channel, "root", "secret").await.expect("a token");
    let writer = login(&channel, "writer", "secret").await.expect("a token");
    for (id, key) in [(7, "k"), (8, "other")] {
        lease.lease_grant(with_token(pb::LeaseGrantRequest { ttl: 60, id }, &root)).await.expect("a lease");
        kv.put(with_token(pb::PutRequest { lease: id, ..put(key) }, &root)).await.expect("a put");
    }
    let requests = tokio_stream::iter([7, 8, 7].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut responses = lease.lease_keep_alive(with_token(requests, &writer)).await.expect("a stream").into_inner();
    let first = responses.message().await.expect("a response").expect("a response");
    assert_eq!((first.id, first.ttl), (7, 60));
    assert_error(responses.message().await, errors::PERMISSION_DENIED);
}
