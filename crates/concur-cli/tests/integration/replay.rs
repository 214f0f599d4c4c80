//! `concur check --out` and `concur learn`. The pages' content is tested in `concur-replay`.

use concur_testkit::TempDir;
use std::path::Path;

/// Runs `concur`, and returns the exit code, standard output and standard error.
fn concur(dir: &Path, args: &str) -> (Option<i32>, String, String) {
    let output = crate::concur().args(args.split(' ')).current_dir(dir).output().expect("the concur binary starts");
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn replay_writes_a_page_and_leaves_the_report_unchanged() {
    let dir = TempDir::new("replay");
    let (code, report, stderr) = concur(&dir, "check --strategy raft --seed 91 --out run.html");
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stderr.contains("wrote run.html with all"), "{stderr}");
    assert_eq!(report, concur(&dir, "check --strategy raft --seed 91").1);
    assert!(std::fs::read_to_string(dir.join("run.html")).unwrap().contains("<h1>Raft, seed 91</h1>"));
}

#[test]
fn replay_needs_a_seed_and_a_writable_file() {
    let dir = TempDir::new("replay-errors");
    let (code, _, stderr) = concur(&dir, "check --out run.html");
    assert!(code == Some(64) && stderr.contains("--seed"), "{stderr}");
    let (code, _, stderr) = concur(&dir, "check --seed 1 --out missing/run.html");
    assert!(code == Some(1) && stderr.contains("cannot write missing/run.html"), "{stderr}");
}

#[test]
fn learn_writes_the_lessons_of_one_strategy() {
    let dir = TempDir::new("learn");
    let (code, text, stderr) = concur(&dir, "learn epaxos --out pages");
    assert!(code == Some(0) && text.contains("Open pages/index.html"), "{text}{stderr}");
    let mut files: Vec<_> = std::fs::read_dir(dir.join("pages")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    files.sort();
    assert_eq!(
        files,
        ["compare-write.html", "epaxos-conflict.html", "epaxos-failure.html", "epaxos-write.html", "index.html", "read-levels.html"]
    );
    let (code, _, stderr) = concur(&dir, "learn nope");
    assert!(code == Some(3) && stderr.contains("unknown strategy `nope`") && !dir.join("learn").exists(), "{stderr}");
}
