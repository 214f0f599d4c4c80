//! `concur import zookeeper`, on directories that ZooKeeper wrote.

use crate::{concur, repository_path};
use concur_testkit::{CommandExt, Process, TempDir, free_address};
use std::path::Path;
use std::process::Command;

const ENSEMBLE: &str = "server.1=127.0.0.1:1:2\nserver.2=127.0.0.1:3:4\nserver.3=127.0.0.1:5:6\n";

/// Copies a fixture, with its logs in a separate directory, and writes a `zoo.cfg` for it.
fn prepare(fixture: &str, config: &str) -> TempDir {
    let dir = TempDir::new("zookeeper-import");
    for entry in
        std::fs::read_dir(repository_path(&format!("crates/machines/concur-zookeeper/tests/fixtures/{fixture}/version-2"))).unwrap()
    {
        let entry = entry.unwrap();
        let target = dir.join(if entry.file_name().to_string_lossy().starts_with("log.") { "logs/version-2" } else { "version-2" });
        std::fs::create_dir_all(&target).unwrap();
        std::fs::copy(entry.path(), target.join(entry.file_name())).unwrap();
    }
    let port = free_address().rsplit_once(':').unwrap().1.to_owned();
    let common = format!("dataDir=.\ndataLogDir=logs\nclientPortAddress=127.0.0.1\nclientPort={port}\n");
    std::fs::write(dir.join("zoo.cfg"), common + config).unwrap();
    std::fs::write(dir.join("myid"), "1\n").unwrap();
    dir
}

fn command(dir: &Path, words: &str) -> Command {
    let mut command = concur();
    command.current_dir(dir).args(words.split(' '));
    command
}

fn import(dir: &Path, flags: &str) -> Command {
    command(dir, format!("import zookeeper zoo.cfg {flags}").trim_end())
}

fn node_count(fixture: &str) -> usize {
    let nodes = std::fs::read_to_string(repository_path(&format!("crates/machines/concur-zookeeper/tests/fixtures/{fixture}/nodes.txt")));
    // The listing omits /zookeeper/config.
    nodes.unwrap().lines().count() + 1
}

#[test]
fn compressed_snapshots_are_imported_and_served() {
    for fixture in ["gz", "snappy"] {
        let (dir, address) = (prepare(fixture, ""), free_address());
        let report = import(&dir, "").json_output();
        assert_eq!(report["zookeeper"]["nodes"], node_count(fixture));
        assert_eq!(report["zookeeper"]["digest_verified"], true);
        let mut start = command(&dir, &format!("zookeeper zoo.cfg --until-stdin-ends --native-address {address}"));
        let mut server = Process::start(&mut start, &dir.join("log"));
        server.wait_until_ready();
        let names = command(&dir, &format!("ls /app --endpoints {address}")).assert_success();
        assert_eq!(names, "café\ncontainer\nowner\nprivate\nttl\n");
    }
}

#[test]
fn refusal_names_the_file_and_creates_nothing() {
    let dir = prepare("plain", "");
    let truncate = |name: &str, bytes| std::fs::File::options().write(true).open(dir.join(name)).unwrap().set_len(bytes).unwrap();
    import(&dir, "--from .").assert_fails_with(3, &["later transactions", "dataLogDir"]);
    import(&prepare("plain", "dataLogDir=."), "").assert_fails_with(3, &["has no log", "dataLogDir"]);
    truncate("version-2/snapshot.f2", 3000);
    import(&dir, "--accept-loss").assert_fails_with(3, &["snapshot.f2", "truncated"]);
    std::fs::remove_file(dir.join("version-2/snapshot.f2")).unwrap();
    truncate("logs/version-2/log.6e", 3000);
    import(&dir, "").assert_fails_with(3, &["log.6e", "ends inside the record"]);
    import(&dir, "--accept-loss").assert_fails_with(3, &["log.f4", "gap"]);
    assert!(!dir.join("concur").exists());
}

#[test]
fn ensemble_needs_a_majority_and_takes_the_latest_data() {
    let (dir, other) = (prepare("gz", ENSEMBLE), prepare("plain", ""));
    let both = format!("--from .,logs --from {0},{0}/logs", other.display());
    import(&dir, "").assert_fails_with(3, &["3 voters", "at least 2"]);
    import(&dir, &both).assert_fails_with(3, &["the same server"]);
    std::fs::write(other.join("myid"), "2\n").unwrap();
    assert_eq!(import(&dir, &both).json_output()["zookeeper"]["nodes"], node_count("plain"));
    std::fs::remove_dir_all(dir.join("concur")).unwrap();
    std::fs::write(dir.join("version-2/currentEpoch"), "1").unwrap();
    assert_eq!(import(&dir, &both).json_output()["zookeeper"]["nodes"], node_count("gz"));
}

/// Removes the latest files of the fixture `plain`. The returned function restores them, as if ZooKeeper had run on.
fn rewind(dir: &Path) -> impl Fn() {
    let files = ["version-2/snapshot.f2", "logs/version-2/log.f4"].map(|name| (dir.join(name), std::fs::read(dir.join(name)).unwrap()));
    files.iter().for_each(|(path, _)| std::fs::remove_file(path).unwrap());
    move || files.iter().for_each(|(path, contents)| std::fs::write(path, contents).unwrap())
}

fn check(dir: &Path) -> Command {
    command(dir, "zookeeper zoo.cfg --check")
}

#[test]
fn rehearsed_import_is_refused_once_zookeeper_has_run_on() {
    let (dir, elsewhere) = (prepare("plain", ""), prepare("plain", "dataDir=new\ndataLogDir=new"));
    let run_on = rewind(&dir);
    import(&dir, "").assert_success();
    import(&elsewhere, &format!("--from {0},{0}/logs", dir.display())).assert_success();
    import(&dir, "").assert_fails_with(3, &["already exists"]);
    check(&dir).assert_success();
    run_on();
    for mut command in [check(&dir), command(&dir, "zookeeper zoo.cfg --until-stdin-ends"), import(&dir, ""), check(&elsewhere)] {
        command.assert_fails_with(3, &["logs/version-2", "not all were imported"]);
    }
    std::fs::remove_file(elsewhere.join("new/concur/zookeeper-import")).unwrap();
    check(&elsewhere).assert_success();
    std::fs::rename(dir.join("concur"), dir.join("rehearsal")).unwrap();
    assert_eq!(import(&dir, "").json_output()["zookeeper"]["nodes"], node_count("plain"));
    // Rewriting the same contents changes only the files' dates.
    run_on();
    check(&dir).assert_success();
}

#[test]
fn data_that_arrives_after_an_empty_start_is_not_ignored() {
    let dir = prepare("plain", "dataDir=new\ndataLogDir=new");
    Process::start(&mut command(&dir, "zookeeper zoo.cfg --until-stdin-ends"), &dir.join("log")).wait_until_ready();
    std::fs::rename(dir.join("version-2"), dir.join("new/version-2")).unwrap();
    check(&dir).assert_fails_with(3, &["not all were imported"]);
}

#[test]
fn data_without_a_record_is_compared_by_its_creation_date() {
    let dir = prepare("gz", "");
    import(&dir, "").assert_success();
    std::fs::remove_file(dir.join("concur/zookeeper-import")).unwrap();
    // A log with the header of one transaction, whose fields are 0 except for the date's first byte.
    for (date_byte, adler32, is_accepted) in [(0, 0x001c_0001_u64, true), (1, 0x0024_0002, false)] {
        let log = [&[0; 16][..], &adler32.to_be_bytes(), &28_u32.to_be_bytes(), &[0; 20], &[date_byte], &[0; 7], b"B"].concat();
        std::fs::write(dir.join("logs/version-2/log.fff"), log).unwrap();
        assert_eq!(check(&dir).output().unwrap().status.success(), is_accepted);
    }
}

#[test]
fn old_copies_and_observers_need_accept_loss() {
    let (dir, copy) = (prepare("plain", ""), prepare("plain", ""));
    let _ = rewind(&copy);
    let from_copy = format!("--from {0},{0}/logs", copy.display());
    import(&dir, &from_copy).assert_fails_with(3, &["later transactions than every --from"]);
    import(&dir, &format!("{from_copy} --accept-loss")).assert_success();
    check(&dir).assert_success();
    std::fs::write(copy.join("myid"), "4\n").unwrap();
    let voter = prepare("plain", &format!("{ENSEMBLE}server.4=127.0.0.1:7:8:observer"));
    import(&voter, &format!("--from .,logs {from_copy}")).assert_fails_with(3, &["at least 2 voters"]);
}
