//! A single node as a process: startup errors, shutdown and durability.

use crate::{cluster, concur};
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::{
    AuthEnableRequest, AuthStatusRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest, MemberAddRequest,
    MemberRemoveRequest,
};
use concur_testkit::{Cluster, CommandExt, TempDir, assert_fails_with, free_address, http, text};
use std::process::Output;

/// Starts the only member and waits until it serves.
fn start_and_wait(cluster: &mut Cluster) {
    cluster.clear_log(0);
    cluster.start(0);
    cluster.process(0).wait_until_ready();
}

fn single_node(label: &str) -> Cluster {
    let mut cluster = cluster(label, 1);
    start_and_wait(&mut cluster);
    cluster
}

/// Runs a client command against the member.
fn run_client_command(cluster: &Cluster, arguments: &[&str]) -> Output {
    concur().args(arguments).args(["--endpoints", cluster.client_address(0)]).output().unwrap()
}

#[test]
fn acknowledged_writes_survive_kill_and_graceful_stop() {
    let mut cluster = single_node("again");
    assert!(run_client_command(&cluster, &["put", "a", "1"]).status.success());
    assert!(http::get(cluster.client_address(0), "/readyz").contains("ok"), "{}", http::get(cluster.client_address(0), "/readyz"));
    assert!(http::get(cluster.client_address(0), "/metrics").contains("concur_"));
    cluster.kill(0);

    start_and_wait(&mut cluster);
    assert!(text(&run_client_command(&cluster, &["get", "a"]).stdout).contains("1"));
    assert!(run_client_command(&cluster, &["put", "b", "2"]).status.success());
    cluster.process(0).terminate();
    assert!(cluster.log(0).contains("stopped"));

    start_and_wait(&mut cluster);
    assert!(text(&run_client_command(&cluster, &["get", "b"]).stdout).contains("2"));
}

#[test]
fn data_directory_rejects_a_second_process_and_another_strategy() {
    let mut cluster = single_node("owner");
    let mut second_process = concur();
    second_process.args(["serve", "--name", "n0", "--data-dir"]).arg(cluster.data_dir(0));
    for flag in ["--listen-client-urls", "--listen-peer-urls"] {
        second_process.args([flag, &format!("http://{}", free_address())]);
    }
    let second_process = second_process.output().unwrap();
    assert_fails_with(&second_process, 1, &["in use by another concur process"]);
    cluster.kill(0);
    for strategy in concur::strategies().iter().filter(|s| s.traits.name != concur::strategies()[0].traits.name) {
        cluster.command(0).args(["--strategy", strategy.traits.name]).assert_fails_with(3, &["C061", "strategy", "original configuration"]);
    }
}

#[test]
fn corrupt_log_is_rejected_with_recovery_advice() {
    let mut cluster = single_node("damage");
    for i in 0..20 {
        assert!(run_client_command(&cluster, &["put", "k", &format!("{i}")]).status.success());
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
    assert!(run_client_command(&cluster, &["put", "k", "a value that is looked for"]).status.success());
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
    let mut cluster = single_node("users");
    let login_request = || AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let mut client = AuthClient::connect(format!("http://{}", cluster.client_address(0))).await.unwrap();
    let add = AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    client.user_add(add).await.unwrap();
    client.user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    client.auth_enable(AuthEnableRequest {}).await.unwrap();
    client.authenticate(login_request()).await.unwrap();
    cluster.kill(0);
    start_and_wait(&mut cluster);
    assert_fails_with(&run_client_command(&cluster, &["put", "a", "1"]), 3, &["user name is empty"]);
    assert_fails_with(&run_client_command(&cluster, &["put", "a", "1", "--user", "root:wrong"]), 3, &["authentication failed"]);
    assert!(run_client_command(&cluster, &["put", "a", "1", "--user", "root:secret"]).status.success());
    assert!(run_client_command(&cluster, &["status", "--user", "root:secret"]).status.success());
    // The native API also requires authentication.
    assert!(!run_client_command(&cluster, &["put", "a", "2", "--namespace", "default"]).status.success());
    let native_output = run_client_command(&cluster, &["put", "a", "2", "--namespace", "default", "--user", "root:secret"]);
    assert!(native_output.status.success(), "{}", String::from_utf8_lossy(&native_output.stderr));
    let mut client = AuthClient::connect(format!("http://{}", cluster.client_address(0))).await.unwrap();
    let status = client.auth_status(AuthStatusRequest {}).await.unwrap().into_inner();
    assert!(status.enabled && status.auth_revision == 3, "{status:?}");
    client.authenticate(login_request()).await.unwrap();
}
