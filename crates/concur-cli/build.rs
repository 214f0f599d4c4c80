//! Records the last commit that changed the program, for `--version`, and the optimisation level.
//!
//! `CONCUR_BUILD_COMMIT` takes precedence, for a build from a source archive. Without it and without Git, the commit is `unknown`.

use std::path::Path;
use std::process::Command;

const WORKSPACE_ROOT: &str = "../..";

fn main() {
    println!("cargo::rerun-if-env-changed=CONCUR_BUILD_COMMIT");
    let commit = std::env::var("CONCUR_BUILD_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(describe_checkout);
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
}

/// Returns the abbreviated hash of the last commit that changed the program's sources, followed by `.modified` if they differ from it.
fn describe_checkout() -> Option<String> {
    // A copy of the sources inside another repository must not report that repository's commit.
    if !run_git(&["rev-parse", "--show-prefix"])?.is_empty() {
        return None;
    }
    let sources = source_paths();
    for path in &sources {
        watch_path(path);
    }
    let ask_about_sources = |question: &str| run_git(&Vec::from_iter(question.split(' ').chain(sources.iter().map(String::as_str))));

    let commit = ask_about_sources("rev-list -1 --abbrev-commit --abbrev=7 HEAD --").filter(|commit| !commit.is_empty())?;
    if ask_about_sources("--no-optional-locks status --porcelain --")?.is_empty() {
        return Some(commit);
    }

    // Committing the modified sources changes only the reflog. It is not watched otherwise, because every commit would cause a rebuild.
    watch_path(&run_git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    Some(commit + ".modified")
}

fn source_paths() -> Vec<String> {
    let is_source = |entry: &String| entry != "tests" && entry != "examples" && !entry.ends_with(".md");
    let mut sources = vec!["Cargo.toml".to_owned(), "Cargo.lock".to_owned()];
    for package in package_paths("crates") {
        let entries = entry_names(&package).into_iter().filter(is_source);
        sources.extend(entries.map(|entry| format!("{package}/{entry}")));
    }
    sources
}

/// The packages in a folder, and in its layer folders.
fn package_paths(folder: &str) -> Vec<String> {
    let mut packages = Vec::new();
    for name in entry_names(folder) {
        let path = format!("{folder}/{name}");
        if Path::new(WORKSPACE_ROOT).join(&path).join("Cargo.toml").exists() {
            packages.push(path);
        } else {
            packages.extend(package_paths(&path));
        }
    }
    packages
}

fn watch_path(path: &str) {
    let path = Path::new(WORKSPACE_ROOT).join(path);
    // Cargo would run the script in every build if a watched file were missing.
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

fn entry_names(dir: &str) -> Vec<String> {
    let entries = std::fs::read_dir(Path::new(WORKSPACE_ROOT).join(dir)).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect()
}

fn run_git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).current_dir(WORKSPACE_ROOT).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
