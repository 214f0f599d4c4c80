//! Every command against every kind of namespace. The table in `docs/reference/commands-by-kind.md` says which cells work, and `commands.txt` runs them.

use crate::divergence::Counter;
use crate::{binary, cluster, concur, registry, repository_path};
use concur::{RunningMember, System};
use concur_testkit::{Cluster, CommandExt, POLL_INTERVAL, Process, clean_command};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The table's columns. A refusal must contain one of its column's phrases.
const KINDS: [(&str, &[&str]); 4] = [
    ("store", &["not a tree"]),
    ("per-key", &["not a tree", "per key"]),
    ("tree", &["is a tree", "not a key-value store"]),
    ("custom", &["custom state machine", "not a key-value store", "not a tree", "own state machine"]),
];

/// A command that takes longer hangs.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);

type Variables = [(&'static str, &'static str)];

fn read_file(path: &str) -> String {
    std::fs::read_to_string(repository_path(path)).unwrap()
}

fn starts_with_command(line: &str, command: &str) -> bool {
    format!("{line} ").starts_with(&format!("{command} "))
}

/// The commands of the manual's table, and whether each works in each column.
struct Table(BTreeMap<String, Vec<bool>>);

impl Table {
    fn read() -> Self {
        let mut rows = BTreeMap::new();
        for row in read_file("docs/reference/commands-by-kind.md").lines().filter(|line| line.starts_with("| `")) {
            let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            assert_eq!(cells.len(), 1 + KINDS.len(), "{row}");
            assert!(cells[1..].iter().all(|cell| cell.starts_with("yes") || cell.starts_with("no")), "{row}");
            let results: Vec<bool> = cells[1..].iter().map(|cell| cell.starts_with("yes")).collect();
            rows.extend(cells[0].split('`').skip(1).step_by(2).map(|command| (command.to_owned(), results.clone())));
        }
        Self(rows)
    }

    /// The cell in the row with the longest matching command.
    fn is_supported(&self, line: &str, column: usize) -> bool {
        let row = self.0.iter().rev().find(|(command, _)| starts_with_command(line, command));
        row.unwrap_or_else(|| panic!("docs/reference/commands-by-kind.md has no row for `{line}`")).1[column]
    }
}

/// The lines of the script that apply to a kind.
fn script_for(kind: &str) -> Vec<String> {
    let script = read_file("tests/system/kinds/commands.txt");
    let select = |line: &str| match line.strip_prefix('[').and_then(|line| line.split_once("] ")) {
        Some((kinds, line)) => kinds.split(' ').any(|listed| listed == kind).then(|| line.to_owned()),
        None => Some(line.to_owned()),
    };
    script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).filter_map(select).collect()
}

#[test]
fn every_command_and_kind_has_its_cells() {
    // Another test compares the reference with the program.
    let (reference, table) = (read_file("docs/reference/commands.md"), Table::read());
    let commands: Vec<&str> = reference.lines().filter_map(|line| Some(line.split_once("## concur ")?.1)).collect();
    assert!(commands.len() > 100, "{commands:?}");
    for (column, (kind, _)) in KINDS.iter().enumerate() {
        let script = script_for(kind);
        let exempt = script.iter().filter_map(|line| line.strip_prefix("- ")).flat_map(|line| line.split(", "));
        let cells: Vec<&str> = script.iter().map(String::as_str).filter(|line| !line.starts_with(['-', '!', '$'])).collect();
        assert!(cells.iter().filter(|line| table.is_supported(line, column)).count() > 0);
        let lines: Vec<&str> = exempt.chain(cells).collect();
        let all_commands = commands.iter().copied().chain(table.0.keys().map(String::as_str));
        let missing: Vec<_> = all_commands.filter(|command| !lines.iter().any(|line| starts_with_command(line, command))).collect();
        assert!(missing.is_empty(), "tests/system/kinds/commands.txt has no line for {missing:?} under the kind {kind}");
    }
    // A new kind or order needs a column.
    for (flag, values) in [("--kind", "[possible values: store, tree]"), ("--order", "[possible values: total, per-key]")] {
        concur().args(["namespace", "create", "app", flag, "unknown"]).assert_fails_with(64, &[values]);
    }
}

/// Runs a shell command until it exits, or prints `awaited_text`, which counts as success. The code is `None` if it hangs.
fn run_shell(cluster: &Cluster, env: &Variables, line: &str, awaited_text: Option<&str>) -> (Option<i32>, String) {
    let (mut command, log) = (clean_command("sh", "sh"), cluster.dir().join("output"));
    command.args(["-c", line]).current_dir(cluster.dir().join("")).env("CONCUR", binary()).env("CONCUR_TIMEOUT", "30s");
    command.env("CONCUR_ENDPOINTS", cluster.client_address(0)).envs(env.iter().copied());
    command.envs((0..cluster.size()).map(|i| (format!("PEER{i}"), cluster.peer_address(i))));
    std::fs::write(&log, "").unwrap();
    let (mut process, deadline) = (Process::start_with_output(&mut command, &log), Instant::now() + COMMAND_TIMEOUT);
    loop {
        let (status, output) = (process.exit_status(), process.log());
        if status.is_some() || Instant::now() > deadline {
            return (status.and_then(|status| status.code()), output);
        }
        if awaited_text.is_some_and(|text| output.contains(text)) {
            return (Some(0), output);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Runs a command of the script, and describes how it differs from its cell.
fn check_cell(cluster: &Cluster, env: &Variables, table: &Table, column: usize, line: &str) -> Option<String> {
    let awaited = line.split_once(" ~> ");
    let (arguments, expected_text) = awaited.or(line.split_once(" => ")).unwrap_or((line, ""));
    let (shell_line, is_supported) = match arguments.strip_prefix("$ ") {
        Some(shell_line) => (shell_line.to_owned(), true),
        None => (format!("exec \"$CONCUR\" {arguments}"), table.is_supported(arguments, column)),
    };
    let (code, output) = run_shell(cluster, env, &shell_line, awaited.map(|(_, text)| text));
    let description = format!("{line}\nexit code {code:?}\n{output}");
    println!("{description}");
    let has_result = match is_supported {
        true => code == Some(0) && output.contains(expected_text),
        false => matches!(code, Some(1 | 3)) && KINDS[column].1.iter().any(|reason| output.contains(reason)),
    };
    (!has_result || ["damaged:", "is damaged", "corrupt"].iter().any(|word| output.contains(word))).then_some(description)
}

/// Runs the script against three members in this process, because only an embedding program has a custom state machine.
async fn check_column(column: usize, start: impl AsyncFn(&System, &str) -> RunningMember) {
    let (cluster, table) = (cluster("kinds", 3).with_config(""), Table::read());
    // The script edits the file.
    let read_system = || {
        let system = System::from_toml(&std::fs::read_to_string(cluster.dir().join("system.toml")).unwrap()).unwrap();
        System { data_dir: cluster.dir().join("data"), ..system }
    };
    let (mut members, mut failures) = (BTreeMap::new(), Vec::new());
    for line in script_for(KINDS[column].0) {
        match line.split_once(' ').unwrap_or_default() {
            ("-", _) => {}
            ("!start", name) => drop(members.insert(name.to_owned(), start(&read_system(), name).await)),
            ("!stop", name) => members.remove(name).unwrap().stop().await.unwrap(),
            ("!increment", expected) => {
                let count = Counter::increment(cluster.client_address(0), "app").await.map(|count| count.to_string());
                failures.extend((count.as_deref() != Ok(expected)).then(|| format!("{line}\n{count:?}")));
            }
            _ => failures.extend(check_cell(&cluster, &[], &table, column, &line)),
        }
    }
    assert!(failures.is_empty(), "{} cells failed:\n\n{}", failures.len(), failures.join("\n"));
}

async fn check_built_in_column(column: usize) {
    check_column(column, async |system: &System, name: &str| system.node(name).await.unwrap()).await;
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_holds_for_a_store() {
    check_built_in_column(0).await;
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_holds_for_a_per_key_store() {
    check_built_in_column(1).await;
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_holds_for_a_tree() {
    check_built_in_column(2).await;
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_holds_for_a_custom_machine() {
    check_column(3, async |system: &System, name: &str| {
        system.member(name).byte_machine("custom", |_| Counter::default()).start().await.unwrap()
    })
    .await;
}

/// Runs the column of stores against processes whose namespaces use a protocol from another crate.
#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_holds_for_a_registered_protocol() {
    let config = "[system]\ndecision_making = \"viewstamped\"\n";
    let (mut cluster, table) = (cluster("kinds", 3).with_config(config).with_env(registry::VARIABLE, "1"), Table::read());
    let env = [(registry::VARIABLE, "1"), ("STRATEGY", "viewstamped")];

    let mut failures = Vec::new();
    for line in script_for("store") {
        match line.split_once(' ').unwrap_or_default() {
            ("-", _) => {}
            ("!start", name) => {
                let member = name[1..].parse().unwrap();
                cluster.start_with(member, &["--data-dir", &cluster.dir().file(&format!("data/{name}"))]);
                cluster.wait_for_probe(member, "HTTP");
            }
            ("!stop", name) => cluster.kill_if_running(name[1..].parse().unwrap()),
            _ => failures.extend(check_cell(&cluster, &env, &table, 0, &line)),
        }
    }
    assert!(failures.is_empty(), "{} cells failed:\n\n{}", failures.len(), failures.join("\n"));
}
