//! `concur demo` cleans up after itself, even when it is killed.

use crate::concur;
use concur_testkit::{text, wait_for};
use std::io::Read;
use std::process::Stdio;

/// The processes whose command line has this text.
fn processes_with(text: &str) -> usize {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let line = |entry: std::fs::DirEntry| std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
    entries.map(line).filter(|line| String::from_utf8_lossy(line).contains(text)).count()
}

#[test]
fn a_demo_that_is_killed_takes_its_nodes_along_and_the_next_sweeps() {
    let mut demo = concur().arg("demo").stdout(Stdio::piped()).stdin(Stdio::null()).spawn().unwrap();
    let directory = std::env::temp_dir().join(format!("concur-demo-{}", demo.id()));
    let mut said = String::new();
    let mut out = demo.stdout.take().unwrap();
    let mut buffer = [0; 256];
    while !said.contains("yours now") {
        let n = out.read(&mut buffer).unwrap();
        assert!(n > 0, "{said}");
        said.push_str(&text(&buffer[..n]));
    }
    assert!(!said.contains("missing"), "{said}");
    assert!(processes_with(&directory.to_string_lossy()) >= 3, "{said}");
    demo.kill().unwrap();
    demo.wait().unwrap();
    wait_for(|| "the nodes to exit with their demo".into(), || (processes_with(&directory.to_string_lossy()) == 0).then_some(()));
    assert!(directory.exists());
    let once = concur().args(["demo", "--once"]).output().unwrap();
    assert!(once.status.success(), "{}{}", text(&once.stdout), text(&once.stderr));
    assert!(!directory.exists(), "the next demo sweeps");
}
