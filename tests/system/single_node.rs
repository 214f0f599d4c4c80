//! A single node as a process: startup errors, shutdown and durability.

use crate::{cluster, concur};
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::{AuthStatusRequest, AuthenticateRequest, MemberAddRequest, MemberRemoveRequest};
use concur_testkit::{Cluster, CommandExt, ROOT_PASSWORD, TempDir, assert_fails_with, free_address, http};

/// Starts the only member and waits until it serves.
fn start_and_wait(cluster: &mut Cluster) {
    cluster.start_and_wait([0]);
}

fn single_node(label: &str) -> Cluster {
    let mut cluster = cluster(label, 1);
    start_and_wait(&mut cluster);
    cluster
}

#[test]
fn acknowledged_writes_survive_kill_and_graceful_stop() {
    let mut cluster = single_node("again");
    cluster.cli().run("put a 1");
    assert!(http::get(cluster.client_address(0), "/readyz").contains("ok"), "{}", http::get(cluster.client_address(0), "/readyz"));
    assert!(http::get(cluster.client_address(0), "/metrics").contains("concur_"));
    cluster.kill(0);

    start_and_wait(&mut cluster);
    assert!(cluster.cli().run("get a").contains("1"));
    cluster.cli().run("put b 2");
    cluster.process(0).terminate();
    assert!(cluster.log(0).contains("stopped"));

    start_and_wait(&mut cluster);
    assert!(cluster.cli().run("get b").contains("2"));
}

#[test]
fn data_directory_rejects_a_second_process_and_another_strategy() {
    let mut cluster = single_node("owner");
    let other_addresses = ["--listen-client-urls", &free_address(), "--listen-peer-urls", &free_address()];
    cluster.command_with(0, &other_addresses).assert_fails_with(1, &["in use by another concur process"]);
    cluster.kill(0);
    for strategy in concur::strategies().iter().filter(|s| s.traits.name != concur::strategies()[0].traits.name) {
        cluster.command(0).args(["--strategy", strategy.traits.name]).assert_fails_with(3, &["C061", "strategy", "original configuration"]);
    }
}

#[test]
fn corrupt_log_is_rejected_with_recovery_advice() {
    let mut cluster = single_node("damage");
    for i in 0..20 {
        cluster.cli().run(&format!("put k {i}"));
    }
    cluster.kill(0);
    let segments = std::fs::read_dir(cluster.data_dir(0).join("log")).unwrap().map(|entry| entry.unwrap().path());
    let first_segment = segments.filter(|path| path.extension().is_some_and(|e| e == "wal")).min().unwrap();
    let mut bytes = std::fs::read(&first_segment).unwrap();
    // Corrupt a record that later records mark as durable.
    bytes[4096 * 4 + 80] ^= 1;
    std::fs::write(&first_segment, bytes).unwrap();
    cluster.command(0).assert_fails_with(1, &["damaged", "must not vote", "Move the data directory away"]);
}

#[test]
fn corrupt_state_is_rejected_with_recovery_advice() {
    let mut cluster = single_node("changed");
    cluster.cli().command("put k").arg("a value that is looked for").assert_success();
    cluster.process(0).terminate();
    let state_path = cluster.data_dir(0).join("state.redb");
    let mut bytes = std::fs::read(&state_path).unwrap();
    // Corrupt every copy of the value, because a copy that the tree no longer references has no effect.
    let value = b"a value that is looked for";
    let offsets: Vec<usize> = (0..bytes.len() - value.len()).filter(|&offset| bytes[offset..].starts_with(value)).collect();
    offsets.iter().for_each(|&offset| bytes[offset] ^= 1);
    assert!(!offsets.is_empty());
    std::fs::write(&state_path, bytes).unwrap();
    cluster.command(0).assert_fails_with(1, &["damaged", "Move the data directory away"]);
}

#[test]
fn insecure_or_invalid_serve_flags_are_rejected() {
    let dir = TempDir::new("beyond");
    let mut command = concur();
    command.arg("serve").arg("--data-dir").arg(dir.join("data")).args(["--listen-client-urls", "http://0.0.0.0:0"]);
    assert_fails_with(&command.output().unwrap(), 3, &["C060", "--insecure"]);
    let missing_certificate_output = concur().args(["serve", "--listen-client-urls", "https://127.0.0.1:1"]).output().unwrap();
    assert_fails_with(&missing_certificate_output, 3, &["C064", "--cert-file"]);
    let serve = |flags: &[&str]| {
        let mut command = concur();
        command.arg("serve").arg("--data-dir").arg(dir.join("data")).args(flags);
        command.args(["--listen-client-urls", "127.0.0.1:1", "--listen-peer-urls", "127.0.0.1:2"]);
        command
    };
    serve(&["--client-cert-auth"]).assert_fails_with(3, &["C072", "https://"]);
    serve(&[]).env("CONCUR_ROOT_PASSWORD", "secret").assert_fails_with(3, &["C072", "--root-password-file"]);
    let unknown_strategy_output = concur().args(["serve", "--strategy", "rafft"]).output().unwrap();
    assert_fails_with(&unknown_strategy_output, 3, &["C005", "rafft"]);
}

#[tokio::test]
async fn back_to_back_membership_changes_succeed() {
    let cluster = single_node("changes");
    let mut client = ClusterClient::connect(format!("http://{}", cluster.client_address(0))).await.unwrap();
    for port in 1..=5 {
        let peer_ur_ls = vec![format!("http://127.0.0.1:{port}")];
        let add_response = client.member_add(MemberAddRequest { peer_ur_ls, is_learner: true }).await.unwrap().into_inner();
        assert_eq!(add_response.members.len(), 2);
        let id = add_response.member.unwrap().id;
        let remove_response = client.member_remove(MemberRemoveRequest { id }).await.unwrap().into_inner();
        assert_eq!(remove_response.members.len(), 1);
    }
}

#[tokio::test]
async fn users_survive_kill_and_must_reauthenticate() {
    let mut cluster = single_node("users").with_auth_enabled();
    let login_request = || AuthenticateRequest { name: "root".into(), password: ROOT_PASSWORD.into() };
    let mut client = AuthClient::connect(format!("http://{}", cluster.client_address(0))).await.unwrap();
    client.authenticate(login_request()).await.unwrap();
    cluster.kill(0);
    start_and_wait(&mut cluster);
    let (root, anonymous) = (cluster.cli(), cluster.cli().anonymous());
    anonymous.command("put a 1").assert_fails_with(3, &["user name is empty"]);
    anonymous.command("put a 1 --user root:wrong").assert_fails_with(3, &["authentication failed"]);
    root.run("put a 1");
    root.run("status");
    // The native API also requires authentication.
    anonymous.command("put a 2 --namespace default").assert_fails_with(3, &["user name is empty"]);
    root.run("put a 2 --namespace default");
    let mut client = AuthClient::connect(format!("http://{}", cluster.client_address(0))).await.unwrap();
    let status = client.auth_status(AuthStatusRequest {}).await.unwrap().into_inner();
    assert!(status.enabled && status.auth_revision == 3, "{status:?}");
    client.authenticate(login_request()).await.unwrap();
}

#[test]
fn peer_port_refers_clients_to_the_client_port() {
    let cluster = single_node("peer-port");
    for line in ["put a 1", "get a -n orders", "status"] {
        cluster.cli().command(line).env("CONCUR_ENDPOINTS", cluster.peer_address(0)).assert_fails_with(3, &["use its client port"]);
    }
}
