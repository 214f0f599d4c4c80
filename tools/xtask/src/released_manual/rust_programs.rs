//! Compiles the released Rust examples against the libraries of the gate's build.
//!
//! It calls `rustc` directly. As a Cargo package outside the workspace, the examples would build all those libraries again.

use crate::builds::{self, Library};
use crate::shell::{CommandExt, command, run_parallel, rust_files};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The crates that the manual lets a program depend on.
const DEPENDENCIES: [&str; 11] = [
    "bytes",
    "concur",
    "concur_client",
    "concur_core",
    "concur_lab",
    "concur_sim",
    "concur_viz",
    "serde",
    "serde_json",
    "tempfile",
    "tokio",
];
/// The example packages, by the names of their libraries.
const PACKAGES: [(&str, &str); 3] = [
    ("scheduler", "examples/scheduler"),
    ("concur_example_textbook", "examples/textbook"),
    ("concur_example_viewstamped", "examples/viewstamped"),
];
const EXAMPLE_DIRS: [&str; 4] =
    ["crates/concur/examples", "crates/concur-client/examples", "crates/concur-viz/examples", "examples/viewstamped/examples"];
/// The pages whose blocks are whole programs. The other pages quote the examples.
const PAGES: [&str; 2] = ["README.md", "docs/build/embedding.md"];
/// The program of the Rust guide, whose output the release's tests compare with the guide.
const GUIDE_PROGRAM: &str = "crates/concur-client/examples/manual.rs";
const FLAGS_FILE: &str = "library-flags";

/// Checks every example, runs the programs of the pages, and links the guide's program into `output_dir`.
pub(super) fn check(tree: &Path, output_dir: &Path) -> Result<()> {
    std::fs::create_dir_all(output_dir)?;
    let mut compiler = Compiler::new(tree, output_dir, &builds::libraries()?)?;
    for (name, dir) in PACKAGES {
        compiler.add_library(name, &tree.join(dir).join("src/lib.rs"))?;
    }

    let mut commands = vec![compiler.rustc(&tree.join(GUIDE_PROGRAM), "--emit=link")];
    commands.push(compiler.rustc(&tree.join("examples/scheduler/src/main.rs"), "--emit=metadata"));
    for dir in EXAMPLE_DIRS {
        for example in rust_files(&tree.join(dir))? {
            commands.push(compiler.rustc(&example, "--emit=metadata"));
        }
    }
    for (name, dir) in PACKAGES {
        for test in rust_files(&tree.join(dir).join("tests"))? {
            let mut rustc = compiler.rustc(&test, "--emit=metadata");
            rustc.args(["--test", &format!("--crate-name={name}_test")]).env("CARGO_PKG_NAME", name);
            commands.push(rustc);
        }
    }
    for page in PAGES {
        let mut rustdoc = compiler.command("rustdoc");
        rustdoc.arg("--test").arg(page);
        commands.push(rustdoc);
    }
    run_parallel(2, commands)
}

struct Compiler {
    tree: PathBuf,
    output_dir: PathBuf,
    /// The flags that name the dependencies, and the directories of all libraries.
    library_flags: Vec<String>,
}

impl Compiler {
    fn new(tree: &Path, output_dir: &Path, libraries: &[Library]) -> Result<Self> {
        let mut compiler = Self { tree: tree.into(), output_dir: output_dir.into(), library_flags: Vec::new() };
        let files = libraries.iter().flat_map(|library| &library.files);
        for dir in BTreeSet::from_iter(files.filter_map(|file| file.parent())) {
            compiler.library_flags.push(format!("-Ldependency={}", dir.display()));
        }

        for name in DEPENDENCIES {
            let builds = Vec::from_iter(libraries.iter().filter(|library| library.name == name));
            ensure!(builds.len() == 1, "the workspace builds {name} {} times, so the examples cannot choose one", builds.len());
            for file in &builds[0].files {
                compiler.add_dependency(name, file);
            }
        }
        compiler.write_flags()?;
        Ok(compiler)
    }

    fn add_library(&mut self, name: &str, source: &Path) -> Result<()> {
        self.rustc(source, "--emit=metadata").args(["--crate-type=lib", "--crate-name", name]).run()?;
        self.add_dependency(name, &self.output_dir.join(format!("lib{name}.rmeta")));
        self.write_flags()
    }

    /// There are hundreds of flags, which would bury the error of a failed command.
    fn write_flags(&self) -> Result<()> {
        Ok(std::fs::write(self.output_dir.join(FLAGS_FILE), self.library_flags.join("\n"))?)
    }

    fn add_dependency(&mut self, name: &str, file: &Path) {
        self.library_flags.push(format!("--extern={name}={}", file.display()));
    }

    fn rustc(&self, source: &Path, emit: &str) -> Command {
        let mut rustc = self.command("rustc");
        rustc.args(["--cap-lints=allow", emit]).arg(source).arg("--out-dir").arg(&self.output_dir);
        rustc
    }

    fn command(&self, program: &str) -> Command {
        let mut command = command(program);
        command.arg("--edition=2024").arg(format!("@{}", self.output_dir.join(FLAGS_FILE).display())).current_dir(&self.tree);
        command
    }
}
