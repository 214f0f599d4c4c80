//! Ids of clusters and members, and how members find one another when names or addresses are reused.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_testkit::{Cluster, free_address, grpc, wait_until};

pub(crate) async fn member_list(cluster: &Cluster, i: usize) -> pb::MemberListResponse {
    let mut client = ClusterClient::new(grpc::channel(cluster.client(i)));
    cluster.retry(async || client.member_list(pb::MemberListRequest { linearizable: true }).await).await.into_inner()
}

/// Member `of` as member `at` lists it.
async fn listed(cluster: &Cluster, at: usize, of: usize) -> pb::Member {
    let members = member_list(cluster, at).await.members;
    members.into_iter().find(|member| member.peer_ur_ls[0].ends_with(cluster.peer(of))).unwrap()
}

/// Adds a voter by its address, as etcd's clients do.
async fn add(cluster: &Cluster, i: usize) -> pb::Member {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{}", cluster.peer(i))], is_learner: false };
    let mut client = ClusterClient::new(grpc::channel(cluster.client(0)));
    cluster.retry(async || client.member_add(request.clone()).await).await.into_inner().member.unwrap()
}

async fn join(cluster: &mut Cluster, i: usize) {
    cluster.start_with(i, &["--initial-cluster-state", "existing"]);
    wait_until!(cluster, !listed(cluster, 0, i).await.is_learner);
}

async fn remove(cluster: &Cluster, i: usize) {
    let request = pb::MemberRemoveRequest { id: listed(cluster, 0, i).await.id };
    let mut client = ClusterClient::new(grpc::channel(cluster.client(0)));
    cluster.retry(async || client.member_remove(request).await).await;
}

/// Starts a member with a member list of its own.
fn start_listing(cluster: &mut Cluster, i: usize, own_peer: &str, peers: [&str; 3]) {
    let mut command = crate::concur();
    command
        .args(["serve", "--log-segment-bytes", "1MiB", "--name", &format!("n{i}"), "--data-dir"])
        .arg(cluster.data_dir(i))
        .args(SHORT_TIMEOUTS);
    command.args(["--listen-client-urls", cluster.client(i), "--listen-peer-urls", own_peer, "--initial-cluster"]);
    cluster.spawn(i, command.arg(format!("n0={},n1={},n2={}", peers[0], peers[1], peers[2])));
}

fn peers(cluster: &Cluster) -> [String; 3] {
    [0, 1, 2].map(|i| cluster.peer(i).to_owned())
}

#[tokio::test]
async fn members_join_without_the_token_and_keep_their_names_while_down() {
    let mut cluster = cluster("names", 3).with_args(&SHORT_TIMEOUTS);
    cluster.set_initial_members([0]);
    cluster.start_with(0, &["--initial-cluster-token", "production"]);
    for i in [1, 2] {
        assert!(!add(&cluster, i).await.is_learner, "the reply names what was asked for");
        cluster.set_initial_members(0..=i);
        join(&mut cluster, i).await;
    }
    let before = listed(&cluster, 0, 2).await;
    assert_eq!((before.name.as_str(), &before.client_ur_ls), ("n2", &vec![format!("http://{}", cluster.client(2))]));
    [2, 0].into_iter().for_each(|i| cluster.kill(i));
    cluster.start_with(0, &["--initial-cluster-token", "production"]);
    assert_eq!(listed(&cluster, 0, 2).await, before);

    // A member that has lost the file learns it from another.
    cluster.kill(1);
    std::fs::remove_file(cluster.data_dir(1).join("members")).unwrap();
    cluster.start(1);
    assert_eq!(listed(&cluster, 1, 2).await, before);
}

#[tokio::test]
async fn each_addition_has_a_new_id_and_removed_data_is_refused() {
    let mut cluster = cluster("added-again", 3).with_args(&SHORT_TIMEOUTS).started();
    let mut ids = vec![listed(&cluster, 0, 2).await.id];
    cluster.put(2, "a", "1").await;
    remove(&cluster, 2).await;
    assert!(cluster.process(2).wait_for_exit().success());
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    ids.push(add(&cluster, 2).await.id);
    join(&mut cluster, 2).await;
    assert_eq!(member_list(&cluster, 2).await.header.unwrap().member_id, ids[1]);

    cluster.kill(2);
    remove(&cluster, 2).await;
    ids.push(add(&cluster, 2).await.id);
    assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2], "{ids:x?}");
    cluster.clear_log(2);
    cluster.start_with(2, &["--initial-cluster-state", "existing"]);
    cluster.process(2).wait_for_exit();
    assert!(cluster.log(2).contains("removed from the cluster"), "{}", cluster.log(2));
    let unstarted = listed(&cluster, 0, 2).await;
    assert!(unstarted.name.is_empty() && unstarted.client_ur_ls.is_empty() && unstarted.is_learner, "{unstarted:?}");
}

#[tokio::test]
async fn cluster_with_the_same_names_is_not_joined() {
    let (mut first, mut second) = (cluster("first", 3).with_args(&SHORT_TIMEOUTS), cluster("second", 3));
    first.start(0);
    first.start(1);
    first.put(0, "cluster", "first").await;
    // The second cluster's n2 gets the address of the first one's, which never started.
    let [n0, n1, _] = peers(&second);
    let addresses = [n0.as_str(), &n1, first.peer(2)];
    start_listing(&mut second, 2, addresses[2], addresses);
    wait_until!(second, second.log(2).contains("cluster ID mismatch"));
    [0, 1].into_iter().for_each(|i| start_listing(&mut second, i, addresses[i], addresses));
    assert_eq!(second.get(2, "cluster").await, None);
    assert_ne!(member_list(&first, 0).await.header.unwrap().cluster_id, member_list(&second, 2).await.header.unwrap().cluster_id);
}

#[tokio::test]
async fn founders_that_spell_addresses_differently_agree_on_the_ids() {
    let mut cluster = cluster("spelling", 3);
    let all = peers(&cluster);
    for i in 0..3 {
        // Each lists an address for itself that the others do not know.
        let (unknown, mut addresses) = (free_address(), all.each_ref().map(String::as_str));
        addresses[i] = &unknown;
        start_listing(&mut cluster, i, &all[i], addresses);
    }
    let ids = async |i| {
        let list = member_list(&cluster, i).await;
        (list.header.unwrap().cluster_id, list.members.iter().map(|member| member.id).collect::<Vec<_>>())
    };
    wait_until!(cluster, ids(0).await == ids(1).await && ids(1).await == ids(2).await);
    for i in 0..3 {
        cluster.put(i, "a", "1").await;
    }
}

#[tokio::test]
async fn member_that_cannot_be_dialled_takes_part() {
    let mut cluster = cluster("only-calls", 3).with_args(&SHORT_TIMEOUTS).started();
    cluster.put(2, "a", "1").await;
    cluster.kill(2);
    let ([n0, n1, _], moved) = (peers(&cluster), free_address());
    start_listing(&mut cluster, 2, &moved, [&n0, &n1, &moved]);
    cluster.put(2, "a", "2").await;
    cluster.kill(1);
    cluster.put(0, "a", "its vote counts").await;
}
