//! The safeguards that restores share, and the gaps that `concur status` reports afterwards.

use super::stored_copies::run_or_store;
use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, CommandExt, StartMode, http, text};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::process::Command;

pub(super) fn listed_nodes(regions: &[&str]) -> Cluster {
    cluster("restore-policy", regions.len()).with_start_mode(StartMode::NodeList).with_regions(regions).with_args(&SHORT_TIMEOUTS)
}

/// Waits until exactly these namespaces have gaps, and returns the commands of their remedies.
#[track_caller]
pub(super) fn wait_for_gaps(cluster: &Cluster, namespaces: &[&str]) -> Vec<String> {
    cluster.wait_for(&format!("gaps in {namespaces:?}"), || {
        let status: Value = serde_json::from_slice(&cluster.cli_at(&[0]).command("status -o json").output().ok()?.stdout).ok()?;
        let mut gaps = Vec::from_iter(status[0]["findings"].as_array()?.iter().filter(|finding| finding["cause"] == "restore_incomplete"));
        gaps.sort_by_key(|gap| gap["namespace"].to_string());

        let to_line = |gap: &&Value| serde_json::from_value::<Vec<String>>(gap["remedy"]["command"].clone()).unwrap()[1..].join(" ");
        let is_expected = gaps.iter().map(|gap| gap["namespace"].as_str().unwrap()).eq(namespaces.iter().copied());
        is_expected.then(|| gaps.iter().map(to_line).collect())
    })
}

fn put_both(cluster: &Cluster) -> Command {
    let mut command = cluster.cli().command("txn");
    command.args(["--then", "a: put k v", "--then", "b: put k v"]);
    command
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_restore_at_start_raises_revisions_refuses_mixed_cuts_and_reports_its_gaps() {
    let old = listed_nodes(&["paris", "ohio"]).start_all();
    old.cli().run("namespace create wide --replicas 2");
    old.cli().run("namespace create a --replicas 1 --regions paris --txn-scope bank");
    old.cli().run("namespace create b --replicas 1 --regions ohio --txn-scope bank");
    let backups = ["paris", "ohio"].map(|region| {
        old.cli().run(&format!("backup save {region} --region {region} --other-regions paris,ohio"));
        old.dir().file(region)
    });
    let put = |cluster: &Cluster| cluster.cli().json("put key value")["revision"].as_i64().unwrap();
    let lost_revision = put(&old);

    let new = listed_nodes(&["paris"]).with_args(&["--restore", &backups.join(",")]);
    new.command(0).assert_fails_with(1, &["not from one cut", "--allow-mixed-cuts"]);
    let mut new = new.with_args(&["--allow-mixed-cuts"]).start_all();
    wait_for_gaps(&new, &["b", "b", "wide"]);
    assert!(put(&new) > lost_revision);

    let restore = format!("restore b --from {} --lift-residency-rule b,typo --rename-region nowhere=paris", backups[1]);
    let warnings = new.cli().json(&restore)["warnings"].to_string();
    assert!(warnings.contains("typo has no effect") && warnings.contains("no region nowhere"), "{warnings}");
    new.cli().run(&wait_for_gaps(&new, &["a", "wide"])[0]);
    new.kill(0);
    new.start(0);
    wait_for_gaps(&new, &["wide"]);
}

#[test]
fn partly_restored_scope_refuses_transactions() {
    let cluster = listed_nodes(&["paris"]).start_all();
    cluster.cli().run("namespace create a --replicas 1 --txn-scope bank");
    cluster.cli().run("namespace create b --replicas 1 --txn-scope bank");
    cluster.cli().run("backup save saved");

    let (snapshot, aside) = (cluster.dir().join("saved/0001-b.snapshot"), cluster.dir().join("aside"));
    fs::rename(&snapshot, &aside).unwrap();
    cluster.cli().command("restore --all --from saved --yes").assert_fails_with(3, &["b is not restored"]);
    wait_for_gaps(&cluster, &["b"]);
    let refusal = put_both(&cluster).output().unwrap();
    assert!(text(&refusal.stderr).contains("partly restored"), "{refusal:?}");

    let begun = http::post_with_headers(cluster.client_address(0), "/v3/concur/txn/begin", "concur-namespace: b\r\n", "{}");
    let begun: Value = serde_json::from_str(begun.split_once("\r\n\r\n").unwrap().1).unwrap();
    let earlier_id = format!("{}-{:032x}", begun["ticket"].as_str().unwrap(), 0);
    let is_refused_for_now = |id: &str, message: &str| {
        let request = json!({"id": id, "age": {"started_ms": 1}}).to_string();
        let response = http::post_with_headers(cluster.client_address(0), "/v3/concur/txn/prepare", "concur-namespace: a\r\n", &request);
        assert!(response.contains(message) && response.contains(r#""code":9"#), "{response}");
        response.contains("concur-error-cause: unavailable")
    };
    assert!(is_refused_for_now(&earlier_id, "partly restored"));

    fs::rename(&aside, &snapshot).unwrap();
    cluster.cli().run("restore --all --from saved --yes");
    wait_for_gaps(&cluster, &[]);
    cluster.wait_for("the scope", || put_both(&cluster).output().unwrap().status.success().then_some(()));
    assert!(is_refused_for_now(&earlier_id, "just been recovered or restored"));
    assert!(!is_refused_for_now("9-0-0-0", "is not in the scope"), "an invented home never joins the scope");
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_source_of_a_copy_does_not_return_writable_beside_its_target() {
    let cluster = listed_nodes(&["paris"]).start_all();
    for name in ["old", "new"] {
        cluster.cli().retry(&format!("keyspace create {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} a --shards 1 --replicas 1"));
    }
    for line in ["backup save before", "keyspace copy old new --finish", "backup save after", "backup save target --keyspace new"] {
        run_or_store(&cluster, line);
    }
    assert!(cluster.cli().json("backup verify before target")["warnings"].to_string().contains("both return writable"));
    let offline_restore = "backup restore before target --name n0 --data-dir refused";
    cluster.cli().command(offline_restore).assert_fails_with(3, &["both return writable", "nothing was restored"]);

    let restore = |backup: &str| cluster.cli().command(&format!("restore --keyspace old --from {backup} --yes"));
    restore("after").assert_success();
    for name in ["old", "new"] {
        restore("before").assert_fails_with(1, &["both would accept writes"]);
        cluster.cli().run(&format!("keyspace remove {name} --yes"));
    }
    restore("before").assert_success();
    wait_for_gaps(&cluster, &[]);
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_backup_is_restored_after_the_source_of_a_copy_is_created_again() {
    let cluster = listed_nodes(&["paris"]).start_all();
    let create = |name: &str| {
        cluster.cli().retry(&format!("keyspace create {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} a --shards 1 --replicas 1"));
    };
    ["old", "new"].into_iter().for_each(create);
    for line in ["keyspace copy old new --finish", "keyspace remove old --yes"] {
        run_or_store(&cluster, line);
    }
    create("old");
    cluster.cli().run("backup save saved");
    cluster.cli().run("backup restore saved --name n0 --data-dir restored");

    run_or_store(&cluster, "keyspace copy new old");
    cluster.cli().run("backup save during");
    for backup in ["during", "saved"] {
        cluster.cli().run(&format!("restore --keyspace old --from {backup} --yes"));
    }
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_middle_of_a_chain_does_not_return_beside_its_own_copy() {
    let cluster = listed_nodes(&["paris"]).start_all();
    for name in ["first", "second", "third"] {
        cluster.cli().retry(&format!("keyspace create {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} a --shards 1 --replicas 1"));
    }
    for line in ["keyspace copy first second", "backup save during", "keyspace copy first second --finish", "backup save after"] {
        run_or_store(&cluster, line);
    }
    run_or_store(&cluster, "keyspace copy second third --finish");
    cluster.cli().run("backup save last");

    let restore = |backup: &str| cluster.cli().command(&format!("restore --keyspace second --from {backup} --yes"));
    restore("during").assert_fails_with(1, &["second was copied to third"]);
    for removed in ["second", "third"] {
        restore("after").assert_fails_with(1, &["second was copied to third"]);
        cluster.cli().run(&format!("keyspace remove {removed} --yes"));
    }
    restore("during").assert_success();

    cluster.cli().run("restore --keyspace third --from last --yes");
    restore("after").assert_fails_with(1, &["second was copied to third"]);
}

#[test]
fn refused_route_leaves_its_whole_scope_unchanged() {
    let cluster = listed_nodes(&["paris"]).start_all();
    for (name, prefixes) in [("old", &["a", "b"][..]), ("new", &["a"])] {
        cluster.cli().retry(&format!("keyspace create {name}"));
        for prefix in prefixes {
            cluster.cli().run(&format!("keyspace add-route {name} {prefix} --shards 1 --replicas 1"));
        }
    }
    for line in ["backup save before", "put --keyspace old b later", "keyspace copy old new --route 'a' --finish"] {
        run_or_store(&cluster, line);
    }

    let restore = "restore --keyspace old --from before --yes";
    cluster.cli().command(restore).assert_fails_with(1, &["both would accept writes", "same transaction scope"]);
    assert!(cluster.cli().run("get --keyspace old b").contains("later"));
    wait_for_gaps(&cluster, &[]);

    // A target without its snapshot keeps its data too.
    let mut files = fs::read_dir(cluster.dir().join("before")).unwrap().flatten();
    fs::remove_file(files.find(|file| file.file_name().to_string_lossy().contains("new.")).unwrap().path()).unwrap();
    cluster.cli().command("restore --all --from before --yes").assert_fails_with(3, &["same transaction scope"]);
    assert!(cluster.cli().retry("get --keyspace old b").contains("later"));

    cluster.cli().command(&format!("{restore} --allow-mixed-cuts")).assert_fails_with(1, &["both would accept writes"]);
    assert!(!cluster.cli().retry("get --keyspace old b --prefix").contains("later"));
    let status = String::from_utf8(cluster.cli().command("status").output().unwrap().stdout).unwrap();
    assert!(status.contains("not restored with the rest of its transaction scope"), "{status}");
}

#[test]
fn backup_that_overlaps_the_end_of_a_copy_fails_and_is_not_restored() {
    let cluster = listed_nodes(&["paris"]).start_all();
    for name in ["old", "new"] {
        cluster.cli().retry(&format!("keyspace create {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} a --shards 2 --replicas 1"));
    }
    let cut = cluster.cli().retry("backup cut --keyspace old");
    run_or_store(&cluster, "keyspace copy old new --finish");

    let save = format!("backup save overlapping --cut {}", cut.trim());
    cluster.cli().command(&save).assert_fails_with(1, &["old from before its copy to new finished"]);
    let restore = "backup restore overlapping --name n0 --data-dir restored";
    cluster.cli().command(restore).assert_fails_with(3, &["both return writable", "nothing was restored"]);

    cluster.cli().run(&format!("{restore} --allow-mixed-cuts"));
    assert!(cluster.cli().run("backup verify overlapping").contains("old and its copy new are both writable"));
    cluster.cli().run("backup save repeated");

    for line in ["keyspace remove new --yes", "restore --keyspace old --from overlapping --yes"] {
        cluster.cli().retry(line);
    }
    cluster.cli().command("restore --keyspace new --from overlapping").assert_fails_with(1, &["both would accept writes"]);
    wait_for_gaps(&cluster, &[]);
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_restore_of_both_ends_of_a_copy_replaces_the_read_only_one_first() {
    let cluster = listed_nodes(&["paris"]).start_all();
    for name in ["first", "second", "third"] {
        cluster.cli().retry(&format!("keyspace create {name}"));
        cluster.cli().run(&format!("keyspace add-route {name} a --shards 1 --replicas 1"));
    }
    for line in ["backup save before", "keyspace copy first second --finish"] {
        run_or_store(&cluster, line);
    }
    let assert_order = |backup: &str, earlier: &str, later: &str| {
        let output = cluster.cli().run(&format!("restore --all --from {backup} --yes"));
        assert!(output.find(earlier).unwrap() < output.find(later).unwrap(), "{output}");
    };
    assert_order("before", "second", "first");

    for line in ["keyspace copy first second", "backup save during", "keyspace copy first second --finish", "backup save after"] {
        run_or_store(&cluster, line);
    }
    cluster.cli().command("backup save refused --region PARIS").assert_fails_with(3, &["did you mean `paris`"]);

    assert_order("during", "second", "first");
    assert_order("after", "first", "second");

    let restore = |name: &str| cluster.cli().command(&format!("restore --keyspace {name} --from during --yes"));
    restore("second").assert_success();
    restore("first").assert_fails_with(1, &["concur keyspace copy first second --cancel"]);

    cluster.cli().run("keyspace copy first second --cancel");
    for line in ["keyspace copy first second --finish", "keyspace copy second third --finish", "keyspace remove second --yes"] {
        run_or_store(&cluster, line);
    }
    restore("first").assert_fails_with(1, &["first was copied to third"]);
    cluster.cli().run("keyspace remove first --yes");
    restore("first").assert_fails_with(1, &["first and third are copies of the same keys"]);
}

#[test]
fn root_password_is_no_restore_and_replaces_no_saved_password_in_silence() {
    let mut cluster = listed_nodes(&["paris"]).with_root_password().start_all();
    let audit = cluster.cli().retry_until("audit export", |output| text(&output.stdout).contains("namespace_added"));
    assert!(!text(&audit.stdout).contains("restored"), "{audit:?}");

    cluster.cli().run("backup save saved");
    cluster.lose_disk(0);
    cluster.start_with(0, &["--restore", &cluster.dir().file("saved")]);
    cluster.process(0).wait_for_log("keeps its saved password");
}

#[tokio::test]
#[ignore = "run by `cargo xtask full matrix`"]
async fn matrix_series_of_incomplete_backups_is_bounded_and_other_programs_may_pack_them() {
    let cluster = listed_nodes(&["paris"]).start_all();
    cluster.cli().run("namespace create orders --replicas 1");
    cluster.put(0, "hole", &"\0".repeat(100_000)).await;
    let complete = cluster.cli().json("backup save series --keep 1")["directory"].as_str().unwrap().to_owned();
    cluster.cli().run("namespace create restricted --replicas 1 --regions paris");
    for _ in 0..3 {
        cluster.cli().command("backup save series --keep 1").assert_fails_with(1, &["residency rule"]);
    }
    assert_eq!(fs::read_dir(cluster.dir().join("series")).unwrap().count(), 2);

    // These are the flags of GNU's programs.
    if cfg!(target_os = "linux") {
        let shell = |script: &str| Command::new("sh").current_dir(cluster.dir().join("")).args(["-c", script]).assert_success();
        shell(&format!("cp -r --sparse=always {complete} monday && echo attributes > ._monday"));
        for flags in ["._monday", "--sparse", "--sparse --format=pax", "--listed-incremental=state", "--label=nightly"] {
            shell(&format!("tar -cf archive {flags} monday"));
            cluster.cli().run("backup verify archive");
        }
    }
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_raft_index_advances_after_two_restores_in_etcds_format() {
    let mut cluster = cluster("restore-index", 1).start_all();
    for file in ["first", "second"] {
        cluster.cli().retry("put key value");
        cluster.cli().run(&format!("snapshot save {file} --format etcd"));
        cluster.lose_disk(0);
        cluster.restore(0, &format!("snapshot restore {}", cluster.dir().file(file)));
        cluster.start(0);
    }

    cluster.cli().retry("put key value");
    let status = http::try_request(cluster.client_address(0), "POST /v3/maintenance/status", "{}");
    assert!(status.contains("raftIndex") && !status.contains(&u64::MAX.to_string()), "{status}");
}

#[test]
fn offline_commands_leave_the_files_with_the_directorys_owner() {
    let mut cluster = cluster("restore-owner", 1).start_all();
    cluster.cli().run("snapshot save file");
    cluster.lose_disk(0);
    let data_dir = cluster.data_dir(0);
    fs::create_dir(&data_dir).unwrap();
    if data_dir.metadata().unwrap().uid() == 0 {
        chown(&data_dir, Some(65534), None).unwrap();
    }
    let owner = data_dir.metadata().unwrap().uid().to_string();
    let foreign_files = || Command::new("find").arg(&data_dir).args(["!", "-user", &owner]).assert_success();

    let output = cluster.restore(0, &format!("snapshot restore {} --lift-residency-rule typo", cluster.dir().file("file")));
    assert!(text(&output.stderr).contains("typo has no effect"), "{output:?}");
    assert_eq!(foreign_files(), "");
    cluster.cli().command("recover --force-new-cluster --yes --data-dir").arg(&data_dir).assert_success();
    assert_eq!(foreign_files(), "");
}
