//! A tree through the native client and through the library, in an in-process cluster.

use crate::started::wait_until_started;
use concur::{Cluster, Namespace, System, Timeouts};
use concur_base::Wire;
use concur_client::tree::{
    Acl, Error, EventKind, Identity, ListOptions, NewNode, NodeKind, Permissions, Rejection, Tree, TreeError, TreeWatcher, Write,
    digest_token,
};
use concur_client::{ClientError, Level, Options};
use concur_testkit::TIMEOUT;
use concur_tree::native::encode_request;
use concur_tree::{Command, Operation, Query, Read};
use std::time::Duration;

async fn start_cluster(size: usize) -> Cluster {
    let timeouts = Timeouts { heartbeat: Duration::from_millis(50), election: Duration::from_millis(500), ..Timeouts::default() };
    let cluster =
        System { quorum_size: size, namespaces: vec![Namespace::tree("t")], timeouts, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    cluster
}

fn open_tree(cluster: &Cluster, token: &str) -> Tree {
    let endpoints = cluster.members().iter().map(|member| member.client_addresses()[0].to_string());
    Tree::open(Options { namespace: "t".into(), token: token.into(), timeout: TIMEOUT, ..Options::new(endpoints) }).unwrap()
}

fn only(scheme: &str, id: &str) -> Vec<Acl> {
    vec![Acl { permissions: Permissions::ALL, identity: Identity::new(scheme, id) }]
}

async fn next_events(watcher: &mut TreeWatcher, count: usize) -> Vec<(EventKind, String)> {
    let mut events = Vec::new();
    while events.len() < count {
        events.extend(watcher.next().await.unwrap().into_iter().map(|event| (event.kind, event.path)));
    }
    events
}

#[tokio::test]
async fn oversized_acl_is_rejected_before_it_is_proposed() {
    let cluster = start_cluster(1).await;
    let (tree, embedded) = (open_tree(&cluster, ""), cluster.members()[0].tree("t").unwrap());
    let node = NewNode::new("/a", "").acl((0..5000).flat_map(|user| only("sasl", &user.to_string())).collect());
    assert_eq!(embedded.create(node.clone()).await.unwrap_err().tree_error(), Some(TreeError::InvalidAcl));
    let error = tree.create(node).await.unwrap_err().to_string();
    assert!(error.contains("a limit on the memory or time"), "{error}");
    tree.create(NewNode::new("/a", "")).await.unwrap();
}

#[tokio::test]
async fn reads_beyond_the_share_of_one_step_are_served_later() {
    let cluster = start_cluster(1).await;
    let tree = cluster.members()[0].tree("t").unwrap();
    tree.create(NewNode::new("/a", vec![0; 1_000_000])).await.unwrap();
    let read = |tree: concur::tree::Tree| async move { tree.get("/a", Level::Strong).await.unwrap().stat.data_length };
    let reads: tokio::task::JoinSet<_> = (0..40).map(|_| read(tree.clone())).collect();
    assert_eq!(reads.join_all().await, [1_000_000; 40]);
}

#[tokio::test]
async fn client_and_library_see_the_same_nodes() {
    let cluster = start_cluster(1).await;
    let (tree, embedded) = (open_tree(&cluster, ""), cluster.members()[0].tree("t").unwrap());
    assert!(cluster.members()[0].tree("default").is_none());
    embedded.create(NewNode::new("/q", "").container()).await.unwrap();
    for index in 0..5 {
        let node = NewNode::new("/q/n", "x").sequential();
        let created = tree.create(if index == 2 { node.hidden() } else { node }).await.unwrap().value;
        assert_eq!(created.path, format!("/q/n{index:010}"));
    }
    let (mut options, mut pages) = (ListOptions { limit: 2, ..ListOptions::default() }, Vec::new());
    loop {
        let page = tree.list("/q", &options, Level::Strong).await.unwrap().value;
        pages.push(page.entries.iter().map(|entry| &entry.name[10..]).collect::<String>());
        let Some(after) = page.next_after else { break };
        options.after = after;
    }
    assert_eq!(pages, ["01", "34"]);
    let all = embedded.list("/q", &ListOptions { includes_hidden: true, ..ListOptions::default() }, Level::Strong).await.unwrap();
    assert_eq!(all.entries.len(), 5);

    let writes = vec![NewNode::new("/a", "").into(), Write::Check { path: "/q".into(), version: 7 }];
    let rejection = Rejection::MultiFailed { index: 1, error: TreeError::BadVersion };
    assert_eq!(tree.multi(writes).await.unwrap_err(), Error::Rejected(rejection));
    assert_eq!(embedded.stat("/a", Level::Strong).await, Ok(None));
    assert_eq!(embedded.set("/q", "y", Some(0)).await.unwrap().version, 1);
    tree.client().merge_token(&embedded.token()).unwrap();
    for level in Level::ALL {
        assert_eq!(tree.get("/q", level).await.unwrap().value.data.unwrap(), "y", "{level}");
    }
    assert_eq!(tree.delete("/q", None).await.unwrap_err().tree_error(), Some(TreeError::NotEmpty));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn watch_of_the_wrong_kind_is_refused() {
    let cluster = start_cluster(1).await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    let options = |namespace: &str| Options { namespace: namespace.into(), timeout: TIMEOUT, ..Options::new([&endpoint]) };
    let watch = concur_client::Watch::key("/app");
    let error = concur_client::Store::open(options("t")).unwrap().watch(watch).await.unwrap_err();
    assert!(error.to_string().contains("`t` is a tree"), "{error}");
    let error = Tree::open(options("default")).unwrap().watch("/app").await.unwrap_err();
    assert!(error.to_string().contains("`default` is not a tree"), "{error}");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn new_node_inherits_the_acl_of_its_parent() {
    let cluster = start_cluster(1).await;
    let anonymous = open_tree(&cluster, "");
    let ann = open_tree(&cluster, &digest_token("ann:pw"));
    let embedded = cluster.members()[0].tree("t").unwrap();
    let node = |path: &str| NewNode::new(path, "");

    ann.create(node("/ann").acl(only("auth", ""))).await.unwrap();
    ann.create(node("/ann/single")).await.unwrap();
    embedded.create(node("/ann/embedded")).await.unwrap();
    ann.create(node("/ann/public").acl(Acl::open())).await.unwrap();
    ann.create(node("/closed")).await.unwrap();
    let close = Write::SetAcl { path: "/closed".into(), acl: only("auth", ""), version: -1 };
    let new_parent = node("/new").acl(only("auth", "")).into();
    let children = ["/ann/a", "/ann/a/b", "/new/child", "/closed/child"];
    ann.multi([close, new_parent].into_iter().chain(children.map(|path| node(path).into())).collect()).await.unwrap();
    for path in children.into_iter().chain(["/ann/single", "/ann/embedded"]) {
        assert!(ann.get(path, Level::Strong).await.is_ok(), "{path}");
        assert_eq!(anonymous.get(path, Level::Strong).await.unwrap_err().tree_error(), Some(TreeError::NoAuth), "{path}");
    }
    assert!(anonymous.get("/ann/public", Level::Strong).await.is_ok());

    let error = ann.multi(vec![node("/first").into(), node("/missing/child").into()]).await.unwrap_err();
    assert_eq!(error, Error::Rejected(Rejection::MultiFailed { index: 1, error: TreeError::NoNode }));

    // Anybody may create children here, but sees either none of the ACL or no password hash.
    let create_and_read = Permissions(Permissions::CREATE.0 | Permissions::READ.0);
    for (parent, permissions) in [("/unreadable", Permissions::CREATE), ("/masked", create_and_read)] {
        let acl = [only("auth", ""), vec![Acl { permissions, identity: Identity::anyone() }]].concat();
        ann.create(node(parent).acl(acl)).await.unwrap();
        let child = node(&format!("{parent}/child"));
        assert_eq!(anonymous.create(child.clone()).await.unwrap_err().tree_error(), Some(TreeError::NoAuth), "{parent}");
        anonymous.create(child.acl(Acl::open())).await.unwrap();
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn only_verified_identities_reach_the_tree() {
    let cluster = start_cluster(1).await;
    let (anonymous, ann) = (open_tree(&cluster, ""), open_tree(&cluster, &digest_token("ann:pw")));
    ann.create(NewNode::new("/ann", "x").acl(only("auth", ""))).await.unwrap();
    ann.create(NewNode::new("/local", "").acl(only("ip", "127.0.0.1"))).await.unwrap();
    ann.create(NewNode::new("/remote", "").acl(only("ip", "192.0.2.0/24"))).await.unwrap();
    for (tree, path, is_readable) in
        [(&ann, "/ann", true), (&anonymous, "/ann", false), (&anonymous, "/local", true), (&ann, "/remote", false)]
    {
        let error = tree.get(path, Level::Strong).await.err().map(|error| error.tree_error());
        assert_eq!(error, (!is_readable).then_some(Some(TreeError::NoAuth)), "{path}");
    }
    let embedded = cluster.members()[0].tree("t").unwrap();
    assert!(
        embedded.get("/ann", Level::Strong).await.is_ok() && embedded.with_identities(vec![]).get("/ann", Level::Strong).await.is_err()
    );

    let (identities, operation) = (vec![Identity::superuser()], Operation::Write(Write::Delete { path: "/ann".into(), version: -1 }));
    let query = Query { identities: identities.clone(), read: Read::GetData { path: "/ann".into() } };
    let commands = [Command::Native { identities, operation: operation.clone() }.to_bytes(), Command::RecordHistory(9).to_bytes()];
    for command in commands.into_iter().chain([encode_request(&Operation::CloseSession), bytes::Bytes::new()]) {
        assert!(matches!(anonymous.client().execute(command).await, Err(ClientError::Refused(_))));
    }
    for query in [query.to_bytes(), encode_request(&operation)] {
        assert!(matches!(anonymous.client().read(Level::Strong, query).await, Err(ClientError::Refused(_))));
    }
    let kind = NodeKind::Ephemeral;
    let ephemeral = Write::Create { path: "/e".into(), data: None, acl: Acl::open(), kind, is_sequential: false, is_hidden: false };
    assert!(matches!(anonymous.write(ephemeral).await, Err(Error::Rejected(_))));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn watch_omits_hidden_and_unreadable_nodes_and_outlives_its_member() {
    let cluster = start_cluster(3).await;
    let tree = open_tree(&cluster, "");
    let mut watcher = tree.watch("/w").await.unwrap();
    let create = |path: &str| NewNode::new(path, "");
    let delete = |path: &str| Write::Delete { path: path.into(), version: -1 };
    let nodes = [create("/w"), create("/wider"), create("/w/h").hidden(), create("/w/h/c"), create("/w/p").acl(only("ip", "192.0.2.1"))];
    let writes = nodes.into_iter().map(Write::from).chain([delete("/w/h/c"), delete("/w/h"), create("/w/h").into()]);
    tree.multi(writes.collect()).await.unwrap();
    assert_eq!(next_events(&mut watcher, 2).await, [(EventKind::Created, "/w".into()), (EventKind::Created, "/w/h".into())]);

    cluster.members()[0].request_stop();
    let first_member = cluster.members()[0].handle("default").unwrap();
    while first_member.status().await.is_ok() {
        tokio::time::sleep(concur_testkit::POLL_INTERVAL).await;
    }
    tree.set("/w", "x", None).await.unwrap();
    tree.delete("/w/h", None).await.unwrap();
    assert_eq!(next_events(&mut watcher, 2).await, [(EventKind::Changed, "/w".into()), (EventKind::Deleted, "/w/h".into())]);
    cluster.stop().await.unwrap();
}
