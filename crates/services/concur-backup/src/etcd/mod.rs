//! etcd's snapshot format: a bbolt database with etcd's buckets. Concur imports it to migrate from etcd, and exports it to migrate back.
//!
//! | bucket | keys and values |
//! | --- | --- |
//! | `key` | a revision (8 bytes, `_`, an 8-byte sub-revision, and `t` for a tombstone; big-endian): a `KeyValue` |
//! | `lease` | an id (8 bytes): a `Lease` |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev`: a revision; `consistent_index`, `term` (8 bytes), `confState` (JSON), `storageVersion` |
//! | `alarm` | an `AlarmMember`: an empty value |
//! | `members`, `members_removed`, `cluster` | the membership, which a restored cluster discards |
//! | `auth`, `authUsers`, `authRoles` | whether auth is enabled; users; roles |
//!
//! [`Exporter`] writes a file from a view of the engine. [`inspect`] and [`Importer`] read one. Both directions preserve the whole history
//! since the last compaction: versions, tombstones, create revisions, leases with their remaining TTL, alarms, users and roles.
//!
//! An exported file has no cluster version and the storage version of etcd 3.6, so that etcd 3.4 and later accept it.

mod data_dir;
mod export;
mod import;
mod member_choice;
mod wal;

#[cfg(test)]
mod tests;

#[cfg(fuzzing)]
pub(crate) use data_dir::DataDirectory;
pub use data_dir::DirectoryError;
pub use export::{ExportError, ExportMetadata, Exporter};
pub use import::{FileError, FileOptions, Summary};
pub use import::{Importer, inspect, is_bbolt_file};
pub use member_choice::{EtcdChoice, EtcdImportError, EtcdMember, choose_etcd};
pub use wal::LogError;

use concur_kv::Revision;
use concur_proto::mvccpb;

const KEY: &[u8] = b"key";
const LEASE: &[u8] = b"lease";
const META: &[u8] = b"meta";
const ALARM: &[u8] = b"alarm";
const AUTH: &[u8] = b"auth";
const AUTH_USERS: &[u8] = b"authUsers";
const AUTH_ROLES: &[u8] = b"authRoles";
const MEMBERS: &[u8] = b"members";
const MEMBERS_REMOVED: &[u8] = b"members_removed";
const CLUSTER: &[u8] = b"cluster";

const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";

/// The suffix of a deletion's key.
const TOMBSTONE: u8 = b't';
const REVISION_BYTES: usize = 17;

/// Encodes a revision and a sub-revision as a key.
fn revision_key(revision: Revision, sub_revision: u64) -> [u8; REVISION_BYTES] {
    let mut key = [b'_'; REVISION_BYTES];
    key[..8].copy_from_slice(&revision.0.to_be_bytes());
    key[9..].copy_from_slice(&sub_revision.to_be_bytes());
    key
}

/// Converts a version of a key to its record in the bucket `key`.
fn key_value(kv: concur_kv::KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision.0,
        mod_revision: kv.mod_revision.0,
        version: kv.version,
        value: kv.value,
        lease: kv.lease.0,
    }
}

/// Decodes a key into its revision, its sub-revision and whether it is a tombstone.
fn parse_revision_key(key: &[u8]) -> Option<(Revision, u64, bool)> {
    let (key, is_tombstone) = match key {
        [key @ .., TOMBSTONE] if key.len() == REVISION_BYTES => (key, true),
        key => (key, false),
    };
    let [revision @ .., b'_', _, _, _, _, _, _, _, _] = key else { return None };
    let revision = i64::from_be_bytes(revision.try_into().ok()?);
    let sub_revision = i64::from_be_bytes(key[9..].try_into().ok()?);
    Some((Revision(revision), u64::try_from(sub_revision).ok()?, is_tombstone)).filter(|(revision, ..)| revision.0 >= 0)
}
