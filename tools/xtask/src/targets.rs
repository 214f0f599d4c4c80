//! The part `targets`: type-checks the workspace for the other supported platforms with the oldest supported Rust, and builds
//! the library without default features.

use crate::shell::{CommandExt, command_line, read_file, repository_root, target_path};
use anyhow::{Context, Result};

const RUST_VERSION: &str = env!("CARGO_PKG_RUST_VERSION");
const TARGETS: [&str; 2] = ["aarch64-unknown-linux-gnu", "aarch64-apple-darwin"];

pub(crate) fn check() -> Result<()> {
    let mut install = command_line(&format!("rustup toolchain install {RUST_VERSION} --profile minimal --no-self-update"));
    install.args(["--target", &TARGETS.join(",")]).run().with_context(|| format!("cannot install Rust {RUST_VERSION} with rustup"))?;
    for triple in TARGETS {
        check_target(triple)?;
    }
    command_line("cargo run --locked -q --package concur --no-default-features --example embedded_store").run()
}

fn check_target(triple: &str) -> Result<()> {
    let mut check = command_line(&format!("rustup run {RUST_VERSION} cargo check --locked -q --workspace --all-targets --keep-going"));
    check.args(["--target", triple]);
    // Overriding a `links` key skips its build script. Nothing is linked, so no C cross-compiler is needed.
    check.args(["--config", &format!("target.{triple}.mimalloc.rustc-link-lib=[]")]);
    // The skipped script would select the bindings, and name a directory of headers, which aws-lc-rs requires but does not read.
    let aws_lc = aws_lc_library()?;
    check.args(["--config", &format!("target.{triple}.{aws_lc}.rustc-cfg=['universal']")]);
    check.args(["--config", &format!("target.{triple}.{aws_lc}.include='unused'")]);
    check.env("CARGO_TARGET_DIR", target_path("targets")).env("RUSTFLAGS", "-D warnings").run()?;
    println!("checked {triple}");
    Ok(())
}

/// The `links` key of `aws-lc-sys`, which contains its version.
fn aws_lc_library() -> Result<String> {
    let lock: toml::Table = read_file(&repository_root().join("Cargo.lock"))?.parse()?;
    let package = lock["package"].as_array().into_iter().flatten().find(|package| package["name"].as_str() == Some("aws-lc-sys"));
    let version = package.and_then(|package| package["version"].as_str()).context("aws-lc-sys is not in Cargo.lock")?;
    Ok(format!("aws_lc_{}", version.replace('.', "_")))
}
