//! Imports a store from an etcd snapshot file. The file is untrusted, so everything in it is validated.
//!
//! The import makes three passes. The first validates the versions and decides which to keep, the second hashes those, and the third emits
//! the state entries. Only the first looks keys up. It leaves a few flags for each version, which is less than the node holds in memory.

use super::{ALARM, AUTH, AUTH_ROLES, AUTH_USERS, FINISHED_COMPACTION, KEY, LEASE, META, SCHEDULED_COMPACTION, parse_revision_key};
use bytes::Bytes;
use concur_base::Corrupt;
use concur_base::helpers::{FNV_OFFSET_BASIS, hash_field};
use concur_bolt::{BoltError, Reader, Trailer};
use concur_kv::{
    Access, Alarm, AlarmKind, AuthRevision, KeyValue, LEASE_TTL_MAX_S, LeaseId, Permission, PortableAuth, PortableEntry, PortableLease,
    PortableSummary, PortableVersion, QUOTA_BYTES, Revision, Role,
};
use concur_proto::{authpb, etcdserverpb, leasepb, mvccpb};
use prost::Message;
use std::collections::{BTreeMap, HashMap};
use std::io::{Read, Seek, SeekFrom};

/// The offset of the magic number in a bbolt meta page.
const MAGIC_OFFSET: usize = 16;
const MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
/// A higher term in etcd's format was exported in an epoch from the clock. The restored group's term gets such an epoch again, and as its
/// base the term would overflow the Raft index.
const IMPORTED_TERM_MAX: u64 = 1 << 24;

/// An error in reading an etcd snapshot file.
#[derive(thiserror::Error)]
pub enum FileError {
    /// The file is not a bbolt database, or its pages are corrupt.
    #[error("{0}. Discard the file, and take or fetch another snapshot")]
    Bolt(BoltError),
    /// The trailing hash is missing or does not match the contents.
    #[error("{0}. A file copied from an etcd data directory has no hash: pass --skip-hash-check. If etcd sent the file, it is damaged")]
    Hash(BoltError),
    /// The database's contents are inconsistent.
    #[error("the database is damaged: {what}. Discard the file, and take or fetch another snapshot")]
    Damaged {
        /// A description of the inconsistency.
        what: String,
    },
}

concur_base::debug_as_display!(FileError);

impl From<BoltError> for FileError {
    fn from(error: BoltError) -> Self {
        Self::Bolt(error)
    }
}

impl From<std::io::Error> for FileError {
    fn from(error: std::io::Error) -> Self {
        Self::Bolt(error.into())
    }
}

impl From<Corrupt> for FileError {
    fn from(error: Corrupt) -> Self {
        Self::Damaged { what: error.to_string() }
    }
}

/// Options for reading an etcd snapshot file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileOptions {
    /// Skips checking the hash at the end of the file, which may then be missing.
    pub skip_hash: bool,
    /// The amount to bump the revision by. All earlier revisions are compacted, so that no client sees a known revision with different
    /// contents.
    pub raise: u64,
    /// The lowest epoch in which a restored namespace starts. Fencing tokens begin with the epoch, so this keeps them above those of a
    /// cluster that the file knows nothing about.
    pub epoch_min: u64,
}

/// A summary of an etcd snapshot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The store's revision, after any requested bump.
    pub revision: i64,
    /// The oldest readable revision, or −1 if nothing was compacted.
    pub compacted: i64,
    /// The number of live keys.
    pub keys: u64,
    /// The number of retained versions and tombstones.
    pub versions: u64,
    /// The number of leases.
    pub leases: u64,
    /// The etcd storage version in the file, or empty.
    pub storage_version: String,
    /// The Raft term of the source cluster.
    pub term: u64,
    /// The size of the database.
    pub bytes: u64,
    /// Whether the trailing SHA-256 was verified.
    pub hash_checked: bool,
    /// A hash of all imported data.
    pub hash: u64,
    /// Users and roles, in snapshot order.
    auth: Vec<PortableAuth>,
    alarms: Vec<Alarm>,
    leases_by_id: BTreeMap<LeaseId, ImportedLease>,
    /// The flags of each version in the file, in order.
    version_flags: Vec<VersionFlags>,
}

/// A lease's granted and remaining TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ImportedLease {
    ttl_s: i64,
    remaining_s: i64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct VersionFlags {
    /// Whether it is at or above the compacted revision.
    is_recent: bool,
    /// Whether it is its key's value at the compacted revision.
    is_base: bool,
    /// Whether it is its key's present value.
    is_live: bool,
}

/// Whether a file that starts with these bytes is a bbolt database.
pub fn is_bbolt_file(prefix: &[u8]) -> bool {
    prefix.get(MAGIC_OFFSET..MAGIC_OFFSET + MAGIC.len()) == Some(&MAGIC)
}

/// Validates a whole file and summarises its contents.
pub fn inspect<R: Read + Seek>(mut file: R, options: FileOptions) -> Result<Summary, FileError> {
    let trailer = Trailer::from_file_size(file.seek(SeekFrom::End(0))?);
    if !options.skip_hash {
        trailer.verify(&mut file).map_err(|error| match error {
            BoltError::HashMismatch | BoltError::HashMissing => FileError::Hash(error),
            error => FileError::Bolt(error),
        })?;
    }
    let mut reader = Reader::open(file, trailer.database_bytes)?;
    let auth = read_auth(&mut reader)?;
    let meta = read_meta(&mut reader)?;
    let leases_by_id = read_leases(&mut reader)?;
    let alarms = read_alarms(&mut reader)?;
    let mut summary = Summary {
        revision: Revision::EMPTY.0.max(meta.compacted_revision.0),
        compacted: meta.compacted_revision.0,
        keys: 0,
        versions: 0,
        leases: leases_by_id.len() as u64,
        storage_version: meta.storage_version,
        term: meta.term,
        bytes: trailer.database_bytes,
        hash_checked: !options.skip_hash,
        hash: FNV_OFFSET_BASIS,
        auth,
        alarms,
        leases_by_id,
        version_flags: Vec::new(),
    };
    // A bump compacts every revision in the file.
    let compacted = if options.raise > 0 { Revision(i64::MAX) } else { meta.compacted_revision };
    index_keys(&mut reader, &mut summary, compacted)?;
    if options.raise > 0 {
        let bumped_revision = i64::try_from(options.raise).ok().and_then(|bump| summary.revision.checked_add(bump));
        summary.revision = bumped_revision
            .filter(|&revision| revision < i64::MAX / 2)
            .ok_or_else(|| corruption_error("the revision bump is too large"))?;
        summary.compacted = summary.revision;
    }
    verify_and_hash(&mut reader, &mut summary)?;
    Ok(summary)
}

/// Converts a file that passed [`inspect`] into state entries.
pub struct Importer<'a, R> {
    reader: Reader<R>,
    summary: &'a Summary,
}

impl<'a, R: Read + Seek> Importer<'a, R> {
    /// `summary` must come from the same file.
    pub fn new(file: R, summary: &'a Summary) -> Result<Self, FileError> {
        Ok(Self { reader: Reader::open(file, summary.bytes)?, summary })
    }

    /// Emits the state entries in order. Remaining lease TTLs count from `from_ms`, on the lease clock.
    pub fn emit_entries<E: From<FileError>>(mut self, from_ms: u64, mut emit: impl FnMut(Bytes, Bytes) -> Result<(), E>) -> Result<(), E> {
        let summary = self.summary;
        let mut put = |entry: &PortableEntry| {
            let (key, value) = entry.to_entry().map_err(FileError::from)?;
            emit(key, value)
        };
        for entry in &summary.auth {
            put(&PortableEntry::Auth(entry.clone()))?;
        }
        for (&id, lease) in &summary.leases_by_id {
            let remaining_ms = u64::try_from(lease.remaining_s).unwrap_or(0).saturating_mul(1000);
            put(&PortableEntry::Lease(PortableLease { id, ttl_s: lease.ttl_s, deadline_ms: from_ms.saturating_add(remaining_ms) }))?;
        }
        put(&PortableEntry::Summary(PortableSummary {
            revision: Revision(summary.revision),
            compacted: Revision(summary.compacted),
            compacting: false,
            paused_ms: 0,
            agreed_ms: None,
            quota_bytes: QUOTA_BYTES,
            alarms: summary.alarms.clone(),
        }))?;
        for (index, version) in read_versions(&mut self.reader)?.enumerate() {
            if let Some(version) = summary.filter_version(index, version?) {
                put(&PortableEntry::Version(version))?;
            }
        }
        Ok(())
    }
}

impl Summary {
    /// The term above which the restored group's terms continue.
    pub(crate) fn term_base(&self) -> u64 {
        if self.term <= IMPORTED_TERM_MAX { self.term } else { 0 }
    }

    /// Returns the version to import, or `None` if compaction removes it.
    fn filter_version(&self, index: usize, mut version: PortableVersion) -> Option<PortableVersion> {
        let flags = self.version_flags.get(index).filter(|flags| flags.is_recent || flags.is_base)?;
        // Detach a key from a missing lease: etcd tolerates a dangling lease id, but this store would fail to load.
        if flags.is_live && !self.leases_by_id.contains_key(&version.kv.lease) {
            version.kv.lease = LeaseId::NONE;
        }
        Some(version)
    }
}

struct Meta {
    compacted_revision: Revision,
    storage_version: String,
    term: u64,
}

fn read_meta<R: Read + Seek>(reader: &mut Reader<R>) -> Result<Meta, FileError> {
    let mut meta = Meta { compacted_revision: Revision(-1), storage_version: String::new(), term: 0 };
    let Some(entries) = reader.bucket(META)? else { return Ok(meta) };
    for entry in entries {
        let (key, value) = entry?;
        match &key[..] {
            // A scheduled compaction counts as finished: the import skips what it would remove.
            SCHEDULED_COMPACTION | FINISHED_COMPACTION => {
                let (revision, ..) = parse_revision_key(&value).ok_or_else(|| corruption_error("invalid compaction revision"))?;
                meta.compacted_revision = meta.compacted_revision.max(revision);
            }
            b"storageVersion" => meta.storage_version = String::from_utf8_lossy(&value[..value.len().min(64)]).into_owned(),
            b"term" => meta.term = value[..].try_into().map_or(0, u64::from_be_bytes),
            _ => {}
        }
    }
    if meta.compacted_revision.0 == 0 {
        meta.compacted_revision = Revision(-1);
    }
    Ok(meta)
}

/// Reads users, roles and the enabled flag. Returns no entries if auth was never configured.
fn read_auth<R: Read + Seek>(reader: &mut Reader<R>) -> Result<Vec<PortableAuth>, FileError> {
    let (mut enabled, mut revision, mut entries) = (false, AuthRevision::FIRST, Vec::new());
    for entry in reader.bucket(AUTH)?.into_iter().flatten() {
        let (key, value) = entry?;
        match &key[..] {
            b"authEnabled" => enabled = value[..] == [1],
            b"authRevision" => revision = AuthRevision(value[..].try_into().map_or(0, u64::from_be_bytes).max(revision.0)),
            _ => {}
        }
    }
    for entry in reader.bucket(AUTH_ROLES)?.into_iter().flatten() {
        let (key, value) = entry?;
        let message = authpb::Role::decode(value).map_err(|_| corruption_error("malformed role"))?;
        let permissions = message.key_permission.into_iter().map(read_permission).collect::<Option<_>>();
        let role = Role { permissions: permissions.ok_or_else(|| corruption_error("invalid permission in a role"))? };
        entries.push(PortableAuth::Role { name: parse_name(&key)?, role });
    }
    for entry in reader.bucket(AUTH_USERS)?.into_iter().flatten() {
        let (key, value) = entry?;
        let authpb::User { password, roles, options, .. } = authpb::User::decode(value).map_err(|_| corruption_error("malformed user"))?;
        let no_password = options.is_some_and(|options| options.no_password);
        entries.push(PortableAuth::User { name: parse_name(&key)?, password, no_password, roles: roles.into_iter().collect() });
    }
    if enabled || revision > AuthRevision::FIRST || !entries.is_empty() {
        entries.insert(0, PortableAuth::Summary { enabled, revision });
    }
    Ok(entries)
}

fn parse_name(key: &[u8]) -> Result<String, FileError> {
    String::from_utf8(key.to_vec()).map_err(|_| corruption_error("a user or role name is not UTF-8"))
}

fn read_permission(message: authpb::Permission) -> Option<Permission> {
    let access = match authpb::permission::Type::try_from(message.perm_type) {
        Ok(authpb::permission::Type::Read) => Access::Read,
        Ok(authpb::permission::Type::Write) => Access::Write,
        Ok(authpb::permission::Type::Readwrite) => Access::ReadWrite,
        Err(_) => return None,
    };
    Some(Permission { access, key: message.key, range_end: message.range_end }).filter(|permission| !permission.key.is_empty())
}

fn read_leases<R: Read + Seek>(reader: &mut Reader<R>) -> Result<BTreeMap<LeaseId, ImportedLease>, FileError> {
    let mut leases = BTreeMap::new();
    let Some(entries) = reader.bucket(LEASE)? else { return Ok(leases) };
    for entry in entries {
        let (key, value) = entry?;
        let lease = leasepb::Lease::decode(value).map_err(|_| corruption_error("malformed lease"))?;
        let is_in_range = lease.id != 0 && (1..=LEASE_TTL_MAX_S).contains(&lease.ttl) && lease.remaining_ttl >= 0;
        if key[..] != lease.id.to_be_bytes() || !is_in_range {
            return Err(corruption_error("invalid lease id or TTL"));
        }
        let remaining_s = if lease.remaining_ttl == 0 { lease.ttl } else { lease.remaining_ttl.min(lease.ttl) };
        leases.insert(LeaseId(lease.id), ImportedLease { ttl_s: lease.ttl, remaining_s });
    }
    Ok(leases)
}

fn read_alarms<R: Read + Seek>(reader: &mut Reader<R>) -> Result<Vec<Alarm>, FileError> {
    let mut alarms = Vec::new();
    let Some(entries) = reader.bucket(ALARM)? else { return Ok(alarms) };
    for entry in entries {
        let alarm = etcdserverpb::AlarmMember::decode(entry?.0).map_err(|_| corruption_error("malformed alarm"))?;
        let kind = match etcdserverpb::AlarmType::try_from(alarm.alarm) {
            Ok(etcdserverpb::AlarmType::Nospace) => AlarmKind::NoSpace,
            Ok(etcdserverpb::AlarmType::Corrupt) => AlarmKind::Corrupt,
            _ => continue,
        };
        alarms.push(Alarm { member: alarm.member_id, kind });
    }
    Ok(alarms)
}

/// Finds the store's revision, and sets the flags of each version.
fn index_keys<R: Read + Seek>(reader: &mut Reader<R>, summary: &mut Summary, compacted: Revision) -> Result<(), FileError> {
    let mut latest_indexes = HashMap::<Box<[u8]>, usize>::new();
    let mut previous = None;
    for version in read_versions(reader)? {
        let PortableVersion { kv, sub, deleted } = version?;
        let position = (kv.mod_revision, sub);
        // A tombstone's key has a suffix, so the bucket's unique keys do not rule out this duplicate.
        if previous.replace(position) == Some(position) {
            return Err(corruption_error(format!("both a version and a deletion at revision {}.{sub}", position.0)));
        }
        summary.revision = summary.revision.max(position.0.0);
        if kv.key.is_empty() {
            summary.version_flags.push(VersionFlags::default());
            continue;
        }

        let is_compacted = kv.mod_revision <= compacted;
        if let Some(index) = latest_indexes.insert(kv.key[..].into(), summary.version_flags.len()) {
            let replaced = &mut summary.version_flags[index];
            replaced.is_live = false;
            replaced.is_base &= !is_compacted;
        }
        let is_recent = kv.mod_revision >= compacted;
        summary.version_flags.push(VersionFlags { is_recent, is_base: is_compacted && !deleted, is_live: !deleted });
    }
    Ok(())
}

/// Counts and hashes the retained data, and checks that no revision after the compacted one is missing.
fn verify_and_hash<R: Read + Seek>(reader: &mut Reader<R>, summary: &mut Summary) -> Result<(), FileError> {
    summary.keys = summary.version_flags.iter().filter(|flags| flags.is_live).count() as u64;
    let (mut version_count, mut hash) = (0, summary.hash);
    for number in [summary.revision, summary.compacted] {
        hash = hash_field(hash, &number.to_le_bytes());
    }
    for entry in &summary.auth {
        let (key, value) = PortableEntry::Auth(entry.clone()).to_entry()?;
        hash = hash_field(hash_field(hash, &key), &value);
    }
    for (id, lease) in &summary.leases_by_id {
        for number in [id.0, lease.ttl_s, lease.remaining_s] {
            hash = hash_field(hash, &number.to_le_bytes());
        }
    }
    let mut previous = Revision(summary.compacted).max(Revision::EMPTY);
    for (index, version) in read_versions(reader)?.enumerate() {
        let Some(PortableVersion { kv, sub, deleted }) = summary.filter_version(index, version?) else { continue };
        version_count += 1;
        for number in [kv.mod_revision.0, kv.create_revision.0, kv.version, kv.lease.0, sub as i64, i64::from(deleted)] {
            hash = hash_field(hash, &number.to_le_bytes());
        }
        hash = hash_field(hash_field(hash, &kv.key), &kv.value);
        if kv.mod_revision > previous {
            if kv.mod_revision > previous.next() {
                return Err(corruption_error(format!("revision {} is missing", previous.next())));
            }
            previous = kv.mod_revision;
        }
    }
    if previous < Revision(summary.revision) {
        return Err(corruption_error(format!("revision {} is missing", previous.next())));
    }
    (summary.versions, summary.hash) = (version_count, hash);
    Ok(())
}

/// Iterates over the versions and tombstones in the `key` bucket, validating each. A bumped revision has a version with an empty key.
fn read_versions<R: Read + Seek>(
    reader: &mut Reader<R>,
) -> Result<impl Iterator<Item = Result<PortableVersion, FileError>> + '_, FileError> {
    let entries = reader.bucket(KEY)?.ok_or_else(|| corruption_error("it has no `key` bucket, so it is not an etcd database"))?;
    Ok(entries.map(|entry| {
        let (key, value) = entry?;
        read_version(&key, value)
    }))
}

fn read_version(key: &[u8], value: Bytes) -> Result<PortableVersion, FileError> {
    let (revision, sub, deleted) = parse_revision_key(key).ok_or_else(|| corruption_error("a key is not a valid revision"))?;
    let corruption_at_revision = |reason: &str| corruption_error(format!("{reason} at revision {revision}.{sub}"));
    let kv = mvccpb::KeyValue::decode(value).map_err(|_| corruption_at_revision("malformed version"))?;
    let mod_revision = revision;
    if deleted {
        let kv = KeyValue { key: kv.key, mod_revision, ..KeyValue::default() };
        return if kv.key.is_empty() {
            Err(corruption_at_revision("a deletion with an empty key"))
        } else {
            Ok(PortableVersion { kv, sub, deleted })
        };
    }
    let is_bump_marker = kv == mvccpb::KeyValue::default();
    let is_valid = kv.mod_revision == revision.0 && (1..=revision.0).contains(&kv.create_revision) && kv.version > 0 && !kv.key.is_empty();
    if !is_bump_marker && !is_valid {
        return Err(corruption_at_revision("inconsistent version"));
    }
    let kv = KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: Revision(kv.create_revision),
        mod_revision,
        version: kv.version,
        lease: LeaseId(kv.lease),
    };
    Ok(PortableVersion { kv, sub, deleted })
}

fn corruption_error(reason: impl Into<String>) -> FileError {
    FileError::Damaged { what: reason.into() }
}
