//! The first state of a restored or recovered store.
//!
//! Clients resume watches and guard transactions by revision, so the successor must reuse no revision that they may have seen. A totally
//! ordered store continues at a higher revision, without its history. A store that is ordered per key raises the revision of every key.
//!
//! A saved lock stays taken until its lease ends, because its holder may still be working. But it may also have been released since, so its
//! keys get new revisions, and no earlier guard succeeds.
//!
//! A successor is no parent in a growth, unless its [role](crate::SuccessorRole) makes it one again.
//!
//! Members that are restored offline must write equal states, so they raise the revision by a fixed gap. That would repeat the revisions of
//! an earlier restore from the same backup. Such a store therefore also skips to the number of its history, on which its members agree
//! before they apply a command.

use crate::auth::AUTH_PREFIX;
use crate::cross_txn::state::GROWTH_STATE_KEY;
use crate::keyspace::growth::GrowthState;
use crate::lock::is_lock_key;
use crate::record::{COUNTER_MAX, RecordView};
use crate::state_key::{PER_KEY_RECORD_PREFIX, RECORD_PREFIX, state_key};
use crate::stored_state::{SUMMARY_KEY, StoreSummary};
use crate::{AuthRevision, Kv, Ordering, PortableAuth, Record, Revision, RevisionBump};
use bytes::Bytes;
use concur_base::{Corrupt, Epoch, Wire};

/// How far an offline restore or recovery raises a store's revisions.
pub const OFFLINE_REVISION_GAP: u64 = 1_000_000_000;

/// Takes an entry of a stored state, and returns whether to continue.
pub(crate) type EntryVisitor<'a> = dyn FnMut(Bytes, Bytes) -> Result<bool, Corrupt> + 'a;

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
    let mut growth_entry = None;
    scan(&mut |key, value| {
        if key[..] == [SUMMARY_KEY] {
            summary = Some(StoreSummary::from_bytes(&value)?);
        } else if key[..] == *GROWTH_STATE_KEY {
            growth_entry = without_parent(&value)?;
        } else if key.first() == Some(&AUTH_PREFIX)
            && let PortableAuth::Summary { enabled, revision } = PortableAuth::decode(&key, &value)?
        {
            (is_auth_enabled, auth_revision) = (enabled, revision.0);
        }
        Ok(summary.is_none())
    })?;
    let mut summary = summary.ok_or_else(foreign_state_error)?;
    clear_space_alarm(&mut summary);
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
    let mut lock_keys = LockKeyRewriter { saved_revision: summary.revision, revision: raise(summary.revision), key_count: 0 };
    scan(&mut |key, value| {
        let value = match (&bump, &key[..]) {
            _ if raised_auth_key.as_ref() == Some(&key) => None,
            _ if key[..] == *GROWTH_STATE_KEY => growth_entry.clone(),
            (Some(bump), [SUMMARY_KEY]) => bump.rewrite(&key, summary.to_bytes())?,
            (Some(bump), [RECORD_PREFIX, ..]) => {
                let Some(value) = bump.rewrite(&key, value)? else { return Ok(true) };
                let (key, value) = lock_keys.rewrite(&value, &mut scratch)?.unwrap_or((key, value));
                return emit(key, value);
            }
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

/// Like [`write_successor_state`], for members that each write their own copy. `extra_gap` is added to the [`OFFLINE_REVISION_GAP`].
///
/// # Errors
///
/// If the entries are not a store's, or `scan` or `emit` fails.
pub fn write_offline_successor_state(
    scan: impl Fn(&mut EntryVisitor<'_>) -> Result<(), Corrupt>,
    extra_gap: u64,
    emit: &mut EntryVisitor<'_>,
) -> Result<(), Corrupt> {
    let raise = |revision: u64| revision.saturating_add(OFFLINE_REVISION_GAP).saturating_add(extra_gap);
    let mut emit_marked = |key: Bytes, value: Bytes| {
        if key[..] != [SUMMARY_KEY] {
            return emit(key, value);
        }
        let mut summary = StoreSummary::from_bytes(&value)?;
        if summary.ordering == Ordering::Total {
            summary.revision_floor = summary.revision;
        }
        emit(key, summary.to_bytes())
    };
    write_successor_state(scan, raise, 0, false, &mut emit_marked).map(drop)
}

/// Like [`write_successor_state`], for a copy whose revisions no client can have seen. It keeps them, and so its history.
///
/// # Errors
///
/// If the entries are not a store's, or `scan` or `emit` fails.
pub fn write_state_with_history(
    scan: impl Fn(&mut EntryVisitor<'_>) -> Result<(), Corrupt>,
    emit: &mut EntryVisitor<'_>,
) -> Result<(), Corrupt> {
    let mut is_store = false;
    scan(&mut |key, value| {
        if key[..] == *GROWTH_STATE_KEY {
            return without_parent(&value)?.map_or(Ok(true), |value| emit(key, value));
        }
        if key[..] != [SUMMARY_KEY] {
            return emit(key, value);
        }

        is_store = true;
        let mut summary = StoreSummary::from_bytes(&value)?;
        clear_space_alarm(&mut summary);
        emit(key, summary.to_bytes())
    })?;
    if is_store { Ok(()) } else { Err(foreign_state_error()) }
}

/// The entry of a store's role in growths, without its `Begin` and its seal; `None` if nothing is left of it.
fn without_parent(entry: &Bytes) -> Result<Option<Bytes>, Corrupt> {
    let state = GrowthState::from_bytes(entry)?.without_parent();
    if state.status().phase.is_closed() {
        return Err(Corrupt::new(
            "the copy has only a part of the shard's keys, because it precedes the end of its route's growth. Withdraw the order with \
             `concur namespace cancel`, and use a backup with `concur restore`",
        ));
    }
    Ok((state != GrowthState::default()).then(|| state.to_bytes()))
}

/// A successor may have less history or a larger quota. If it is still full, it raises the alarm again.
fn clear_space_alarm(summary: &mut StoreSummary) {
    summary.alarms.retain(|alarm| alarm.kind != crate::AlarmKind::NoSpace);
}

fn foreign_state_error() -> Corrupt {
    Corrupt::new("the state is not that of a key-value store")
}

impl Kv {
    /// Skips to the number of the group's history, if the store has not changed since an offline restore or recovery.
    pub(crate) fn skip_to_history(&mut self, history: Epoch) {
        let revision = Revision(history.0.min(COUNTER_MAX as u64) as i64);
        let is_unchanged = self.store.ordering == Ordering::Total && self.store.revision == self.store.revision_floor;
        let is_compacted = self.store.compacted_revision == self.store.revision && self.store.compaction_cursor.is_none();
        if is_unchanged && is_compacted && revision > self.store.revision {
            self.store.skip_to(revision);
            self.is_summary_dirty = true;
        }
    }
}

/// Moves the keys of locks to a successor's first revision.
struct LockKeyRewriter {
    saved_revision: Revision,
    revision: Revision,
    key_count: u64,
}

impl LockKeyRewriter {
    /// The entry that replaces a live record, if it belongs to a lock.
    fn rewrite(&mut self, record: &[u8], scratch: &mut Vec<u8>) -> Result<Option<(Bytes, Bytes)>, Corrupt> {
        let view = RecordView::decode(record)?;
        // Without a gap, the first revision may have records of its own.
        if self.revision <= self.saved_revision || !is_lock_key(view.key, view.value, view.lease) {
            return Ok(None);
        }

        // All entries move by the same distance, so each queue keeps its order.
        let age = self.saved_revision.0.saturating_sub(view.create_revision.0);
        let create_revision = Revision(self.revision.0.saturating_sub(age));
        let moved = RecordView { revision: self.revision, sub_revision: self.key_count, create_revision, ..view };
        self.key_count += 1;

        let key = state_key(Ordering::Total, moved.key, (moved.revision, moved.sub_revision));
        Ok(Some((key.into(), Bytes::from_owner(Record::new(moved, scratch)))))
    }
}
