//! `concur lab` and `concur viz`, as somebody uses them.

use concur_testkit::TempDir;
use std::path::Path;
use std::process::Output;

/// Small, so that the tests are quick: what is searched for is tested in the lab's own crate.
const SCENARIO: &str = "
[clients]
virginia = 2
ireland = 1

[candidates]
replicas = 3
strategies = [\"raft\", \"multipaxos\"]

[workload]
clients = 3
";

fn concur(dir: &Path, args: &[&str]) -> Output {
    crate::concur().args(args).current_dir(dir).output().expect("it runs")
}

fn said(output: &Output) -> (Option<i32>, String) {
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

fn scenario(name: &str, text: &str) -> TempDir {
    let dir = TempDir::new(name);
    std::fs::write(dir.join("shop.toml"), text).expect("a file");
    dir
}

#[test]
fn the_lab_names_a_system_that_is_sound_and_says_the_same_again() {
    let dir = scenario("found", SCENARIO);
    let (code, text) = said(&concur(&dir, &["lab", "shop.toml", "--seeds", "1"]));
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("Run ") && text.contains("(median) and") && text.contains("concur serve --config lab/system.toml"), "{text}");
    let (code, text) = said(&concur(&dir, &["validate", "lab/system.toml"]));
    assert_eq!(code, Some(0), "{text}");
    let report = std::fs::read_to_string(dir.join("lab/report.html")).expect("a report");
    assert!(report.starts_with("<!") && report.len() < 1 << 20);
    let first = std::fs::read(dir.join("lab/results.csv")).expect("a table");
    let (code, json) = said(&concur(&dir, &["lab", "shop.toml", "--seeds", "1", "--dir", "again", "--threads", "1", "-o", "json"]));
    assert!(code == Some(0) && json.contains("\"param_strategy\""), "{json}");
    assert_eq!(std::fs::read(dir.join("again/results.csv")).expect("a table"), first, "however many threads there are");
}

#[test]
fn the_example_can_be_changed_and_what_is_wrong_has_its_place() {
    let dir = scenario("wrong", "[clients]\nvirginia = 1\nnowhere = 1\n");
    let (code, example) = said(&concur(&dir, &["lab", "--example"]));
    assert!(code == Some(0) && example.contains("[clients]"), "{example}");
    let (code, text) = said(&concur(&dir, &["lab", "shop.toml"]));
    assert!(code == Some(3) && text.contains("nowhere") && text.contains("C081"), "{code:?} {text}");
    let (code, text) = said(&concur(&dir, &["lab", "missing.toml"]));
    assert!(code.is_some_and(|code| code > 0) && text.contains("missing.toml"), "{text}");
}
