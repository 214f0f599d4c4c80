//! `concur demo` prints commands that work, and cleans up after itself, even when it is killed.

use crate::{binary, concur};
use concur_testkit::{CommandExt, TempDir, clean_command, wait_for};
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

/// Counts the processes whose command line contains `text`.
fn count_processes_matching(text: &str) -> usize {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let line = |entry: std::fs::DirEntry| std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
    entries.map(line).filter(|line| String::from_utf8_lossy(line).contains(text)).count()
}

/// A running demo, which is killed on drop.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Runs a tour, and then types each `concur` command that it has printed into a shell. Returns the demo and its output.
fn replay_tour(flags: &[&str], temp_dir: &TempDir, command_count_min: usize) -> (Demo, String) {
    let mut demo = Demo(concur().arg("demo").args(flags).env("TMPDIR", &**temp_dir).stdout(Stdio::piped()).spawn().unwrap());
    let (mut stdout, mut output) = (BufReader::new(demo.0.stdout.take().unwrap()), String::new());
    while !output.contains("Ctrl-C") {
        assert!(stdout.read_line(&mut output).unwrap() > 0, "{output}");
    }

    let columns = output.lines().flat_map(|line| line.trim_start_matches(['✓', '✗', '!']).split("   "));
    let commands: Vec<&str> = columns.filter_map(|column| column.trim().strip_prefix("concur ")).collect();
    assert!(commands.len() >= command_count_min, "{output}");
    let export = output.lines().find_map(|line| line.find("export CONCUR_ENDPOINTS=").map(|start| &line[start..])).unwrap_or(":");
    for arguments in commands {
        clean_command("sh", "sh")
            .args(["-c", &format!("{export}; \"$0\" {arguments}"), binary()])
            .env("TMPDIR", &**temp_dir)
            .assert_success();
    }
    (demo, output)
}

#[test]
fn killed_demo_stops_its_nodes_and_the_next_demo_removes_its_data() {
    let temp_dir = TempDir::new("demo");
    // If this fails, another program has the port, which has the same effect.
    let _port_claim = std::net::UdpSocket::bind("127.0.0.1:2379");
    let (demo, output) = replay_tour(&[], &temp_dir, 7);
    assert!(output.contains("export CONCUR_ENDPOINTS="), "a demo on other ports must say how to reach it: {output}");
    let directory = temp_dir.join(format!("concur-demo-{}", demo.0.id()));
    assert!(output.contains("✓ every acknowledged write is there"), "{output}");
    assert!(count_processes_matching(&directory.to_string_lossy()) >= 2, "{output}");
    drop(demo);
    wait_for(|| "the nodes to exit with their demo".into(), || (count_processes_matching(&directory.to_string_lossy()) == 0).then_some(()));
    assert!(directory.exists());
    concur().args(["demo", "--once"]).env("TMPDIR", &*temp_dir).assert_success();
    assert!(!directory.exists(), "the next demo must remove the stale directory");
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_demos_print_commands_that_work() {
    for (flag, command_count_min, last_check) in
        [("--bank", 5, "✓ no key is locked"), ("--zookeeper", 4, "✓ the session closed"), ("--global", 9, "✓ every acknowledged write")]
    {
        let (_, output) = replay_tour(&[flag], &TempDir::new("demo"), command_count_min);
        let has_failed_check = output.lines().any(|line| line.starts_with('✗') && !line.contains("SIGKILL"));
        assert!(output.contains(last_check) && !has_failed_check, "{output}");
    }
}
