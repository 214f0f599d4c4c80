//! Data directories of a real etcd, which `tests/compat/etcd/make_data_directories.py` made: nothing is started on them, and what they hold is taken over.

use concur_testkit::TempDir;
use std::path::{Path, PathBuf};
use std::process::Command;

const LOG: &str = "member/wal/0000000000000000-0000000000000000.wal";

/// A copy of a directory, so that a test may damage it.
fn copied(dir: &TempDir, name: &str) -> PathBuf {
    let (from, to) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/etcd").join(name), dir.join(name));
    for file in ["member/snap/db", LOG] {
        std::fs::create_dir_all(to.join(file).parent().unwrap()).unwrap();
        std::fs::copy(from.join(file), to.join(file)).unwrap();
    }
    to
}

/// Every file under a directory.
fn files(root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push((path.clone(), std::fs::read(&path).unwrap())) }
    }
    found.sort();
    found
}

fn import(directories: &[&Path], new: &Path, flags: &[&str]) -> Command {
    let mut command = crate::concur();
    command.args(["import", "etcd"]).args(directories).arg("--data-dir").arg(new).args(flags).args(["-o", "json"]);
    command
}

/// Takes directories over, and returns which one was taken, at which revision, with how many entries lost.
#[track_caller]
fn taken(directories: &[&Path], flags: &[&str]) -> (PathBuf, i64, i64) {
    let dir = TempDir::new(&format!("import-etcd-new-{}", directories.len()));
    let before: Vec<_> = directories.iter().map(|path| files(path)).collect();
    let output = import(directories, &dir.join("new"), flags).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(before, directories.iter().map(|path| files(path)).collect::<Vec<_>>(), "etcd's files are as they were");
    let told: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let number = |value: &serde_json::Value| value.as_i64().unwrap();
    (told["etcd"]["taken"].as_str().unwrap().into(), number(&told["namespaces"][0]["revision"]), number(&told["etcd"]["entries_lost"]))
}

#[track_caller]
fn refused(mut command: Command, code: i32, words: &str) {
    let output = command.output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert_eq!(output.status.code(), Some(code), "{said}");
    assert!(said.contains(words), "{words:?} is not in: {said}");
}

#[test]
fn etcd_directory_is_refused_to_a_node_before_anything_is_created() {
    let dir = TempDir::new("import-etcd-refused");
    let etcd = copied(&dir, "killed");
    let before = files(&dir);
    for place in [etcd.clone(), etcd.join("member"), etcd.join("new"), dir.to_path_buf()] {
        let way_in = format!("concur import etcd {}", etcd.canonicalize().unwrap().display());
        let mut serve = crate::concur();
        serve.args(["serve", "--auto-tls", "--listen-client-urls", "https://127.0.0.1:1", "--data-dir"]).arg(&place);
        refused(serve, 3, &way_in);
        let mut program = crate::etcd();
        program.arg("--data-dir").arg(&place);
        refused(program, 1, &way_in);
        let mut restore = crate::concur();
        restore.args(["snapshot", "restore", "--skip-hash-check", "--data-dir"]).arg(&place).arg(etcd.join("member/snap/db"));
        refused(restore, 3, &way_in);
        assert_eq!(files(&dir), before, "{}", place.display());
    }
}

#[test]
fn log_beyond_the_database_is_refused_unless_the_loss_is_accepted() {
    let dir = TempDir::new("import-etcd-killed");
    let etcd = copied(&dir, "killed");
    let new = dir.join("new");
    refused(import(&[&etcd], &new, &[]), 3, "1 entries that etcd may have acknowledged are not in it");
    assert!(!new.exists());
    assert_eq!(taken(&[&etcd], &["--accept-loss"]), (etcd.clone(), 3, 1));
    // The same log without its last entry, as if that had never been written, and with the zeros that etcd reserves.
    let log = std::fs::read(etcd.join(LOG)).unwrap();
    let mut records = vec![0];
    while let Some(length) =
        log[records[records.len() - 1]..].first_chunk().map(|field| u64::from_le_bytes(*field)).filter(|&field| field > 0)
    {
        let padding = if length >> 63 == 1 { length >> 56 & 7 } else { 0 };
        records.push(records[records.len() - 1] + (8 + (length & (u64::MAX >> 8)) + padding) as usize);
    }
    let last_entry = (0..records.len() - 1).rev().find(|&i| log[records[i] + 8..records[i] + 10] == [8, 2]).unwrap();
    let mut cut = log.clone();
    cut[records[last_entry]..].fill(0);
    cut.resize(1 << 20, 0);
    std::fs::write(etcd.join(LOG), &cut).unwrap();
    assert_eq!(taken(&[&etcd], &[]), (etcd.clone(), 3, 0));
    // A record of which a sector was never written was never acknowledged; one that was changed is damage.
    let mut torn = log.clone();
    torn[512..].fill(0);
    std::fs::write(etcd.join(LOG), &torn).unwrap();
    assert_eq!(taken(&[&etcd], &[]), (etcd.clone(), 3, 0));
    for at in [records[1] + 20, records[last_entry] + 20] {
        let mut damaged = log.clone();
        damaged[at] ^= 1;
        std::fs::write(etcd.join(LOG), &damaged).unwrap();
        refused(import(&[&etcd], &new, &["--accept-loss"]), 3, "is damaged at byte");
    }
    std::fs::remove_dir_all(etcd.join("member/wal")).unwrap();
    refused(import(&[&etcd], &new, &[]), 3, "--wal-dir");
}

#[test]
fn running_etcd_is_refused() {
    let dir = TempDir::new("import-etcd-running");
    let etcd = copied(&dir, "e1");
    let held = std::fs::File::open(etcd.join("member/snap/db")).unwrap();
    held.lock().unwrap();
    refused(import(&[&etcd], &dir.join("new"), &["--accept-loss"]), 3, "an etcd runs on");
}

#[test]
fn majority_of_members_is_compared_and_the_furthest_taken() {
    let dir = TempDir::new("import-etcd-three");
    let [e1, e2, e3, killed] = ["e1", "e2", "e3", "killed"].map(|name| copied(&dir, name));
    let (path, revision, lost) = taken(&[&e3, &e1, &e2], &[]);
    assert!(path == e1 || path == e2, "{}", path.display());
    assert_eq!((revision, lost), (3, 0));
    assert_eq!(taken(&[&e1, &e3], &[]), (e1.clone(), 3, 0));
    let new = dir.join("new");
    refused(import(&[&e3], &new, &[]), 3, "1 of 3 voting members' directories are here");
    // It stopped before the last write.
    assert_eq!(taken(&[&e3], &["--accept-loss"]), (e3.clone(), 2, 0));
    refused(import(&[&e1, &killed], &new, &["--accept-loss"]), 3, "belong to different clusters");
    refused(import(&[&e1, &e1], &new, &["--accept-loss"]), 3, "are of one member (e1)");
    refused(import(&[&dir], &new, &[]), 3, "is no data directory of an etcd");
    assert!(!new.exists());
}
