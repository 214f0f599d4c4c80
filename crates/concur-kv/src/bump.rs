//! Raises the revision of an image and marks everything before it as compacted, for a restore.

use crate::image::{META, Meta};
use crate::image_key::RECORD;
use crate::record::View;
use crate::{Ordering, Revision};
use bytes::Bytes;
use concur_core::{Corrupt, Wire};
use std::collections::BTreeMap;

/// Rewrites the image of a totally ordered store in two passes: [`observe`](Self::observe) every entry, then [`rewrite`](Self::rewrite) it.
#[derive(Debug)]
pub struct RevisionBump {
    revision: Revision,
    /// The revision and index of each existing key's latest version.
    latest: BTreeMap<Box<[u8]>, (Revision, u64)>,
}

impl RevisionBump {
    /// A bump to `revision`, which is above the image's.
    pub fn to(revision: Revision) -> Self {
        Self { revision, latest: BTreeMap::new() }
    }

    /// Takes note of the next entry.
    ///
    /// # Errors
    /// If the entry is a malformed record.
    pub fn observe(&mut self, key: &[u8], value: &[u8]) -> Result<(), Corrupt> {
        if key.first() == Some(&RECORD) {
            let view = View::read(value)?;
            match view.deleted {
                true => self.latest.remove(view.key),
                false => self.latest.insert(view.key.into(), (view.revision, view.sub)),
            };
        }
        Ok(())
    }

    /// The entry's value in the new image; `None` if the compaction removes it.
    ///
    /// # Errors
    /// If the entry is malformed, or shows that the store is ordered per key.
    pub fn rewrite(&self, key: &[u8], value: Bytes) -> Result<Option<Bytes>, Corrupt> {
        match key {
            [RECORD, ..] => {
                let view = View::read(&value)?;
                let is_latest = self.latest.get(view.key) == Some(&(view.revision, view.sub));
                Ok(is_latest.then_some(value))
            }
            [META] => match Meta::from_bytes(&value)? {
                Meta { ordering: Ordering::PerKey, .. } => Err(Corrupt::new("image: a store that is ordered per key has no revision")),
                meta => Ok(Some(Meta { revision: self.revision, compacted: self.revision, cursor: None, ..meta }.to_bytes())),
            },
            _ => Ok(Some(value)),
        }
    }
}
