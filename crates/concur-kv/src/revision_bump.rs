//! The revision bump of a restore: it raises the revision of a stored state and marks all earlier history as compacted.

use crate::record::RecordView;
use crate::state_key::RECORD_PREFIX;
use crate::stored_state::{META_KEY, Meta};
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
    latest: BTreeMap<Box<[u8]>, (Revision, u64)>,
}

impl RevisionBump {
    /// Creates a bump to `revision`, which must be above the store's revision.
    pub fn to(revision: Revision) -> Self {
        Self { revision, latest: BTreeMap::new() }
    }

    /// Processes the next entry of the first pass.
    ///
    /// # Errors
    ///
    /// If the entry is a malformed record.
    pub fn observe(&mut self, key: &[u8], value: &[u8]) -> Result<(), Corrupt> {
        if key.first() == Some(&RECORD_PREFIX) {
            let view = RecordView::decode(value)?;
            match view.deleted {
                true => self.latest.remove(view.key),
                false => self.latest.insert(view.key.into(), (view.revision, view.sub)),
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
                let is_latest = self.latest.get(view.key) == Some(&(view.revision, view.sub));
                Ok(is_latest.then_some(value))
            }
            [META_KEY] => match Meta::from_bytes(&value)? {
                Meta { ordering: Ordering::PerKey, .. } => {
                    Err(Corrupt::new("stored state: a store that is ordered per key has no revision"))
                }
                meta => Ok(Some(Meta { revision: self.revision, compacted: self.revision, cursor: None, ..meta }.to_bytes())),
            },
            _ => Ok(Some(value)),
        }
    }
}
