//! Startup from stored state: from the [stored index](crate::stored_index) if it is usable, otherwise by a full scan.

use crate::startup_scan::{CacheWindow, try_scan};
use crate::store_builder::StoreBuilder;
use crate::{Config, Kv, Ordering, stored_index};
use concur_base::{Corrupt, StoredState};
use std::sync::Arc;

impl Kv {
    /// Whether this store started from a stored index.
    ///
    /// # Errors
    ///
    /// The reason the stored index was rejected, in which case the store was loaded by a full scan.
    pub fn started_from_index(&self) -> Result<bool, &Corrupt> {
        self.index_load_result.as_ref().copied()
    }

    pub(crate) fn from_stored_state(config: Config, stored_state: &Arc<dyn StoredState>) -> Result<Self, Corrupt> {
        let index = stored_state.index().filter(|_| config.ordering == Ordering::Total);
        match index.map_or(Ok(None), |index| stored_index::load(config, stored_state, index.as_ref())) {
            Ok(Some(kv)) => Ok(Self { index_load_result: Ok(true), ..kv }),
            index_result => Ok(Self { index_load_result: index_result.map(|_| false), ..load_by_full_scan(config, stored_state)? }),
        }
    }
}

fn load_by_full_scan(config: Config, stored_state: &Arc<dyn StoredState>) -> Result<Kv, Corrupt> {
    let (mut builder, mut window) = (StoreBuilder::new(config), CacheWindow::new(stored_state.cache_bytes_max()));
    builder.kv.store.values.stored_state = Some(stored_state.clone());
    try_scan(stored_state.as_ref(), &[], |key, value| {
        if let Some(serial) = builder.add_entry(key, value)? {
            window.add(key, value, serial, builder.boundary);
        }
        Ok(true)
    })?;
    window.load(&mut builder, stored_state.as_ref())?;
    builder.finish()
}
