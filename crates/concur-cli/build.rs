//! Records the commit that is being built, for `--version`, and the optimisation level.
//!
//! `CONCUR_BUILD_COMMIT` takes precedence, for a build from a source archive. Without it and without Git, the commit is `unknown`.

use std::path::Path;
use std::process::Command;

const WORKSPACE_ROOT: &str = "../..";

fn main() {
    println!("cargo::rerun-if-env-changed=CONCUR_BUILD_COMMIT");
    let commit = std::env::var("CONCUR_BUILD_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(describe_checkout);
    println!("cargo::rustc-env=CONCUR_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    println!("cargo::rustc-env=CONCUR_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
}

/// Returns the abbreviated hash of `HEAD`, followed by `.modified` if the binary's sources differ from it.
fn describe_checkout() -> Option<String> {
    // A copy of the sources inside another repository must not report that repository's commit.
    if !run_git(&["rev-parse", "--show-prefix"])?.is_empty() {
        return None;
    }
    let mut sources = Vec::new();
    for package in entry_names("crates") {
        let entries = entry_names(&format!("crates/{package}")).into_iter().filter(|entry| entry != "tests" && entry != "examples");
        sources.extend(entries.map(|entry| format!("crates/{package}/{entry}")));
    }
    sources.extend(["Cargo.toml", "Cargo.lock"].map(str::to_owned));
    // The reflog changes with every commit, checkout and reset.
    let head_files = ["HEAD", "logs/HEAD"].into_iter().filter_map(|file| run_git(&["rev-parse", "--git-path", file]));
    for path in head_files.chain(sources.clone()).map(|path| Path::new(WORKSPACE_ROOT).join(path)).filter(|path| path.exists()) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    let mut status_arguments = vec!["--no-optional-locks", "status", "--porcelain", "--"];
    status_arguments.extend(sources.iter().map(String::as_str));
    let suffix = if run_git(&status_arguments)?.is_empty() { "" } else { ".modified" };
    Some(run_git(&["rev-parse", "--short=7", "HEAD"])? + suffix)
}

fn entry_names(dir: &str) -> Vec<String> {
    let entries = std::fs::read_dir(Path::new(WORKSPACE_ROOT).join(dir)).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect()
}

fn run_git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).current_dir(WORKSPACE_ROOT).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
