//! A system that leaves its ports open starts again on its own data.

use crate::first_example::{get, put};
use crate::started::wait_until_started;
use concur::{Cluster, DecisionMaking, Member, Namespace, System};
use concur_testkit::{TIMEOUT, TempDir};
use std::net::TcpListener;
use std::time::Duration;

/// Members that stop together may wait for each other until their time is up, so the system gives them little.
fn system_with_data_in(dir: &TempDir) -> System {
    let mut system = System { data_dir: dir.join("data"), ..System::default() };
    system.timeouts.stop = Duration::from_millis(300);
    system
}

/// The peer addresses that the namespace `default` lists.
async fn peer_addresses(cluster: &Cluster) -> Vec<String> {
    let status = cluster.members()[0].handle("default").unwrap().status().await.unwrap();
    status.configuration.members.iter().map(|member| member.peer.clone()).collect()
}

/// Occupies addresses with listeners that never answer. Another test may have taken an address already.
fn occupy(addresses: &[String]) -> Vec<TcpListener> {
    addresses.iter().filter_map(|address| TcpListener::bind(address).ok()).collect()
}

/// Starts a system, and checks that every member has the value.
async fn start_again(system: &System, value: &'static str) -> Cluster {
    let cluster = system.concur().await.unwrap();
    tokio::time::timeout(TIMEOUT, cluster.ready()).await.expect("the members become ready").unwrap();
    for member in cluster.members() {
        assert_eq!(get(&member.store("default").unwrap()).await, Some(value.into()));
    }
    cluster
}

#[tokio::test]
async fn members_start_again_after_a_switch_whether_or_not_their_ports_are_free() {
    let dir = TempDir::new("second-start");
    let system = system_with_data_in(&dir);
    let cluster = system.concur().await.unwrap();
    put(&cluster.store_at("n1").unwrap(), "first").await;
    cluster.switch(DecisionMaking::EPAXOS).await.unwrap();
    let mut addresses = peer_addresses(&cluster).await;
    addresses.extend(cluster.members().iter().map(|member| member.client_addresses()[0].to_string()));
    cluster.stop().await.unwrap();

    let cluster = start_again(&system, "first").await;
    put(&cluster.store_at("n2").unwrap(), "second").await;
    cluster.stop().await.unwrap();

    let _other_process = occupy(&addresses);
    let mut cluster = start_again(&system, "second").await;
    cluster.restart_member("n1").await.unwrap();
    put(&cluster.store_at("n1").unwrap(), "third").await;
}

#[tokio::test]
async fn directory_works_after_members_with_port_zero_have_lost_their_ports() {
    let dir = TempDir::new("second-start");
    let members = ["a", "b", "c"].map(|name| Member::new(name, "127.0.0.1:0", "")).to_vec();
    let mut system = System { members, ..system_with_data_in(&dir) };
    let cluster = system.concur().await.unwrap();
    put(&cluster.store_at("a").unwrap(), "first").await;
    cluster.switch(DecisionMaking::ZAB).await.unwrap();
    wait_until_started(&cluster).await;
    cluster.members()[0].directory().send(concur::directory::DirectoryRequest::bootstrap()).await.unwrap();
    let addresses = peer_addresses(&cluster).await;
    cluster.stop().await.unwrap();

    let _other_process = occupy(&addresses);
    let cluster = start_again(&system, "first").await;
    system.members.iter_mut().for_each(|member| member.peer.clear());
    system.decision_making = DecisionMaking::ZAB;
    system.namespaces.push(Namespace::new("orders"));
    cluster.apply(&system).await.unwrap();
    put(&cluster.member_at("c").unwrap().store("orders").unwrap(), "tea").await;
}
