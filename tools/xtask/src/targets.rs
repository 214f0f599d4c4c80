//! The part `targets`: type-checks the workspace for the other supported platforms, and without default features.

use crate::shell::{CommandExt, line, read_file, root, target};
use crate::summary::Incomplete;
use anyhow::{Context, Result};

const TARGETS: [&str; 2] = ["aarch64-unknown-linux-gnu", "aarch64-apple-darwin"];

pub(crate) fn check() -> Result<()> {
    let mut skipped = Vec::new();
    for triple in TARGETS {
        match install_std(triple) {
            Ok(()) => check_target(triple)?,
            Err(error) => {
                eprintln!("{error:#}");
                skipped.push(triple);
            }
        }
    }
    line("cargo run --locked -q --package concur --no-default-features --example embedded_store").run()?;
    if skipped.is_empty() {
        return Ok(());
    }
    Err(Incomplete(format!("not checked, because the standard library cannot be installed: {}", skipped.join(", "))).into())
}

fn install_std(triple: &str) -> Result<()> {
    let library_dir = line(&format!("rustc --print target-libdir --target {triple}")).read()?;
    if std::path::Path::new(library_dir.trim()).is_dir() { Ok(()) } else { line(&format!("rustup target add {triple}")).run() }
}

fn check_target(triple: &str) -> Result<()> {
    let mut check = line(&format!("cargo clippy --locked -q --workspace --all-targets --keep-going --target {triple}"));
    // Overriding a `links` key skips its build script. Nothing is linked, so no C cross-compiler is needed.
    for library in ["mimalloc".to_owned(), ring_library()?] {
        check.args(["--config", &format!("target.{triple}.{library}.rustc-link-lib=[]")]);
    }
    check.arg("--target-dir").arg(target("")).args(["--", "-D", "warnings"]).run()?;
    println!("checked {triple}");
    Ok(())
}

/// The `links` key of `ring`, which contains its version.
fn ring_library() -> Result<String> {
    let lock: toml::Table = read_file(&root().join("Cargo.lock"))?.parse()?;
    let ring = lock["package"].as_array().into_iter().flatten().find(|package| package["name"].as_str() == Some("ring"));
    let version = ring.and_then(|ring| ring["version"].as_str()).context("ring is not in Cargo.lock")?;
    Ok(format!("ring_core_{}_", version.replace('.', "_")))
}
