//! File permissions of a node's data, and access to an open namespace when another one has auth enabled.

use crate::{cluster, concur};
use concur_base::Wire;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{ExecuteRequest, SnapshotRequest};
use concur_testkit::{CommandExt, ROOT_PASSWORD, grpc, http, wait_until};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

fn assert_private(path: &Path) {
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    // Temporary files may be deleted during the scan.
    fs::read_dir(path)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.exists())
        .for_each(|path| assert_private(&path));
}

#[tokio::test]
async fn data_and_snapshots_are_private_and_exposed_data_is_reported() {
    let mut cluster = cluster("modes", 1);
    cluster.spawn(0, &mut cluster.command(0).with_shell_setup("umask 0"));
    cluster.put(0, "secret", "1").await;
    let (file, restored_dir) = (cluster.dir().file("saved"), cluster.dir().file("restored"));
    concur().args(["snapshot", "save", &file, "--endpoints", cluster.client_address(0)]).with_shell_setup("umask 0").assert_success();
    concur().args(["snapshot", "restore", &file, "--data-dir", &restored_dir]).with_shell_setup("umask 0").assert_success();
    cluster.kill(0);
    [&cluster.data_dir(0), Path::new(&file), Path::new(&restored_dir)].into_iter().for_each(assert_private);
    assert!(!cluster.log(0).contains("other users can read"));

    for path in [cluster.data_dir(0), cluster.data_dir(0).join("state.redb")] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    cluster.start(0);
    wait_until!(cluster, cluster.log(0).contains("other users can read"));
}

#[tokio::test]
async fn administering_an_open_namespace_requires_root_of_the_protected_one() {
    let cluster = cluster("open", 1)
        .with_config("[etcd]\nnamespace = \"guarded\"\n[[namespace]]\nname = \"guarded\"\n")
        .with_args(&["--bcrypt-cost", "4"])
        .start_all()
        .with_auth_enabled();
    let mut native_client = ConcurClient::new(grpc::channel(cluster.client_address(0)));
    let change = concur::membership::Change::Move { id: concur_base::ReplicaId(0), peer: "127.0.0.1:1".into(), client: String::new() };
    let change = concur_proto::concur::v1::ChangeRequest { change: change.to_bytes(), ..Default::default() };
    let execute = |command: concur_client::kv::Command| ExecuteRequest { command: command.to_bytes(), ..Default::default() };
    let rejections = [
        native_client.change(change).await.unwrap_err(),
        native_client.snapshot(SnapshotRequest::default()).await.unwrap_err(),
        native_client.execute(execute(concur_client::kv::Command::SetQuota { quota_bytes: u64::MAX })).await.unwrap_err(),
    ];
    assert!(rejections.iter().all(|status| status.message().contains("user name is empty")), "{rejections:?}");
    let put = concur_client::kv::Command::Put(concur_client::kv::Put { key: "a".into(), ..Default::default() });
    let refusal = native_client.execute(execute(put.clone())).await.unwrap_err();
    assert!(refusal.message().contains("the cluster is protected"), "{refusal}");
    cluster.cli().retry("namespace set default --open true --allow open:default");
    cluster.retry(async || native_client.execute(execute(put.clone())).await).await;
    cluster.cli().run("snapshot save saved --namespace default");
}

#[tokio::test]
async fn quota_can_be_raised_while_auth_is_on() {
    let mut cluster = cluster("quota-auth", 1).with_args(&["--bcrypt-cost", "4"]).start_all().with_auth_enabled();
    cluster.kill(0);
    cluster.start_with(0, &["--quota-backend-bytes", "123456789"]);
    cluster.process(0).wait_until_ready();
    wait_until!(cluster, http::get(cluster.client_address(0), "/metrics").contains("etcd_server_quota_backend_bytes 123456789"));
}

#[test]
fn restore_under_another_primary_namespace_leaves_root_in_charge() {
    let config = "[etcd]\nnamespace = \"guarded\"\n[[namespace]]\nname = \"guarded\"\n";
    let mut old = cluster("stand-in-old", 1).with_config(config).with_args(&["--bcrypt-cost", "4"]).start_all().with_auth_enabled();
    let backup = old.dir().file("backup");
    old.cli().run(&format!("backup save {backup}"));
    old.kill(0);

    let mut new = cluster("stand-in-new", 1).with_args(&["--bcrypt-cost", "4"]);
    new.restore(0, &format!("backup restore {backup}"));
    new.start_and_wait([0]);
    for line in ["put k open", "user add root:operator", "user grant-role root root"] {
        new.cli().run(line);
    }
    for line in ["namespace remove guarded --yes", "auth enable", "auth enable --user root:operator"] {
        let output = new.cli().command(line).output().unwrap();
        assert!(!output.status.success() && concur_testkit::text(&output.stderr).contains("needs `root` of `guarded`"), "{output:?}");
    }
    new.cli().run(&format!("auth enable --user root:{ROOT_PASSWORD}"));
    new.cli().command("auth disable --user root:operator").assert_fails_with(1, &["first disable auth in `guarded`"]);
}
