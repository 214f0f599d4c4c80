//! [`BackupStorage`] is the interface of a bucket, and [`LocalStorage`] gives it to a directory.

use crate::files::{Access, PendingFile};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Result};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Objects with keys of the form `BACKUP/FILE`. Every call blocks, and one that fails may still have taken effect. An outage of
/// the whole storage is [`ErrorKind::TimedOut`].
pub trait BackupStorage: Send + Sync {
    /// Stores an object atomically and durably, and returns its ETag, if the storage has them.
    fn put(&self, key: &str, contents: &mut dyn Read) -> Result<Option<String>>;

    /// Stores a small object, unless its key is taken.
    fn create(&self, key: &str, contents: &[u8]) -> Result<()>;

    /// Reads an object. A missing one is [`ErrorKind::NotFound`], and one in an archive tier [`ErrorKind::Unsupported`].
    fn get(&self, key: &str) -> Result<Box<dyn Read + Send>>;

    /// The names directly below `prefix`, each with its ETag. The empty prefix lists the backups.
    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Option<String>>>;

    /// Deletes an object. A missing one may be [`ErrorKind::NotFound`].
    fn delete(&self, key: &str) -> Result<()>;

    /// The cloud region that holds the objects, if that is certain.
    fn region(&self) -> Option<&str> {
        None
    }

    /// The local directory in which each object is a file. A series there also has the plain backups in that directory.
    fn directory(&self) -> Option<&Path> {
        None
    }

    /// Whether a [`delete`](Self::delete) so far has only hidden its object, as a bucket with versioning or Object Lock does.
    fn has_kept_deleted_versions(&self) -> bool {
        false
    }

    /// Discards the parts of another thread's [`put`](Self::put), before the process exits on a signal.
    fn abort_upload(&self) {}
}

/// A local directory, with a file for each object.
#[derive(Debug)]
pub struct LocalStorage(PathBuf);

impl LocalStorage {
    /// Uses a directory, which the first object creates.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self(directory.into())
    }

    fn stage(&self, key: &str, contents: &mut dyn Read) -> Result<PendingFile> {
        let path = self.0.join(key);
        DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name(""))?;

        let pending = PendingFile::create(&path, Access::Private)?;
        io::copy(contents, &mut pending.file())?;
        File::open(&self.0)?.sync_all().map(|()| pending)
    }
}

impl BackupStorage for LocalStorage {
    fn put(&self, key: &str, contents: &mut dyn Read) -> Result<Option<String>> {
        self.stage(key, contents)?.commit().map(|()| None)
    }

    fn create(&self, key: &str, mut contents: &[u8]) -> Result<()> {
        self.stage(key, &mut contents)?.commit_new()
    }

    fn get(&self, key: &str) -> Result<Box<dyn Read + Send>> {
        Ok(Box::new(File::open(self.0.join(key))?))
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Option<String>>> {
        let directory = self.0.join(prefix);
        match directory.symlink_metadata() {
            _ if prefix.is_empty() => {}
            Ok(metadata) if metadata.is_dir() => {}
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Err(error),
            _ => return Ok(BTreeMap::new()),
        }

        let mut names = BTreeMap::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let is_link_to_backup = prefix.is_empty() && entry.path().is_symlink();
            if !is_link_to_backup {
                names.insert(entry.file_name().to_string_lossy().into(), None);
            }
        }
        Ok(names)
    }

    fn delete(&self, key: &str) -> Result<()> {
        let path = self.0.join(key);
        // A killed run leaves its staging area.
        if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }?;
        fs::remove_dir(path.with_file_name(""))
            .or_else(|error| if error.kind() == ErrorKind::DirectoryNotEmpty { Ok(()) } else { Err(error) })
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.0)
    }
}
