//! How etcd's clients reach a namespace, also while it moves.

use super::*;
use concur::directory::{Placement, Survival};
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_testkit::http;
use std::net::{TcpListener, TcpStream};

#[tokio::test]
async fn metadata_and_port_follow_a_namespace_that_moves() {
    let port = free_port();
    let port_address = |i| format!("{}:{port}", host(i));
    let other_program = TcpListener::bind(port_address(0)).unwrap();
    let orders = Namespace { members: vec!["n1".into()], etcd_port: Some(port), ..Namespace::new("orders") };
    let cluster = TestCluster::start(3, vec![orders], "").await;

    // The port is taken, and the node serves anyway.
    cluster.put(0, anonymous("orders"), "k", "orders").await.unwrap();
    cluster.put(0, anonymous(""), "k", "default").await.unwrap();
    assert_eq!(cluster.get(0, anonymous("default"), "k").await.unwrap().unwrap(), "default");
    assert_refused(cluster.get(1, anonymous("orders"), "k").await, "namespace `orders` is not on this node; use one of n1");
    assert_refused(cluster.get(0, anonymous("missing"), "k").await, "there is no namespace `missing`");
    let warnings =
        async || cluster.status(0, anonymous("")).await.unwrap().groups.into_iter().flat_map(|group| group.warnings).collect::<String>();
    assert!(warnings().await.contains("the etcd port of the namespace `orders` is closed: cannot listen on"));
    drop(other_program);

    let read_at_port = async |i, caller: Caller<'_>| KvClient::new(grpc::channel(&port_address(i))).range(caller.request(range("k"))).await;
    assert_eq!(retry(async || read_at_port(0, anonymous("")).await).await.into_inner().kvs[0].value, "orders");
    assert!(!warnings().await.contains("etcd port"));
    assert_refused(read_at_port(0, anonymous("default")).await, "this port serves only another namespace");
    assert!(TcpStream::connect(port_address(1)).is_err());
    let response = tokio::task::spawn_blocking({
        let address = port_address(0);
        move || http::post(&address, "/v3/kv/range", r#"{"key":"aw=="}"#) + &http::get(&address, "/health")
    });
    let response = response.await.unwrap();
    assert!(response.contains("b3JkZXJz") && response.contains(r#""health":"true""#), "{response}");

    cluster.move_to("orders", &["n2"]).await;
    assert_eq!(retry(async || read_at_port(1, anonymous("")).await).await.into_inner().kvs[0].value, "orders");
    retry(async || TcpStream::connect(port_address(0)).err().ok_or("the leaver still listens")).await;
    let members = ClusterClient::new(grpc::channel(&port_address(1))).member_list(pb::MemberListRequest::default()).await.unwrap();
    let urls: Vec<_> = members.into_inner().members.into_iter().flat_map(|member| member.client_ur_ls).collect();
    assert_eq!(urls, [format!("http://{}", port_address(1))]);
    await_error("use one of n2", async || cluster.get(0, anonymous("orders"), "k").await).await;

    // The primary namespace leaves a node, and returns.
    cluster.move_to("default", &["n1", "n2"]).await;
    await_error("does not host the etcd API's namespace; use one of n1, n2", async || cluster.get(2, anonymous(""), "k").await).await;
    cluster.move_to("default", &["n1", "n2", "n3"]).await;
    assert_eq!(retry(async || cluster.get(2, anonymous(""), "k").await).await.unwrap(), "default");

    cluster.administer("planned", DirectoryRequest::create_namespace(NewNamespace::new("planned"))).await;
    let mut client = ClusterClient::new(cluster.channel(0));
    let members = retry(async || client.member_list(anonymous("planned").request(pb::MemberListRequest::default())).await).await;
    let removal = anonymous("planned").request(pb::MemberRemoveRequest { id: members.get_ref().members[0].id });
    assert_refused(client.member_remove(removal).await, "the planner chooses the members of `planned`");
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn etcd_member_calls_cannot_change_a_planned_primary_namespace() {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    let mut update = NamespaceUpdate::default();
    update.placement = Some(Placement::Planned { replicas: 3, survive: Survival::Node });
    cluster.administer("default", DirectoryRequest::update_namespace("default", update)).await;
    let (mut client, refusal) = (ClusterClient::new(cluster.channel(1)), "the planner chooses the members of `default`");
    let id = client.member_list(pb::MemberListRequest::default()).await.unwrap().into_inner().members[2].id;
    // Promoting a voter is harmless until the node has applied the placement.
    await_error(refusal, async || client.member_promote(pb::MemberPromoteRequest { id }).await).await;
    let addition = pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{}", free_address())], is_learner: true };
    assert_refused(client.member_add(addition).await, refusal);
    assert_refused(client.member_remove(pb::MemberRemoveRequest { id }).await, refusal);
    cluster.cluster.stop().await.unwrap();
}
