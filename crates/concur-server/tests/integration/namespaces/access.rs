//! No call reads or changes a protected namespace, or the directory of a protected cluster, without a right in it.

use super::*;
use crate::test_server::{bytes, delete, txn};
use bytes::Bytes;
use concur::directory::NewNode;
use concur_core::{ReplicaId, Wire};
use concur_kv::{AuthCommand, Command, Put, Query, RangeQuery};
use concur_peers::Change;
use concur_proto::concur::lock::v1 as locks;
use concur_proto::concur::v1 as native;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::etcdserverpb::request_op::Request as Op;
use concur_proto::{v3electionpb as election, v3lockpb as lock};
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost_reflect::DescriptorPool;
use tonic::body::Body;
use tower_service::Service;

/// The calls that reveal only whether and where a namespace is served, and whether it needs credentials.
const PUBLIC_METHODS: [&str; 2] = ["etcdserverpb.Auth.AuthStatus", "concur.v1.Directory.Locate"];
const PUBLIC_SERVICE: &str = "grpc.health.v1.Health";

/// The texts with which a status, a reply or the end of a stream refuses a caller.
const REFUSALS: [&str; 7] = [
    "user name is empty",
    "invalid auth token",
    "permission denied",
    "authentication failed",
    "this node cannot verify the caller",
    "is not on this node; use one of",
    "does not host the etcd API's namespace; use one of",
];

const LEASE_ID: i64 = 7;

#[tokio::test]
async fn every_rpc_refuses_a_caller_without_a_right() {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    cluster.move_to("default", &["n1"]).await;
    cluster.create("tenant", &["n1", "n2"]).await;
    cluster.create("rival", &["n1", "n2"]).await;
    // Only n1 has the primary namespace, and n3 hosts nothing.
    await_error("does not host", async || cluster.get(2, anonymous(""), "k").await).await;
    let operator_token = cluster.protect(0, anonymous("")).await;
    let tenant_token = cluster.protect(0, Caller { namespace: "tenant", token: &operator_token }).await;
    let rival_token = cluster.protect(0, Caller { namespace: "rival", token: &operator_token }).await;

    let pool = DescriptorPool::decode(concur_proto::DESCRIPTORS).unwrap();
    let mut failures = Vec::new();
    for (namespace, token, node_count) in [("tenant", &tenant_token, 2), ("default", &operator_token, 1)] {
        let root = Caller { namespace, token };
        let grant = pb::LeaseGrantRequest { id: LEASE_ID, ttl: 3600 };
        LeaseClient::new(cluster.channel(0)).lease_grant(root.request(grant)).await.unwrap();
        KvClient::new(cluster.channel(0)).put(root.request(pb::PutRequest { lease: LEASE_ID, ..put("k", "secret") })).await.unwrap();
        for i in 0..node_count {
            cluster.get(i, root, "k").await.unwrap();
        }
        for service in pool.services().filter(|service| service.full_name() != PUBLIC_SERVICE) {
            for method in service.methods().filter(|method| !PUBLIC_METHODS.contains(&method.full_name())) {
                for (i, token) in (0..3).flat_map(|i| [(i, ""), (i, &*rival_token)]) {
                    let (path, message) =
                        (format!("/{}/{}", service.full_name(), method.name()), valid_request(method.name(), &service, namespace));
                    let (is_error, text) = call(cluster.channel(i), &path, Caller { namespace, token }, &message).await;
                    let is_own_status = method.full_name() == "concur.v1.Concur.Status" && !is_error && !token.is_empty();
                    let is_refused = match is_own_status {
                        true => text.contains("rival") && !text.contains(namespace),
                        false => REFUSALS.iter().any(|refusal| text.contains(refusal)),
                    };
                    if !is_refused || text.contains("secret") {
                        failures.push(format!("{path} for {namespace} at n{} with token {token:?}: {text:?}", i + 1));
                    }
                }
            }
        }
        assert_eq!(cluster.get(0, root, "k").await.unwrap().unwrap(), "secret");
    }
    for request in directory_changes("tenant").into_iter().chain([DirectoryRequest::list()]) {
        for request in [request.clone(), request.dry_run()] {
            for (i, token) in (0..3).flat_map(|i| [(i, ""), (i, &*rival_token), (i, &*tenant_token)]) {
                let result = administer(&cluster, i, token, request.clone()).await;
                if !result.as_ref().is_err_and(|status| REFUSALS.iter().any(|refusal| status.message().contains(refusal))) {
                    failures.push(format!("{request:?} at n{} with token {token:?}: {result:?}", i + 1));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    // A namespace's own root manages its consensus at any member, but not the links that all namespaces share.
    let tenant = Caller { namespace: "tenant", token: &tenant_token };
    change(&cluster, 1, tenant, Change::Lead { id: ReplicaId(1) }).await.unwrap();
    for i in 0..2 {
        assert_refused(change(&cluster, i, tenant, relocation()).await, "permission denied");
    }
    let operator = Caller { namespace: "tenant", token: &operator_token };
    change(&cluster, 0, operator, relocation()).await.unwrap();
    assert_refused(cluster.get(0, operator, "k").await, "invalid auth token");

    // A namespace with the same name is another one. It starts protected, with the operator's password.
    let directory = concur_client::directory::Directory::open(concur_client::Options {
        token: operator_token,
        ..concur_client::Options::new([cluster.address(0)])
    });
    let (directory, mut namespace) = (directory.unwrap(), NewNamespace::new("rival"));
    namespace.members = vec!["n1".into()];
    directory.send(DirectoryRequest::remove_namespace("rival", true)).await.unwrap();
    await_error("there is no namespace", async || cluster.get(0, anonymous("rival"), "k").await).await;
    directory.send(DirectoryRequest::create_namespace(namespace)).await.unwrap();
    cluster.login(0, "rival").await;
    assert_refused(cluster.get(0, Caller { namespace: "rival", token: &rival_token }, "k").await, "invalid auth token");
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn node_outside_the_primary_namespace_administers_only_an_open_cluster() {
    let guarded = Namespace { members: vec!["n1".into()], ..Namespace::new("guarded") };
    let cluster = TestCluster::start(3, vec![guarded], "guarded").await;
    let (open, mut auth) = (anonymous("default"), AuthClient::new(cluster.channel(1)));
    let role = |name: &str| pb::AuthRoleAddRequest { name: name.into() };
    change(&cluster, 1, open, relocation()).await.unwrap();
    auth.role_add(open.request(role("before"))).await.unwrap();
    assert!(cluster.status(1, open).await.unwrap().groups[0].warnings.iter().all(|warning| !warning.contains("open")));

    let token = cluster.protect(0, anonymous("")).await;
    let refusal = "cannot verify the caller, because it is not a member of the primary namespace; use one of n1";
    assert_refused(change(&cluster, 1, open, relocation()).await, refusal);
    assert_refused(auth.role_add(open.request(role("after"))).await, refusal);
    assert_refused(cluster.status(1, open).await, refusal);
    assert_refused(change(&cluster, 0, open, relocation()).await, "user name is empty");
    cluster.put(1, open, "k", "still open").await.unwrap();

    let operator = Caller { token: &token, ..open };
    let warnings =
        async || cluster.status(0, operator).await.unwrap().groups.into_iter().flat_map(|group| group.warnings).collect::<String>();
    assert!(warnings().await.contains("the namespace `default` is open to all clients"));
    cluster.protect(0, operator).await;
    assert!(!warnings().await.contains("is open"));
    assert_refused(cluster.put(1, open, "k", "protected").await, "user name is empty");
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn primary_namespace_is_protected_first_and_opened_last() {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    cluster.create("tenant", &["n2"]).await;
    cluster.move_to("default", &["n1", "n2"]).await;
    cluster.add_root(1, anonymous("tenant")).await;
    let too_early = "enable auth in the primary namespace first";
    assert_refused(cluster.switch_auth(1, anonymous("tenant"), true).await, too_early);
    assert_refused(execute_auth(&cluster, 1, anonymous("tenant"), AuthCommand::Enable).await, too_early);

    let token = cluster.protect(0, anonymous("")).await;
    let operator = Caller { namespace: "default", token: &token };
    assert_refused(cluster.switch_auth(1, anonymous("tenant"), true).await, "user name is empty");
    cluster.switch_auth(1, Caller { namespace: "tenant", ..operator }, true).await.unwrap();
    // n1 must ask n2 about the tenant.
    for i in 0..2 {
        assert_refused(cluster.switch_auth(i, operator, false).await, "first disable auth in `tenant`");
        assert_refused(execute_auth(&cluster, i, operator, AuthCommand::Disable).await, "first disable auth in `tenant`");
        assert_refused(cluster.switch_auth(i, anonymous(""), false).await, "user name is empty");
    }

    let tenant_token = cluster.login(1, "tenant").await;
    cluster.switch_auth(1, Caller { namespace: "tenant", token: &tenant_token }, false).await.unwrap();
    cluster.switch_auth(0, operator, false).await.unwrap();
    cluster.put(0, anonymous(""), "k", "open").await.unwrap();
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn root_of_a_protected_namespace_stands_in_for_the_operator_of_an_open_cluster() {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    cluster.create("tenant", &["n2"]).await;
    cluster.move_to("default", &["n1", "n2"]).await;
    cluster.add_root(0, anonymous("")).await;
    cluster.add_root(1, anonymous("tenant")).await;
    // An embedding program bypasses the frontends.
    cluster.cluster.members()[1].store("tenant").unwrap().execute(&Command::Auth(AuthCommand::Enable)).await.unwrap();
    let token = cluster.login(1, "tenant").await;

    // n1 does not host the tenant, and n3 hosts nothing.
    let refusals = ["needs `root` of `tenant`; use one of n2", "needs `root` of `tenant` (", "use one of n1, n2"];
    await_error("does not host", async || cluster.get(2, anonymous(""), "k").await).await;
    for (i, refusal) in refusals.into_iter().enumerate() {
        for request in directory_changes("tenant") {
            assert_refused(administer(&cluster, i, "", request).await, if i == 1 { refusal } else { refusals[0] });
        }
        assert_refused(change(&cluster, i, anonymous("default"), relocation()).await, refusal);
        assert_refused(cluster.switch_auth(i, anonymous(""), true).await, refusal);
        assert_refused(execute_auth(&cluster, i, anonymous("default"), AuthCommand::Enable).await, refusal);
    }
    cluster.put(0, anonymous(""), "k", "open").await.unwrap();
    administer(&cluster, 0, "", DirectoryRequest::list()).await.unwrap();
    let warnings = async |token: &str| {
        let groups = cluster.status(1, Caller { namespace: "", token }).await.unwrap().groups;
        groups.into_iter().flat_map(|group| group.warnings).collect::<String>()
    };
    assert!(warnings(&token).await.contains("the namespace `tenant` is protected, but the primary namespace is open"));

    administer(&cluster, 1, &token, DirectoryRequest::add_region("basement", Vec::new())).await.unwrap();
    cluster.switch_auth(1, Caller { namespace: "", token: &token }, true).await.unwrap();
    assert!(!warnings(&cluster.login(1, "").await).await.contains("is open"));
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn protected_namespace_of_an_open_cluster_stays_protected_while_its_members_are_down() {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    cluster.create("tenant", &["n3"]).await;
    cluster.add_root(2, anonymous("tenant")).await;
    let members = cluster.cluster.members();
    members[2].store("tenant").unwrap().execute(&Command::Auth(AuthCommand::Enable)).await.unwrap();
    retry(async || {
        let view = members[0].directory().send(DirectoryRequest::list()).await.map_err(|error| error.to_string())?;
        view.namespace("tenant").unwrap().is_protected.then_some(()).ok_or(String::from("not reported yet"))
    })
    .await;
    members[2].request_stop();
    retry(async || tokio::net::TcpStream::connect(members[2].client_addresses()[0]).await.err().ok_or("still running")).await;
    for request in directory_changes("tenant") {
        assert_refused(administer(&cluster, 0, "", request).await, "needs `root` of `tenant`");
    }
    cluster.cluster.stop().await.unwrap();
}

/// One request of each kind that changes the directory.
fn directory_changes(namespace: &str) -> Vec<DirectoryRequest> {
    let mut update = NamespaceUpdate::default();
    update.members = Some(vec!["n3".into()]);
    vec![
        DirectoryRequest::add_region("elsewhere", vec!["us".into()]),
        DirectoryRequest::add_node(NewNode::new("n4", free_address())),
        DirectoryRequest::drain_node("n2"),
        DirectoryRequest::remove_node("n2", true),
        DirectoryRequest::rebuild_node("n2"),
        DirectoryRequest::create_namespace(NewNamespace::new("new")),
        DirectoryRequest::update_namespace(namespace, update),
        DirectoryRequest::remove_namespace(namespace, true),
    ]
}

/// Sends a request to one node, without the client's retries at others.
pub(super) async fn administer(cluster: &TestCluster, i: usize, token: &str, request: DirectoryRequest) -> Result<(), Status> {
    let (request, dry_run) = request.into_parts(77);
    let request = Caller { namespace: "", token }.request(native::AdministerRequest { request: request.to_bytes(), dry_run });
    let reply = native::directory_client::DirectoryClient::new(cluster.channel(i)).administer(request).await?.into_inner();
    assert!(reply.rejection.is_empty(), "{:?}", reply.rejection);
    Ok(())
}

async fn execute_auth(cluster: &TestCluster, i: usize, caller: Caller<'_>, command: AuthCommand) -> Result<(), Status> {
    let request =
        native::ExecuteRequest { namespace: caller.namespace.into(), command: Command::Auth(command).to_bytes(), ..Default::default() };
    ConcurClient::new(cluster.channel(i)).execute(caller.request(request)).await.map(drop)
}

/// A change that needs the operator. The group rejects it, because there is no such member.
pub(super) fn relocation() -> Change {
    Change::Move { id: ReplicaId(9), peer: free_address(), client: String::new() }
}

pub(super) async fn change(cluster: &TestCluster, i: usize, caller: Caller<'_>, change: Change) -> Result<(), Status> {
    let request = native::ChangeRequest { namespace: caller.namespace.into(), change: change.to_bytes(), ..Default::default() };
    ConcurClient::new(cluster.channel(i)).change(caller.request(request)).await.map(drop)
}

/// A request that passes validation, so that only a missing right can refuse it. For most methods the empty message does.
fn valid_request(method: &str, service: &prost_reflect::ServiceDescriptor, namespace: &str) -> Vec<u8> {
    let (namespace, key) = (namespace.to_owned(), bytes("k"));
    let leader = Some(election::LeaderKey { name: key.clone(), key: key.clone(), rev: 1, lease: LEASE_ID });
    match (service.name(), method) {
        ("KV", "Range" | "RangeStream") => range("k").encode_to_vec(),
        ("KV", "Put") => put("k", "changed").encode_to_vec(),
        ("KV", "DeleteRange") => delete("k").encode_to_vec(),
        ("KV", "Txn") => txn(vec![Op::RequestRange(range("k"))]).encode_to_vec(),
        ("Watch", _) => {
            let create = pb::WatchCreateRequest { key, start_revision: 1, ..Default::default() };
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }.encode_to_vec()
        }
        ("Lease", "LeaseGrant") => pb::LeaseGrantRequest { id: 0, ttl: 60 }.encode_to_vec(),
        ("Lease", "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive") => pb::LeaseRevokeRequest { id: LEASE_ID }.encode_to_vec(),
        ("Auth", "Authenticate") => pb::AuthenticateRequest { name: "root".into(), password: "wrong".into() }.encode_to_vec(),
        ("Lock", "Lock") => lock::LockRequest { name: key, lease: LEASE_ID }.encode_to_vec(),
        ("Lock", "Unlock") => lock::UnlockRequest { key }.encode_to_vec(),
        ("Election", "Campaign" | "Leader" | "Observe") => election::LeaderRequest { name: key }.encode_to_vec(),
        ("Election", "Proclaim" | "Resign") => election::ResignRequest { leader }.encode_to_vec(),
        ("Locks", "OpenSession") => locks::OpenSessionRequest { ttl_s: 60, lock_delay_s: 0 }.encode_to_vec(),
        ("Locks", "KeepAlive" | "CloseSession") => locks::SessionRequest { lease: LEASE_ID }.encode_to_vec(),
        ("Locks", "Acquire" | "Campaign" | "Release" | "Resign" | "Leader" | "Observe") => {
            locks::ReleaseRequest { name: "k".into(), lease: LEASE_ID, ..Default::default() }.encode_to_vec()
        }
        ("Locks", "Check" | "Proclaim") => {
            locks::CheckRequest { sequencer: format!("exclusive:0.2:{LEASE_ID}:k"), wait_ms: 0 }.encode_to_vec()
        }
        ("Concur", "OpenSession") => native::OpenSessionRequest { namespace, session: 1, ..Default::default() }.encode_to_vec(),
        ("Concur", "Execute") => {
            let command = Command::Put(Put { key, ..Put::default() }).to_bytes();
            native::ExecuteRequest { namespace, command, ..Default::default() }.encode_to_vec()
        }
        ("Concur", "Read") => {
            let query = Query::Range(RangeQuery { key, ..RangeQuery::default() }).to_bytes();
            native::ReadRequest { namespace, query, ..Default::default() }.encode_to_vec()
        }
        ("Concur", "Watch") => {
            let create = native::WatchCreate { namespace, key, revision: 1, ..Default::default() };
            native::WatchRequest { request: Some(native::watch_request::Request::Create(create)) }.encode_to_vec()
        }
        ("Concur", "Change") => {
            native::ChangeRequest { namespace, change: Change::Lead { id: ReplicaId(0) }.to_bytes(), ..Default::default() }.encode_to_vec()
        }
        ("Concur", "Snapshot") => native::SnapshotRequest { namespace }.encode_to_vec(),
        ("Directory", "Administer") => {
            native::AdministerRequest { request: DirectoryRequest::list().into_parts(1).0.to_bytes(), dry_run: false }.encode_to_vec()
        }
        _ => Vec::new(),
    }
}

/// Calls a method. Returns whether it failed, and the status message or the first response as text.
async fn call(mut channel: Channel, path: &str, caller: Caller<'_>, message: &[u8]) -> (bool, String) {
    let frame = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat();
    let mut request = http::Request::post(path).body(Body::new(Full::new(Bytes::from(frame)))).unwrap();
    *request.headers_mut() = caller.request(()).into_parts().0.into_headers();
    request.headers_mut().insert("content-type", "application/grpc".parse().unwrap());
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    let (head, mut body) = channel.call(request).await.unwrap().into_parts();
    let status = match Status::from_header_map(&head.headers) {
        Some(status) => status,
        None => match body.frame().await.unwrap().unwrap().into_data() {
            Ok(data) => return (false, reply_text(path, data.slice(5..))),
            Err(frame) => Status::from_header_map(frame.trailers_ref().unwrap()).unwrap(),
        },
    };
    (true, status.message().to_owned())
}

/// The store's refusals of native commands and queries are encoded replies.
fn reply_text(path: &str, message: Bytes) -> String {
    let reply = match path {
        "/concur.v1.Concur/Execute" => native::ExecuteReply::decode(message).unwrap().reply,
        "/concur.v1.Concur/Read" => native::ReadReply::decode(message).unwrap().answer,
        _ => return String::from_utf8_lossy(&message).into_owned(),
    };
    match concur_kv::Reply::from_bytes(&reply).unwrap() {
        concur_kv::Reply::Refused(error) | concur_kv::Reply::Read(concur_kv::Answer::Refused(error)) => error.text().to_owned(),
        reply => format!("{reply:?}"),
    }
}
