//! The part `targets`: type-checks the workspace for the other supported platforms, and without default features.

use crate::shell::{CommandExt, command_line, read_file, repository_root, target_path};
use crate::summary::IncompleteError;
use anyhow::{Context, Result};

const TARGETS: [&str; 2] = ["aarch64-unknown-linux-gnu", "aarch64-apple-darwin"];

pub(crate) fn check() -> Result<()> {
    let mut skipped_targets = Vec::new();
    for triple in TARGETS {
        match install_std(triple) {
            Ok(()) => check_target(triple)?,
            Err(error) => {
                eprintln!("{error:#}");
                skipped_targets.push(triple);
            }
        }
    }
    command_line("cargo run --locked -q --package concur --no-default-features --example embedded_store").run()?;
    if skipped_targets.is_empty() {
        return Ok(());
    }
    Err(IncompleteError(format!("not checked, because the standard library cannot be installed: {}", skipped_targets.join(", "))).into())
}

fn install_std(triple: &str) -> Result<()> {
    let library_dir = command_line(&format!("rustc --print target-libdir --target {triple}")).read_stdout()?;
    if std::path::Path::new(library_dir.trim()).is_dir() { Ok(()) } else { command_line(&format!("rustup target add {triple}")).run() }
}

fn check_target(triple: &str) -> Result<()> {
    let mut check = command_line(&format!("cargo clippy --locked -q --workspace --all-targets --keep-going --target {triple}"));
    // Overriding a `links` key skips its build script. Nothing is linked, so no C cross-compiler is needed.
    for library in ["mimalloc".to_owned(), ring_library()?] {
        check.args(["--config", &format!("target.{triple}.{library}.rustc-link-lib=[]")]);
    }
    check.arg("--target-dir").arg(target_path("")).args(["--", "-D", "warnings"]).run()?;
    println!("checked {triple}");
    Ok(())
}

/// The `links` key of `ring`, which contains its version.
fn ring_library() -> Result<String> {
    let lock: toml::Table = read_file(&repository_root().join("Cargo.lock"))?.parse()?;
    let ring = lock["package"].as_array().into_iter().flatten().find(|package| package["name"].as_str() == Some("ring"));
    let version = ring.and_then(|ring| ring["version"].as_str()).context("ring is not in Cargo.lock")?;
    Ok(format!("ring_core_{}_", version.replace('.', "_")))
}
