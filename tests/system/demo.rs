//! `concur demo` cleans up after itself, even when it is killed.

use crate::concur;
use concur_testkit::{text, wait_for};
use std::io::Read;
use std::process::Stdio;

/// Counts the processes whose command line contains `text`.
fn count_processes_matching(text: &str) -> usize {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let line = |entry: std::fs::DirEntry| std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
    entries.map(line).filter(|line| String::from_utf8_lossy(line).contains(text)).count()
}

#[test]
fn killed_demo_stops_its_nodes_and_the_next_demo_removes_its_data() {
    let mut demo = concur().arg("demo").stdout(Stdio::piped()).stdin(Stdio::null()).spawn().unwrap();
    let directory = std::env::temp_dir().join(format!("concur-demo-{}", demo.id()));
    let mut output = String::new();
    let mut stdout = demo.stdout.take().unwrap();
    let mut buffer = [0; 256];
    while !output.contains("try it now") {
        let n = stdout.read(&mut buffer).unwrap();
        assert!(n > 0, "{output}");
        output.push_str(&text(&buffer[..n]));
    }
    assert!(!output.contains("missing"), "{output}");
    assert!(count_processes_matching(&directory.to_string_lossy()) >= 3, "{output}");
    demo.kill().unwrap();
    demo.wait().unwrap();
    wait_for(|| "the nodes to exit with their demo".into(), || (count_processes_matching(&directory.to_string_lossy()) == 0).then_some(()));
    assert!(directory.exists());
    let second_run = concur().args(["demo", "--once"]).output().unwrap();
    assert!(second_run.status.success(), "{}{}", text(&second_run.stdout), text(&second_run.stderr));
    assert!(!directory.exists(), "the next demo must remove the stale directory");
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_bank_demo_keeps_its_total() {
    let output = concur_testkit::CommandExt::assert_success(concur().args(["demo", "--bank", "--once"]));
    assert!(output.matches("kill -9").count() == 2 && output.ends_with("= 2000\n"), "{output}");
}
