//! Cluster and member IDs, and peer discovery when names or addresses are reused.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_testkit::{Cluster, free_address, grpc, wait_until};

pub(crate) async fn member_list(cluster: &Cluster, i: usize) -> pb::MemberListResponse {
    let mut client = ClusterClient::new(grpc::channel(cluster.client_address(i)));
    cluster.retry(async || client.member_list(pb::MemberListRequest { linearizable: true }).await).await.into_inner()
}

/// Returns the entry for member `listed_index` in the member list of member `contacted_index`.
async fn listed_member(cluster: &Cluster, contacted_index: usize, listed_index: usize) -> pb::Member {
    let members = member_list(cluster, contacted_index).await.members;
    members.into_iter().find(|member| member.peer_ur_ls[0].ends_with(cluster.peer_address(listed_index))).unwrap()
}

/// Adds a voter by its address, as etcd's clients do.
async fn add_voter(cluster: &Cluster, i: usize) -> pb::Member {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{}", cluster.peer_address(i))], is_learner: false };
    let mut client = ClusterClient::new(grpc::channel(cluster.client_address(0)));
    cluster.retry(async || client.member_add(request.clone()).await).await.into_inner().member.unwrap()
}

async fn join(cluster: &mut Cluster, i: usize) {
    cluster.start_with(i, &["--initial-cluster-state", "existing"]);
    wait_until!(cluster, !listed_member(cluster, 0, i).await.is_learner);
}

async fn remove_member(cluster: &Cluster, i: usize) {
    let request = pb::MemberRemoveRequest { id: listed_member(cluster, 0, i).await.id };
    let mut client = ClusterClient::new(grpc::channel(cluster.client_address(0)));
    cluster.retry(async || client.member_remove(request).await).await;
}

/// Starts a member with its own `--initial-cluster` list.
pub(crate) fn start_with_member_list(cluster: &mut Cluster, i: usize, own_peer: &str, peers: [&str; 3]) {
    let list = format!("n0={},n1={},n2={}", peers[0], peers[1], peers[2]);
    cluster.set_args(i, &SHORT_TIMEOUTS);
    cluster.start_with(i, &["--listen-peer-urls", own_peer, "--initial-advertise-peer-urls", own_peer, "--initial-cluster", &list]);
}

fn peers(cluster: &Cluster) -> [String; 3] {
    [0, 1, 2].map(|i| cluster.peer_address(i).to_owned())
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
    let original_entry = listed_member(&cluster, 0, 2).await;
    assert_eq!(
        (original_entry.name.as_str(), &original_entry.client_ur_ls),
        ("n2", &vec![format!("http://{}", cluster.client_address(2))])
    );
    [2, 0].into_iter().for_each(|i| cluster.kill(i));
    cluster.start_with(0, &["--initial-cluster-token", "production"]);
    assert_eq!(listed_member(&cluster, 0, 2).await, original_entry);

    // A member that has lost its `members` file recovers the contents from a peer.
    cluster.kill(1);
    std::fs::remove_file(cluster.data_dir(1).join("members")).unwrap();
    cluster.start(1);
    assert_eq!(listed_member(&cluster, 1, 2).await, original_entry);
}

#[tokio::test]
async fn readded_member_gets_a_new_id_and_old_data_is_rejected() {
    let mut cluster = cluster("added-again", 3).with_args(&SHORT_TIMEOUTS).start_all();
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
    let unstarted_member = listed_member(&cluster, 0, 2).await;
    assert!(
        unstarted_member.name.is_empty() && unstarted_member.client_ur_ls.is_empty() && unstarted_member.is_learner,
        "{unstarted_member:?}"
    );
}

#[tokio::test]
async fn member_does_not_join_another_cluster_with_the_same_names() {
    let (mut first_cluster, mut second_cluster) = (cluster("first", 3).with_args(&SHORT_TIMEOUTS), cluster("second", 3));
    first_cluster.start(0);
    first_cluster.start(1);
    first_cluster.put(0, "cluster", "first").await;
    // The second cluster's n2 takes the address of the first cluster's n2, which never started.
    let [n0, n1, _] = peers(&second_cluster);
    let addresses = [n0.as_str(), &n1, first_cluster.peer_address(2)];
    start_with_member_list(&mut second_cluster, 2, addresses[2], addresses);
    wait_until!(second_cluster, second_cluster.log(2).contains("cluster ID mismatch"));
    [0, 1].into_iter().for_each(|i| start_with_member_list(&mut second_cluster, i, addresses[i], addresses));
    assert_eq!(second_cluster.get(2, "cluster").await, None);
    assert_ne!(
        member_list(&first_cluster, 0).await.header.unwrap().cluster_id,
        member_list(&second_cluster, 2).await.header.unwrap().cluster_id
    );
}

#[tokio::test]
async fn initial_members_with_different_address_lists_agree_on_ids() {
    let mut cluster = cluster("spelling", 3);
    let peer_addresses = peers(&cluster);
    for i in 0..3 {
        // Each member lists itself under an address that the others do not know.
        let (unknown_address, mut addresses) = (free_address(), peer_addresses.each_ref().map(String::as_str));
        addresses[i] = &unknown_address;
        start_with_member_list(&mut cluster, i, &peer_addresses[i], addresses);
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
    let mut cluster = cluster("only-calls", 3).with_args(&SHORT_TIMEOUTS).start_all();
    cluster.put(2, "a", "1").await;
    cluster.kill(2);
    let ([n0, n1, _], new_address) = (peers(&cluster), free_address());
    start_with_member_list(&mut cluster, 2, &new_address, [&n0, &n1, &new_address]);
    cluster.put(2, "a", "2").await;
    cluster.kill(1);
    cluster.put(0, "a", "its vote counts").await;
}
