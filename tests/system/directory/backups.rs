//! A backup says what it is, travels as a stream, is pruned safely, and restores together with others.

use super::Fleet;
use bytes::Bytes;
use concur::{ApplyContext, Corrupt, Footprint, Member, StateMachine, System};
use concur_testkit::{CommandExt, TempDir, free_address, http, text};
use serde_json::json;
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

fn single_node() -> Fleet {
    Fleet::in_regions("backups", &["virginia"], "")
}

fn has_backup_time(fleet: &Fleet) -> bool {
    let metrics = http::get(fleet.cluster.client_address(0), "/metrics");
    !metrics.lines().find(|line| line.starts_with("concur_last_backup_timestamp_seconds{namespace=\"default\"")).unwrap().ends_with(" 0")
}

#[test]
fn only_a_stored_backup_counts_and_every_kind_returns() {
    let mut old = single_node();
    old.cluster.start_and_wait([0]);
    old.run("operator add nightly:secret --role backup");
    for namespace in ["orders", "sessions --strategy epaxos --order per-key", "forest --kind tree"] {
        old.run(&format!("namespace create {namespace} --replicas 1"));
    }
    for write in ["put key kept -n orders", "put key kept -n sessions", "tree create /key kept -n forest"] {
        old.run(write);
    }
    let (_, closed_pipe) = std::io::pipe().unwrap();
    old.command("backup save -").stdout(closed_pipe).assert_fails_with(1, &["no backup was made"]);
    assert!(!has_backup_time(&old) && !old.run("where").contains("saved"));
    let log = old.run("audit export");
    assert!(log.contains("backup_started") && !log.contains("backup_saved"), "{log}");

    let output = old.assert_success(&mut old.command("backup save -"));
    assert!(text(&output.stderr).contains("even if the program that reads the pipe fails"));
    let (archive, stream) = (old.cluster.dir().file("backup.tar"), output.stdout);
    let backups = &old.json("where -n orders")[0]["backups"];
    assert_eq!([0, 1, 2].map(|i| backups[i]["state"].as_str()), [Some("unconfirmed"), Some("saved"), None]);
    let files = ["orders", "sessions", "forest"].map(|name| {
        old.run(&format!("snapshot save {archive}.{name} -n {name}"));
        format!("{archive}.{name}")
    });
    old.cluster.kill(0);
    old.cluster.start_and_wait([0]);
    old.run("status");
    assert!(has_backup_time(&old));
    old.command("backup save - --spool-limit 10").assert_fails_with(1, &["no backup was made", "TMPDIR"]);
    old.cluster.kill(0);

    let mut damaged = stream.clone();
    damaged[stream.windows(4).rposition(|window| window == b"kept").unwrap()] ^= 1;
    fs::write(&archive, damaged).unwrap();
    old.command(&format!("backup verify {archive}")).assert_fails_with(3, &["sessions.snapshot", "damaged"]);
    fs::write(&archive, stream).unwrap();
    for command in ["verify", "restore"] {
        old.command(&format!("backup {command} {archive} --spool-limit 1KiB")).assert_fails_with(3, &["1024 bytes", "TMPDIR"]);
    }
    let report = old.json(&format!("backup verify {archive}"));
    assert!(report["namespaces"][0]["stale"] == false && report["warnings"] == json!([]), "{report}");
    for arguments in ["backup restore -".into(), format!("snapshot restore {}", files.join(" "))] {
        let mut new = single_node();
        new.cluster.restore_command(0, &arguments).stdin(File::open(&archive).unwrap()).assert_success();
        new.cluster.start(0);
        for read in ["get key -n orders", "get key -n sessions", "tree get /key -n forest"] {
            assert!(new.retry(read).contains("kept"), "{arguments}: {read}");
        }
    }
}

#[test]
fn pruning_spares_last_copies_other_clusters_and_other_files() {
    let mut fleet = single_node();
    let save = |fleet: &Fleet, keep: usize| {
        let result = fleet.json(&format!("backup save {} --keep {keep}", fleet.cluster.dir().file("series")));
        (PathBuf::from(result["directory"].as_str().unwrap()), result["removed"].clone())
    };
    fleet.cluster.start_and_wait([0]);
    fleet.run("put key value");
    let (predecessor, _) = save(&fleet, 1);
    // The same flags give the new cluster the same id.
    fleet.cluster.lose_disk(0);
    fleet.cluster.start_and_wait([0]);
    fleet.run("namespace create orders --replicas 1");
    let [oldest, annotated, last_good, damaged] = [(); 4].map(|()| save(&fleet, 4).0);
    fleet.command(&format!("backup verify {} {}", predecessor.display(), oldest.display())).assert_fails_with(3, &["different clusters"]);
    fs::write(annotated.join("notes.txt"), "keep").unwrap();
    fs::write(damaged.join("0001-orders.snapshot"), "").unwrap();
    fleet.run("namespace remove orders --yes");
    let (first, removed) = save(&fleet, 2);
    assert!(
        fleet.json(&format!("backup verify {} {}", first.display(), last_good.display()))["warnings"]
            .to_string()
            .contains("orders is not restored")
    );
    assert_eq!([removed, save(&fleet, 2).1, save(&fleet, 2).1], [json!([oldest]), json!([]), json!([first])]);
    assert!([predecessor, annotated, last_good].iter().all(|backup| backup.join("manifest.json").exists()));

    let (altered, _) = save(&fleet, 2);
    let manifest = altered.join("manifest.json");
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap().replace("\"share\": null", "\"share\": 7")).unwrap();
    fleet.command("backup verify").arg(&altered).assert_fails_with(3, &["manifest.json was changed"]);
    assert_eq!(fleet.json(&format!("backup save {} --keep 2", fleet.cluster.dir().file("series")))["damaged"], json!([altered]));
}

#[test]
fn clients_and_backups_do_not_follow_a_reused_address() {
    let orders = "[[namespace]]\nname = \"orders\"\n";
    let mut fleet = Fleet { founders: [0; 3], ..Fleet::in_regions("reused-address", &[""; 3], &format!("{orders}members = [\"n2\"]\n")) };
    fleet.cluster.start_and_wait(0..3);
    fleet.run("region add paris");
    fleet.retry("put key own -n orders");
    fleet.cluster.kill(2);
    let (address, mut other) = (fleet.cluster.client_address(2), crate::cluster("reused-address", 1).with_config(orders));
    let config = other.dir().join("system.toml");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace(other.client_address(0), address)).unwrap();
    other.start(0);
    fleet.retry(&format!("put key foreign -n orders --endpoints {address}"));

    for command in ["put key stray --timeout 1s", "user add stray:secret", &format!("snapshot save {}", other.dir().file("file"))] {
        assert!(!fleet.command(&format!("{command} -n orders")).output().unwrap().status.success(), "{command}");
    }
    let save = format!("backup save {} --endpoints {},{address}", other.dir().file("backup"), fleet.endpoints()[0]);
    let output = fleet.command(&save).output().unwrap();
    assert!(!output.status.success() && text(&output.stderr).contains("belongs to another cluster"), "{output:?}");
    assert!(fleet.run(&format!("get key -n orders --endpoints {address}")).contains("foreign"));
}

#[test]
fn released_backups_of_two_jurisdictions_restore_together() {
    let mut fleet = Fleet::in_regions("jurisdictions", &["virginia", "frankfurt"], "");
    let fixture = crate::repository_path("tests/released/data/87b69355/directory/jurisdictions.txz");
    for (i, backups, foreign_file) in [(0, "in-us in-eu", "in-eu/0001-shop-eu.snapshot"), (1, "in-eu in-us", "in-us/0002-shop-us.snapshot")]
    {
        let dir = fleet.cluster.dir().join(format!("copy{i}"));
        crate::released_data::unpack(fixture.to_str().unwrap(), &dir);
        assert!(fleet.command("backup verify in-us").current_dir(&dir).json_output()["missing"]["shop-eu"].is_string());
        fs::remove_file(dir.join(foreign_file)).unwrap();
        let verify = |region: usize| fleet.command(&format!("backup verify {backups} --region {}", ["virginia", "frankfurt"][region]));
        verify(i).current_dir(&dir).assert_success();
        verify(1 - i).current_dir(&dir).assert_fails_with(3, &[".snapshot"]);
        let warnings = text(
            &fleet
                .assert_success(
                    fleet.cluster.restore_command(i, &format!("backup restore {backups} --revive-erased shop-eu")).current_dir(&dir),
                )
                .stderr,
        );
        assert!(warnings.contains("shop-eu may again have the keys") && !warnings.contains("lacks"), "{warnings}");
        fleet.cluster.start(i);
    }
    for (key, value) in [("a", "newer"), ("customer -n shop-eu", "eu"), ("customer -n shop-us", "us")] {
        assert_eq!(fleet.retry(&format!("get {key} --value-only")).trim(), value);
    }

    let (other, arguments) = (single_node(), format!("snapshot restore {}", fleet.cluster.dir().file("copy0/shop-us.snapshot")));
    other.cluster.restore_command(0, &arguments).assert_fails_with(3, &["--namespace"]);
    assert!(other.cluster.restore_command(0, &format!("{arguments} --namespace shop")).assert_success().contains("shop: revision 2"));
}

/// Concatenates its commands, under the key of a store's summary.
#[derive(Default)]
struct Journal(Bytes);

impl StateMachine for Journal {
    fn footprint(&self, _: &[u8]) -> Footprint {
        Footprint::Everything
    }

    fn apply(&mut self, command: &Bytes, _: &ApplyContext) -> Bytes {
        self.0 = [&self.0[..], command].concat().into();
        self.0.clone()
    }

    fn query(&self, _: &[u8]) -> Bytes {
        self.0.clone()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(std::iter::once(("m".into(), self.0.clone())))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.0 = entries.next().unwrap_or_default().1;
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.0.len() as u64
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}

#[tokio::test]
async fn custom_state_machine_is_saved_restored_and_recovered() {
    let (dir, member) = (TempDir::new("custom-backup"), Member::new("n1", free_address(), free_address()));
    let system = |name: &str| System { members: vec![member.clone()], quorum_size: 1, data_dir: dir.join(name), ..System::default() };
    let cli = |line: &str| {
        let mut command = crate::concur();
        command.current_dir(dir.join("")).args(line.split(' ')).env("CONCUR_ENDPOINTS", &member.client);
        command
    };
    // Returns the state after a start, a backup, one command, and the lines.
    let run = async |name: &str, lines: &[&str]| {
        let node = system(name).member("n1").byte_machine("custom", |_| Journal::default()).start().await.unwrap();
        node.ready().await.unwrap();
        cli("backup save series --keep 1").assert_success();
        let reply = node.machine_handle::<Journal>("default").unwrap().execute(None, "x".into(), Duration::from_secs(60)).await.unwrap();
        lines.iter().for_each(|line| drop(cli(line).assert_success()));
        node.stop().await.unwrap();
        reply.body
    };
    run("old", &["backup save backup", "snapshot save snapshot"]).await;
    assert_eq!(cli("backup verify backup").json_output()["namespaces"][0]["kind"], "custom");
    for noun in ["backup", "snapshot"] {
        let name = format!("from-{noun}");
        cli(&format!("{noun} restore {noun} --initial-cluster n1=http://{} --data-dir", member.peer))
            .arg(system(&name).data_dir_of("n1"))
            .assert_success();
        assert_eq!(run(&name, &[]).await, "xx");
    }
    let online = ["restore default --from backup --as copy", "restore default --from backup --yes"];
    assert_eq!(run("from-backup", &online).await, "xxx");
    assert_eq!(run("from-backup", &[]).await, "xx");
    let data_dir = system("old").data_dir_of("n1");
    cli("recover --force-new-cluster --yes --data-dir").arg(&data_dir).assert_fails_with(1, &["Builder::recover"]);
    let builder = system("old").member("n1").byte_machine("custom", |_| Journal::default());
    let recover = move || builder.recover(&Default::default());
    tokio::task::spawn_blocking(recover).await.unwrap().unwrap();
    assert_eq!(run("old", &[]).await, "xx");
}
