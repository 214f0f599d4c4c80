//! A tenant whose `root` has the operator's password by reference, in restores, recoveries and exports.

use super::Fleet;
use super::protection::{ROOT, enable_auth};
use crate::cluster;
use concur_testkit::CommandExt;

#[tokio::test]
async fn reference_is_resolved_or_replaced_by_a_new_password() {
    let mut fleet = Fleet::start("root-reference", 3, [0, 1, 2]);
    enable_auth(&fleet).await;
    fleet.retry(&format!("namespace create orders --members n2 {ROOT}"));
    fleet.run(&format!("namespace set default --members n0,n1 --allow tolerance:default {ROOT}"));
    fleet.retry(&format!("put key value -n orders {ROOT}"));
    let [backup, export, config] = ["backup", "export", "other.toml"].map(|name| fleet.cluster.dir().file(name));
    fleet.run(&format!("backup save {backup} {ROOT}"));
    let save = format!("snapshot save {export} --format etcd -n orders {ROOT}");
    let refusal = fleet.command(&save).output().unwrap();
    assert!(!refusal.status.success() && concur_testkit::text(&refusal.stderr).contains("--root-password"), "{refusal:?}");
    fleet.run(&format!("{save} --root-password new"));
    (0..3).for_each(|i| fleet.cluster.kill(i));

    for (restore, login) in [
        (format!("backup restore {backup}"), "-n orders --user root:secret"),
        (format!("backup restore {backup} --root-password new"), "-n orders --user root:new"),
        (format!("snapshot restore {export}"), "--user root:new"),
    ] {
        let mut new = cluster("root-restored", 1);
        new.restore(0, &restore);
        new.start(0);
        assert!(fleet.retry(&format!("get key {login} --endpoints {}", new.client_address(0))).contains("value"));
    }
    let flags = format!("--root-password new --data-dir {backup}.unused");
    assert!(fleet.json(&format!("backup restore {backup} {flags}"))["warnings"].to_string().contains("`root` of default keeps"));
    let other = cluster("root-other", 1).with_config("[etcd]\nnamespace = \"other\"\n[[namespace]]\nname = \"other\"\n");
    std::fs::copy(other.dir().join("system.toml"), &config).unwrap();
    let restore = format!("backup restore {backup} --config {config} --data-dir {}", other.data_dir(0).display());
    fleet.command(&restore).assert_fails_with(1, &["`root` of orders", "--root-password"]);

    // Without its primary namespace, the cluster stays protected.
    let manifest_path = format!("{backup}/manifest.json");
    let mut manifest: serde_json::Value = serde_json::from_slice(&std::fs::read(&manifest_path).unwrap()).unwrap();
    let mut new = cluster("root-partial", 1);
    new.restore_command(0, &format!("snapshot restore {backup}/0000-default.snapshot -n tenant")).assert_fails_with(1, &["was protected"]);
    assert!(manifest["namespaces"].as_array_mut().unwrap().remove(0)["name"] == "default" && manifest["protected"] == true);
    std::fs::write(manifest_path, manifest.to_string()).unwrap();
    new.restore(0, &format!("backup restore {backup} --root-password new"));
    new.start(0);
    for command in ["put key value", "namespace create later --replicas 1", "get key -n orders"] {
        let command = format!("{command} --endpoints {}", new.client_address(0));
        fleet.retry(&format!("{command} --user root:new"));
        assert!(concur_testkit::text(&fleet.command(&command).output().unwrap().stderr).contains("user name is empty"), "{command}");
    }

    let recover = format!("recover --force-new-cluster --yes --data-dir {}", fleet.cluster.data_dir(2).display());
    fleet.command(&recover).assert_fails_with(1, &["`root` of orders", "--root-password"]);
    let recover = format!("{recover} --root-password new");
    for line in [recover.clone(), format!("{recover} --dry-run")] {
        fleet.command(&line).assert_fails_with(1, &["nothing was changed", "the new cluster is open", "--accept-open"]);
    }
    fleet.run(&format!("{recover} --accept-open"));
    fleet.cluster.start(2);
    assert!(fleet.retry(&format!("get key -n orders --user root:new --endpoints {}", fleet.cluster.client_address(2))).contains("value"));
}
