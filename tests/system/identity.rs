//! Cluster and member IDs, and peer discovery when names or addresses are reused.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_testkit::{Cluster, free_address, grpc, wait_until};

pub(crate) async fn member_list(cluster: &Cluster, i: usize) -> pb::MemberListResponse {
    let mut client = ClusterClient::new(grpc::channel(cluster.client(i)));
    cluster.retry(async || client.member_list(pb::MemberListRequest { linearizable: true }).await).await.into_inner()
}

/// Returns the entry for member `of` in the member list of member `at`.
async fn listed_member(cluster: &Cluster, at: usize, of: usize) -> pb::Member {
    let members = member_list(cluster, at).await.members;
    members.into_iter().find(|member| member.peer_ur_ls[0].ends_with(cluster.peer(of))).unwrap()
}

/// Adds a voter by its address, as etcd's clients do.
async fn add_voter(cluster: &Cluster, i: usize) -> pb::Member {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{}", cluster.peer(i))], is_learner: false };
    let mut client = ClusterClient::new(grpc::channel(cluster.client(0)));
    cluster.retry(async || client.member_add(request.clone()).await).await.into_inner().member.unwrap()
}

async fn join(cluster: &mut Cluster, i: usize) {
    cluster.start_with(i, &["--initial-cluster-state", "existing"]);
    wait_until!(cluster, !listed_member(cluster, 0, i).await.is_learner);
}

async fn remove_member(cluster: &Cluster, i: usize) {
    let request = pb::MemberRemoveRequest { id: listed_member(cluster, 0, i).await.id };
    let mut client = ClusterClient::new(grpc::channel(cluster.client(0)));
    cluster.retry(async || client.member_remove(request).await).await;
}

/// Starts a member with its own `--initial-cluster` list.
fn start_with_member_list(cluster: &mut Cluster, i: usize, own_peer: &str, peers: [&str; 3]) {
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
        assert!(!add_voter(&cluster, i).await.is_learner, "the response shows the requested role");
        cluster.set_initial_members(0..=i);
        join(&mut cluster, i).await;
    }
    let before = listed_member(&cluster, 0, 2).await;
    assert_eq!((before.name.as_str(), &before.client_ur_ls), ("n2", &vec![format!("http://{}", cluster.client(2))]));
    [2, 0].into_iter().for_each(|i| cluster.kill(i));
    cluster.start_with(0, &["--initial-cluster-token", "production"]);
    assert_eq!(listed_member(&cluster, 0, 2).await, before);

    // A member that has lost its `members` file recovers the contents from a peer.
    cluster.kill(1);
    std::fs::remove_file(cluster.data_dir(1).join("members")).unwrap();
    cluster.start(1);
    assert_eq!(listed_member(&cluster, 1, 2).await, before);
}

#[tokio::test]
async fn readded_member_gets_a_new_id_and_old_data_is_rejected() {
    let mut cluster = cluster("added-again", 3).with_args(&SHORT_TIMEOUTS).started();
    let mut ids = vec![listed_member(&cluster, 0, 2).await.id];
    cluster.put(2, "a", "1").await;
    remove_member(&cluster, 2).await;
    assert!(cluster.process(2).wait_for_exit().success());
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    ids.push(add_voter(&cluster, 2).await.id);
    join(&mut cluster, 2).await;
    assert_eq!(member_list(&cluster, 2).await.header.unwrap().member_id, ids[1]);

    cluster.kill(2);
    remove_member(&cluster, 2).await;
    ids.push(add_voter(&cluster, 2).await.id);
    assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2], "{ids:x?}");
    cluster.clear_log(2);
    cluster.start_with(2, &["--initial-cluster-state", "existing"]);
    cluster.process(2).wait_for_exit();
    assert!(cluster.log(2).contains("removed from the cluster"), "{}", cluster.log(2));
    let unstarted = listed_member(&cluster, 0, 2).await;
    assert!(unstarted.name.is_empty() && unstarted.client_ur_ls.is_empty() && unstarted.is_learner, "{unstarted:?}");
}

#[tokio::test]
async fn member_does_not_join_another_cluster_with_the_same_names() {
    let (mut first, mut second) = (cluster("first", 3).with_args(&SHORT_TIMEOUTS), cluster("second", 3));
    first.start(0);
    first.start(1);
    first.put(0, "cluster", "first").await;
    // The second cluster's n2 takes the address of the first cluster's n2, which never started.
    let [n0, n1, _] = peers(&second);
    let addresses = [n0.as_str(), &n1, first.peer(2)];
    start_with_member_list(&mut second, 2, addresses[2], addresses);
    wait_until!(second, second.log(2).contains("cluster ID mismatch"));
    [0, 1].into_iter().for_each(|i| start_with_member_list(&mut second, i, addresses[i], addresses));
    assert_eq!(second.get(2, "cluster").await, None);
    assert_ne!(member_list(&first, 0).await.header.unwrap().cluster_id, member_list(&second, 2).await.header.unwrap().cluster_id);
}

#[tokio::test]
async fn initial_members_with_different_address_lists_agree_on_ids() {
    let mut cluster = cluster("spelling", 3);
    let all = peers(&cluster);
    for i in 0..3 {
        // Each member lists itself under an address that the others do not know.
        let (unknown, mut addresses) = (free_address(), all.each_ref().map(String::as_str));
        addresses[i] = &unknown;
        start_with_member_list(&mut cluster, i, &all[i], addresses);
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
async fn member_with_only_outbound_connections_participates() {
    let mut cluster = cluster("only-calls", 3).with_args(&SHORT_TIMEOUTS).started();
    cluster.put(2, "a", "1").await;
    cluster.kill(2);
    let ([n0, n1, _], moved) = (peers(&cluster), free_address());
    start_with_member_list(&mut cluster, 2, &moved, [&n0, &n1, &moved]);
    cluster.put(2, "a", "2").await;
    cluster.kill(1);
    cluster.put(0, "a", "its vote counts").await;
}
