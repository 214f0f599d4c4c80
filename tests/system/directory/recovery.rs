//! Forced recovery and backups of a cluster that has a directory.

use super::protection::{ROOT, enable_auth};
use super::{Fleet, names};
use crate::etcd_server;
use concur_testkit::{CommandExt, text};
use serde_json::Value;
use std::path::Path;

const QUOTA_BYTES: u64 = 64 << 20;

fn namespace_names(list: &Value, key: &str) -> Vec<String> {
    let mut names: Vec<_> = list["namespaces"].as_array().unwrap().iter().map(|entry| entry[key].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

#[test]
fn forced_recovery_keeps_hosted_namespaces_and_drops_the_directory() {
    let mut fleet = Fleet::start("directory-recover", 4, [0, 1, 2]);
    fleet.run(&format!("namespace create orders --quota {QUOTA_BYTES}"));
    fleet.run("namespace create elsewhere --members n1,n2");
    fleet.run("namespace create erased");
    fleet.run("namespace remove erased --yes");
    fleet.run("namespace create unused --members n0");
    fleet.retry("del key --namespace unused");
    fleet.run("namespace create sessions --strategy epaxos --order per-key");
    for namespace in ["default", "orders", "sessions"] {
        fleet.run(&format!("put key in-{namespace} --namespace {namespace}"));
        fleet.retry(&format!("get key --namespace {namespace} --endpoints {}", fleet.cluster.client_address(0)));
    }
    let id = fleet.json("namespace describe orders")["id"].clone();
    assert!(!id.is_null());
    (0..3).for_each(|i| fleet.cluster.kill(i));

    let data_dir = fleet.cluster.data_dir(0);
    let recover = format!("recover --force-new-cluster --yes --data-dir {}", data_dir.display());
    assert_eq!(namespace_names(&fleet.json(&recover), "namespace"), ["default", "orders", "sessions", "unused"]);
    // An interrupted recovery leaves this file.
    std::fs::write(data_dir.join("recovering"), "").unwrap();
    fleet.cluster.command(0).assert_fails_with(1, &["Run `concur recover` again"]);
    assert_eq!(namespace_names(&fleet.json(&recover), "namespace"), ["default", "orders", "sessions", "unused"]);

    fleet.cluster.start(0);
    for namespace in ["default", "orders", "sessions"] {
        assert!(fleet.retry(&format!("get key --namespace {namespace}")).contains(&format!("in-{namespace}")));
    }
    fleet.run("namespace create elsewhere --replicas 1");
    super::restore_policy::wait_for_gaps(&fleet.cluster, &["orders", "sessions"]);
    let orders = fleet.json("namespace describe orders");
    assert_eq!((&orders["id"], &orders["quota_bytes"], names(&orders["voters"])), (&id, &QUOTA_BYTES.into(), vec!["n0".into()]));

    // With one node, the flag keeps the directory, which alone knows that `elsewhere` is not pinned.
    let before = fleet.json("namespace describe elsewhere");
    fleet.cluster.kill(0);
    fleet.cluster.clear_log(0);
    fleet.cluster.set_server(0, etcd_server());
    fleet.cluster.start_with(0, &["--force-new-cluster"]);
    fleet.retry("put key value --namespace elsewhere");
    assert_eq!(fleet.json("namespace describe elsewhere"), before);
    assert!(!fleet.cluster.log(0).contains("forced a new"));

    fleet.add_node(3);
    fleet.run("node list --settled");
    fleet.run("namespace set orders --members n0,n3 --allow tolerance:orders");
    assert_eq!(fleet.voters("orders"), ["n0", "n3"]);

    // With two, it recovers again.
    fleet.cluster.kill(3);
    fleet.cluster.start_with(0, &["--force-new-cluster"]);
    assert!(fleet.retry("get key --namespace orders").contains("in-orders"));
    fleet.run("namespace create later --replicas 1");
    assert_eq!(fleet.voters("orders"), ["n0"]);
}

#[tokio::test]
async fn operator_reaches_a_tenant_with_its_own_password_after_a_forced_recovery() {
    let mut fleet = Fleet::start("recover-operator", 3, [0, 1, 2]);
    enable_auth(&fleet).await;
    fleet.retry(&format!("namespace create orders --members n0 {ROOT}"));
    fleet.retry(&format!("user passwd root:tenant -n orders {ROOT}"));
    fleet.retry("put key value -n orders --user root:tenant");
    (0..3).for_each(|i| fleet.cluster.kill(i));
    fleet.run(&format!("recover --force-new-cluster --yes --data-dir {}", fleet.cluster.data_dir(0).display()));
    fleet.cluster.start(0);
    assert!(fleet.retry(&format!("get key -n orders {ROOT}")).contains("value"));
    let backup = fleet.json(&format!("backup save {} {ROOT}", fleet.cluster.dir().file("backup")));
    assert_eq!(namespace_names(&backup, "name"), ["default", "orders"]);
}

#[tokio::test]
async fn backup_restores_every_namespace_with_its_users_and_settings() {
    let mut old = Fleet::start("directory-backup", 4, [0, 1, 2]);
    old.add_node(3);
    old.run("node list --settled");
    enable_auth(&old).await;
    old.run(&format!("namespace create orders --members n3 --quota {QUOTA_BYTES} {ROOT}"));
    old.run(&format!("namespace create sessions --strategy epaxos --order per-key {ROOT}"));
    let namespaces = ["default", "orders", "sessions"];
    for namespace in namespaces {
        old.retry(&format!("put key in-{namespace} --namespace {namespace} {ROOT}"));
    }
    let path = |name: &str| old.cluster.dir().join(name).display().to_string();
    let (backup, snapshot, unused, failed) = (path("backup"), path("orders.snapshot"), path("unused"), path("failed"));

    let notes = text(&old.assert_success(&mut old.command(&format!("snapshot save {snapshot} --namespace orders {ROOT}"))).stderr);
    assert!(notes.contains("leaves out default, sessions"), "{notes}");
    old.command(&format!("snapshot restore {snapshot} --data-dir {unused}")).assert_fails_with(1, &["`root` of orders", "--root-password"]);

    old.command(&format!("backup save {backup}")).assert_fails_with(1, &["user name is empty"]);
    assert_eq!(namespace_names(&old.json(&format!("backup save {backup} {ROOT}")), "name"), namespaces);
    old.command(&format!("backup save {backup} {ROOT}")).assert_fails_with(3, &["is not empty"]);
    old.cluster.kill(3);
    let output = old.command(&format!("backup save {failed} {ROOT}")).output().unwrap();
    assert!(!output.status.success() && text(&output.stderr).contains("orders was not saved"), "{output:?}");
    let mut restore = old.command(&format!("backup restore {failed} --data-dir {}", old.cluster.dir().file("partial")));
    assert!(text(&old.assert_success(&mut restore).stderr).contains("the backup lacks the namespace orders"));
    std::fs::remove_file(format!("{failed}/manifest.json")).unwrap();
    old.command(&format!("backup restore {failed} --data-dir {unused}")).assert_fails_with(3, &["not a complete backup"]);
    (0..3).for_each(|i| old.cluster.kill(i));

    let cluster = crate::cluster("directory-restored", 3).with_args(&crate::SHORT_TIMEOUTS);
    let mut new = Fleet::of(cluster);
    for i in 0..3 {
        new.cluster.restore(i, &format!("backup restore {backup}"));
        new.cluster.start(i);
    }
    for namespace in namespaces {
        assert!(new.retry(&format!("get key --namespace {namespace} {ROOT}")).contains(&format!("in-{namespace}")));
        assert!(!new.command(&format!("get key --namespace {namespace}")).output().unwrap().status.success());
    }
    let second_backup = new.json(&format!("backup save {} {ROOT}", new.cluster.dir().join("backup").display()));
    assert_eq!(second_backup["namespaces"][1]["settings"]["quota_bytes"], QUOTA_BYTES);
    new.run(&format!("namespace create later {ROOT}"));
    let orders = new.json(&format!("namespace describe orders {ROOT}"));
    assert_eq!((&orders["quota_bytes"], names(&orders["voters"]).len()), (&QUOTA_BYTES.into(), 3));
    assert_eq!(new.json(&format!("namespace describe sessions {ROOT}"))["strategy"], "epaxos");

    let backup_file = |name: &str| Path::new(&backup).join(name);
    std::fs::copy(backup_file("0000-default.snapshot"), backup_file("0001-orders.snapshot")).unwrap();
    new.command(&format!("backup restore {backup} --data-dir {unused}")).assert_fails_with(3, &["not the file that the backup lists"]);
}

#[test]
fn restore_keeps_regions_and_the_placements_that_the_new_cluster_can_satisfy() {
    let mut old = Fleet::in_regions("placement-backup", &["frankfurt", "paris", "virginia"], "");
    old.cluster.start_and_wait(0..3);
    old.run("region add basement --jurisdiction eu");
    old.run("namespace create european --replicas 2 --jurisdiction eu --lead paris");
    old.run("namespace create french --replicas 1 --regions paris");
    old.run("namespace create pinned --members n1");
    old.run("namespace create spread --survive region");
    old.run("put key value --namespace european");
    let backup = old.cluster.dir().file("backup");
    old.run(&format!("backup save {backup} --region paris"));
    (0..3).for_each(|i| old.cluster.kill(i));

    let mut new = Fleet::in_regions("placement-restored", &["virginia", "frankfurt", "frankfurt"], "");
    for i in 0..3 {
        let output = new.cluster.restore(i, &format!("backup restore {backup} --lift-residency-rule french"));
        let (restored, warnings) = (text(&output.stdout), text(&output.stderr));
        assert_eq!(restored.contains("european"), i != 0, "{restored}");
        assert!(warnings.contains("spread is pinned instead of having 3 replicas that survive a region"), "{warnings}");
        assert!(!warnings.contains("european") && !warnings.contains("pinned is"), "{warnings}");
        new.cluster.start(i);
    }
    // The directory is founded without a request, so a node that does not host a namespace can locate it.
    new.cluster.wait_for("the placements to be adopted", || (!new.cluster.data_dir(0).join("placements").exists()).then_some(()));
    assert!(new.retry(&format!("get key --namespace european --endpoints {}", new.cluster.client_address(0))).contains("value"));
    let european = new.json("namespace describe european");
    assert_eq!(
        (&european["replicas"], &european["jurisdiction"], names(&european["lead"])),
        (&2.into(), &"eu".into(), vec!["paris".into()])
    );
    assert_eq!((names(&european["voters"]), new.voters("pinned")), (vec!["n1".into(), "n2".into()], vec!["n1".into()]));
    let french = new.json("namespace describe french");
    assert_eq!((&french["replicas"], &french["regions"]), (&1.into(), &Value::Null));
    assert_eq!(new.json("namespace describe spread")["pinned"], true);
    assert!(new.run("region list").lines().any(|line| line.starts_with("basement") && line.contains("eu")));
}
