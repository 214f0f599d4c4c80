//! `concur import zookeeper`, on directories that ZooKeeper wrote.

use crate::{concur, repository_path};
use concur_testkit::{CommandExt, Process, TempDir, free_address};
use std::path::Path;
use std::process::Command;

const ENSEMBLE: &str = "server.1=127.0.0.1:1:2\nserver.2=127.0.0.1:3:4\nserver.3=127.0.0.1:5:6\n";

/// Copies a fixture, with its logs in a separate directory, and writes a `zoo.cfg` for it.
fn prepare(fixture: &str, config: &str) -> TempDir {
    let dir = TempDir::new("zookeeper-import");
    for entry in std::fs::read_dir(repository_path(&format!("crates/concur-zookeeper/tests/fixtures/{fixture}/version-2"))).unwrap() {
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
    command.current_dir(dir).args(words.split(' ')).env_remove("JVMFLAGS").env_remove("SERVER_JVMFLAGS");
    command
}

fn import(dir: &Path, flags: &str) -> Command {
    command(dir, format!("import zookeeper zoo.cfg {flags}").trim_end())
}

fn node_count(fixture: &str) -> usize {
    let nodes = std::fs::read_to_string(repository_path(&format!("crates/concur-zookeeper/tests/fixtures/{fixture}/nodes.txt")));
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
        let names = command(&dir, &format!("ls /app --endpoints {address} --timeout 60")).assert_success();
        assert_eq!(names, "café\ncontainer\nowner\nprivate\nttl\n");
    }
}

#[test]
fn refusal_names_the_file_and_creates_nothing() {
    let dir = prepare("plain", "");
    let truncate = |name: &str, bytes| std::fs::File::options().write(true).open(dir.join(name)).unwrap().set_len(bytes).unwrap();
    import(&dir, "--from .").assert_fails_with(3, &["has no log", "dataLogDir"]);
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
