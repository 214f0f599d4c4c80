//! Resuming: a store starts from its stored image, by the [stored index](crate::stored_index) if that is usable, or else by reading all of it.

use crate::load::Loading;
use crate::scan::{Recent, try_scan};
use crate::{Config, Kv, Ordering, stored_index};
use concur_core::{Corrupt, StoredImage};
use std::sync::Arc;

impl Kv {
    /// Whether this state was started from a stored index. An error says why one was refused and the whole image was read instead.
    pub fn started_from_index(&self) -> Result<bool, &Corrupt> {
        self.from_index.as_ref().copied()
    }

    pub(crate) fn from_stored(config: Config, image: &Arc<dyn StoredImage>) -> Result<Self, Corrupt> {
        let index = image.index().filter(|_| config.ordering == Ordering::Total);
        match index.map_or(Ok(None), |index| stored_index::read(config, image, index.as_ref())) {
            Ok(Some(kv)) => Ok(Self { from_index: Ok(true), ..kv }),
            unused => Ok(Self { from_index: unused.map(|_| false), ..read_whole(config, image)? }),
        }
    }
}

fn read_whole(config: Config, image: &Arc<dyn StoredImage>) -> Result<Kv, Corrupt> {
    let (mut loading, mut recent) = (Loading::new(config), Recent::new(image.cache_bytes_max()));
    loading.kv.store.values.stored = Some(image.clone());
    try_scan(image.as_ref(), &[], |key, value| {
        if let Some(serial) = loading.take(key, value)? {
            recent.add(key, value, serial, loading.boundary);
        }
        Ok(true)
    })?;
    recent.hold(&mut loading, image.as_ref())?;
    loading.end()
}
