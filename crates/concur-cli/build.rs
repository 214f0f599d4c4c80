//! Records the commit that is being built, for `--version`.
//!
//! `CONCUR_BUILD_COMMIT` takes precedence, for a build from a source archive. Without it and without Git, the commit is `unknown`.

use std::path::Path;
use std::process::Command;

const ROOT: &str = "../..";

fn main() {
    println!("cargo::rerun-if-env-changed=CONCUR_BUILD_COMMIT");
    let commit = std::env::var("CONCUR_BUILD_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(describe_checkout);
    println!("cargo::rustc-env=CONCUR_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

/// Returns the abbreviated hash of `PAGE_INTRO`, followed by `.modified` if the binary's sources differ from it.
fn describe_checkout() -> Option<String> {
    // A copy of the sources inside another repository must not report that repository's commit.
    if !git(&["rev-parse", "--show-prefix"])?.is_empty() {
        return None;
    }
    let mut sources = Vec::new();
    for package in entry_names("crates") {
        let parts = entry_names(&format!("crates/{package}")).into_iter().filter(|part| part != "tests" && part != "examples");
        sources.extend(parts.map(|part| format!("crates/{package}/{part}")));
    }
    sources.extend(["Cargo.toml", "Cargo.lock"].map(str::to_owned));
    // The reflog changes with every commit, checkout and reset.
    let head_files = ["HEAD", "logs/HEAD"].into_iter().filter_map(|file| git(&["rev-parse", "--git-path", file]));
    for path in head_files.chain(sources.clone()).map(|path| Path::new(ROOT).join(path)).filter(|path| path.exists()) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    let mut status = vec!["--no-optional-locks", "status", "--porcelain", "--"];
    status.extend(sources.iter().map(String::as_str));
    let suffix = if git(&status)?.is_empty() { "" } else { ".modified" };
    Some(git(&["rev-parse", "--short=7", "HEAD"])? + suffix)
}

fn entry_names(dir: &str) -> Vec<String> {
    let entries = std::fs::read_dir(Path::new(ROOT).join(dir)).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect()
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).current_dir(ROOT).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
