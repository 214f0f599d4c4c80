//! Temporary directories that survive a failed test.

use std::ops::Deref;
use std::path::Path;

/// A temporary directory. It is removed on drop, unless the test is failing: then its path is printed.
#[derive(Debug)]
pub struct TempDir(tempfile::TempDir);

impl TempDir {
    /// Creates a directory in the system's temporary directory. `label` becomes part of its name.
    pub fn new(label: &str) -> Self {
        Self::new_in(&std::env::temp_dir(), label)
    }

    /// Creates a directory in `parent`.
    pub fn new_in(parent: &Path, label: &str) -> Self {
        let result = tempfile::Builder::new().prefix(&format!("concur-test-{label}-")).tempdir_in(parent);
        Self(result.unwrap_or_else(|error| panic!("cannot create a directory in {}: {error}", parent.display())))
    }

    /// The path of a file in the directory, as a command-line argument.
    pub fn file(&self, name: &str) -> String {
        self.join(name).display().to_string()
    }
}

impl Deref for TempDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.disable_cleanup(true);
            eprintln!("the test's files are kept in {}", self.display());
        }
    }
}
