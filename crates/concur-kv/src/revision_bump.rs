//! The revision bump of a restore: it raises the revision of a stored state and marks all earlier history as compacted.

use crate::record::RecordView;
use crate::state_key::RECORD_PREFIX;
use crate::stored_state::{SUMMARY_KEY, StoreSummary};
use crate::{Ordering, Revision};
use bytes::Bytes;
use concur_core::{Corrupt, Wire};
use std::collections::BTreeMap;

/// Rewrites the state entries of a totally ordered store in two passes: first [`observe`](Self::observe) every entry, then
/// [`rewrite`](Self::rewrite) every entry.
#[derive(Debug)]
pub struct RevisionBump {
    revision: Revision,
    /// The revision and sub-revision of each live key's latest version.
    latest_version_ids: BTreeMap<Box<[u8]>, (Revision, u64)>,
}

impl RevisionBump {
    /// Creates a bump to `revision`, which must be above the store's revision.
    pub fn new(revision: Revision) -> Self {
        Self { revision, latest_version_ids: BTreeMap::new() }
    }

    /// Processes the next entry of the first pass.
    ///
    /// # Errors
    ///
    /// If the entry is a malformed record.
    pub fn observe(&mut self, key: &[u8], value: &[u8]) -> Result<(), Corrupt> {
        if key.first() == Some(&RECORD_PREFIX) {
            let view = RecordView::decode(value)?;
            match view.is_tombstone {
                true => self.latest_version_ids.remove(view.key),
                false => self.latest_version_ids.insert(view.key.into(), (view.revision, view.sub_revision)),
            };
        }
        Ok(())
    }

    /// Returns the entry's new value, or `None` if the compaction removes the entry.
    ///
    /// # Errors
    ///
    /// If the entry is malformed, or the store has per-key ordering.
    pub fn rewrite(&self, key: &[u8], value: Bytes) -> Result<Option<Bytes>, Corrupt> {
        match key {
            [RECORD_PREFIX, ..] => {
                let view = RecordView::decode(&value)?;
                let is_latest = self.latest_version_ids.get(view.key) == Some(&(view.revision, view.sub_revision));
                Ok(is_latest.then_some(value))
            }
            [SUMMARY_KEY] => match StoreSummary::from_bytes(&value)? {
                StoreSummary { ordering: Ordering::PerKey, .. } => {
                    Err(Corrupt::new("stored state: a store that is ordered per key has no revision"))
                }
                summary => Ok(Some(
                    StoreSummary { revision: self.revision, compacted_revision: self.revision, compaction_cursor: None, ..summary }
                        .to_bytes(),
                )),
            },
            _ => Ok(Some(value)),
        }
    }
}
