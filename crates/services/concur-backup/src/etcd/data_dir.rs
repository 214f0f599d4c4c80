//! Reads the data directory of a stopped etcd: the entries that its database has applied, and the later entries in its log.
//!
//! etcd commits the database after the log, every 100 ms and at shutdown. The database's `consistent_index` is the last applied entry. etcd
//! 3.4 updates that index only when keys or users change, so it may have applied more. The lease bucket shows which lease entries were
//! applied.

use super::wal::{Effect, Entry, LogError, LogTail, Position, read_tail};
use super::{LEASE, MEMBERS, META};
use concur_bolt::{BoltError, Reader, Trailer};
use concur_node::etcd_guard::{ETCD_DATABASE_PATH, ETCD_WAL_PATH, is_etcd_data_dir};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

/// An error in reading an etcd data directory.
#[derive(thiserror::Error)]
pub enum DirectoryError {
    /// The path is not an etcd data directory.
    #[error("{} is not an etcd data directory: it has no {ETCD_DATABASE_PATH}. Pass the directory that etcd was started with (--data-dir)", path.display())]
    Other {
        /// The directory.
        path: PathBuf,
    },
    /// A running etcd has locked the directory.
    #[error("etcd is still running on {}. Stop it with SIGTERM, and wait until it has exited", path.display())]
    Running {
        /// The directory.
        path: PathBuf,
    },
    /// An I/O operation failed.
    #[error("cannot read {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The database cannot be read.
    #[error("{}: {error}", path.display())]
    Database {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: BoltError,
    },
    /// The write-ahead log cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
}

concur_base::debug_as_display!(DirectoryError);

/// An open etcd data directory. Its lock keeps etcd from starting on it.
#[derive(Debug)]
pub(crate) struct DataDirectory {
    pub(crate) path: PathBuf,
    pub(crate) database: PathBuf,
    /// The database's `consistent_index`.
    pub(crate) applied_index: u64,
    /// Whether more entries than `applied_index` may have been applied, as in etcd 3.4.
    pub(crate) applied_index_may_lag: bool,
    /// All members, by id.
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) log: LogTail,
    leases: BTreeSet<i64>,
    _lock: File,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) is_voter: bool,
}

impl DataDirectory {
    /// Opens and reads a directory without modifying it.
    pub(crate) fn open(path: &Path) -> Result<Self, DirectoryError> {
        let database = path.join(ETCD_DATABASE_PATH);
        if !is_etcd_data_dir(path) || !database.is_file() {
            return Err(DirectoryError::Other { path: path.to_owned() });
        }
        let io_error = |source| DirectoryError::Io { path: database.clone(), source };
        let file = File::open(&database).map_err(io_error)?;
        // A running etcd holds the lock exclusively; a starting one waits until this file is closed.
        match file.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DirectoryError::Running { path: path.to_owned() }),
            Err(TryLockError::Error(error)) => return Err(io_error(error)),
        }
        let lock = file.try_clone().map_err(io_error)?;
        let bytes = file.metadata().map_err(io_error)?.len();
        let metadata = DatabaseMetadata::read(file, bytes).map_err(|error| DirectoryError::Database { path: database.clone(), error })?;
        let log = read_tail(&path.join(ETCD_WAL_PATH), metadata.applied_index)?;
        let DatabaseMetadata { applied_index, applied_index_may_lag, members, leases } = metadata;
        Ok(Self { path: path.to_owned(), database, applied_index, applied_index_may_lag, members, log, leases, _lock: lock })
    }

    /// Whether this member has persisted an entry, and so counts towards its quorum.
    pub(crate) fn has_entry(&self, position: Position) -> bool {
        let search_result = self.log.unapplied_entries.binary_search_by_key(&position.index, |entry| entry.position.index);
        position.index <= self.applied_index
            || search_result.is_ok_and(|search_result| self.log.unapplied_entries[search_result].position == position)
    }

    /// Selects the entries that change imported data and are missing from the database.
    pub(crate) fn unapplied_entries<'e>(&self, entries: &'e [Entry]) -> Vec<&'e Entry> {
        let mut last_entry_by_lease = BTreeMap::new();
        let mut unapplied_entries: Vec<&Entry> = Vec::new();
        for entry in entries.iter().filter(|entry| entry.position.index > self.applied_index) {
            match entry.effect {
                Effect::GrantLease(id) | Effect::RevokeLease(id) => drop(last_entry_by_lease.insert(id, entry)),
                Effect::ChangeStore | Effect::Snapshot => unapplied_entries.push(entry),
                Effect::NoChange | Effect::AddVoter(_) | Effect::RemoveVoter(_) => {}
            }
        }
        let differs_from_database = |(id, entry): &(i64, &Entry)| self.leases.contains(id) != matches!(entry.effect, Effect::GrantLease(_));
        unapplied_entries.extend(last_entry_by_lease.into_iter().filter(differs_from_database).map(|(_, entry)| entry));
        unapplied_entries
    }
}

/// The applied index and the membership that a database records.
#[derive(Default)]
struct DatabaseMetadata {
    applied_index: u64,
    applied_index_may_lag: bool,
    members: BTreeMap<u64, Member>,
    leases: BTreeSet<i64>,
}

impl DatabaseMetadata {
    fn read(file: File, bytes: u64) -> Result<Self, BoltError> {
        let mut reader = Reader::open(file, Trailer::from_file_size(bytes).database_bytes)?;
        let mut metadata = Self { applied_index_may_lag: true, ..Self::default() };
        for entry in reader.bucket(META)?.into_iter().flatten() {
            let (key, value) = entry?;
            match &key[..] {
                b"consistent_index" => metadata.applied_index = value[..].try_into().map_or(0, u64::from_be_bytes),
                // etcd 3.5 introduced this key, and updates it and the index on every change.
                b"term" => metadata.applied_index_may_lag = false,
                _ => {}
            }
        }
        for entry in reader.bucket(LEASE)?.into_iter().flatten() {
            metadata.leases.extend(entry?.0[..].try_into().map(i64::from_be_bytes));
        }
        for entry in reader.bucket(MEMBERS)?.into_iter().flatten() {
            let (key, value) = entry?;
            let Some(id) = std::str::from_utf8(&key).ok().and_then(|key| u64::from_str_radix(key, 16).ok()) else { continue };
            let json: serde_json::Value = serde_json::from_slice(&value).unwrap_or_default();
            let is_voter = !json["isLearner"].as_bool().unwrap_or(false);
            metadata.members.insert(id, Member { name: json["name"].as_str().unwrap_or_default().to_owned(), is_voter });
        }
        Ok(metadata)
    }
}
