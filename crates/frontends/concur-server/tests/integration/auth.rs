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
    request.metadata_mut().insert("token", token.parse().expect("the token is valid gRPC metadata"));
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
    let status = result.err().expect("the call fails");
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
    auth.user_add(user("root")).await.expect("the user is added");
    assert_error(auth.user_add(user("root")).await, errors::USER_EXISTS);
    assert_error(auth.auth_enable(pb::AuthEnableRequest {}).await, errors::ROOT_ROLE_NOT_EXIST);
    assert_error(auth.user_get(pb::AuthUserGetRequest { name: "nobody".into() }).await, errors::USER_NOT_FOUND);
    assert_error(auth.user_grant_role(grant("root", "r")).await, errors::ROLE_NOT_FOUND);
    assert_error(auth.role_get(pb::AuthRoleGetRequest { role: "r".into() }).await, errors::ROLE_NOT_FOUND);
    assert_error(auth.role_add(role("")).await, errors::ROLE_EMPTY);
    auth.role_add(role("r")).await.expect("the role is added");
    assert_error(auth.role_add(role("r")).await, errors::ROLE_EXISTS);
    assert_error(auth.role_grant_permission(grant_permission("r", None)).await, errors::PERMISSION_NOT_GIVEN);
    assert_error(auth.role_grant_permission(grant_permission("r", permission_on("b", "a", 0))).await, errors::INVALID_AUTH_MANAGEMENT);
    assert_error(auth.role_grant_permission(grant_permission("r", permission_on("a", "b", 9))).await, errors::INVALID_AUTH_MANAGEMENT);
    assert_error(auth.role_revoke_permission(revoke_permission("k")).await, errors::PERMISSION_NOT_GRANTED);
    assert_error(auth.user_revoke_role(revoke("root", "r")).await, errors::ROLE_NOT_GRANTED);
    auth.user_grant_role(grant("root", "root")).await.expect("the role is granted");
    let options = Some(authpb::UserAddOptions { no_password: true });
    auth.user_add(pb::AuthUserAddRequest { options, ..user("card") }).await.expect("the user is added");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("auth is enabled");
    assert_error(login(&node.channel().await, "root", "wrong").await, errors::AUTH_FAILED);
    assert_error(login(&node.channel().await, "nobody", "secret").await, errors::AUTH_FAILED);
    let passwordless_error = login(&node.channel().await, "card", "secret").await.expect_err("the login is rejected");
    let text = "auth: authentication failed, password was given for no password user";
    assert_eq!((passwordless_error.code(), passwordless_error.message()), (Code::Unknown, text));
    let root_token = login(&node.channel().await, "root", "secret").await.expect("the login succeeds");
    assert_error(
        auth.user_delete(with_token(pb::AuthUserDeleteRequest { name: "root".into() }, &root_token)).await,
        errors::INVALID_AUTH_MANAGEMENT,
    );
    assert_error(auth.user_revoke_role(with_token(revoke("root", "root"), &root_token)).await, errors::INVALID_AUTH_MANAGEMENT);
    let mut kv = KvClient::new(node.channel().await);
    assert_error(kv.range(range()).await, errors::USER_EMPTY);
    assert_error(kv.range(with_token(range(), "abc.1")).await, errors::INVALID_AUTH_TOKEN);
    assert_error(kv.range(with_token(range(), "abc")).await, errors::INVALID_AUTH_TOKEN);
    auth.user_add(with_token(user("alice"), &root_token)).await.expect("the user is added");
    let alice_token = login(&node.channel().await, "alice", "secret").await.expect("the login succeeds");
    assert_error(kv.range(with_token(range(), &alice_token)).await, errors::PERMISSION_DENIED);
    kv.range(with_token(range(), &root_token)).await.expect("root may read");
    let status = auth.auth_status(pb::AuthStatusRequest {}).await.expect("the status request succeeds").into_inner();
    assert!(status.enabled && status.auth_revision == 6, "{status:?}");
}

#[tokio::test]
async fn users_and_roles_are_listed_as_created() {
    let node = TestNode::start_with(TestOptions { initial_commands: auth_commands(false), ..TestOptions::default() }).await;
    let mut auth = AuthClient::new(node.channel().await);
    let user_list = auth.user_list(pb::AuthUserListRequest {}).await.expect("the users are listed").into_inner();
    assert_eq!(user_list.users, ["guest", "reader", "root", "writer"]);
    let roles = auth.role_list(pb::AuthRoleListRequest {}).await.expect("the roles are listed").into_inner();
    assert_eq!(roles.roles, ["reads", "root", "writes"]);
    let reader_user = auth.user_get(pb::AuthUserGetRequest { name: "reader".into() }).await.expect("the user exists").into_inner();
    assert_eq!(reader_user.roles, ["reads"]);
    let writes_role = auth.role_get(pb::AuthRoleGetRequest { role: "writes".into() }).await.expect("the role exists").into_inner();
    assert_eq!((writes_role.perm.len(), writes_role.perm[0].perm_type, &writes_role.perm[0].key[..]), (1, 1, &b"k"[..]));
    let root_role = auth.role_get(pb::AuthRoleGetRequest { role: "root".into() }).await.expect("the role exists").into_inner();
    assert_eq!((root_role.perm[0].perm_type, &root_role.perm[0].key[..], &root_role.perm[0].range_end[..]), (2, &b""[..], &[0][..]));
}

#[tokio::test]
async fn token_is_invalidated_by_user_deletion_password_change_and_expiry() {
    let node = start_with_auth(AuthOptions::default()).await;
    let channel = node.channel().await;
    let (mut kv, mut auth) = (KvClient::new(channel.clone()), AuthClient::new(channel.clone()));
    let root_token = login(&channel, "root", "secret").await.expect("the login succeeds");
    let reader_token = login(&channel, "reader", "secret").await.expect("the login succeeds");
    let (prefix, number) = reader_token.split_once('.').expect("the token is `prefix.number`");
    assert!(prefix.len() == 16 && number.parse::<u64>().is_ok(), "{reader_token}");
    kv.range(with_token(range(), &reader_token)).await.expect("the range succeeds");
    let change_password =
        |name: &str| pb::AuthUserChangePasswordRequest { name: name.into(), password: "new".into(), ..Default::default() };
    auth.user_change_password(with_token(change_password("writer"), &root_token)).await.expect("the auth change succeeds");
    kv.range(with_token(range(), &reader_token)).await.expect("another user's password change keeps the token valid");
    auth.user_change_password(with_token(change_password("reader"), &root_token)).await.expect("the auth change succeeds");
    assert_error(kv.range(with_token(range(), &reader_token)).await, errors::INVALID_AUTH_TOKEN);
    assert_error(login(&channel, "reader", "secret").await, errors::AUTH_FAILED);
    let reader_token = login(&channel, "reader", "new").await.expect("the login succeeds");
    kv.range(with_token(range(), &reader_token)).await.expect("the range succeeds");
    auth.user_delete(with_token(pb::AuthUserDeleteRequest { name: "reader".into() }, &root_token)).await.expect("the auth change succeeds");
    assert_error(kv.range(with_token(range(), &reader_token)).await, errors::INVALID_AUTH_TOKEN);
    auth.auth_disable(with_token(pb::AuthDisableRequest {}, &root_token)).await.expect("auth is disabled");
    kv.range(with_token(range(), &root_token)).await.expect("tokens are ignored while auth is disabled");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("auth is enabled");
    assert_error(kv.range(with_token(range(), &root_token)).await, errors::INVALID_AUTH_TOKEN);
    let auth = AuthOptions { token_ttl: Duration::ZERO, ..AuthOptions::default() };
    let short_ttl_node = TestNode::start_with(TestOptions { initial_commands: auth_commands(true), auth, ..TestOptions::default() }).await;
    let root_token = login(&short_ttl_node.channel().await, "root", "secret").await.expect("the login succeeds");
    assert_error(KvClient::new(short_ttl_node.channel().await).range(with_token(range(), &root_token)).await, errors::INVALID_AUTH_TOKEN);
}

#[tokio::test]
async fn jwt_is_valid_until_users_or_roles_change() {
    let keys = concat!(env!("CARGO_MANIFEST_DIR"), "/../../services/concur-kv-service/tests/keys");
    let auth_token = format!("jwt,sign-method=ES256,pub-key={keys}/ec.pub.pem,priv-key={keys}/ec.pem,ttl=1h");
    let node = start_with_auth(AuthOptions { auth_token, ..AuthOptions::default() }).await;
    let channel = node.channel().await;
    let (mut kv, mut auth) = (KvClient::new(channel.clone()), AuthClient::new(channel.clone()));
    let reader_token = login(&channel, "reader", "secret").await.expect("the login succeeds");
    let root_token = login(&channel, "root", "secret").await.expect("the login succeeds");
    assert_eq!(reader_token.split('.').count(), 3);
    kv.range(with_token(range(), &reader_token)).await.expect("the range succeeds");
    assert_error(kv.put(with_token(put("k"), &reader_token)).await, errors::PERMISSION_DENIED);
    assert_error(kv.range(with_token(range(), &format!("{reader_token}x"))).await, errors::INVALID_AUTH_TOKEN);
    auth.role_add(with_token(pb::AuthRoleAddRequest { name: "more".into() }, &root_token)).await.expect("the auth change succeeds");
    assert_error(kv.range(with_token(range(), &reader_token)).await, errors::AUTH_OLD_REVISION);
    assert_error(kv.put(with_token(put("k"), &root_token)).await, errors::AUTH_OLD_REVISION);
    let reader_token = login(&channel, "reader", "secret").await.expect("the login succeeds");
    kv.range(with_token(range(), &reader_token)).await.expect("the range succeeds");
}

#[tokio::test]
async fn certificate_identifies_the_user_without_a_token() {
    let node = start_with_auth(AuthOptions::default()).await;
    let with_certificate = |name: &str, is_via_gateway: bool| {
        let mut request = Request::new(range());
        request.extensions_mut().insert(ClientName(name.into()));
        if is_via_gateway {
            request.metadata_mut().insert("grpcgateway-accept", "*/*".parse().expect("the value is valid gRPC metadata"));
        }
        request
    };
    node.etcd.range(with_certificate("reader", false)).await.expect("the range succeeds");
    assert_error(node.etcd.range(with_certificate("writer", false)).await, errors::PERMISSION_DENIED);
    // The check of `etcdctl endpoint health` passes even if the certificate has no name, or one that the store does not know.
    for name in ["", "stranger"] {
        assert_error(node.etcd.range(with_certificate(name, false)).await, errors::PERMISSION_DENIED);
        let mut alarm_request = Request::new(pb::AlarmRequest::default());
        alarm_request.extensions_mut().insert(ClientName(name.into()));
        node.etcd.alarm(alarm_request).await.expect("the alarms are listed");
    }
    assert_error(node.etcd.range(with_certificate("reader", true)).await, errors::USER_EMPTY);
    let guest_token = login(&node.channel().await, "guest", "secret").await.expect("the login succeeds");
    let mut certificate_and_token = with_certificate("reader", false);
    certificate_and_token.metadata_mut().insert("token", guest_token.parse().expect("the token is valid gRPC metadata"));
    assert_error(node.etcd.range(certificate_and_token).await, errors::PERMISSION_DENIED);
}

#[tokio::test]
async fn keep_alive_renews_the_leases_before_a_denied_one() {
    let node = start_with_auth(AuthOptions::default()).await;
    let channel = node.channel().await;
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel.clone()));
    let root_token = login(&channel, "root", "secret").await.expect("the login succeeds");
    let writer_token = login(&channel, "writer", "secret").await.expect("the login succeeds");
    for (id, key) in [(7, "k"), (8, "other")] {
        leases.lease_grant(with_token(pb::LeaseGrantRequest { ttl: 60, id }, &root_token)).await.expect("the lease is granted");
        kv.put(with_token(pb::PutRequest { lease: id, ..put(key) }, &root_token)).await.expect("the put succeeds");
    }
    let requests = tokio_stream::iter([7, 8, 7].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut responses = leases.lease_keep_alive(with_token(requests, &writer_token)).await.expect("the stream opens").into_inner();
    let first = responses.message().await.expect("the stream has no error").expect("a response arrives");
    assert_eq!((first.id, first.ttl), (7, 60));
    assert_error(responses.message().await, errors::PERMISSION_DENIED);
}
