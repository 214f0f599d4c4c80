//! The first state of a store that replaces another in a running cluster.
//!
//! Clients resume watches and guard transactions by revision, so the successor must reuse no revision that they may have seen. A totally
//! ordered store continues at a higher revision, without its history. A store that is ordered per key raises the revision of every key.

use crate::auth::AUTH_PREFIX;
use crate::record::{COUNTER_MAX, RecordView};
use crate::state_key::PER_KEY_RECORD_PREFIX;
use crate::stored_state::{SUMMARY_KEY, StoreSummary};
use crate::{AuthRevision, Ordering, PortableAuth, Record, Revision, RevisionBump};
use bytes::Bytes;
use concur_core::{Corrupt, Wire};

/// Takes an entry of a stored state, and returns whether to continue.
type EntryVisitor<'a> = dyn FnMut(Bytes, Bytes) -> Result<bool, Corrupt> + 'a;

/// Passes a successor's entries to `emit`, unless it `requires_auth` and has none; returns whether it did. Each call of `scan` visits the
/// original entries in key order. `raise` maps a revision to the one that replaces it.
///
/// # Errors
///
/// If the entries are not a store's, or `scan` or `emit` fails.
pub fn write_successor_state(
    scan: impl Fn(&mut EntryVisitor<'_>) -> Result<(), Corrupt>,
    raise: impl Fn(u64) -> u64,
    auth_revision_min: u64,
    requires_auth: bool,
    emit: &mut EntryVisitor<'_>,
) -> Result<bool, Corrupt> {
    let raise = |revision: Revision| Revision(raise(revision.0 as u64).min(COUNTER_MAX as u64) as i64);
    let (mut summary, mut is_auth_enabled, mut auth_revision) = (None, false, 0);
    scan(&mut |key, value| {
        if key[..] == [SUMMARY_KEY] {
            summary = Some(StoreSummary::from_bytes(&value)?);
        } else if key.first() == Some(&AUTH_PREFIX)
            && let PortableAuth::Summary { enabled, revision } = PortableAuth::decode(&key, &value)?
        {
            (is_auth_enabled, auth_revision) = (enabled, revision.0);
        }
        Ok(summary.is_none())
    })?;
    let mut summary = summary.ok_or_else(|| Corrupt::new("the state is not that of a key-value store"))?;
    // The history is dropped, and the quota may have grown. A store that is still full raises its alarm again.
    summary.alarms.retain(|alarm| alarm.kind != crate::AlarmKind::NoSpace);
    if requires_auth && !is_auth_enabled {
        return Ok(false);
    }
    let observe = |bump: &mut RevisionBump| scan(&mut |key, value| bump.observe(&key, &value).map(|()| true));
    let bump = (summary.ordering == Ordering::Total).then(|| RevisionBump::plan(raise(summary.revision), observe)).transpose()?;
    let mut raised_auth_key = None;
    if auth_revision < auth_revision_min {
        let (key, value) = PortableAuth::raised_summary(is_auth_enabled, AuthRevision(auth_revision_min));
        emit(raised_auth_key.insert(key).clone(), value)?;
    }
    let mut scratch = Vec::new();
    scan(&mut |key, value| {
        let value = match (&bump, &key[..]) {
            _ if raised_auth_key.as_ref() == Some(&key) => None,
            (Some(bump), [SUMMARY_KEY]) => bump.rewrite(&key, summary.to_bytes())?,
            (Some(bump), _) => bump.rewrite(&key, value)?,
            (None, [PER_KEY_RECORD_PREFIX, ..]) => {
                let view = RecordView::decode(&value)?;
                Some(Bytes::from_owner(Record::new(RecordView { revision: raise(view.revision), ..view }, &mut scratch)))
            }
            (None, [SUMMARY_KEY]) => Some(StoreSummary { revision_floor: raise(summary.revision_floor), ..summary.clone() }.to_bytes()),
            (None, _) => Some(value),
        };
        value.map_or(Ok(true), |value| emit(key, value))
    })?;
    Ok(true)
}
