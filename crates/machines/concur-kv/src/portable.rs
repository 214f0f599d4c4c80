//! Decoded state entries, for converting a store to and from other formats.
//!
//! Only total ordering is supported, since no other store has per-key ordering. Assemble the entries in key order: the auth summary, roles
//! and users by name, leases by id, the summary, and versions by revision. Loading them validates the whole state.

use crate::auth::{AUTH_PREFIX, PortableAuth};
use crate::command::Alarm;
use crate::lease::LeaseTerms;
use crate::record::RecordView;
use crate::state_key::{RECORD_PREFIX, state_key};
use crate::stored_state::{LEASE_PREFIX, SUMMARY_FORMAT, SUMMARY_KEY, StoreSummary, decode_lease_id, lease_key};
use crate::{KeyValue, LeaseId, Ordering, Record, Revision};
use bytes::Bytes;
use concur_base::{Corrupt, Wire};

/// A decoded entry of the stored state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortableEntry {
    /// Users and roles.
    Auth(PortableAuth),
    /// A lease.
    Lease(PortableLease),
    /// The store-wide metadata.
    Summary(PortableSummary),
    /// A version of a key, or a tombstone.
    Version(PortableVersion),
}

/// A lease. Its keys are derived from their versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortableLease {
    /// The lease id.
    pub id: LeaseId,
    /// The granted TTL, in seconds.
    pub ttl_s: i64,
    /// The deadline on the lease clock.
    pub deadline_ms: u64,
}

/// The store-wide metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortableSummary {
    /// The current revision.
    pub revision: Revision,
    /// The oldest readable revision; 0 or less if nothing was compacted.
    pub compacted: Revision,
    /// Whether a compaction has versions left to remove.
    pub compacting: bool,
    /// How far the lease clock lags logged time.
    pub paused_ms: u64,
    /// The lease clock, if the group uses group time.
    pub agreed_ms: Option<u64>,
    /// The maximum size of the store.
    pub quota_bytes: u64,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
}

/// A version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortableVersion {
    /// The version. For a tombstone, only the key and the mod revision are used.
    pub kv: KeyValue,
    /// The sub-revision: the index of the change within its revision.
    pub sub: u64,
    /// Whether the key was deleted.
    pub deleted: bool,
}

impl PortableEntry {
    /// Decodes a state entry.
    ///
    /// # Errors
    ///
    /// If the entry is malformed, or belongs to a store with per-key ordering.
    pub fn read(key: &[u8], value: &Bytes) -> Result<Self, Corrupt> {
        match key.split_first() {
            Some((&AUTH_PREFIX, _)) => Ok(Self::Auth(PortableAuth::decode(key, value)?)),
            Some((&LEASE_PREFIX, id)) => {
                let LeaseTerms { ttl_s, deadline_ms, .. } = LeaseTerms::from_bytes(value)?;
                Ok(Self::Lease(PortableLease { id: decode_lease_id(id)?, ttl_s, deadline_ms }))
            }
            Some((&SUMMARY_KEY, [])) => Ok(Self::Summary(PortableSummary::from_stored(StoreSummary::from_bytes(value)?)?)),
            Some((&RECORD_PREFIX, _)) => {
                let record = Record::decode(value)?;
                let sub_revision = record.version_id().1;
                Ok(Self::Version(PortableVersion { kv: record.key_value(), sub: sub_revision, deleted: record.is_delete() }))
            }
            _ => Err(Corrupt::new("stored state: the key prefix has no portable form")),
        }
    }

    /// Encodes the entry as a state key and value.
    ///
    /// # Errors
    ///
    /// If the entry is invalid, such as a version without a key or a revision out of range.
    pub fn to_entry(&self) -> Result<(Bytes, Bytes), Corrupt> {
        match self {
            Self::Auth(entry) => {
                let (key, value) = entry.to_entry();
                PortableAuth::decode(&key, &value)?;
                Ok((key, value))
            }
            Self::Lease(PortableLease { id, ttl_s, deadline_ms }) => {
                let terms = LeaseTerms { ttl_s: *ttl_s, deadline_ms: *deadline_ms, renewals: 0, is_private: false };
                Ok((lease_key(*id), terms.to_bytes()))
            }
            Self::Summary(summary) => {
                let stored_summary = summary.to_stored();
                stored_summary.check_revisions()?;
                Ok((Bytes::from_static(&[SUMMARY_KEY]), stored_summary.to_bytes()))
            }
            Self::Version(PortableVersion { kv, sub: sub_revision, deleted: is_tombstone }) => {
                let put = RecordView {
                    is_tombstone: false,
                    revision: kv.mod_revision,
                    sub_revision: *sub_revision,
                    create_revision: kv.create_revision,
                    version: kv.version,
                    lease: kv.lease,
                    key: &kv.key,
                    value: &kv.value,
                };
                let tombstone =
                    RecordView { is_tombstone: true, create_revision: Revision(0), version: 0, lease: LeaseId::NONE, value: &[], ..put };
                let record = Record::new(if *is_tombstone { tombstone } else { put }, &mut Vec::new());
                Record::decode(record.bytes())?;
                Ok((state_key(Ordering::Total, &kv.key, (kv.mod_revision, *sub_revision)).into(), record.to_shared_bytes()))
            }
        }
    }
}

impl PortableSummary {
    fn from_stored(stored_summary: StoreSummary) -> Result<Self, Corrupt> {
        if stored_summary.format != SUMMARY_FORMAT || stored_summary.ordering != Ordering::Total {
            return Err(Corrupt::new("stored state: unsupported format or ordering"));
        }
        Ok(Self {
            revision: stored_summary.revision,
            compacted: stored_summary.compacted_revision,
            compacting: stored_summary.compaction_cursor.is_some(),
            paused_ms: stored_summary.paused_ms,
            agreed_ms: stored_summary.group_time_ms,
            quota_bytes: stored_summary.quota_bytes,
            alarms: stored_summary.alarms.into_iter().collect(),
        })
    }

    fn to_stored(&self) -> StoreSummary {
        StoreSummary {
            format: SUMMARY_FORMAT,
            ordering: Ordering::Total,
            revision: self.revision,
            compacted_revision: self.compacted,
            compaction_cursor: None,
            revision_floor: Revision(0),
            quota_bytes: self.quota_bytes,
            txn_ops_max: crate::TXN_OPS_MAX as u64,
            paused_ms: self.paused_ms,
            group_time_ms: self.agreed_ms,
            tolerance_ms: None,
            alarms: self.alarms.iter().copied().collect(),
        }
    }
}
