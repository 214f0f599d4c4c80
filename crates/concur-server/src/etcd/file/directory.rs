//! The data directory of a stopped etcd: what its database has applied, and what its log holds beyond that.
//!
//! etcd writes the database later than the log, every 100 ms and when etcd stops. `consistent_index` in it is the last entry that it has
//! applied. etcd 3.4 writes that number down only with a change of keys or users, so it may have applied more; the database itself shows
//! which lease entries it has applied.

use super::log::{Effect, Entry, LogEnd, LogError, Position, read_end};
use super::{LEASE, MEMBERS, META};
use crate::node::refuse::{DATABASE, LOG, is_etcd};
use concur_bolt::{BoltError, Reader, Sealed};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

/// Why a data directory of an etcd cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// It is not an etcd's data directory.
    #[error("{} is no data directory of an etcd: it has no {DATABASE}. Name the one that etcd was started with (--data-dir)", path.display())]
    Other {
        /// The directory.
        path: PathBuf,
    },
    /// An etcd has it open.
    #[error("an etcd runs on {}. Stop it with SIGTERM, and wait until it has ended", path.display())]
    Running {
        /// The directory.
        path: PathBuf,
    },
    /// The operating system refused.
    #[error("cannot read {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// Its database cannot be read.
    #[error("{}: {error}", path.display())]
    Database {
        /// The file.
        path: PathBuf,
        /// Why.
        error: BoltError,
    },
    /// Its log cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// A data directory. No etcd starts on it as long as this lives.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    pub(crate) database: PathBuf,
    /// The last entry that the database says it has applied.
    pub(crate) applied: u64,
    /// Whether that number may lag, as in etcd 3.4.
    pub(crate) lags: bool,
    /// All members by id, and whether each votes.
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) log: LogEnd,
    leases: BTreeSet<i64>,
    /// Held for its lock.
    _held: File,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) votes: bool,
}

impl Directory {
    /// Reads a directory. Nothing in it is changed.
    pub(crate) fn open(path: &Path) -> Result<Self, DirectoryError> {
        let database = path.join(DATABASE);
        if !is_etcd(path) || !database.is_file() {
            return Err(DirectoryError::Other { path: path.to_owned() });
        }
        let io = |source| DirectoryError::Io { path: database.clone(), source };
        let file = File::open(&database).map_err(io)?;
        // A running etcd holds the lock exclusively; a starting one waits until this file is closed.
        match file.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DirectoryError::Running { path: path.to_owned() }),
            Err(TryLockError::Error(error)) => return Err(io(error)),
        }
        let held = file.try_clone().map_err(io)?;
        let bytes = file.metadata().map_err(io)?.len();
        let said = Said::read(file, bytes).map_err(|error| DirectoryError::Database { path: database.clone(), error })?;
        let log = read_end(&path.join(LOG), said.applied)?;
        let Said { applied, lags, members, leases } = said;
        Ok(Self { path: path.to_owned(), database, applied, lags, members, log, leases, _held: held })
    }

    /// Whether its member voted for an entry by writing it down.
    pub(crate) fn holds(&self, at: Position) -> bool {
        let found = self.log.beyond.binary_search_by_key(&at.index, |entry| entry.at.index);
        at.index <= self.applied || found.is_ok_and(|found| self.log.beyond[found].at == at)
    }

    /// The entries of a log that the database lacks and that change imported data.
    pub(crate) fn lacks<'e>(&self, entries: &'e [Entry]) -> Vec<&'e Entry> {
        let mut last_of_lease = BTreeMap::new();
        let mut lacking: Vec<&Entry> = Vec::new();
        for entry in entries.iter().filter(|entry| entry.at.index > self.applied) {
            match entry.effect {
                Effect::Granted(id) | Effect::Revoked(id) => drop(last_of_lease.insert(id, entry)),
                Effect::Store | Effect::Snapshot => lacking.push(entry),
                Effect::Nothing | Effect::Votes(_) | Effect::Leaves(_) => {}
            }
        }
        let differs = |(id, entry): &(i64, &Entry)| self.leases.contains(id) != matches!(entry.effect, Effect::Granted(_));
        lacking.extend(last_of_lease.into_iter().filter(differs).map(|(_, entry)| entry));
        lacking
    }
}

/// The applied index and the membership that a database records.
#[derive(Default)]
struct Said {
    applied: u64,
    lags: bool,
    members: BTreeMap<u64, Member>,
    leases: BTreeSet<i64>,
}

impl Said {
    fn read(file: File, bytes: u64) -> Result<Self, BoltError> {
        let mut reader = Reader::open(file, Sealed::of_size(bytes).bytes)?;
        let mut said = Self { lags: true, ..Self::default() };
        for entry in reader.bucket(META)?.into_iter().flatten() {
            let (key, value) = entry?;
            match &key[..] {
                b"consistent_index" => said.applied = value[..].try_into().map_or(0, u64::from_be_bytes),
                // etcd 3.5 began to write it, and to write both with every change.
                b"term" => said.lags = false,
                _ => {}
            }
        }
        for entry in reader.bucket(LEASE)?.into_iter().flatten() {
            said.leases.extend(entry?.0[..].try_into().map(i64::from_be_bytes));
        }
        for entry in reader.bucket(MEMBERS)?.into_iter().flatten() {
            let (key, value) = entry?;
            let Some(id) = std::str::from_utf8(&key).ok().and_then(|key| u64::from_str_radix(key, 16).ok()) else { continue };
            let told: serde_json::Value = serde_json::from_slice(&value).unwrap_or_default();
            let votes = !told["isLearner"].as_bool().unwrap_or(false);
            said.members.insert(id, Member { name: told["name"].as_str().unwrap_or_default().to_owned(), votes });
        }
        Ok(said)
    }
}
