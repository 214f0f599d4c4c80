//! A node's data directory: its identity, its lock and its files.
//!
//! ```text
//! lock         the owning process holds an OS lock on this file
//! identity     cluster, node, incarnation, boot count and markers; text, with a checksum
//! log/         segments of the write-ahead log
//! newest-N     records the number of the newest segment
//! state.redb   applied state
//! reserve*     reserved space, released when the disk is full
//! and small files written by the server
//! ```
//!
//! Peers reject a member that returns with a lower *incarnation* or *boot count* than they have seen, because its disk was replaced or
//! restored and lacks the member's latest votes. So each open first increments the boot count durably. The incarnation is set once, when
//! the directory is created, and must be higher than that of the disk that it replaces; the wall clock provides it.
//!
//! Small files are replaced atomically: written under a temporary name, synced and renamed, followed by a directory sync. After a crash, a
//! file has either its old or its new content. If the identity is missing while a log exists, the directory is damaged, not new.
//!
//! After its fixed lines, the identity has *markers*, which record what else the directory must contain. Older releases ignore the markers
//! and drop them when they rewrite the file. The facts are then unknown until the markers are set again.
//!
//! The lock does not work across machines that share a network file system, so keep the data directory on a local disk.

use crate::FileLock;
use concur_base::helpers::CollectMap;
use std::collections::BTreeMap;
use std::fs::{self, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::files::{create_private_directory, create_private_file, private_options, sync_directory};
use crate::log::{FileDisk, LogIdentity, LogOptions, file_disk::remove_newest_markers};
use crate::reserve::free_space_for_startup;

/// The directory format that this release writes, and the newest that it reads.
pub const FORMAT_VERSION: u32 = 1;

const HEADER_LINE: &str = "concur data directory";
/// The number of identity lines that every release writes.
const IDENTITY_LINE_COUNT: usize = 9;
/// The known markers: the newest log segment is recorded; applied state exists; and, for the server, whether this member joined a cluster
/// and the checksum of the stored cluster configuration. Other markers are dropped, since this release would not keep them up to date.
pub const MARKERS: [&str; 5] = [NEWEST_SEGMENT_MARKER, STATE_MARKER, "joined", "system", REGION_MARKER];
/// The marker that records the node's region.
pub const REGION_MARKER: &str = "region";
const NEWEST_SEGMENT_MARKER: &str = "names";
const STATE_MARKER: &str = "state";
const NAME_BYTES_MAX: usize = 255;
/// The maximum size of an identity file. Concur never writes a larger one.
const IDENTITY_BYTES_MAX: u64 = 64 << 10;

/// The node that opens a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The cluster.
    pub cluster: u64,
    /// The node id.
    pub node: u64,
    /// The node's display name: at most 255 bytes, no control characters.
    pub name: String,
    /// The incarnation for a new directory. It must be higher than any that this node had before.
    pub incarnation: u64,
    /// A random number for a new directory, which seeds the log's checksums.
    pub salt: u64,
    /// The feature level of the groups that are bootstrapped with a new directory.
    pub feature_level: u32,
}

/// The identity of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: u64,
    /// The node id.
    pub node: u64,
    /// The node's name when the directory was created.
    pub name: String,
    /// The incarnation of this disk.
    pub incarnation: u64,
    /// The number of times the directory was opened, including this one.
    pub boot_count: u64,
    /// Seeds the log's checksums.
    pub salt: u64,
    /// Whether a log was created here, in which case a missing log means data loss.
    pub has_log: bool,
    /// The feature level when the directory was created; 0 if the release had no feature levels.
    pub feature_level: u32,
}

/// An error in using a data directory. Each message gives the next step.
#[derive(Debug, Error)]
pub enum DirError {
    /// There is no data directory.
    #[error("{} is not a node's data directory. Specify the directory that the node was started with", path.display())]
    Missing {
        /// The directory.
        path: PathBuf,
    },

    /// Another process has the directory open.
    #[error(
        "{} is in use by another concur process. Stop that process, or give this one its own data directory",
        path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },

    /// The directory belongs to another node or cluster.
    #[error(
        "{} belongs to node {found_node:016x} (“{found_name}”) of cluster {found_cluster:016x}, not to node {node:016x} of cluster {cluster:016x}. \
         Start the node with its own data directory, or an empty one if it is new",
        path.display()
    )]
    WrongOwner {
        /// The directory.
        path: PathBuf,
        /// The id of the node that owns it.
        found_node: u64,
        /// The name of the node that owns it.
        found_name: String,
        /// The owner's cluster.
        found_cluster: u64,
        /// The id of the node that tried to open it.
        node: u64,
        /// That node's cluster.
        cluster: u64,
    },

    /// A newer release wrote the directory.
    #[error("{} has format {found}, but this release reads formats up to {FORMAT_VERSION}. Start a newer concur on it", path.display())]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },

    /// The identity file is missing or corrupt.
    #[error(
        "{} is damaged: {what}. This node's boot count is lost, so its past votes cannot be trusted. Move the directory \
             away and let the node rejoin with an empty one: it is rebuilt from its peers",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        what: &'static str,
    },

    /// The owner's name cannot be stored.
    #[error("a node name must have at most {NAME_BYTES_MAX} bytes and no control characters: {name:?}")]
    InvalidName {
        /// The name.
        name: String,
    },

    /// An I/O operation failed.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

/// An open data directory. It stays locked as long as this value lives.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    identity: Identity,
    /// The markers, by name.
    markers: BTreeMap<&'static str, String>,
    _lock: FileLock,
}

impl DataDir {
    /// Opens or creates a directory, and increments its boot count.
    pub fn open(root: impl Into<PathBuf>, owner: &Owner) -> Result<DataDir, DirError> {
        Self::open_with_init(root, owner, |_| Ok(()))
    }

    /// Like [`open`](Self::open). For a new directory, `write_initial_files` writes the files that must exist before the identity does.
    pub fn open_with_init(
        root: impl Into<PathBuf>,
        owner: &Owner,
        write_initial_files: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<DataDir, DirError> {
        let root = root.into();
        check_name(&owner.name)?;
        create_directory(&root)?;
        let lock = lock_directory(&root)?;
        free_space_for_startup(&root)?;
        let path = root.join("identity");
        let (identity, markers) = match read_identity(&path)? {
            Some((stored_identity, markers)) => (check_owner(&root, owner, stored_identity)?, markers),
            None => {
                let identity = new_identity(&root, owner)?;
                write_initial_files(&root).map_err(io_error("initialise", &root))?;
                (identity, BTreeMap::new())
            }
        };
        create_directory(&root.join("log"))?;
        Self::record_boot(root, identity, markers, lock)
    }

    /// Increments the boot count durably.
    fn record_boot(
        root: PathBuf,
        mut identity: Identity,
        mut markers: BTreeMap<&'static str, String>,
        lock: FileLock,
    ) -> Result<DataDir, DirError> {
        if markers.insert(NEWEST_SEGMENT_MARKER, "kept".into()).is_none() {
            // An older release may have created newer segments since the newest one was recorded.
            remove_newest_markers(&root).map_err(io_error("remove the segment markers in", &root))?;
        }
        identity.boot_count += 1;
        let dir = DataDir { root, identity, markers, _lock: lock };
        dir.write_identity()?;
        Ok(dir)
    }

    /// Reads a directory's identity, if it has one, without locking it or counting a boot.
    pub fn peek_identity(root: &Path) -> Result<Option<Identity>, DirError> {
        Ok(read_identity(&root.join("identity"))?.map(|(identity, _)| identity))
    }

    /// Reads one of a directory's [markers](MARKERS), if it is set, without locking the directory.
    pub fn peek_marker(root: &Path, name: &str) -> Result<Option<String>, DirError> {
        Ok(read_identity(&root.join("identity"))?.and_then(|(_, mut markers)| markers.remove(name)))
    }

    /// Opens an existing directory without checking its owner, and increments its boot count.
    pub fn open_existing(root: impl Into<PathBuf>) -> Result<DataDir, DirError> {
        let root = root.into();
        let path = root.join("identity");
        let missing_error = || DirError::Missing { path: root.clone() };
        if !path.exists() {
            return Err(missing_error());
        }
        let lock = lock_directory(&root)?;
        free_space_for_startup(&root)?;
        let (identity, markers) = read_identity(&path)?.ok_or_else(missing_error)?;
        Self::record_boot(root, identity, markers, lock)
    }

    /// The path of the directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The directory's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Finds a data file that other OS users can read. Older releases left the mode to the umask.
    pub fn find_exposed_file(&self) -> Option<PathBuf> {
        let mode_of = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.permissions().mode());
        // To read the file, a class of users also needs search permission on the directories.
        let reader_classes = |directories: &[&Path], file: &Path| {
            directories.iter().fold(mode_of(file) >> 2 & 0o011, |classes, path| classes & mode_of(path))
        };
        let log_directory = self.log_directory();
        let mut segments = fs::read_dir(&log_directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let exposed_state_file = Some(self.state_file()).filter(|file| reader_classes(&[&self.root], file) != 0);
        exposed_state_file.or_else(|| segments.find(|file| reader_classes(&[&self.root, &log_directory], file) != 0))
    }

    /// The directory of the log's segments.
    pub fn log_directory(&self) -> PathBuf {
        self.root.join("log")
    }

    /// Opens the log's disk. The number of the newest segment is recorded in the data directory.
    pub fn log_disk(&self) -> Result<FileDisk, DirError> {
        let disk = FileDisk::open(self.log_directory()).and_then(|disk| disk.with_marker_directory(&self.root));
        disk.map_err(io_error("open", &self.log_directory()))
    }

    /// The file of the applied state.
    pub fn state_file(&self) -> PathBuf {
        self.root.join("state.redb")
    }

    /// The options for this directory's log, with defaults for the rest.
    pub fn log_options(&self) -> LogOptions {
        LogOptions {
            identity: LogIdentity { cluster: self.identity.cluster, node: self.identity.node },
            salt: self.identity.salt,
            must_exist: self.identity.has_log,
            ..LogOptions::default()
        }
    }

    /// Records durably that a log exists. Call this once the log is open, before relying on any record in it.
    pub fn mark_log_created(&mut self) -> Result<(), DirError> {
        if !self.identity.has_log {
            self.identity.has_log = true;
            self.write_identity()?;
        }
        Ok(())
    }

    /// Records durably that applied state exists. From then on, missing state means data loss.
    pub fn mark_state_created(&mut self) -> Result<(), DirError> {
        self.set_marker(STATE_MARKER, "kept")
    }

    /// Sets one of the [markers](MARKERS) durably.
    pub fn set_marker(&mut self, name: &'static str, value: &str) -> Result<(), DirError> {
        assert!(MARKERS.contains(&name), "{name} is not a known marker, so it would not be read back");
        assert!(!value.contains('\n'), "a marker must be one line");
        if self.marker(name) == Some(value) {
            return Ok(());
        }
        let previous_value = self.markers.insert(name, value.to_owned());
        let write_result = self.write_identity();
        if write_result.is_err() {
            // Roll back, so that the next call retries the write.
            match previous_value {
                Some(previous_value) => drop(self.markers.insert(name, previous_value)),
                None => drop(self.markers.remove(name)),
            }
        }
        write_result
    }

    /// The value of a marker; `None` if it is not set.
    pub fn marker(&self, name: &str) -> Option<&str> {
        self.markers.get(name).map(String::as_str)
    }

    /// Whether applied state existed and is now missing or empty. If an older release set no marker, a
    /// [truncated](crate::log::RecoveredLog::is_truncated) log proves that it existed.
    pub fn is_state_lost(&self, is_log_truncated: bool) -> bool {
        let is_state_empty = fs::metadata(self.state_file()).map_or(true, |metadata| metadata.len() == 0);
        is_state_empty && (self.marker(STATE_MARKER).is_some() || is_log_truncated)
    }

    fn write_identity(&self) -> Result<(), DirError> {
        let path = self.root.join("identity");
        write_atomic(&path, encode_identity(&self.identity, &self.markers).as_bytes()).map_err(io_error("write", &path))
    }
}

/// Writes a small file atomically: after a crash it holds its old content or `bytes`.
pub fn write_atomic(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary_path = path.with_extension("tmp");
    let mut file = create_private_file(&temporary_path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temporary_path, path)?;
    sync_directory(path.parent().unwrap_or(Path::new(".")))
}

/// Writes a small file atomically, prefixed with a checksum.
pub fn write_checksummed(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_atomic(path, &[&crc32fast::hash(bytes).to_le_bytes(), bytes].concat())
}

/// Like [`write_checksummed`], but in place and without a sync, so a crash may leave a mismatch.
pub fn overwrite_checksummed(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let contents = [&crc32fast::hash(bytes).to_le_bytes(), bytes].concat();
    // File systems flush a file that is renamed over another, or truncated to zero.
    let mut file = private_options().write(true).create(true).truncate(false).open(path)?;
    file.write_all(&contents)?;
    file.set_len(contents.len() as u64)
}

/// Reads a file written by [`write_checksummed`]; `None` if it does not exist. A checksum mismatch is an error.
pub fn read_checksummed(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let contents = match fs::read(path) {
        Ok(contents) => contents,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let checksum_and_bytes = contents.split_first_chunk().filter(|(checksum, bytes)| crc32fast::hash(bytes).to_le_bytes() == **checksum);
    let (_, bytes) = checksum_and_bytes.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"))?;
    Ok(Some(bytes.to_vec()))
}

fn check_name(name: &str) -> Result<(), DirError> {
    if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(DirError::InvalidName { name: name.to_owned() });
    }
    Ok(())
}

/// Creates a directory, durably.
fn create_directory(path: &Path) -> Result<(), DirError> {
    if path.is_dir() {
        return Ok(());
    }
    create_private_directory(path).map_err(io_error("create", path))?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync_directory(parent).map_err(io_error("sync", parent))
}

fn lock_directory(root: &Path) -> Result<FileLock, DirError> {
    let path = root.join("lock");
    let open_result = private_options().create(true).truncate(false).write(true).open(&path);
    let file = open_result.map_err(io_error("open", &path))?;
    match FileLock::try_new(file) {
        Ok(lock) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(DirError::Locked { path: root.to_owned() }),
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
    }
}

fn check_owner(root: &Path, owner: &Owner, found: Identity) -> Result<Identity, DirError> {
    if (found.cluster, found.node) == (owner.cluster, owner.node) {
        return Ok(found);
    }
    Err(DirError::WrongOwner {
        path: root.to_owned(),
        found_node: found.node,
        found_name: found.name,
        found_cluster: found.cluster,
        node: owner.node,
        cluster: owner.cluster,
    })
}

/// Creates the identity for a new directory. Fails if the directory already has a log or state.
fn new_identity(root: &Path, owner: &Owner) -> Result<Identity, DirError> {
    let log = root.join("log");
    let has_log = fs::read_dir(&log).is_ok_and(|mut entries| entries.next().is_some());
    if has_log || root.join("state.redb").exists() {
        return Err(DirError::Damaged { path: root.join("identity"), what: "it is missing, but the log or the state file exists" });
    }
    Ok(Identity {
        cluster: owner.cluster,
        node: owner.node,
        name: owner.name.clone(),
        incarnation: owner.incarnation,
        boot_count: 0,
        salt: owner.salt,
        has_log: false,
        feature_level: owner.feature_level,
    })
}

fn encode_identity(identity: &Identity, markers: &BTreeMap<&'static str, String>) -> String {
    let Identity { cluster, node, name, incarnation, boot_count, salt, has_log, feature_level } = identity;
    let mut text = format!(
        "{HEADER_LINE}\nformat {FORMAT_VERSION}\ncluster {cluster:016x}\nnode {node:016x}\nname {name}\nincarnation {incarnation}\n\
         boots {boot_count}\nsalt {salt:016x}\nlog {has_log}\n"
    );
    // Feature level 0 has no `level` line.
    text.extend((*feature_level > 0).then(|| format!("level {feature_level}\n")));
    text.extend(markers.iter().map(|(marker_name, value)| format!("{marker_name} {value}\n")));
    let checksum = crc32fast::hash(text.as_bytes());
    format!("{text}checksum {checksum:08x}\n")
}

/// Reads the identity; `None` if the file does not exist.
#[allow(clippy::type_complexity)]
fn read_identity(path: &Path) -> Result<Option<(Identity, BTreeMap<&'static str, String>)>, DirError> {
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", path)(error)),
    };
    let damaged_error = |what| DirError::Damaged { path: path.to_owned(), what };
    if metadata.len() > IDENTITY_BYTES_MAX {
        return Err(damaged_error("it is too large"));
    }
    let bytes = fs::read(path).map_err(io_error("read", path))?;
    let text = String::from_utf8(bytes).map_err(|_| damaged_error("it is not text"))?;
    // In every version the last line is a checksum of all lines before it, and the second line is the format.
    let (text, checksum) = text.rsplit_once("checksum ").ok_or_else(|| damaged_error("it has no checksum"))?;
    if checksum != format!("{:08x}\n", crc32fast::hash(text.as_bytes())) {
        return Err(damaged_error("checksum mismatch"));
    }
    let mut lines = text.lines();
    let mut line = |name: &str| lines.next().and_then(|line| line.strip_prefix(name));
    line(HEADER_LINE).ok_or_else(|| damaged_error("its first line is not an identity header"))?;
    let format_version =
        line("format ").and_then(|format_version| format_version.parse().ok()).ok_or_else(|| damaged_error("it has no format version"))?;
    if format_version > FORMAT_VERSION {
        let path = path.parent().unwrap_or(path).to_owned();
        return Err(DirError::NewerFormat { path, found: format_version });
    }
    let parsed_identity = || -> Option<Identity> {
        Some(Identity {
            cluster: u64::from_str_radix(line("cluster ")?, 16).ok()?,
            node: u64::from_str_radix(line("node ")?, 16).ok()?,
            name: line("name ")?.to_owned(),
            incarnation: line("incarnation ")?.parse().ok()?,
            boot_count: line("boots ")?.parse().ok()?,
            salt: u64::from_str_radix(line("salt ")?, 16).ok()?,
            has_log: line("log ")?.parse().ok()?,
            // Releases without feature levels omit this line.
            feature_level: line("level ").and_then(|level| level.parse().ok()).unwrap_or(0),
        })
    }();
    let identity = parsed_identity.ok_or_else(|| damaged_error("a line is missing"))?;
    let parse_marker = |line: &str| {
        let (what, value) = line.split_once(' ')?;
        Some((*MARKERS.iter().find(|known_marker| **known_marker == what)?, value.to_owned()))
    };
    Ok(Some((identity, text.lines().skip(IDENTITY_LINE_COUNT).filter_map(parse_marker).collect_map())))
}

pub(crate) fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirError {
    move |source| DirError::Io { operation, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Disk;

    fn owner() -> Owner {
        Owner { cluster: 1, node: 2, name: "n2".into(), incarnation: 30, salt: 4, feature_level: 1 }
    }

    #[test]
    fn open_counts_boots_and_keeps_the_identity() {
        let scratch = tempfile::tempdir().unwrap();
        for boot_count in 1..=3 {
            let later_owner = Owner { incarnation: 30 + boot_count, name: format!("n{boot_count}"), salt: boot_count, ..owner() };
            let dir = DataDir::open(scratch.path().join("a/b"), &later_owner).expect("the data directory opens");
            let expected =
                Identity { cluster: 1, node: 2, name: "n1".into(), incarnation: 31, boot_count, salt: 1, has_log: false, feature_level: 1 };
            assert_eq!(dir.identity(), &expected);
        }
    }

    #[test]
    fn open_rejects_a_locked_directory() {
        let scratch = tempfile::tempdir().unwrap();
        let first = DataDir::open(scratch.path(), &owner()).expect("the data directory opens");
        let error = DataDir::open(scratch.path(), &owner()).expect_err("the directory is locked");
        assert!(matches!(&error, DirError::Locked { path } if path == scratch.path()), "{error}");
        drop(first);
        let boot_count = DataDir::open(scratch.path(), &owner()).expect("the lock is released").identity().boot_count;
        assert_eq!(boot_count, 2, "a rejected open does not count as a boot");
    }

    #[test]
    fn open_rejects_another_nodes_directory() {
        let scratch = tempfile::tempdir().unwrap();
        drop(DataDir::open(scratch.path(), &owner()).expect("the data directory opens"));
        for other_owner in [Owner { node: 3, ..owner() }, Owner { cluster: 9, ..owner() }] {
            let error = DataDir::open(scratch.path(), &other_owner).expect_err("the directory belongs to another node");
            assert!(matches!(error, DirError::WrongOwner { found_node: 2, found_cluster: 1, .. }), "{error}");
        }
    }

    #[test]
    fn identity_with_any_changed_byte_is_damaged() {
        let scratch = tempfile::tempdir().unwrap();
        drop(DataDir::open(scratch.path(), &owner()).expect("the data directory opens"));
        let path = scratch.path().join("identity");
        let contents = fs::read(&path).expect("the read succeeds");
        for offset in 0..contents.len() {
            let mut corrupted_contents = contents.clone();
            corrupted_contents[offset] ^= 1;
            fs::write(&path, &corrupted_contents).expect("the write succeeds");
            let error = DataDir::open(scratch.path(), &owner()).expect_err("the identity is damaged");
            assert!(matches!(error, DirError::Damaged { .. }), "byte {offset}: {error}");
        }
        fs::write(&path, &contents[..contents.len() / 2]).expect("the write succeeds");
        assert!(matches!(DataDir::open(scratch.path(), &owner()), Err(DirError::Damaged { .. })));
    }

    #[test]
    fn missing_identity_beside_a_log_is_damage() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = DataDir::open(scratch.path(), &owner()).expect("the data directory opens");
        fs::write(dir.log_directory().join("0000000000000000.wal"), b"x").expect("the write succeeds");
        drop(dir);
        fs::remove_file(scratch.path().join("identity")).expect("the removal succeeds");
        assert!(matches!(DataDir::open(scratch.path(), &owner()), Err(DirError::Damaged { .. })));
    }

    #[test]
    fn markers_persist_until_an_older_release_rewrites_the_identity() {
        let scratch = tempfile::tempdir().unwrap();
        let mut dir = DataDir::open(scratch.path(), &owner()).expect("the data directory opens");
        assert_eq!((dir.marker("joined"), dir.is_state_lost(false), dir.is_state_lost(true)), (None, false, true));
        dir.set_marker("joined", "a word and another").expect("the write succeeds");
        dir.mark_state_created().expect("the write succeeds");
        drop(dir);
        let dir = DataDir::open(scratch.path(), &owner()).expect("the data directory opens");
        assert_eq!((dir.marker("joined"), dir.is_state_lost(false)), (Some("a word and another"), true));
        let mut disk = dir.log_disk().expect("the data directory opens");
        assert_eq!(disk.recorded_newest().expect("the read succeeds"), None);
        disk.record_newest(7).expect("the newest segment is recorded");
        disk.record_newest(9).expect("the newest segment is recorded");
        assert_eq!(dir.log_disk().expect("the data directory opens").recorded_newest().expect("the read succeeds"), Some(9));

        // Simulate a release at feature level 0, which writes only the fixed lines.
        let identity_without_markers = encode_identity(&Identity { feature_level: 0, ..dir.identity().clone() }, &BTreeMap::new());
        assert_eq!(identity_without_markers.lines().count(), IDENTITY_LINE_COUNT + 1);
        drop(dir);
        fs::write(scratch.path().join("identity"), identity_without_markers).expect("the write succeeds");
        let dir = DataDir::open(scratch.path(), &owner()).expect("the data directory opens");
        assert_eq!((dir.marker("joined"), dir.is_state_lost(false), dir.identity().feature_level), (None, false, 0));
        assert_eq!(
            dir.log_disk().expect("the data directory opens").recorded_newest().expect("the read succeeds"),
            None,
            "the older release may have created newer segments"
        );
    }

    #[test]
    fn open_rejects_a_newer_format() {
        let scratch = tempfile::tempdir().unwrap();
        let text = format!("{HEADER_LINE}\nformat 2\nsomething else\n");
        let checksum = crc32fast::hash(text.as_bytes());
        fs::write(scratch.path().join("identity"), format!("{text}checksum {checksum:08x}\n")).expect("the write succeeds");
        let error = DataDir::open(scratch.path(), &owner()).expect_err("the directory has a newer format");
        assert!(matches!(error, DirError::NewerFormat { found: 2, .. }), "{error}");
    }

    #[test]
    fn marked_log_must_exist() {
        let scratch = tempfile::tempdir().unwrap();
        let mut dir = DataDir::open(scratch.path(), &owner()).expect("the data directory opens");
        assert!(!dir.log_options().must_exist);
        dir.mark_log_created().expect("the write succeeds");
        drop(dir);
        let dir = DataDir::open(scratch.path(), &owner()).expect("the data directory opens");
        assert!(dir.log_options().must_exist);
        assert_eq!((dir.log_options().identity.node, dir.log_options().salt), (2, 4));
    }

    #[test]
    fn open_rejects_invalid_node_names() {
        let scratch = tempfile::tempdir().unwrap();
        for name in ["a\nboots 9".to_owned(), "x".repeat(256)] {
            let result = DataDir::open(scratch.path(), &Owner { name, ..owner() });
            assert!(matches!(result, Err(DirError::InvalidName { .. })));
        }
    }
}
