//! `cargo xtask release` runs all checks in a *frozen copy* of one commit, so that work in the repository can continue meanwhile.
//!
//! The copy keeps its place and its build directory, so a later commit recompiles only what has changed.

use crate::runner::IncompleteError;
use crate::shell::{CommandExt, command_line, lock_file, repository_root, target_path};
use anyhow::{Context, Result, bail};
use std::path::Path;

/// Checks a commit with that commit's own xtask. The arguments are those of `full`.
pub(crate) fn check_commit(revision: &str, arguments: &[&str]) -> Result<()> {
    let commit = command_line("git rev-parse -q --verify --short=8 --end-of-options").arg(format!("{revision}^{{commit}}")).read_stdout();
    let commit = commit.ok().with_context(|| format!("`{revision}` is not a commit of this repository"))?;
    let commit = commit.trim();
    if revision == "HEAD" && !command_line("git status --porcelain").read_stdout()?.is_empty() {
        println!("note: the uncommitted changes are not checked");
    }

    let _lock = lock_file(&target_path("frozen.lock"))?;
    let copy = target_path("frozen");
    check_out(commit, &copy)?;
    println!("checking commit {commit} in {}", copy.display());

    let mut checks = command_line("cargo xtask all --quick --resume");
    checks.args(arguments).current_dir(&copy).env("CARGO_TARGET_DIR", copy.join("target"));
    for variable in ["CARGO_INCREMENTAL", "CONCUR_BUILD_COMMIT", "CONCUR_TEST_WRITE"] {
        checks.env_remove(variable);
    }
    match checks.status()?.code() {
        Some(0) => Ok(()),
        Some(code) if code == i32::from(IncompleteError::EXIT_CODE) => {
            Err(IncompleteError(format!("continue with `cargo xtask release --commit {commit}`")).into())
        }
        _ => bail!("commit {commit} has not passed; commit a fix, and run `cargo xtask release` again"),
    }
}

fn check_out(commit: &str, copy: &Path) -> Result<()> {
    if !copy.join(".git").exists() {
        command_line("git clone -q --shared --no-checkout").arg(repository_root()).arg(copy).run()?;
    }
    // The explicit directory keeps Git from falling back to the repository around the copy.
    let git = |arguments: &str| {
        let mut git = command_line(&format!("git --git-dir=.git --work-tree=. {arguments}"));
        git.current_dir(copy);
        git
    };

    // After a rebase, the same sources have another commit, which `concur --version` must name. A new file makes the build script run.
    if git("merge-base --is-ancestor HEAD").arg(commit).capture()?.0 != Some(0) {
        let _ = std::fs::remove_file(copy.join("crates/concur-cli/build.rs"));
    }
    git("checkout -q --force --detach").arg(commit).run()?;
    git("clean -q --force -d").run()
}
