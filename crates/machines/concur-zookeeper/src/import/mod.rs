//! Converts ZooKeeper's snapshot and transaction logs into a tree. The caller reads and decompresses the files.
//!
//! [`Import`] loads the latest snapshot and replays the later transactions, as a server of release 3.4 to 3.9 does at startup. Unlike a
//! server, it fails on a damaged file, a gap between zxids or a wrong digest.

mod database;
mod error;
mod header;
mod log;
mod snapshot;

pub(crate) use database::{CONTAINER_OWNER, TTL_OWNER};
pub use error::ImportError;
pub use log::last_transaction;

use bytes::Bytes;
use concur_tree::{Tree, Zxid};
use database::Database;
use log::{LogReader, Transaction};
use std::collections::BTreeSet;

/// The result of comparing the nodes with the digest that ZooKeeper stores from release 3.6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DigestCheck {
    /// The files have no digest of the final state.
    Absent,
    /// The nodes are those that ZooKeeper had.
    Matches,
    /// The nodes differ: a file is missing, or this server had diverged from its leader.
    Differs,
}

/// A finished import.
#[derive(Debug)]
#[non_exhaustive]
pub struct ImportedTree {
    /// The tree. It has only the sessions that own ephemeral nodes, and no client can resume them.
    pub tree: Tree,
    /// The number of transactions that followed the snapshot.
    pub transaction_count: u64,
    /// Whether the nodes match ZooKeeper's digest.
    pub digest: DigestCheck,
    /// The ACL schemes that a tree does not know, and whose entries match no client.
    pub unknown_schemes: BTreeSet<String>,
}

/// An import in progress.
#[derive(Debug)]
pub struct Import {
    database: Database,
    /// The zxid in the snapshot's name. The snapshot has all transactions up to it.
    start_zxid: u64,
    /// The latest transaction of which the snapshot may have a part.
    fuzzy_zxid: u64,
    last_zxid: u64,
    transaction_count: u64,
    expected_digest: Option<u64>,
}

impl Import {
    /// Starts without a snapshot, as release 3.4 does. The log must then begin with the first transaction.
    pub fn without_snapshot() -> Self {
        Self { database: Database::initial(), start_zxid: 0, fuzzy_zxid: 0, last_zxid: 0, transaction_count: 0, expected_digest: None }
    }

    /// Starts from an uncompressed snapshot. `zxid` is the number in the file's name.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is damaged or truncated.
    pub fn from_snapshot(Zxid(zxid): Zxid, contents: &Bytes) -> Result<Self, ImportError> {
        let snapshot = snapshot::decode(contents)?;
        let expected_digest = snapshot.digest.filter(|_| snapshot.end_zxid == zxid);
        let (database, fuzzy_zxid) = (snapshot.database, snapshot.end_zxid);
        Ok(Self { database, start_zxid: zxid, fuzzy_zxid, last_zxid: zxid, transaction_count: 0, expected_digest })
    }

    /// Given the ascending zxids in the names of all logs, returns the index of the first log that must be replayed.
    pub fn first_needed_log(&self, zxids: &[Zxid]) -> usize {
        zxids.partition_point(|zxid| zxid.0 <= self.start_zxid.saturating_add(1)).saturating_sub(1)
    }

    /// Replays the next log.
    ///
    /// # Errors
    ///
    /// Fails if the log is damaged or does not continue the previous file. Only [`ImportError::TornTail`] may be ignored.
    pub fn replay_log(&mut self, contents: &Bytes) -> Result<(), ImportError> {
        let mut reader = LogReader::new(contents)?;
        while let Some(transaction) = reader.next_transaction()? {
            if transaction.zxid > self.start_zxid || self.transaction_count > 0 {
                self.replay(transaction)?;
            }
        }
        Ok(())
    }

    fn replay(&mut self, transaction: Transaction) -> Result<(), ImportError> {
        let (previous, next) = (self.last_zxid, transaction.zxid);
        // Each leader starts a new high half, and counts from 1. A leader may have written nothing.
        let starts_epoch = next >> 32 > previous >> 32 && next as u32 == 1;
        if next != previous.wrapping_add(1) && !starts_epoch {
            return Err(ImportError::Gap { previous, next });
        }
        (self.last_zxid, self.transaction_count) = (next, self.transaction_count + 1);
        // A failed write has no digest, and changes nothing.
        if transaction.digest.is_some() || !transaction.changes.is_empty() {
            self.expected_digest = transaction.digest;
        }
        self.database.apply(transaction);
        Ok(())
    }

    /// Builds the tree. `/zookeeper/config` keeps only its ACL, because it lists the old servers.
    ///
    /// # Errors
    ///
    /// Fails if the logs end before the snapshot does, or the nodes do not form a tree.
    pub fn finish(self) -> Result<ImportedTree, ImportError> {
        // A zxid whose counter is 0 marks the start of an epoch, and is no transaction.
        if self.fuzzy_zxid > self.last_zxid && self.fuzzy_zxid as u32 != 0 {
            return Err(ImportError::LogTooShort { needed: self.fuzzy_zxid, last: self.last_zxid });
        }
        if self.last_zxid > i64::MAX as u64 {
            return Err(ImportError::Inconsistent(format!("the last zxid, {:#x}, is negative", self.last_zxid)));
        }
        let digest = match self.expected_digest {
            None => DigestCheck::Absent,
            Some(digest) if self.database.has_digest(digest) => DigestCheck::Matches,
            Some(_) => DigestCheck::Differs,
        };
        let unknown_schemes = self.database.unknown_schemes();
        let tree = self.database.into_tree(Zxid(self.last_zxid))?;
        Ok(ImportedTree { tree, transaction_count: self.transaction_count, digest, unknown_schemes })
    }
}
