//! Compatibility with the etcd flags and responses that operators and their tools rely on.

use crate::identity::member_list;
use crate::{SHORT_TIMEOUTS, cluster, concur, etcd_cluster, etcd_server};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_testkit::{CERTIFICATES, Cluster, CommandExt, free_address, grpc, http, wait_until};
use std::net::UdpSocket;

async fn member_status(cluster: &Cluster, i: usize) -> pb::StatusResponse {
    let mut client = MaintenanceClient::new(grpc::channel(cluster.client_address(i)));
    cluster.retry(async || client.status(pb::StatusRequest {}).await).await.into_inner()
}

#[tokio::test]
async fn single_member_accepts_unusual_flags_and_responds_like_etcd() {
    let mut cluster = etcd_cluster("flags", 1).with_args(&["--auto-compaction-mode", "revision", "--auto-compaction-retention", "5m"]);
    let urls = [cluster.client_url(0), "http://etcd.test:2379".to_owned()];
    cluster.set_initial_members([]);
    cluster.start_with(0, &["--name", "core@host", "--advertise-client-urls", &urls.join(","), "--max-request-bytes", "104857600"]);
    let member = member_list(&cluster, 0).await.members.remove(0);
    assert_eq!((member.name.as_str(), &member.client_ur_ls[..]), ("core@host", &urls[..]));
    for (path, field) in [("status", "dbSizeInUse"), ("hash", "hash"), ("hashkv", "hash")] {
        let reply = http::post(cluster.client_address(0), &format!("/v3/maintenance/{path}"), "{}");
        assert!(reply.contains(&format!("\"{field}\"")), "{reply}");
    }
    let vars = http::get(cluster.client_address(0), "/debug/vars");
    assert!(vars.contains("cmdline") && !vars.contains("--name"), "{vars}");
    let remove_result =
        ClusterClient::new(grpc::channel(cluster.client_address(0))).member_remove(pb::MemberRemoveRequest { id: member.id }).await;
    assert_eq!(remove_result.unwrap_err().message(), "etcdserver: re-configuration failed due to not enough started members");
}

#[tokio::test]
async fn largest_request_is_replicated() {
    // A debug build on a busy machine needs seconds for such a request.
    let config = "[limits]\nrequest_bytes_max = \"32 MiB\"\n[timeouts]\nelection = \"5 s\"\nrequest = \"60 s\"\n";
    let cluster = cluster("large-request", 3).with_config(config).start_all();
    cluster.put(1, "large", &"v".repeat((32 << 20) - 100)).await;
    assert_eq!(cluster.get(2, "large").await.map(|value| value.len()), Some((32 << 20) - 100));
}

#[tokio::test]
async fn term_and_index_never_decrease() {
    let mut cluster = cluster("counters", 3).with_args(&SHORT_TIMEOUTS).start_all();
    let mut highest_counters = (0, 0);
    for strategy in concur::strategies().iter().rev().take(2) {
        for should_restart in [false, true] {
            if should_restart {
                (0..3).for_each(|i| cluster.kill(i));
                (0..3).for_each(|i| cluster.start(i));
            } else {
                cluster.put(0, "a", "1").await;
                // Titles such as `Multi-Paxos` are also valid strategy names.
                cluster.cli_at(&[0]).command("strategy switch").arg(strategy.traits.title).assert_success();
            }
            cluster.put(0, "a", "2").await;
            let term_and_index = async |i| {
                let status = member_status(&cluster, i).await;
                (status.raft_term, status.raft_index)
            };
            let current_counters = term_and_index(0).await;
            assert!(
                current_counters.0 >= highest_counters.0 && current_counters.1 > highest_counters.1,
                "the term and index went from {highest_counters:?} to {current_counters:?}"
            );
            highest_counters = current_counters;
            wait_until!(cluster, term_and_index(0).await == term_and_index(1).await && term_and_index(1).await == term_and_index(2).await);
        }
        assert!(concur().args(["status", "--endpoints", cluster.client_address(0)]).assert_success().contains(strategy.traits.name));
    }
}

#[tokio::test]
async fn force_new_cluster_keeps_data_and_is_idempotent() {
    let mut cluster = cluster("force", 3).start_all();
    cluster.put(0, "kept", "yes").await;
    let status_before = member_status(&cluster, 0).await;
    (0..3).for_each(|i| cluster.kill(i));
    cluster.set_server(0, etcd_server());
    let mut indexes = Vec::new();
    for _ in 0..2 {
        cluster.start_with(0, &["--force-new-cluster"]);
        assert_eq!(cluster.get(0, "kept").await.as_deref(), Some("yes"));
        assert_eq!(member_list(&cluster, 0).await.members.len(), 1);
        let status_after = member_status(&cluster, 0).await;
        assert!(
            status_after.raft_term > status_before.raft_term
                && status_after.header.unwrap().cluster_id == status_before.header.unwrap().cluster_id
        );
        indexes.push(status_after.raft_index);
    }
    assert!(indexes[1] - indexes[0] < 100, "the second start must not force another epoch: {indexes:?}");
}

#[tokio::test]
async fn members_with_data_start_under_other_names() {
    let mut cluster = cluster("renamed", 3).with_args(&SHORT_TIMEOUTS).start_all();
    for i in 0..3 {
        cluster.put(i, "kept", "yes").await;
    }
    let renamed_members: Vec<_> =
        member_list(&cluster, 0).await.members.into_iter().map(|member| (member.id, format!("{}.example", member.name))).collect();
    (0..3).for_each(|i| cluster.kill(i));
    (0..3).for_each(|i| cluster.set_server(i, etcd_server()));
    cluster.command_with(1, &["--data-dir", &cluster.dir().file("n0")]).assert_fails_with(1, &["belongs to node"]);

    let old_list = cluster.initial_cluster();
    let new_list = old_list.replace('=', ".example=");
    for (i, list) in [(0, &new_list), (1, &new_list), (2, &old_list)] {
        cluster.start_with(i, &["--name", &format!("n{i}.example"), "--initial-cluster", list]);
    }
    for i in 0..3 {
        assert_eq!(cluster.get(i, "kept").await.as_deref(), Some("yes"));
        let members = async || member_list(&cluster, i).await.members.into_iter().map(|member| (member.id, member.name));
        wait_until!(cluster, members().await.eq(renamed_members.clone()));
    }
}

/// Starts a mock DNS server that resolves `_etcd-server._tcp.cluster.test` to these ports on `localhost`. Other queries get no records.
fn serve_srv_records(ports: Vec<u16>) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut query) {
            let mut response = query[..length].to_vec();
            let ports = if response[12..].starts_with(b"\x0c_etcd-server\x04_tcp\x07cluster\x04test\0") { &ports[..] } else { &[] };
            (response[2], response[7]) = (0x81, ports.len() as u8);
            for port in ports {
                // The question's name, SRV, IN, a TTL, 17 bytes of data, a priority and a weight.
                response.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60, 0, 17, 0, 0, 0, 0]);
                response.extend([&port.to_be_bytes()[..], b"\x09localhost\0"].concat());
            }
            socket.send_to(&response, from).unwrap();
        }
    });
    address
}

#[tokio::test]
async fn members_are_discovered_by_srv_records() {
    let mut cluster = etcd_cluster("srv", 2).with_args(&["--discovery-srv", "cluster.test"]);
    cluster.set_initial_members([]);
    let dns = serve_srv_records((0..2).map(|i| cluster.peer_address(i).rsplit(':').next().unwrap().parse().unwrap()).collect());
    // At their second start the members have data, and need no DNS.
    for (dns, stored_value) in [(dns, None), (free_address(), Some("1"))] {
        for i in 0..2 {
            cluster.kill_if_running(i);
            cluster.set_env(i, "CONCUR_DNS_SERVER", &dns);
        }
        (0..2).for_each(|i| cluster.start_with(i, &["--name", &format!("infra{i}")]));
        assert_eq!(cluster.get(0, "a").await.as_deref(), stored_value);
        cluster.put(1, "a", "1").await;

        let mut member_names: Vec<_> = member_list(&cluster, 0).await.members.into_iter().map(|member| member.name).collect();
        member_names.sort();
        assert_eq!(member_names, ["infra0", "infra1"]);
    }
}

#[tokio::test]
async fn peers_connect_and_join_over_unix_sockets() {
    let mut cluster = etcd_cluster("unix", 2);
    let urls = [0, 1].map(|i| format!("unix://{}", cluster.dir().join(format!("{i}.sock")).display()));
    (0..2).for_each(|i| cluster.set_args(i, &["--listen-peer-urls", &urls[i], "--initial-advertise-peer-urls", &urls[i]]));
    cluster.set_initial_members([]);
    cluster.start(0);
    let mut client = ClusterClient::new(grpc::channel(cluster.client_address(0)));
    cluster.retry(async || client.member_add(pb::MemberAddRequest { peer_ur_ls: vec![urls[1].clone()], is_learner: false }).await).await;
    cluster.start_with(1, &["--initial-cluster-state", "existing", "--initial-cluster", &format!("n0={},n1={}", urls[0], urls[1])]);
    cluster.put(1, "a", "1").await;
    let listed_members: Vec<_> =
        member_list(&cluster, 0).await.members.into_iter().map(|member| (member.name, member.peer_ur_ls)).collect();
    assert_eq!(listed_members, [0, 1].map(|i| (format!("n{i}"), vec![urls[i].clone()])));
}

#[tokio::test]
async fn running_members_reconnect_to_a_peer_that_switches_to_tls() {
    let (certificate, key) = (format!("{CERTIFICATES}/tls.crt"), format!("{CERTIFICATES}/tls.key"));
    let tls_args = ["--peer-cert-file", &certificate, "--peer-key-file", &key, "--peer-trusted-ca-file", &certificate];
    let mut cluster = etcd_cluster("to-tls", 2).with_args(&tls_args).with_args(&["--peer-client-cert-auth"]).start_all();
    let tls_url = format!("https://{}", cluster.peer_address(1));
    let request =
        pb::MemberUpdateRequest { id: member_list(&cluster, 1).await.header.unwrap().member_id, peer_ur_ls: vec![tls_url.clone()] };
    let mut client = ClusterClient::new(grpc::channel(cluster.client_address(1)));
    cluster.retry(async || client.member_update(request.clone()).await).await;
    cluster.start_with(1, &["--listen-peer-urls", &tls_url, "--initial-advertise-peer-urls", &tls_url]);
    cluster.put(1, "a", "1").await;
    wait_until!(cluster, cluster.log(0).lines().any(|line| line.contains(&tls_url) && line.contains("\"tcp\"")));
}

#[tokio::test]
async fn defragmentation_reclaims_recently_compacted_space() {
    let cluster = cluster("defrag", 1).start_all();
    let mut revision = 0;
    for _ in 0..24 {
        revision = cluster.put(0, "same", &"v".repeat(1 << 20)).await;
    }
    grpc::kv_client(cluster.client_address(0)).compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
    MaintenanceClient::new(grpc::channel(cluster.client_address(0))).defragment(pb::DefragmentRequest {}).await.unwrap();
    let db_bytes = member_status(&cluster, 0).await.db_size;
    assert!(db_bytes < 12 << 20, "the database takes {db_bytes} bytes for one value");
}

#[tokio::test]
async fn native_snapshot_restores_in_place_with_a_bumped_revision() {
    let mut cluster = cluster("raised", 1).start_all();
    let (old_revision, file) = (cluster.put(0, "kept", "old").await, cluster.dir().file("saved"));
    let revision = cluster.put(0, "kept", "yes").await;
    concur().args(["snapshot", "save", &file, "--endpoints", cluster.client_address(0)]).assert_success();
    // Emulate a mount point that contains an interrupted restore.
    cluster.lose_disk(0);
    ["lost+found", ".restoring/log", "log"].iter().for_each(|path| std::fs::create_dir_all(cluster.data_dir(0).join(path)).unwrap());
    cluster.command(0).assert_fails_with(1, &["a restore into it was interrupted"]);
    cluster.restore(0, &format!("snapshot restore {file} --bump-revision 1000000 --mark-compacted"));
    assert!(cluster.data_dir(0).join("lost+found").exists());
    cluster.start(0);
    assert_eq!(cluster.get(0, "kept").await.as_deref(), Some("yes"));
    assert!(cluster.put(0, "next", "").await > revision + 1_000_000);
    let compacted_read = grpc::kv_client(cluster.client_address(0))
        .range(pb::RangeRequest { key: "kept".into(), revision: old_revision, ..Default::default() })
        .await;
    assert!(compacted_read.unwrap_err().message().contains("compacted"));
}
