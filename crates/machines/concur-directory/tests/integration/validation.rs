//! Invalid requests are rejected with their cause, and change nothing.

use crate::model::{Model, names};
use concur_directory::{
    DirectoryRequest, NAMESPACES_PER_NODE_MAX, NODES_MAX, NamespaceUpdate, NewNamespace, NewNode, Placement, RegionRule, Survival,
};

#[track_caller]
fn assert_rejected(model: &mut Model, request: DirectoryRequest, fragment: &str) {
    let before = model.directory.clone();
    let message = model.send(request).expect_err(fragment).to_string();
    assert!(message.contains(fragment) && model.directory == before, "{fragment:?} is not in: {message}");
}

#[test]
fn bad_names_are_rejected() {
    let mut model = Model::with_nodes(&["a"; 3]);
    for name in ["", "a/b", "a b", ".hidden", "@directory", "é", "a\n", &"x".repeat(300)] {
        assert_rejected(&mut model, DirectoryRequest::create_namespace(NewNamespace::new(name)), "invalid namespace name");
        assert_rejected(&mut model, DirectoryRequest::add_region(name, Vec::new()), "invalid region name");
        assert_rejected(&mut model, DirectoryRequest::add_node(NewNode::new(name, "host:1")), "invalid node name");
    }
}

#[test]
fn invalid_and_impossible_namespaces_are_rejected() {
    let mut model = Model::with_nodes(&["a", "a", "b"]);
    model.create("taken", |new| new.settings.etcd_port = Some(2479)).unwrap();
    model.send(DirectoryRequest::add_node(NewNode::new("late", "late:1"))).unwrap();
    type Case = (fn(&mut NewNamespace), &'static str);
    let cases: [Case; 23] = [
        (|new| new.name = "taken".into(), "already exists"),
        (|new| new.strategy = "rafts".into(), "there is no strategy"),
        (|new| new.is_per_key = true, "per-key order needs"),
        (|new| new.placement = Placement::Planned { replicas: 0, survive: Survival::Node }, "1 to 9 replicas"),
        (|new| new.placement = Placement::Planned { replicas: 4, survive: Survival::Node }, "those are: n0, n1, n2"),
        (|new| new.placement = Placement::Planned { replicas: 3, survive: Survival::Region }, "cannot survive the loss of a region"),
        (|new| new.placement = Placement::Pinned, "1 to 9 different members"),
        (|new| new.members = names(&["n0", "n0"]), "different members"),
        (|new| new.members = names(&["n9"]), "there is no node `n9`"),
        (|new| new.members = names(&["N0"]), "did you mean `n0`?"),
        (|new| new.members = names(&["late"]), "has not started"),
        (|new| (new.members, new.regions) = (names(&["n2"]), RegionRule::Jurisdiction("A".into())), "outside the allowed regions"),
        (|new| new.regions = RegionRule::Regions(names(&["mars"])), "there is no region `mars`"),
        (|new| new.regions = RegionRule::Jurisdiction("mars".into()), "no region is in the jurisdiction"),
        (|new| new.settings.share = Some(0), "a share must be"),
        (|new| new.settings.quota_bytes = Some(0), "a quota must be"),
        (|new| new.settings.reads = Some("soon".into()), "not a read level"),
        (|new| new.settings.lead = Some(names(&["mars"])), "neither a node nor a region"),
        (|new| new.settings.etcd_port = Some(2479), "already used by the namespace `taken`"),
        (|new| (new.kind, new.settings.zookeeper_port) = ("tree".into(), Some(2479)), "already used by the namespace `taken`"),
        (|new| (new.kind, new.settings.etcd_port) = ("tree".into(), Some(2579)), "etcd's clients need a store"),
        (|new| (new.kind, new.is_per_key) = ("tree".into(), true), "a tree is ordered totally"),
        (|new| new.settings.zookeeper_port = Some(2181), "ZooKeeper's clients need a tree"),
    ];
    for (customise, fragment) in cases {
        let mut namespace = NewNamespace::new("orders");
        customise(&mut namespace);
        assert_rejected(&mut model, DirectoryRequest::create_namespace(namespace), fragment);
    }
    let mut update = NamespaceUpdate::default();
    update.regions = Some(RegionRule::Regions(names(&["b"])));
    assert_rejected(&mut model, DirectoryRequest::update_namespace("taken", update), "those are: n2");
}

#[test]
fn node_and_region_requests_are_validated() {
    let mut model = Model::with_nodes(&["a"; 3]);
    model.create("orders", |new| (new.members, new.regions) = (names(&["n0"]), RegionRule::Jurisdiction("a".into()))).unwrap();
    let mut node = NewNode::new("n3", "n3:1");
    node.region = "mars".into();
    assert_rejected(&mut model, DirectoryRequest::add_node(node), "there is no region `mars`");
    assert_rejected(&mut model, DirectoryRequest::add_node(NewNode::new("n3", "n0:2380")), "already used by n0");
    assert_rejected(&mut model, DirectoryRequest::add_node(NewNode::new("n0", "other:1")), "another address");
    let bad_addresses = [
        ("0.0.0.0:2380", "", "cannot dial the peer address"),
        ("n3:2380", "https://[::]:2379", "cannot dial the client address"),
        ("https://n0:2380", "", "already used by n0"),
        ("n3:2380", "n0:2380", "client address n0:2380 is already used by n0"),
        ("n3:2380", "n3:2380", "cannot be both"),
        ("n4:2379", "", "peer address n4:2379 is already used by n4"),
        ("n3:2380", "n4:2379", "client address n4:2379 is already used by n4"),
    ];
    let node_at = |name: &str, peer: &str, client: &str| {
        let mut node = NewNode::new(name, peer);
        node.client = client.into();
        DirectoryRequest::add_node(node)
    };
    let mut larger_model = Model::with_nodes(&["a"]);
    larger_model.send(node_at("n4", "n4:2380", "n4:2379")).unwrap();
    for (peer, client, fragment) in bad_addresses {
        assert_rejected(&mut larger_model, node_at("n3", peer, client), fragment);
    }
    larger_model.send(DirectoryRequest::add_region("b", Vec::new())).unwrap();
    let mut moved_node = NewNode::new("n0", "n0:2380");
    moved_node.region = "b".into();
    assert_rejected(&mut larger_model, DirectoryRequest::add_node(moved_node), "add it again with --region b");
    assert_rejected(&mut model, DirectoryRequest::drain_node("n9"), "there is no node");
    assert_rejected(&mut model, DirectoryRequest::remove_node("n0", false), "concur node drain n0");
    assert_rejected(&mut model, DirectoryRequest::remove_node("n0", true), "pinned");
    assert_rejected(&mut model, DirectoryRequest::add_region("a", names(&["us"])), "`orders` relies on");
}

#[test]
fn limits_are_enforced() {
    let mut model = Model::with_nodes(&["a"; NODES_MAX]);
    assert_rejected(&mut model, DirectoryRequest::add_node(NewNode::new("extra", "extra:1")), "limit of 64 nodes");
    let mut model = Model::with_nodes(&["a"; 3]);
    (0..NAMESPACES_PER_NODE_MAX).for_each(|index| _ = model.create(&format!("ns{index}"), |_| {}).unwrap());
    let mut namespace = NewNamespace::new("extra");
    assert_rejected(&mut model, DirectoryRequest::create_namespace(namespace.clone()), "below 512 namespaces");
    namespace.members = names(&["n0"]);
    assert_rejected(&mut model, DirectoryRequest::create_namespace(namespace), "has 512 namespaces");
}
