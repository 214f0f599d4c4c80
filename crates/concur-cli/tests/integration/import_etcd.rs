//! Tests with real etcd data directories from `tests/compat/etcd/make_data_directories.py`: nodes do not start on them, and their data can
//! be imported.

use concur_testkit::TempDir;
use std::path::{Path, PathBuf};
use std::process::Command;

const WAL_FILE: &str = "member/wal/0000000000000000-0000000000000000.wal";

/// Copies a fixture directory, so that a test can corrupt it.
fn copy_fixture(dir: &TempDir, name: &str) -> PathBuf {
    let (from, to) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/etcd").join(name), dir.join(name));
    for file in ["member/snap/db", WAL_FILE] {
        std::fs::create_dir_all(to.join(file).parent().unwrap()).unwrap();
        std::fs::copy(from.join(file), to.join(file)).unwrap();
    }
    to
}

/// Returns the path and contents of every file under `root`.
fn read_tree(root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files.extend(read_tree(&path)) } else { files.push((path.clone(), std::fs::read(&path).unwrap())) }
    }
    files.sort();
    files
}

fn import_command(directories: &[&Path], new_data_dir: &Path, flags: &[&str]) -> Command {
    let mut command = crate::concur();
    command.args(["import", "etcd"]).args(directories).arg("--data-dir").arg(new_data_dir).args(flags).args(["-o", "json"]);
    command
}

/// Imports the directories. Returns the chosen directory, the revision and the number of lost entries.
#[track_caller]
fn run_import(directories: &[&Path], flags: &[&str]) -> (PathBuf, i64, i64) {
    let dir = TempDir::new(&format!("import-etcd-new-{}", directories.len()));
    let files_before: Vec<_> = directories.iter().map(|path| read_tree(path)).collect();
    let output = import_command(directories, &dir.join("new"), flags).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(files_before, directories.iter().map(|path| read_tree(path)).collect::<Vec<_>>(), "etcd's files are unchanged");
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let number = |value: &serde_json::Value| value.as_i64().unwrap();
    (json["etcd"]["taken"].as_str().unwrap().into(), number(&json["namespaces"][0]["revision"]), number(&json["etcd"]["entries_lost"]))
}

#[track_caller]
fn assert_rejected(mut command: Command, code: i32, expected_message: &str) {
    let output = command.output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(text.contains(expected_message), "{expected_message:?} is not in: {text}");
}

#[test]
fn node_rejects_etcd_directory_without_modifying_it() {
    let dir = TempDir::new("import-etcd-refused");
    let etcd_dir = copy_fixture(&dir, "killed");
    let files_before = read_tree(&dir);
    for data_dir in [etcd_dir.clone(), etcd_dir.join("member"), etcd_dir.join("new"), dir.to_path_buf()] {
        let import_hint = format!("concur import etcd {}", etcd_dir.canonicalize().unwrap().display());
        let mut serve_command = crate::concur();
        serve_command.args(["serve", "--auto-tls", "--listen-client-urls", "https://127.0.0.1:1", "--data-dir"]).arg(&data_dir);
        assert_rejected(serve_command, 3, &import_hint);
        let mut etcd_command = crate::etcd();
        etcd_command.arg("--data-dir").arg(&data_dir);
        assert_rejected(etcd_command, 1, &import_hint);
        let mut restore_command = crate::concur();
        restore_command
            .args(["snapshot", "restore", "--skip-hash-check", "--data-dir"])
            .arg(&data_dir)
            .arg(etcd_dir.join("member/snap/db"));
        assert_rejected(restore_command, 3, &import_hint);
        assert_eq!(read_tree(&dir), files_before, "{}", data_dir.display());
    }
}

#[test]
fn unapplied_wal_entries_require_accept_loss() {
    let dir = TempDir::new("import-etcd-killed");
    let etcd_dir = copy_fixture(&dir, "killed");
    let new_data_dir = dir.join("new");
    assert_rejected(import_command(&[&etcd_dir], &new_data_dir, &[]), 3, "1 entries that etcd may have acknowledged are not applied");
    assert!(!new_data_dir.exists());
    assert_eq!(run_import(&[&etcd_dir], &["--accept-loss"]), (etcd_dir.clone(), 3, 1));
    // The same log as if its last entry had never been written, padded with the zeros that etcd preallocates.
    let log = std::fs::read(etcd_dir.join(WAL_FILE)).unwrap();
    let mut record_offsets = vec![0];
    while let Some(length) =
        log[record_offsets[record_offsets.len() - 1]..].first_chunk().map(|field| u64::from_le_bytes(*field)).filter(|&field| field > 0)
    {
        let padding = if length >> 63 == 1 { length >> 56 & 7 } else { 0 };
        record_offsets.push(record_offsets[record_offsets.len() - 1] + (8 + (length & (u64::MAX >> 8)) + padding) as usize);
    }
    let last_entry = (0..record_offsets.len() - 1).rev().find(|&i| log[record_offsets[i] + 8..record_offsets[i] + 10] == [8, 2]).unwrap();
    let mut truncated_log = log.clone();
    truncated_log[record_offsets[last_entry]..].fill(0);
    truncated_log.resize(1 << 20, 0);
    std::fs::write(etcd_dir.join(WAL_FILE), &truncated_log).unwrap();
    assert_eq!(run_import(&[&etcd_dir], &[]), (etcd_dir.clone(), 3, 0));
    // A torn record was never acknowledged, but a modified record is corruption.
    let mut torn_log = log.clone();
    torn_log[512..].fill(0);
    std::fs::write(etcd_dir.join(WAL_FILE), &torn_log).unwrap();
    assert_eq!(run_import(&[&etcd_dir], &[]), (etcd_dir.clone(), 3, 0));
    for offset in [record_offsets[1] + 20, record_offsets[last_entry] + 20] {
        let mut damaged_log = log.clone();
        damaged_log[offset] ^= 1;
        std::fs::write(etcd_dir.join(WAL_FILE), &damaged_log).unwrap();
        assert_rejected(import_command(&[&etcd_dir], &new_data_dir, &["--accept-loss"]), 3, "is damaged at byte");
    }
    std::fs::remove_dir_all(etcd_dir.join("member/wal")).unwrap();
    assert_rejected(import_command(&[&etcd_dir], &new_data_dir, &[]), 3, "--wal-dir");
}

#[test]
fn running_etcd_is_rejected() {
    let dir = TempDir::new("import-etcd-running");
    let etcd_dir = copy_fixture(&dir, "e1");
    let locked_database = std::fs::File::open(etcd_dir.join("member/snap/db")).unwrap();
    locked_database.lock().unwrap();
    assert_rejected(import_command(&[&etcd_dir], &dir.join("new"), &["--accept-loss"]), 3, "etcd is still running on");
}

#[test]
fn import_compares_a_majority_and_picks_the_most_recent() {
    let dir = TempDir::new("import-etcd-three");
    let [e1, e2, e3, killed_member_dir] = ["e1", "e2", "e3", "killed"].map(|name| copy_fixture(&dir, name));
    let (path, revision, lost_entry_count) = run_import(&[&e3, &e1, &e2], &[]);
    assert!(path == e1 || path == e2, "{}", path.display());
    assert_eq!((revision, lost_entry_count), (3, 0));
    assert_eq!(run_import(&[&e1, &e3], &[]), (e1.clone(), 3, 0));
    let new_data_dir = dir.join("new");
    assert_rejected(import_command(&[&e3], &new_data_dir, &[]), 3, "1 of 3 voting members' directories were given");
    // This member stopped before the last write.
    assert_eq!(run_import(&[&e3], &["--accept-loss"]), (e3.clone(), 2, 0));
    assert_rejected(import_command(&[&e1, &killed_member_dir], &new_data_dir, &["--accept-loss"]), 3, "belong to different clusters");
    assert_rejected(import_command(&[&e1, &e1], &new_data_dir, &["--accept-loss"]), 3, "belong to the same member (e1)");
    assert_rejected(import_command(&[&dir], &new_data_dir, &[]), 3, "is not an etcd data directory");
    assert!(!new_data_dir.exists());
}
