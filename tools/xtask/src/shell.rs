//! Paths in the repository, and running commands there.

use anyhow::{Context, Result, ensure};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, Mutex};

/// The repository's root.
pub(crate) fn repository_root() -> PathBuf {
    // Cargo sets the variable at run time too, which stays correct when a checkout is moved or copied with its build directory.
    let manifest_dir = std::env::var_os("CARGO_MANIFEST_DIR").map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from);
    manifest_dir.ancestors().nth(2).expect("xtask is in tools/xtask").to_owned()
}

/// A path in Cargo's build directory, wherever Cargo is configured to put that.
pub(crate) fn target_path(path: &str) -> PathBuf {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        // In the caller's directory, which a relative CARGO_TARGET_DIR refers to.
        let mut metadata = Command::new("cargo");
        metadata.args(["metadata", "--no-deps", "--format-version", "1", "--manifest-path"]).arg(repository_root().join("Cargo.toml"));
        let metadata = metadata.read_stdout().expect("Cargo reads the workspace from which it built xtask");
        let metadata: serde_json::Value = serde_json::from_str(&metadata).expect("Cargo prints JSON");
        metadata["target_directory"].as_str().expect("Cargo names its build directory").into()
    });
    DIR.join(path)
}

/// A path in the cache of tools, earlier releases and results, which all work trees share.
pub(crate) fn cache_path(path: &str) -> PathBuf {
    let configured_dir = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let dir = configured_dir.or_else(|| Some(std::env::home_dir().filter(|home| home.is_dir())?.join(".cache")));
    dir.unwrap_or_else(|| target_path("cache")).join("concur").join(path)
}

/// Waits for an exclusive lock between processes, which lasts until the result is dropped.
pub(crate) fn lock_file(path: &Path) -> Result<File> {
    let file = std::fs::create_dir_all(path.with_file_name("")).and_then(|()| File::create(path));
    let file = file.with_context(|| format!("cannot create {}", path.display()))?;
    if file.try_lock().is_err() {
        println!("waiting for another check, which holds {}", path.display());
        file.lock()?;
    }
    Ok(file)
}

/// `PATH`, with the directory of a program first.
pub(crate) fn path_with(program: &Path) -> Result<OsString> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    Ok(std::env::join_paths([program.with_file_name("")].into_iter().chain(std::env::split_paths(&path)))?)
}

/// A command that runs in the repository's root.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // Cargo describes xtask's own package in these variables. If a dependency's build script watches them, passing them on
    // would rebuild everything that uses it.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.env("CARGO_TARGET_DIR", target_path("")).current_dir(repository_root()).stdin(Stdio::null());
    command
}

/// A command from words that are separated by spaces.
pub(crate) fn command_line(words: &str) -> Command {
    let mut words = words.split_whitespace();
    let mut command = command(words.next().expect("the command line names an executable"));
    command.args(words);
    command
}

/// A script of the repository.
pub(crate) fn script(path: &str) -> Command {
    command(repository_root().join(path))
}

pub(crate) trait CommandExt {
    /// Runs the command and fails unless it succeeds.
    fn run(&mut self) -> Result<()>;
    /// Like `run`, and returns the command's standard output.
    fn read_stdout(&mut self) -> Result<String>;
    /// Runs the command, and returns its exit code and everything that it printed.
    fn capture(&mut self) -> Result<(Option<i32>, String)>;
}

impl CommandExt for Command {
    fn run(&mut self) -> Result<()> {
        let status = self.status().with_context(|| format!("cannot start `{}`", display_command(self)))?;
        ensure!(status.success(), "`{}` failed with {status}", display_command(self));
        Ok(())
    }

    fn read_stdout(&mut self) -> Result<String> {
        let output = self.stderr(Stdio::inherit()).output().with_context(|| format!("cannot start `{}`", display_command(self)))?;
        ensure!(output.status.success(), "`{}` failed with {}", display_command(self), output.status);
        Ok(String::from_utf8(output.stdout)?)
    }

    fn capture(&mut self) -> Result<(Option<i32>, String)> {
        let output = self.output().with_context(|| format!("cannot start `{}`", display_command(self)))?;
        Ok((output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
    }
}

/// The command line with its variables, to run it again by hand.
fn display_command(command: &Command) -> String {
    let variables = command.get_envs().filter(|(name, _)| *name != "CARGO_TARGET_DIR");
    let variables = variables.filter_map(|(name, value)| Some(format!("{}={}", name.display(), quote(value?))));
    variables.chain([command.get_program()].into_iter().chain(command.get_args()).map(quote)).collect::<Vec<_>>().join(" ")
}

fn quote(word: &OsStr) -> String {
    let word = word.to_string_lossy();
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_./:=,+".contains(c));
    if is_plain { word.into_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Runs up to `jobs` commands at once, and prints each one's output when it ends. Fails after all have ended, if any failed.
pub(crate) fn run_parallel(jobs: usize, commands: Vec<Command>) -> Result<()> {
    let (queue, failures) = (Mutex::new(commands.into_iter()), Mutex::new(Vec::new()));
    let next_command = || queue.lock().expect("no job panics").next();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(mut command) = next_command() {
                    let (code, output) = command.capture().unwrap_or_else(|error| (None, format!("{error:#}\n")));
                    print!("-- {}\n{output}", display_command(&command));
                    if code != Some(0) {
                        failures.lock().expect("no job panics").push(display_command(&command));
                    }
                }
            });
        }
    });
    let failures = failures.into_inner().expect("no job panics");
    ensure!(failures.is_empty(), "failed: `{}`", failures.join("`, `"));
    Ok(())
}

pub(crate) fn read_file(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Writes a file unless it has these contents already, so that Cargo does not rebuild needlessly.
pub(crate) fn write_if_changed(path: &Path, contents: &[u8]) -> Result<()> {
    if std::fs::read(path).is_ok_and(|old| old == contents) {
        return Ok(());
    }
    std::fs::create_dir_all(path.parent().context("the path has no parent directory")?)?;
    std::fs::write(path, contents).with_context(|| format!("cannot write {}", path.display()))
}

/// All files below a directory, sorted.
pub(crate) fn files_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let path = entry?.path();
        if path.is_dir() { files.extend(files_below(&path)?) } else { files.push(path) }
    }
    files.sort();
    Ok(files)
}

pub(crate) fn rust_files(dir: &Path) -> Result<Vec<PathBuf>> {
    Ok(files_below(dir)?.into_iter().filter(|path| path.extension() == Some("rs".as_ref())).collect())
}

/// The files of the work tree that Git does not ignore, relative to the root.
pub(crate) fn repository_files() -> Result<Vec<PathBuf>> {
    let file_list =
        command_line("git ls-files -z --cached --others --exclude-standard").read_stdout().context("this check needs a Git clone")?;
    let is_source = |path: &PathBuf| repository_root().join(path).is_file() && !repository_root().join(path).starts_with(target_path(""));
    Ok(file_list.split_terminator('\0').map(PathBuf::from).filter(is_source).collect())
}
