//! Runs the examples of a crate as its readers do.

use std::path::Path;
use std::process::Command;

pub(crate) fn run_all(of: &str) {
    let entries = std::fs::read_dir(Path::new(of).join("examples")).unwrap();
    let name = |entry: std::io::Result<std::fs::DirEntry>| entry.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned();
    let mut names: Vec<String> = entries.map(name).collect();
    names.sort();
    assert!(!names.is_empty(), "{of} has no examples");
    for name in names {
        let workspace = Path::new(of).join("../..");
        let output = cargo().args(["run", "-q", "--example", &name]).current_dir(workspace).output().unwrap();
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{name}:\n{out}{err}");
    }
}

/// Cargo, without what it told this test about its package. The build script of `ring` watches those variables, so with them everything that
/// uses TLS would be built again, and once more by the next command.
fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|start| name.to_string_lossy().starts_with(start)) {
            command.env_remove(name);
        }
    }
    command
}
