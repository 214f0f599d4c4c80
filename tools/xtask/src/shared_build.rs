//! Checks that the everyday Cargo commands share one build.
//!
//! Cargo chooses a dependency's features from the packages that a command selects. If `cargo run`, `cargo test` or `cargo test -p CRATE` gets
//! other features than `cargo test --workspace`, that dependency and everything above it is compiled a second time.

use crate::shell::{CommandExt, command_line};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;

/// Everyday commands, each with the flags of `cargo tree` that select the same packages.
const COMMANDS: [(&str, &str); 8] = [
    ("cargo run", "--edges normal,build"),
    ("cargo test", ""),
    ("cargo test -p concur", "-p concur"),
    ("cargo test -p concur-cli", "-p concur-cli"),
    ("cargo test -p concur-client", "-p concur-client"),
    ("cargo test -p concur-decision", "-p concur-decision"),
    ("cargo test -p concur-server", "-p concur-server"),
    ("cargo test -p concur-system-tests", "-p concur-system-tests"),
];

/// Libraries, each with dependencies that most of its crates build on. Adding `concur-cli` to a program must not change their features.
const FOUNDATIONS: [(&str, &[&str]); 2] = [
    ("concur-sim", &["concur-base", "concur-peers", "rustix", "serde", "serde_core"]),
    ("concur", &["concur-base", "num-traits", "rustix", "time", "tokio", "tracing", "tracing-core"]),
];

pub(crate) fn check() -> Result<()> {
    check_foundations()?;
    let workspace = features("--workspace")?;
    for (command, selection) in COMMANDS {
        let differing_packages: Vec<String> = features(selection)?.difference(&workspace).cloned().collect();
        ensure!(
            differing_packages.is_empty(),
            "`{command}` would rebuild these with other features than `cargo test --workspace`:\n  {}\n\
             Find the difference with `cargo tree --workspace -e features -i CRATE`. For tests, tools/testkit/Cargo.toml can enable the missing features.",
            differing_packages.join("\n  ")
        );
    }
    println!("these share the build of `cargo test --workspace`:\n  {}", COMMANDS.map(|(command, _)| command).join("\n  "));
    Ok(())
}

fn check_foundations() -> Result<()> {
    let program = features("--edges normal,no-proc-macro -p concur-cli --no-default-features")?;
    for (library, foundations) in FOUNDATIONS {
        for package in features(&format!("--edges normal,no-proc-macro -p {library}"))?.difference(&program) {
            let name = package.split(' ').next().unwrap_or_default();
            ensure!(!foundations.contains(&name), "a program with {library} that adds concur-cli would rebuild everything above {package}");
        }
    }
    Ok(())
}

/// After the tests were built, `cargo build` must compile no library. Profile settings can prevent that even with equal features.
pub(crate) fn check_fresh() -> Result<()> {
    let mut rebuilt_libraries = Vec::new();
    for message in command_line("cargo build --locked -q --message-format json").read_stdout()?.lines() {
        let message: serde_json::Value = serde_json::from_str(message)?;
        if message["fresh"] == false && message["target"]["kind"][0] == "lib" {
            rebuilt_libraries.push(message["target"]["name"].to_string());
        }
    }
    ensure!(rebuilt_libraries.is_empty(), "`cargo build` does not share the tests' build of {}", rebuilt_libraries.join(", "));
    Ok(())
}

/// Each selected package with its features.
fn features(selection: &str) -> Result<BTreeSet<String>> {
    let tree = command_line(&format!("cargo tree --locked -q --prefix none {selection}")).args(["--format", "{p} {f}"]).read_stdout()?;
    Ok(tree.lines().filter(|line| !line.is_empty()).map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use crate::shell::{read_file, repository_root, rust_files};

    #[test]
    fn dev_profile_disables_no_assertion_of_ours() {
        let manifest: toml::Table = read_file(&repository_root().join("Cargo.toml")).unwrap().parse().unwrap();
        for (name, settings) in manifest["profile"]["dev"]["package"].as_table().unwrap() {
            if !name.starts_with("concur") || settings.get("debug-assertions") != Some(&false.into()) {
                continue;
            }
            for file in rust_files(&crate::packages::package_dir(name).unwrap()).unwrap() {
                assert!(!read_file(&file).unwrap().contains("debug_assert"), "{}: use `concur_base::check_invariant!`", file.display());
            }
        }
    }
}
