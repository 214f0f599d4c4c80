//! Backups, restores and recovery obey a namespace's residency rule.

use super::{Fleet, names};
use concur_client::Options;
use concur_client::admin::{Admin, BackupOptions, BackupProblem};
use concur_proto::etcdserverpb::SnapshotRequest;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_testkit::{CommandExt, TIMEOUT, grpc, text};
use serde_json::{Value, json};
use std::path::Path;

pub(super) const MARK: &str = "residency-mark-7c41";
const ORDERS_IN_EU: &str = "[[namespace]]\nname = \"orders\"\njurisdiction = \"eu\"\nmembers = [\"n0\"]\n";

/// Whether a file, or any file below a directory, contains the mark.
pub(super) fn has_mark(path: impl AsRef<Path>) -> bool {
    crate::files_contain(path.as_ref(), MARK)
}

fn single_node(region: &str, sections: &str) -> Fleet {
    Fleet::in_regions("residency-single", &[region], sections)
}

/// The regions of the backups in an audit log.
fn recorded_regions(log: &str) -> Vec<String> {
    let entries = log.lines().filter(|line| line.contains("backup_started") && line.contains("orders"));
    entries.map(|line| line.split("\"region\":\"").nth(1).unwrap().split('"').next().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn backup_and_restore_keep_a_namespace_in_its_regions() {
    let mut old = Fleet::in_regions("residency-backup", &["frankfurt", "paris", "virginia"], "");
    old.cluster.start_and_wait(0..3);
    old.run("region add basement --jurisdiction us");
    old.run("namespace create orders --members n0 --jurisdiction eu");
    old.run(&format!("put {MARK} {MARK} --namespace orders"));
    let [undeclared, outside, inside, snapshot] = ["undeclared", "outside", "inside", "snapshot"].map(|name| old.cluster.dir().file(name));

    old.command(&format!("backup save {undeclared}")).assert_fails_with(1, &["(orders)", "--region", "with a new directory"]);
    old.command(&format!("backup save {outside} --region nowhere")).assert_fails_with(3, &["there is no region"]);
    let save_series = format!("backup save {outside} --region virginia --keep 1");
    let backup_count = || std::fs::read_dir(&outside).unwrap().count();
    old.command(&save_series).assert_fails_with(1, &["(orders)", "--other-regions"]);
    old.command(&format!("{save_series} --other-regions basement")).assert_fails_with(1, &["(orders)"]);
    assert_eq!(backup_count(), 2);
    old.command(&format!("{save_series} --max-age 1ms")).assert_fails_with(1, &["(orders)"]);
    assert_eq!(backup_count(), 1);
    assert_eq!(old.json(&format!("{save_series} --other-regions basement,paris"))["removed"].as_array().unwrap().len(), 1);

    let admin = Admin::open(Options { timeout: TIMEOUT, ..Options::new(old.endpoints()) }).unwrap();
    let options = BackupOptions { region: Some("virginia".into()), ..BackupOptions::default() };
    let error = admin.save_backup(format!("{outside}.rust"), &options).await.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(BackupProblem::SkippedNamespaces(_))), "{error}");
    assert!(Path::new(&format!("{outside}.rust/manifest.json")).exists());

    for format in ["concur", "etcd"] {
        old.command(&format!("snapshot save {snapshot} --namespace orders --format {format} --region basement"))
            .assert_fails_with(1, &["basement may not hold"]);
        old.command(&format!("snapshot save {snapshot} --namespace orders --format {format}")).assert_fails_with(1, &["pass --region"]);
    }
    assert!(!has_mark(&undeclared) && !has_mark(&outside) && !Path::new(&snapshot).exists());
    assert!(Path::new(&undeclared).join("manifest.json").exists());

    old.run(&format!("snapshot save {snapshot} --namespace orders --region frankfurt"));
    assert!(has_mark(&snapshot));
    old.command(&format!("restore orders --from {snapshot}")).assert_fails_with(3, &["is a snapshot file", "concur snapshot restore"]);
    let mut request = tonic::Request::new(SnapshotRequest {});
    request.metadata_mut().insert("concur-namespace", "orders".parse().unwrap());
    MaintenanceClient::new(grpc::channel(old.cluster.client_address(0))).snapshot(request).await.unwrap();
    old.run(&format!("backup save {inside} --region paris"));
    assert_eq!(recorded_regions(&std::fs::read_to_string(Path::new(&inside).join("audit.jsonl")).unwrap()), ["frankfurt", "", "paris"]);

    // Without the directory's quorum, only an unrestricted namespace is served.
    (1..3).for_each(|i| old.cluster.kill(i));
    let output = old.command(&format!("snapshot save {snapshot}.late --namespace orders --region paris")).output().unwrap();
    assert!(!output.status.success() && text(&output.stderr).contains("the audit log must record"), "{output:?}");
    old.command(&format!("snapshot save {snapshot}.late")).assert_fails_with(4, &["--allow-stale"]);
    old.run(&format!("snapshot save {snapshot}.late --allow-stale"));
    old.cluster.wait_for("the log line", || old.cluster.log(0).contains("the audit log may lack").then_some(()));
    old.cluster.kill(0);

    let abroad = single_node("virginia", "");
    let output = abroad.cluster.restore(0, &format!("backup restore {inside}"));
    assert!(text(&output.stderr).contains("orders is not restored") && !has_mark(abroad.cluster.dir().file("")), "{output:?}");

    // The member outside gets a copy of the backup without the restricted file. Stockholm is a new region of the jurisdiction.
    let mut new = Fleet::in_regions("residency-restored", &["virginia", "stockholm", "virginia"], "");
    new.cluster.restore(0, &format!("backup restore {inside}"));
    new.cluster.restore(1, &format!("backup restore {inside}"));
    std::fs::remove_file(Path::new(&inside).join("0001-orders.snapshot")).unwrap();
    new.cluster.restore(2, &format!("backup restore {inside}"));
    let config = new.cluster.dir().file("system.toml");
    new.command(&format!("backup restore {inside} --name n1 --config {config} --data-dir {snapshot}.unused"))
        .assert_fails_with(3, &["0001-orders.snapshot"]);
    (0..3).for_each(|i| new.cluster.start(i));
    new.cluster.wait_for("the placements to be adopted", || (!new.cluster.data_dir(2).join("placements").exists()).then_some(()));
    assert!(new.retry(&format!("get {MARK} --namespace orders --endpoints {}", new.cluster.client_address(2))).contains(MARK));
    let orders = new.json("namespace describe orders");
    assert_eq!((&orders["jurisdiction"], names(&orders["voters"])), (&"eu".into(), vec!["n1".into()]));
    assert_eq!([0, 1, 2].map(|i| has_mark(new.cluster.data_dir(i))), [false, true, false]);
}

#[test]
fn snapshot_carries_its_rule_through_restore_and_recovery() {
    let mut old = single_node("frankfurt", ORDERS_IN_EU);
    old.cluster.start_and_wait([0]);
    old.run(&format!("put {MARK} {MARK} --namespace orders"));
    let snapshot = old.cluster.dir().file("snapshot");
    old.command(&format!("snapshot save {snapshot} --namespace orders --region virginia"))
        .assert_fails_with(1, &["no snapshot was saved", "virginia"]);
    let saved_rule = || old.json(&format!("snapshot save {snapshot} --namespace orders --region frankfurt"))["allowed_regions"].clone();
    old.cluster.wait_for("the rule in the snapshot", || Some(saved_rule()).filter(|rule| *rule == json!(["frankfurt"])));
    old.cluster.kill(0);

    // The new file states no rule.
    let new_cluster = |region| single_node(region, "[[namespace]]\nname = \"orders\"\n");
    let restore = |fleet: &Fleet, flags: &str| fleet.cluster.restore_command(0, &format!("snapshot restore {snapshot} {flags}"));
    let rule_of = |result: Value| {
        result["namespaces"].as_array().unwrap().iter().find(|entry| entry["namespace"] == "orders").unwrap()["allowed_regions"].clone()
    };
    for (region, location) in [("virginia", "n0 is in virginia"), ("", "n0 has no region")] {
        let outside = new_cluster(region);
        restore(&outside, "").assert_fails_with(1, &["must stay in frankfurt", location, "--lift-residency-rule orders"]);
        assert!(!outside.cluster.data_dir(0).exists());
        assert_eq!(rule_of(restore(&outside, "--lift-residency-rule orders").json_output()), Value::Null);
        assert!(has_mark(outside.cluster.data_dir(0)));
    }

    let mut renamed = new_cluster("paris");
    assert_eq!(rule_of(restore(&renamed, "--rename-region frankfurt=paris").json_output()), json!(["paris"]));
    renamed.cluster.start(0);
    renamed.retry(&format!("get {MARK} --namespace orders"));
    renamed.cluster.kill(0);
    let recover = format!("recover --force-new-cluster --yes --data-dir {}", renamed.cluster.data_dir(0).display());
    assert_eq!(rule_of(renamed.json(&recover)), json!(["paris"]));
    renamed.cluster.start(0);
    assert!(renamed.retry(&format!("get {MARK} --namespace orders")).contains(MARK));
    // A directory adopts the rule.
    renamed.retry("region add virginia");
    assert_eq!(renamed.json("namespace describe orders")["regions"], json!(["paris"]));
}
