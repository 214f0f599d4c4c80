//! The errors of an embedded program name a remedy in Rust.

use concur::directory::DirectoryRequest;
use concur::membership::Change;
use concur::{DecisionMaking, Member, Network, NodeList, ServeOptions, System};
use concur_core::internal::rust_remedies::{mentions, with_rust_remedies};
use concur_testkit::{TIMEOUT, TempDir};
use std::path::{Path, PathBuf};

/// The code, below `crates/`, whose messages reach a program as errors.
const SOURCES: [&str; 15] = [
    "concur/src",
    "concur-client/src/keyspace",
    "concur-client/src/retry",
    "consensus/concur-peers/src",
    "consensus/concur-replica/src",
    "frontends/concur-kv-grpc/src",
    "machines/concur-directory/src",
    "machines/concur-kv/src",
    "runtime/concur-node/src/data_dir",
    "runtime/concur-node/src/directory",
    "runtime/concur-node/src/join",
    "runtime/concur-node/src/start",
    "services/concur-backup/src/recovery",
    "services/concur-backup/src/restore",
    "services/concur-kv-service/src/auth",
];

/// The files and folders among those that describe the command line, or hold no errors.
const EXCLUDED: [&str; 6] = ["audit", "explanations.rs", "health", "security.rs", "tests", "tests.rs"];

/// Each of these stands beside a command or a flag that has an equivalent.
const ALTERNATIVE_FLAGS: [&str; 4] = ["--keyspace", "--new-cluster", "--root-password-stdin", "--yes"];

fn source_files(path: PathBuf) -> Vec<PathBuf> {
    if EXCLUDED.iter().any(|name| path.ends_with(name)) {
        return Vec::new();
    }
    match std::fs::read_dir(&path) {
        Ok(entries) => entries.flat_map(|entry| source_files(entry.unwrap().path())).collect(),
        Err(_) => vec![path],
    }
}

/// The lines of a file's code, without comments and tests. A string that continues over several lines is joined.
fn code_lines(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap();
    let (code, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
    let trimmed_lines = Vec::from_iter(code.lines().map(str::trim_start).filter(|line| !line.starts_with("//")));
    trimmed_lines.join("\n").replace("\\\n", "").lines().map(String::from).collect()
}

#[test]
fn every_command_and_flag_in_an_error_has_an_equivalent() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut mention_count = 0;
    let mut missing = Vec::new();

    for file in SOURCES.iter().flat_map(|source| source_files(crates.join(source))) {
        // A line that formats a whole command for an operator is no error.
        for line in code_lines(&file).iter().filter(|line| !line.contains("\"concur ")) {
            for mention in mentions(line).into_iter().filter(|mention| !mention.starts_with('[')) {
                mention_count += 1;
                let quotation = format!("`{mention}`");
                if with_rust_remedies(&quotation) == quotation && !ALTERNATIVE_FLAGS.contains(&mention) {
                    missing.push(format!("{mention} in {}", file.display()));
                }
            }
        }
    }
    assert!(mention_count >= 100, "expected at least 100 mentions, found {mention_count}");
    assert!(missing.is_empty(), "add these to concur-core/src/internal/rust_remedies.rs: {missing:#?}");
}

#[track_caller]
fn assert_names(error: impl std::error::Error, remedy: &str) {
    assert!(error.to_string().contains(remedy), "{error}");
}

#[tokio::test]
async fn errors_of_validation_starts_and_changes_name_rust_items() {
    assert_names(System::in_regions(["basement"]).validate().unwrap_err(), "`System::regions`");

    // The list is refused before anything is bound or dialled.
    let address = concur_testkit::free_address();
    let alone = System { quorum_size: 1, members: vec![Member::new("n1", address.clone(), "")], ..System::default() };
    let list = NodeList { nodes: [("n1".into(), address)].into(), ..NodeList::default() };
    let options = ServeOptions { node_list: Some(list), ..ServeOptions::default() };
    let listed_twice = System { node_list: true, ..alone }.find_listed_node(Some("n1"), &options);
    assert_names(listed_twice.unwrap_err(), "`NodeList::nodes`");

    let dir = TempDir::new("remedies");
    let system = System { quorum_size: 1, network: Network::InProcess, data_dir: dir.join("data"), ..System::default() };
    let cluster = system.concur().await.unwrap();
    crate::started::wait_until_started(&cluster).await;
    let member = &cluster.members()[0];
    let removal = member.directory().send(DirectoryRequest::remove_namespace("orders", false)).await;
    assert_names(removal.unwrap_err(), "`DirectoryRequest::list`");
    let switch = member.handle("default").unwrap().reconfigure(Change::Switch { strategy: "guess".into() }, TIMEOUT).await;
    assert_names(switch.unwrap_err(), "`concur::strategies`");
    cluster.stop().await.unwrap();

    let edited = System { decision_making: DecisionMaking::ZAB, ..system };
    assert_names(edited.concur().await.unwrap_err(), "`Cluster::switch`");
}
