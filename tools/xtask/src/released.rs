//! Released commits: their sources, and their binaries for upgrade tests.

use crate::shell::{CommandExt, command_line, repository_root, target_path, write_if_changed};
use crate::tools::install_once;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

/// The release whose manual the first promise covers.
pub(crate) const LAST_RELEASE_COMMIT: &str = "6c18a7fb";
pub(crate) const LAST_RELEASE_VERSION: &str = "0.1.2";

/// The release whose client has locks of a single key.
const LOCK_CLIENT_COMMIT: &str = "0458f46";

/// The releases whose programs the long checks run.
const BUILT_COMMITS: [&str; 5] = ["0458f46", "87b69355", "c1b169fd", "da11f77f", LAST_RELEASE_COMMIT];

/// Whether a released commit has this strategy. Its data has an archive for each.
pub(crate) fn has_strategy(commit: &str, strategy: &str) -> bool {
    repository_root().join(format!("tests/released/data/{commit}/{strategy}.tar.xz")).exists()
}

/// A commit's sources, for reading.
pub(crate) fn checkout(commit: &str) -> Result<PathBuf> {
    install_once(&format!("sources-{commit}"), "tree", |dir| extract(commit, &dir.join("tree")))
}

/// A commit's sources, for a build. Their modification times are now, so Cargo never mistakes another commit's build for theirs.
fn fresh_checkout(commit: &str) -> Result<PathBuf> {
    let tree = target_path(&format!("released/{commit}"));
    extract(commit, &tree)?;
    Ok(tree)
}

pub(crate) fn extract(commit: &str, tree: &Path) -> Result<()> {
    std::fs::create_dir_all(tree)?;
    let archive = tree.join("sources.tar");
    let archive_result = command_line("git archive --output").arg(&archive).args(["--end-of-options", commit]).run();
    archive_result.with_context(|| format!("commit {commit} is not in this clone; in a shallow clone, run `git fetch --unshallow`"))?;
    command_line("tar -xmf").arg(&archive).current_dir(tree).run()?;
    Ok(std::fs::remove_file(archive)?)
}

/// The build directory that all released commits share.
fn build_dir() -> PathBuf {
    target_path("released/build")
}

/// The build `earlier-releases`, which puts their programs into the cache.
pub(crate) fn build_all() -> Result<()> {
    for commit in BUILT_COMMITS {
        build_binary(commit)?;
    }
    build_lock_client().map(drop)
}

/// Builds a released commit's `concur` once, and returns its path.
pub(crate) fn build_binary(commit: &str) -> Result<PathBuf> {
    install_once(&format!("concur-{commit}"), "concur", |dir| {
        build_in(&fresh_checkout(commit)?, "--bin concur")?;
        copy_program("concur", dir)
    })
}

/// Builds `tests/released/lock_client.rs` as a program of the released `concur-client`, and returns its path.
pub(crate) fn build_lock_client() -> Result<PathBuf> {
    let source = repository_root().join("tests/released/lock_client.rs");
    let source_id = command_line("git hash-object").arg(&source).read_stdout()?;
    install_once(&format!("lock-client-{}", source_id.trim()), "lock_client", |dir| {
        let tree = fresh_checkout(LOCK_CLIENT_COMMIT)?;
        write_if_changed(&tree.join("crates/concur-client/src/bin/lock_client.rs"), &std::fs::read(source)?)?;
        build_in(&tree, "--package concur-client --bin lock_client")?;
        copy_program("lock_client", dir)
    })
}

fn copy_program(name: &str, dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir)?;
    std::fs::copy(build_dir().join("debug").join(name), dir.join(name))?;
    Ok(())
}

fn build_in(tree: &Path, targets: &str) -> Result<()> {
    // Without the commit's own profiles nothing is optimised, which builds in a third of the time.
    let mut manifest: toml::Table = crate::shell::read_file(&tree.join("Cargo.toml"))?.parse()?;
    manifest.remove("profile");
    std::fs::write(tree.join("Cargo.toml"), manifest.to_string())?;
    let mut build = command_line("cargo build --locked -q --config profile.dev.debug=false --config profile.dev.incremental=false");
    build.args(targets.split(' ')).arg("--target-dir").arg(build_dir()).current_dir(tree).run()
}
