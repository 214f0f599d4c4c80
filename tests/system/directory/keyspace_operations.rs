//! A keyspace is operated as one thing: its life cycle, users, status, erasure and backups.

use super::protection::{ROOT, enable_auth};
use super::{Fleet, names};
use crate::concur;
use crate::console::Console;
use concur_kv::keyspace::shard_index;
use concur_testkit::{CommandExt, text};
use serde_json::json;

fn route_shards(route: &serde_json::Value) -> Vec<String> {
    names(&route["shards"])
}

/// A key, and the flag that names its shard.
fn in_shard(shards: &[String], key: &str) -> String {
    format!("{key} -n {}", shards[shard_index(key.as_bytes(), shards.len() as u32) as usize])
}

#[test]
fn commands_without_keyspaces_say_what_to_use() {
    for (line, remedy) in [
        ("lease list --keyspace k", "one shard as --namespace"),
        ("snapshot save file --keyspace=k", "concur backup save --keyspace"),
        ("namespace set a --keyspace k", "concur keyspace set"),
        ("keyspace add-route k a/ --shards 2 --etcd-port 1", "only to single namespaces"),
        ("compact 5 --keyspace k", "cannot be used with"),
    ] {
        concur().args(line.split(' ')).assert_fails_with(64, &[remedy]);
    }
    concur().args(["member", "list"]).env("CONCUR_KEYSPACE", "k").assert_fails_with(64, &["CONCUR_KEYSPACE is set"]);
}

#[tokio::test]
async fn later_route_gets_the_users_on_which_all_shards_agree() {
    let fleet = Fleet::start("keyspace-users", 3, [0, 1, 2]);
    enable_auth(&fleet).await;
    fleet.retry(&format!("keyspace create k {ROOT}"));
    let eu = route_shards(&fleet.json(&format!("keyspace add-route k eu/ --shards 2 --replicas 1 {ROOT}"))["routes"][0]);
    fleet.run(&format!("user passwd root:tenant --keyspace k {ROOT}"));
    let as_tenant = |line: &str| fleet.command(&format!("{line} --keyspace k --user root:tenant"));
    for line in ["user add ada:pw", "role add app", "user grant-role ada app", "role grant-permission app write eu/ --prefix"] {
        as_tenant(line).assert_success();
    }
    as_tenant("role grant-permission app read --all-keys").assert_success();
    as_tenant("role grant-permission app read a --range-end z").assert_fails_with(3, &["no route"]);
    as_tenant("user add ada:other").assert_fails_with(1, &["already exists"]);
    fleet.run(&format!("user add bob:old -n {} {ROOT}", eu[0]));

    let us = route_shards(&fleet.json(&format!("keyspace add-route k us/ --shards 1 --replicas 1 {ROOT}"))["routes"][1]);
    fleet.command(&format!("get {}", in_shard(&us, "us/a"))).assert_fails_with(3, &["user name is empty"]);
    fleet.run(&format!("get {} --prefix --user ada:pw", in_shard(&us, "us/a")));
    fleet.command(&format!("put {} 1 --user ada:pw", in_shard(&us, "us/a"))).assert_fails_with(1, &["permission denied"]);
    fleet.run(&format!("put {} 1 --user ada:pw", in_shard(&eu, "eu/a")));

    fleet.run(&format!("user passwd ada:other -n {} {ROOT}", us[0]));
    let differences = [format!("bob is only in {}", eu[0]), format!("ada has another password in {}", us[0])];
    as_tenant("auth status").assert_fails_with(5, &[&differences[0], &differences[1]]);
    as_tenant("user add bob:new").assert_success();
    as_tenant("user passwd ada:new").assert_success();
    assert_eq!(as_tenant("user list").json_output(), json!({"users": ["ada", "bob", "root"]}));

    fleet.run(&format!("user remove bob -n {} {ROOT}", us[0]));
    fleet.run(&format!("keyspace add-route k us/ --shards 1 --replicas 1 {ROOT}"));
    as_tenant("user list").assert_fails_with(5, &["bob is missing from"]);

    // An interrupted copy leaves some of the users, and no authentication.
    fleet.command(&format!("auth disable -n {} {ROOT}", us[0])).assert_fails_with(1, &["--allow open:k`"]);
    fleet.run(&format!("namespace set {} --open true --allow open:k {ROOT}", us[0]));
    fleet.run(&format!("auth disable -n {} {ROOT}", us[0]));
    fleet.run(&format!("namespace set {} --open false --allow clients:k {ROOT}", us[0]));
    fleet.run(&format!("keyspace add-route k us/ --shards 1 --replicas 1 {ROOT}"));
    fleet.command(&format!("get {}", in_shard(&us, "us/a"))).assert_fails_with(3, &["user name is empty"]);
    as_tenant("user list").assert_success();
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_keyspace_is_maintained_and_monitored_as_one() {
    let mut fleet = Fleet::start("keyspace-status", 3, [0, 1, 2]);
    fleet.retry("keyspace create k");
    let add_route = "keyspace add-route k a/ --shards 6 --replicas 1";
    let shards = route_shards(&fleet.json(&format!("{add_route} --wait false"))["routes"][0]);
    assert_eq!(route_shards(&fleet.json(add_route)["routes"][0]), shards);
    for line in ["status", "namespace list", "status --keyspace k"] {
        let output = fleet.retry(line);
        assert!(output.contains("6 ready") && !output.contains(&shards[0]), "{output}");
    }
    for key in ["a/{ada}/1", "a/{ada}/2", "a/b", "a/c"] {
        fleet.run(&format!("put {} 1", in_shard(&shards, key)));
    }
    assert_eq!(fleet.json("erase a --prefix --keyspace k --dry-run")["deleted"], 4);
    for (prefix, shard_count) in [("a/{ada}/", 1), ("a/", 6)] {
        let erased = fleet.json(&format!("erase {prefix} --yes --prefix --keyspace k"));
        assert_eq!((&erased["deleted"], erased["receipts"].as_array().unwrap().len()), (&json!(2), shard_count));
        assert_eq!(erased["shards_left_out"].as_array().unwrap().len(), 6 - shard_count);
    }
    fleet.command("erase a/b --keyspace k --yes").assert_fails_with(1, &["no key matches in k"]);
    fleet.run(&format!("put {} 1", in_shard(&shards, "a/b")));
    assert_eq!(fleet.json("erase a/b --yes --keyspace k --all-shards")["receipts"].as_array().unwrap().len(), 6);
    fleet.command("erase b --yes --keyspace k").assert_fails_with(3, &["no route"]);

    fleet.run("keyspace set k --quota 16KiB --allow clients:k");
    let large_put = format!("put {} {}", in_shard(&shards, "a/b"), "x".repeat(20_000));
    fleet.cluster.wait_for("the quota", || (!fleet.command(&large_put).output().unwrap().status.success()).then_some(()));
    fleet.cluster.wait_for("the alarm", || fleet.run("alarm list --keyspace k").contains("NOSPACE is armed in k.").then_some(()));
    fleet.command("status --keyspace k").assert_fails_with(5, &["exceeded its quota"]);
    fleet.run("keyspace set k --route a/ --quota 1MiB");
    assert_eq!(fleet.run("compact --keyspace k"), "compacted 6 shards\n");
    fleet.run("alarm disarm --keyspace k");
    fleet.run(&large_put);

    fleet.cluster.kill(2);
    let status = || Some(text(&fleet.command("status").output().unwrap().stdout)).filter(|it| it.contains("4 ready, 2 unavailable"));
    let status = fleet.cluster.wait_for("the outage", status);
    assert_eq!(status.lines().filter(|line| line.starts_with("k.")).count(), 2, "{status}");
    let console = Console::start(&["--listen", "127.0.0.1:0", "--endpoints", fleet.cluster.client_address(0)]);
    fleet.cluster.wait_for("the route", || console.shows("namespaces", "4 ready, 2 unavailable"));
    let listed_count = |view| shards.iter().filter(|shard| console.shows(view, &format!("describe {shard}")).is_some()).count();
    fleet.cluster.wait_for("the shards", || (["namespaces", "namespaces?filter=k"].map(listed_count) == [2, 6]).then_some(()));
    fleet.command("role add app --keyspace k --timeout 3").assert_fails_with(2, &["of 6 shards failed"]);
    fleet.start_node(2);
    fleet.retry("role add app --keyspace k");
    assert_eq!(fleet.run("role list --keyspace k"), "app\n");

    fleet.run("keyspace set k --replicas 2 --allow tolerance:k");
    fleet.cluster.kill(2);
    let lost_count = shards.iter().filter(|shard| fleet.voters(shard).contains(&"n2".into())).count();
    fleet.cluster.wait_for("the outage", || fleet.run("keyspace list").contains(&format!("{lost_count} unavailable")).then_some(()));
    fleet.command("keyspace recover k").assert_fails_with(64, &["--yes"]);
    assert_eq!(names(&fleet.json("keyspace recover k --yes")["recovered"]).len(), lost_count);
    assert_eq!(fleet.retry("role list --keyspace k"), "app\n");

    fleet.command("keyspace delete k").assert_fails_with(64, &["6 shards", "--yes"]);
    fleet.run("keyspace delete k --yes --force");
    assert_eq!(fleet.json("keyspace list"), json!([]));
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_keyspace_keeps_its_routes_in_every_restore() {
    let new_fleet = || Fleet::in_regions("keyspace-backup", &["ireland", "virginia", "ohio"], "");
    let mut old = new_fleet();
    old.cluster.start_and_wait(0..3);
    old.run("keyspace create k");
    old.run("keyspace add-route k eu/ --shards 2 --replicas 1 --jurisdiction eu");
    let saved = old.json("keyspace add-route k us/ --shards 2 --replicas 1 --regions ohio,virginia")["routes"].clone();
    let keys = [in_shard(&route_shards(&saved[0]), "eu/a"), in_shard(&route_shards(&saved[1]), "us/a")];
    let put_all = |value: &str| keys.iter().for_each(|key| drop(old.run(&format!("put {key} {value}"))));
    let [series, eu, us] = ["series", "eu", "us"].map(|name| old.cluster.dir().file(name));
    old.run("put other kept");
    let whole =
        old.json(&format!("backup save {series} --keep 1 --region ireland --other-regions ohio"))["directory"].as_str().unwrap().to_owned();
    assert_eq!(
        old.json(&format!("backup save {series} --keep 1 --region ireland --other-regions ohio --keyspace k"))["removed"],
        json!([])
    );
    put_all("saved");
    let cut = old.run("backup cut --keyspace k");
    put_all("later");
    for (path, region) in [(&eu, "ireland"), (&us, "ohio")] {
        let backup = old.json(&format!("backup save {path} --keyspace k --region {region} --cut {cut}"));
        assert_eq!(backup["namespaces"].as_array().unwrap().len(), 2);
    }
    let assert_restored = |fleet: &Fleet| {
        assert_eq!(fleet.json("keyspace list")[0]["routes"], saved);
        keys.iter().for_each(|key| assert_eq!(fleet.retry(&format!("get {key} --value-only")).trim(), "saved"));
    };

    let restore = format!("restore --keyspace k --from {eu}");
    old.command(&format!("{restore} --yes")).assert_fails_with(3, &["--allow-mixed-cuts"]);
    old.command(&format!("{restore} --from {us}")).assert_fails_with(64, &["4 shards of k"]);
    old.run(&format!("{restore} --from {us} --yes"));
    assert_restored(&old);
    assert_eq!(names(&old.json("keyspace release k --yes")["released"]).len(), 4);
    old.run("keyspace remove-route k eu/ --yes");
    old.run("keyspace add-route k e --shards 1 --replicas 1");
    old.command(&format!("{restore} --from {us} --yes")).assert_fails_with(3, &["is not the saved one"]);
    old.run("keyspace remove k --yes");
    old.run(&restore);
    // The other jurisdiction compares the cuts by a copy of the manifest.
    let manifest_only = old.cluster.dir().file("manifest-only");
    std::fs::create_dir(&manifest_only).unwrap();
    std::fs::copy(format!("{eu}/manifest.json"), format!("{manifest_only}/manifest.json")).unwrap();
    old.command(&format!("restore --keyspace k --from {us}")).assert_fails_with(3, &["manifest.json", "--skip-existing"]);
    old.run(&format!("restore --keyspace k --from {us} --from {manifest_only} --skip-existing"));
    assert_restored(&old);
    (0..3).for_each(|i| old.cluster.kill(i));

    let mut new = new_fleet();
    for i in 0..3 {
        new.cluster.restore(i, &format!("backup restore {whole} {eu} {us}"));
        new.cluster.start(i);
    }
    // A later backup of one keyspace does not show that the other namespaces were removed.
    assert_eq!(new.retry("get other --value-only").trim(), "kept");
    new.cluster.wait_for("the routes", || (new.json("keyspace list")[0]["routes"] == saved).then_some(()));
    assert_restored(&new);
}
