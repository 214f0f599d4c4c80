//! Released commits: their binaries for upgrade tests, and the code that their users wrote.

use crate::api::PUBLIC_CRATES;
use crate::shell::{CommandExt, command, command_line, repository_root, rust_files, target_path, write_if_changed};
use crate::tools::install_once;
use anyhow::{Context, Result};
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The release whose client has locks of a single key.
const LOCK_CLIENT_COMMIT: &str = "0458f46";

/// The files of a release that use nothing but the public API, and so stand in for its users' programs.
struct Programs {
    commit: &'static str,
    /// The example protocol's crate. All paths are relative to `crates/`.
    protocol_dir: &'static str,
    test_files: &'static [&'static str],
}

const EXAMPLE_CRATES: [&str; 3] = ["concur", "concur-client", "concur-viz"];
const PROGRAMS: [Programs; 5] = [
    Programs {
        commit: "0458f46",
        protocol_dir: "concur-example-viewstamped",
        test_files: &[
            "concur/tests/run.rs",
            "concur-client/tests/auth.rs",
            "concur-client/tests/cache.rs",
            "concur-client/tests/cluster.rs",
            "concur-client/tests/levels.rs",
            "concur-lab/tests/closed_forms.rs",
            "concur-lab/tests/fears.rs",
            "concur-lab/tests/levels.rs",
            "concur-example-viewstamped/tests/examination.rs",
        ],
    },
    Programs {
        commit: "87b69355",
        protocol_dir: "../examples/viewstamped",
        test_files: &["concur-lab/tests/integration/main.rs", "../examples/viewstamped/tests/examination.rs"],
    },
    Programs {
        commit: "769740c5",
        protocol_dir: "../examples/viewstamped",
        test_files: &[
            "concur-client/tests/integration/admin.rs",
            "concur-client/tests/integration/auth.rs",
            "concur-client/tests/integration/cache.rs",
            "concur-client/tests/integration/cluster.rs",
            "concur-client/tests/integration/outcomes.rs",
            "concur-client/tests/integration/read_levels.rs",
            "../examples/viewstamped/tests/examination.rs",
        ],
    },
    Programs {
        commit: "c1b169fd",
        protocol_dir: "../examples/viewstamped",
        test_files: &[
            "concur-client/tests/integration/admin.rs",
            "concur-client/tests/integration/auth.rs",
            "concur-client/tests/integration/cache.rs",
            "concur-client/tests/integration/cluster.rs",
            "concur-client/tests/integration/nearest.rs",
            "concur-client/tests/integration/outcomes.rs",
            "concur-client/tests/integration/read_levels.rs",
            "concur/tests/integration/observation.rs",
            "concur-lab/tests/integration/main.rs",
            "../examples/scheduler/src/lib.rs",
            "../examples/viewstamped/tests/examination.rs",
        ],
    },
    Programs {
        commit: "da11f77f",
        protocol_dir: "../examples/viewstamped",
        test_files: &[
            "concur-client/tests/integration/auth.rs",
            "concur-client/tests/integration/cluster.rs",
            "concur-client/tests/integration/nearest.rs",
            "concur-client/tests/integration/outcomes.rs",
            "concur-client/tests/integration/read_levels.rs",
            "concur/tests/integration/observation.rs",
            "concur-lab/tests/integration/main.rs",
            "../examples/scheduler/src/lib.rs",
            "../examples/viewstamped/tests/examination.rs",
        ],
    },
];

/// The released commits: those with a directory in `tests/released/data`.
pub(crate) fn commits() -> Result<Vec<String>> {
    let entries = std::fs::read_dir(repository_root().join("tests/released/data"))?;
    let mut commits = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect::<Result<Vec<_>>>()?;
    commits.sort();
    Ok(commits)
}

/// Whether a released commit has this strategy. Its data has an archive for each.
pub(crate) fn has_strategy(commit: &str, strategy: &str) -> bool {
    repository_root().join(format!("tests/released/data/{commit}/{strategy}.tar.xz")).exists()
}

/// A commit's sources, for reading.
pub(crate) fn checkout(commit: &str) -> Result<PathBuf> {
    install_once(&format!("sources-{commit}"), "tree", |dir| extract(commit, &dir.join("tree")))
}

/// A commit's sources, for a build. Their modification times are now, so Cargo never mistakes another commit's build for theirs.
pub(crate) fn fresh_checkout(commit: &str) -> Result<PathBuf> {
    let tree = target_path(&format!("released/{commit}"));
    extract(commit, &tree)?;
    Ok(tree)
}

fn extract(commit: &str, tree: &Path) -> Result<()> {
    std::fs::create_dir_all(tree)?;
    let archive = tree.join("sources.tar");
    let archive_result = command_line("git archive --output").arg(&archive).args(["--end-of-options", commit]).run();
    archive_result.with_context(|| format!("commit {commit} is not in this clone; in a shallow clone, run `git fetch --unshallow`"))?;
    command_line("tar -xmf").arg(&archive).current_dir(tree).run()?;
    Ok(std::fs::remove_file(archive)?)
}

/// The build directory that all released commits share.
pub(crate) fn build_dir() -> PathBuf {
    target_path("released/build")
}

/// The build `earlier-releases`, which puts their programs into the cache.
pub(crate) fn build_all() -> Result<()> {
    for commit in commits()? {
        build_binary(&commit)?;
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

/// Builds code that was written against released commits with the current crates, and runs some of it.
pub(crate) fn check_programs() -> Result<()> {
    PROGRAMS.iter().try_for_each(check_programs_of_release)
}

fn check_programs_of_release(programs: &Programs) -> Result<()> {
    let package = target_path("released/programs");
    write_if_changed(
        &package.join("Cargo.toml"),
        programs_manifest(programs, &fresh_checkout(programs.commit)?.join("crates"))?.as_bytes(),
    )?;
    std::fs::copy(repository_root().join("Cargo.lock"), package.join("Cargo.lock"))?;
    let steps = ["build --all-targets", "run --bin program-1435709", "run --example embedded_store", "run --example change_members"];
    for step in steps {
        let mut cargo = command("cargo");
        cargo.args(step.split(' ')).arg("-q").arg("--target-dir").arg(target_path("api"));
        // Old names may be deprecated.
        cargo.env("RUSTFLAGS", "--cap-lints allow").current_dir(&package).run()?;
    }
    Ok(())
}

fn programs_manifest(programs: &Programs, old_crates: &Path) -> Result<String> {
    let toml_path = |path: PathBuf| toml::Value::from(path.display().to_string());
    // The package is named for the example protocol, which its examples and tests import.
    let mut manifest = "[package]\nname = \"concur-example-viewstamped\"\nversion = \"0.1.0\"\nedition = \"2024\"\n".to_owned();
    writeln!(manifest, "[workspace]\n[profile.dev]\ndebug = false")?;
    writeln!(manifest, "[lib]\npath = {}", toml_path(old_crates.join(programs.protocol_dir).join("src/lib.rs")))?;
    writeln!(
        manifest,
        "[[bin]]\nname = \"program-1435709\"\npath = {}",
        toml_path(repository_root().join("tests/released/program-1435709/main.rs"))
    )?;
    for dir in EXAMPLE_CRATES.into_iter().chain([programs.protocol_dir]) {
        for file in rust_files(&old_crates.join(dir).join("examples"))? {
            let name = file.file_stem().unwrap_or_default().display().to_string();
            writeln!(manifest, "[[example]]\nname = \"{name}\"\npath = {}", toml_path(file))?;
        }
    }
    for (number, file) in programs.test_files.iter().enumerate() {
        writeln!(manifest, "[[test]]\nname = \"test{number}\"\npath = {}", toml_path(old_crates.join(file)))?;
    }
    writeln!(manifest, "[dependencies]")?;
    for name in PUBLIC_CRATES.into_iter().chain(["concur-measure"]) {
        let features = if name == "concur-client" { r#"["admin"]"# } else { "[]" };
        writeln!(manifest, "{name} = {{ path = {}, features = {features} }}", toml_path(crate::packages::package_dir(name)?))?;
    }
    Ok(manifest
        + r#"bytes = "1"
mimalloc = "0.1"
serde = { version = "1", features = ["derive"] }
serde_json = "1"
tempfile = "3"
tokio = { version = "1", features = ["full"] }
tokio-stream = "0.1"
tonic = { version = "0.14", default-features = false, features = ["codegen", "channel"] }
"#)
}
