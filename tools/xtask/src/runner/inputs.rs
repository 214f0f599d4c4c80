//! `InputHasher` hashes the files that a check reads.

use crate::shell::{CommandExt, command_line, repository_files, repository_root};
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The inputs of every check.
const COMMON_INPUTS: Input = Input::Code(&["Cargo.toml", "Cargo.lock", ".cargo", "tools/xtask", "tools/testkit"]);

/// A set of files. Paths are relative to the repository's root, which is the empty path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Input {
    /// All files at or below these paths.
    Files(&'static [&'static str]),
    /// Like `Files`, without Markdown.
    Code(&'static [&'static str]),
    /// The code of a package and of its dependencies, without their integration tests.
    Package(&'static str),
}

pub(super) struct InputHasher {
    /// The mode and Git's object id of each file.
    files: BTreeMap<PathBuf, String>,
    compiler_version: String,
    hashes: BTreeMap<Input, u64>,
}

impl InputHasher {
    /// A file that was written after `unchanged_since` changes the hash even if its edit was reverted, because a build may have read it.
    pub(super) fn for_repository(unchanged_since: Option<SystemTime>) -> Result<Self> {
        let paths = repository_files()?;
        let object_ids = command_line("git hash-object --").args(&paths).read_stdout()?;
        let mut files = BTreeMap::new();
        for (path, object_id) in paths.into_iter().zip(object_ids.lines()) {
            let description = describe_file(&repository_root().join(&path), object_id, unchanged_since)?;
            files.insert(path, description);
        }
        Ok(Self { files, compiler_version: command_line("rustc --version").read_stdout()?, hashes: BTreeMap::new() })
    }

    pub(super) fn hash(&mut self, inputs: &[Input]) -> Result<u64> {
        let mut hasher = DefaultHasher::new();
        self.compiler_version.hash(&mut hasher);
        for &input in inputs.iter().chain([&COMMON_INPUTS]) {
            if !self.hashes.contains_key(&input) {
                self.hashes.insert(input, hash_input(&self.files, input)?);
            }
            self.hashes[&input].hash(&mut hasher);
        }
        Ok(hasher.finish())
    }
}

fn describe_file(path: &Path, object_id: &str, unchanged_since: Option<SystemTime>) -> Result<String> {
    let metadata = path.metadata()?;
    let is_executable = metadata.permissions().mode() & 0o100 != 0;
    let modified_at = metadata.modified()?;
    let is_edited = unchanged_since.is_some_and(|since| (since..=SystemTime::now()).contains(&modified_at));
    Ok(format!("{is_executable} {is_edited} {object_id}"))
}

fn hash_input(files: &BTreeMap<PathBuf, String>, input: Input) -> Result<u64> {
    let roots = match input {
        Input::Files(paths) | Input::Code(paths) => paths.iter().map(PathBuf::from).collect(),
        Input::Package(name) => package_dirs(name)?,
    };

    let mut hasher = DefaultHasher::new();
    for root in roots {
        let is_code = |path: &Path| path.extension() != Some("md".as_ref());
        let is_included = |path: &Path| match input {
            Input::Files(_) => true,
            Input::Code(_) => is_code(path),
            Input::Package(_) => is_code(path) && !path.starts_with(root.join("tests")),
        };
        let files_below = files.range(root.clone()..).take_while(|(path, _)| path.starts_with(&root));
        let included: Vec<_> = files_below.filter(|(path, _)| is_included(path)).collect();
        ensure!(!included.is_empty(), "a check reads {}, which has no files; update its inputs in tools/xtask", root.display());
        included.hash(&mut hasher);
    }
    Ok(hasher.finish())
}

fn package_dirs(name: &str) -> Result<Vec<PathBuf>> {
    let tree = command_line("cargo tree --locked -q --all-features --prefix none --package").arg(name).read_stdout()?;
    let root = repository_root();
    // A package of the workspace is listed as `NAME VERSION (DIRECTORY)`.
    let dirs = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").strip_suffix(')')?.split_once(" (/"));
    let dirs: Vec<PathBuf> = dirs.filter_map(|(_, dir)| Some(Path::new("/").join(dir).strip_prefix(&root).ok()?.into())).collect();
    ensure!(!dirs.is_empty(), "`cargo tree` lists no directory of {name} below {}", root.display());
    Ok(dirs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_affected(input: Input, changed_path: &str) -> bool {
        let mut files = BTreeMap::from(["client/a.py", "client/README.md", "client-old/a.py"].map(|path| (path.into(), "old".to_owned())));
        let before = hash_input(&files, input).unwrap();
        files.insert(changed_path.into(), "new".into());
        hash_input(&files, input).unwrap() != before
    }

    #[test]
    fn hash_depends_only_on_the_declared_files() {
        assert!(is_affected(Input::Code(&["client"]), "client/a.py"));
        assert!(is_affected(Input::Code(&["client"]), "client/added/b.py"));
        assert!(is_affected(Input::Files(&[""]), "client/README.md"));
        assert!(!is_affected(Input::Code(&["client"]), "client/README.md"));
        assert!(!is_affected(Input::Files(&["client"]), "client-old/a.py"));
    }

    #[test]
    fn file_that_was_written_during_a_run_differs_despite_equal_contents() {
        let describe = |since| describe_file(&std::env::current_exe().unwrap(), "same", since).unwrap();
        assert_eq!(describe(Some(SystemTime::now())), describe(None));
        assert_ne!(describe(Some(SystemTime::UNIX_EPOCH)), describe(None));
    }

    #[test]
    fn declared_paths_exist() {
        for input in crate::selection::all_checks().flat_map(|check| check.inputs) {
            let (Input::Files(paths) | Input::Code(paths)) = input else { continue };
            for path in *paths {
                assert!(repository_root().join(path).exists(), "{path}");
            }
        }
    }
}
