//! Loading: a store is built from the entries of its image as they come, so that the last one leaves little to do.
//!
//! In an image the leases and the summary come before the versions of a store with one order, and these in order of revision: index and log
//! grow together.

use crate::auth::AUTH;
use crate::image::{LEASE, META, META_FORMAT, Meta, lease_id};
use crate::image_key::{KEY, RECORD};
use crate::lease::Terms;
use crate::store::Changes;
use crate::{Config, Kv, LeaseId, Ordering, Record, Revision};
use bytes::Bytes;
use concur_core::{Corrupt, Loader, StoredImage, Wire};
use std::sync::Arc;

/// A store that is being built.
#[derive(Debug)]
pub(crate) struct Loading {
    kv: Kv,
    meta: Option<Meta>,
    /// The key before.
    before: Option<Bytes>,
    /// What the revision changed whose versions are coming.
    changed: Vec<Record>,
    /// Whether any version has a lease.
    leased: bool,
}

impl Loader<Kv> for Loading {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        entries.into_iter().try_for_each(|(key, value)| self.take(key, &value))?;
        self.kv.store.evict();
        Ok(())
    }

    fn stored_in(&mut self, image: Arc<dyn StoredImage>) {
        self.kv.store.values.stored = Some(image);
    }

    fn finish(self: Box<Self>, machine: &mut Kv) -> Result<(), Corrupt> {
        let mut loaded = self.end()?;
        loaded.auth.follow(&machine.auth);
        *machine = loaded;
        Ok(())
    }
}

impl Loading {
    pub(crate) fn new(config: Config) -> Self {
        Self { kv: Kv::new(config), meta: None, before: None, changed: Vec::new(), leased: false }
    }

    /// Takes the next entry.
    pub(crate) fn take(&mut self, key: Bytes, value: &Bytes) -> Result<(), Corrupt> {
        if self.before.as_ref().is_some_and(|before| *before >= key) {
            return Err(Corrupt::new("image: keys out of order"));
        }
        match key.split_first() {
            Some((&KEY | &RECORD, _)) => self.record(&key, value)?,
            Some((&LEASE, id)) => self.kv.leases.insert(lease_id(id)?, Terms::from_bytes(value)?),
            Some((&AUTH, _)) => self.kv.auth.load(&key, value)?,
            Some((&META, [])) => self.summary(Meta::from_bytes(value)?)?,
            _ => return Err(Corrupt::new("image: a key of no kind")),
        }
        self.before = Some(key);
        Ok(())
    }

    fn summary(&mut self, meta: Meta) -> Result<(), Corrupt> {
        let Kv { config, store, leases, alarms, .. } = &mut self.kv;
        if meta.format != META_FORMAT || meta.ordering != config.ordering {
            return Err(Corrupt::new("image: made by another kind of store"));
        }
        let cursor_is_sane = meta.cursor.is_none_or(|(at, _)| at > Revision::EMPTY && at <= meta.compacted);
        if meta.compacted > meta.revision || !cursor_is_sane {
            return Err(Corrupt::new("image: compacted above the store's revision"));
        }
        config.quota_bytes = meta.quota_bytes;
        config.txn_ops_max = usize::try_from(meta.txn_ops_max).unwrap_or(usize::MAX);
        alarms.clone_from(&meta.alarms);
        (leases.paused_ms, leases.agreed_ms) = (meta.paused_ms, meta.agreed_ms);
        (store.revision, store.compacted, store.cursor, store.floor) = (meta.revision, meta.compacted, meta.cursor, meta.floor);
        store.log_start = store.log_first();
        self.meta = Some(meta);
        Ok(())
    }

    fn record(&mut self, key: &Bytes, value: &Bytes) -> Result<(), Corrupt> {
        let (record, view) = Record::read(value)?;
        let (revision, is_leased) = (view.revision, view.lease != LeaseId::NONE);
        let is_own = match self.kv.store.ordering {
            Ordering::PerKey => key[0] == KEY && key[1..] == *view.key,
            Ordering::Total => {
                let of = |at: usize| key.get(at..at + 8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
                key[0] == RECORD && key.len() == 17 && of(1) == Some(revision.0 as u64) && of(9) == Some(view.sub)
            }
        };
        if !is_own {
            return Err(Corrupt::new("image: a record under another's key"));
        }
        self.leased |= is_leased;
        if self.kv.store.ordering == Ordering::Total {
            if self.meta.as_ref().is_none_or(|meta| revision > meta.revision) {
                return Err(Corrupt::new("image: a record above the store's revision"));
            }
            if revision >= self.kv.store.log_first() {
                self.log_before(revision)?;
                self.changed.push(record.clone());
            }
        }
        self.kv.store.restore(&record, &view);
        Ok(())
    }

    /// Logs the revisions before this one: all their versions have come.
    fn log_before(&mut self, end: Revision) -> Result<(), Corrupt> {
        let store = &mut self.kv.store;
        let first = store.log_start;
        for revision in (first.0 + store.log.len() as i64..end.0).map(Revision) {
            // Of the revision that a compaction has come to, all may be gone. At the compacted one there is nothing where a store came
            // from elsewhere: some do not keep a deletion there, and a revision that was raised past others is of no change.
            let begun = store.cursor.is_some_and(|(at, sub)| at == revision && sub > 0);
            if self.changed.is_empty() && !begun && revision != store.compacted {
                return Err(Corrupt::new(format!("image: nothing at revision {revision}")));
            }
            store.log.push_back(Changes::new(&self.changed));
            self.changed.clear();
        }
        Ok(())
    }

    /// The store, once all entries have come.
    pub(crate) fn end(mut self) -> Result<Kv, Corrupt> {
        let Some(meta) = &self.meta else {
            return if self.before.is_some() { Err(Corrupt::new("image: no summary")) } else { Ok(self.kv) };
        };
        if meta.ordering == Ordering::Total {
            self.log_before(meta.revision.next())?;
        }
        let Kv { store, leases, meta_dirty, .. } = &mut self.kv;
        let keys = self.leased.then(|| store.range(&[], &[0], None)).into_iter().flatten();
        for (key, version) in keys.filter(|(_, version)| version.lease != LeaseId::NONE) {
            if !leases.exists(version.lease) {
                return Err(Corrupt::new("image: a key of a lease that does not exist"));
            }
            leases.attach(key, LeaseId::NONE, version.lease);
        }
        leases.dirty.clear();
        *meta_dirty = false;
        Ok(self.kv)
    }
}
