//! No call reads or changes a protected namespace, or the directory of a protected cluster, without a right in it.

use super::*;
use concur::directory::NewNode;
use concur_base::{ReplicaId, Wire};
use concur_directory::RequestInternals;
use concur_kv::{AuthCommand, Command};
use concur_peers::Change;
use concur_proto::concur::v1 as native;

#[tokio::test]
async fn token_opens_only_the_data_of_the_namespace_that_issued_it() {
    let cluster = TestCluster::start(1, Vec::new(), "").await;
    cluster.create("rival", &["n1"]).await;
    let operator_token = cluster.protect(0, anonymous("")).await;
    let rival_token = cluster.protect(0, Caller { namespace: "rival", token: &operator_token }).await;

    let operator = Caller { namespace: "rival", token: &operator_token };
    change(&cluster, 0, operator, relocation()).await.unwrap();
    assert_refused(cluster.get(0, operator, "k").await, "invalid auth token");

    // A namespace with the same name is another one. It starts protected, with the operator's password.
    let directory = concur_client::directory::Directory::open(concur_client::Options {
        token: operator_token,
        timeout: TIMEOUT,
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
    await_error("the cluster is protected", async || cluster.put(1, open, "k", "closed").await).await;

    let operator = Caller { token: &token, ..open };
    cluster.protect(0, operator).await;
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
    let tenant_root = Caller { namespace: "tenant", token: &tenant_token };
    assert_refused(cluster.switch_auth(1, tenant_root, false).await, "--open true");
    cluster.set_open("tenant", &token).await;
    retry(async || cluster.switch_auth(1, tenant_root, false).await).await;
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
    cluster.cluster.members()[1].store("tenant").unwrap().execute(Command::Auth(AuthCommand::Enable)).await.unwrap();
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
    members[2].store("tenant").unwrap().execute(Command::Auth(AuthCommand::Enable)).await.unwrap();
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
