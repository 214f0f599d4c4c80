//! Startup from stored state: from the [stored index](crate::stored_index) if it is usable, otherwise by a full scan.

use crate::startup_scan::{CacheWindow, try_scan};
use crate::store_builder::StoreBuilder;
use crate::{Config, Kv, Ordering, stored_index};
use concur_core::{Corrupt, StoredState};
use std::sync::Arc;

impl Kv {
    /// Whether this store started from a stored index.
    ///
    /// # Errors
    ///
    /// The reason the stored index was rejected, in which case the store was loaded by a full scan.
    pub fn started_from_index(&self) -> Result<bool, &Corrupt> {
        self.index_outcome.as_ref().copied()
    }

    pub(crate) fn from_stored(config: Config, stored: &Arc<dyn StoredState>) -> Result<Self, Corrupt> {
        let index = stored.index().filter(|_| config.ordering == Ordering::Total);
        match index.map_or(Ok(None), |index| stored_index::load(config, stored, index.as_ref())) {
            Ok(Some(kv)) => Ok(Self { index_outcome: Ok(true), ..kv }),
            outcome => Ok(Self { index_outcome: outcome.map(|_| false), ..load_by_full_scan(config, stored)? }),
        }
    }
}

fn load_by_full_scan(config: Config, stored: &Arc<dyn StoredState>) -> Result<Kv, Corrupt> {
    let (mut builder, mut window) = (StoreBuilder::new(config), CacheWindow::new(stored.cache_bytes_max()));
    builder.kv.store.values.stored = Some(stored.clone());
    try_scan(stored.as_ref(), &[], |key, value| {
        if let Some(serial) = builder.add_entry(key, value)? {
            window.add(key, value, serial, builder.boundary);
        }
        Ok(true)
    })?;
    window.load(&mut builder, stored.as_ref())?;
    builder.finish()
}
