//! Loading: a store is built from the entries of its image as they come, so that the last one leaves little to do.
//!
//! In an image the leases and the summary come before the versions of a store with one order, and these in order of revision. Each record is
//! checked, hashed and indexed where it lies. The caller then chooses how many of the latest are held in memory.

use crate::auth::AUTH;
use crate::image::{LEASE, META, META_FORMAT, Meta, lease_id};
use crate::image_key::{KEY, RECORD, place_of};
use crate::index::Version;
use crate::lease::Terms;
use crate::outline::Outlining;
use crate::record::View;
use crate::store::Changes;
use crate::{Config, Kv, LeaseId, Ordering, Record, Revision};
use bytes::Bytes;
use concur_core::{Corrupt, Wire};

/// A store that is being built.
#[derive(Debug)]
pub(crate) struct Loading {
    pub(crate) kv: Kv,
    /// The last boundary that the records have passed.
    pub(crate) boundary: Boundary,
    pub(crate) outlining: Outlining,
    meta: Option<Meta>,
    /// The key before; empty at first.
    before: Vec<u8>,
    /// The held records of the revision that is not logged yet.
    changed: Vec<Record>,
    /// Whether any version has a lease.
    leased: bool,
}

/// Where the records in memory may begin: at the first of a revision, or at any if the store is ordered per key.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Boundary {
    pub(crate) revision: Revision,
    pub(crate) serial: u64,
}

impl Loading {
    pub(crate) fn new(config: Config) -> Self {
        let (boundary, outlining) = Default::default();
        Self { kv: Kv::new(config), boundary, outlining, meta: None, before: Vec::new(), changed: Vec::new(), leased: false }
    }

    /// Takes the next entry. Returns its serial number if it is a record.
    pub(crate) fn take(&mut self, key: &[u8], value: &[u8]) -> Result<Option<u64>, Corrupt> {
        if !self.before.is_empty() && *self.before >= *key {
            return Err(Corrupt::new("image: keys out of order"));
        }
        key.clone_into(&mut self.before);
        let copy = Bytes::copy_from_slice;
        match key.split_first() {
            Some((&KEY | &RECORD, _)) => return self.record(key, value).map(Some),
            Some((&LEASE, id)) => self.kv.leases.insert(lease_id(id)?, Terms::from_bytes(&copy(value))?),
            Some((&AUTH, _)) => self.kv.auth.load(&copy(key), &copy(value))?,
            Some((&META, [])) => self.summary(Meta::from_bytes(&copy(value))?)?,
            _ => return Err(Corrupt::new("image: a key of no kind")),
        }
        Ok(None)
    }

    fn summary(&mut self, meta: Meta) -> Result<(), Corrupt> {
        let Kv { config, store, leases, alarms, .. } = &mut self.kv;
        if meta.format != META_FORMAT || meta.ordering != config.ordering {
            return Err(Corrupt::new("image: made by another kind of store"));
        }
        meta.check_revisions()?;
        let cursor_is_sane = meta.cursor.is_none_or(|(at, _)| at > Revision::EMPTY && at <= meta.compacted);
        if meta.compacted > meta.revision || !cursor_is_sane {
            return Err(Corrupt::new("image: compacted above the store's revision"));
        }
        config.quota_bytes = meta.quota_bytes;
        config.txn_ops_max = usize::try_from(meta.txn_ops_max).unwrap_or(usize::MAX);
        alarms.clone_from(&meta.alarms);
        (leases.paused_ms, leases.agreed_ms, leases.raised_allowance_ms) = (meta.paused_ms, meta.agreed_ms, meta.allowance_ms);
        (store.revision, store.compacted, store.cursor, store.floor) = (meta.revision, meta.compacted, meta.cursor, meta.floor);
        store.log_start = store.log_first();
        self.meta = Some(meta);
        Ok(())
    }

    fn record(&mut self, key: &[u8], record: &[u8]) -> Result<u64, Corrupt> {
        let (view, version) = self.check(key, record)?;
        let store = &mut self.kv.store;
        if store.ordering == Ordering::Total && view.revision >= store.log_first() {
            self.outlining.add(view.revision, &record[..record.len() - view.value.len()], record.len());
        }
        let before = store.keys.write(view.key, true, |_| version);
        self.count(&version, before.is_some_and(|before| !before.is_delete()));
        Ok(version.serial)
    }

    /// Checks, hashes and numbers the image's next record.
    #[inline]
    pub(crate) fn check<'a>(&mut self, key: &[u8], record: &'a [u8]) -> Result<(View<'a>, Version), Corrupt> {
        let (view, ordering) = (View::read(record)?, self.kv.store.ordering);
        let is_own = match ordering {
            Ordering::PerKey => key[0] == KEY && key[1..] == *view.key,
            Ordering::Total => place_of(key) == Some((view.revision, view.sub)),
        };
        if !is_own {
            return Err(Corrupt::new("image: a record under another's key"));
        }
        Ok((view, Version::of(record, &view, self.number(view.revision)?)))
    }

    /// Gives the image's next record, which is of this revision, its serial number.
    #[inline]
    pub(crate) fn number(&mut self, revision: Revision) -> Result<u64, Corrupt> {
        let serial = self.kv.store.values.number();
        if self.kv.store.ordering == Ordering::PerKey {
            self.boundary.serial = serial;
        } else if revision != self.boundary.revision {
            if self.meta.as_ref().is_none_or(|meta| revision > meta.revision) {
                return Err(Corrupt::new("image: a record above the store's revision"));
            }
            self.check_gap(revision)?;
            self.boundary = Boundary { revision, serial };
        }
        Ok(serial)
    }

    /// Checks that the revisions between the last record's and `end` may be without records.
    fn check_gap(&self, end: Revision) -> Result<(), Corrupt> {
        let store = &self.kv.store;
        for revision in (self.boundary.revision.next().max(store.log_first()).0..end.0).map(Revision) {
            // Of the revision that a compaction has come to, all may be gone. At the compacted one there is nothing where a store came
            // from elsewhere: some do not keep a deletion there, and a revision that was raised past others is of no change.
            let begun = store.cursor.is_some_and(|(at, sub)| at == revision && sub > 0);
            if !begun && revision != store.compacted {
                return Err(Corrupt::new(format!("image: nothing at revision {revision}")));
            }
        }
        Ok(())
    }

    /// Adds a version that was indexed to the store's sums. `existed` says whether its key did before it.
    pub(crate) fn count(&mut self, version: &Version, existed: bool) {
        let store = &mut self.kv.store;
        store.digest = store.digest.wrapping_add(version.hash);
        store.used_bytes += version.size_bytes();
        store.live += u64::from(!version.is_delete());
        store.live -= u64::from(existed);
        self.leased |= version.lease != LeaseId::NONE;
    }

    /// Leaves the revisions before this one to the stored image. All other records must be [held](Self::hold) after this call.
    pub(crate) fn hold_from(&mut self, revision: Revision) {
        self.kv.store.log_start = self.kv.store.log_first().max(revision);
    }

    /// Copies the next record into memory. It has been checked and indexed.
    pub(crate) fn hold(&mut self, serial: u64, record: &[u8]) {
        let record = Record::from_checked(record);
        if self.kv.store.ordering == Ordering::Total && record.revision() >= self.kv.store.log_start {
            self.log_before(record.revision());
            self.changed.push(record.clone());
        }
        self.kv.store.values.hold(serial, record);
    }

    /// Logs the revisions before this one: all their records are held.
    fn log_before(&mut self, end: Revision) {
        let store = &mut self.kv.store;
        for _ in store.log_start.0 + store.log.len() as i64..end.0 {
            store.log.push_back(Changes::new(&self.changed));
            self.changed.clear();
        }
    }

    /// The store, once all entries have come.
    pub(crate) fn end(mut self) -> Result<Kv, Corrupt> {
        let Some(meta) = &self.meta else {
            return if self.before.is_empty() { Ok(self.kv) } else { Err(Corrupt::new("image: no summary")) };
        };
        if meta.ordering == Ordering::Total {
            self.check_gap(meta.revision.next())?;
            self.log_before(meta.revision.next());
        }
        let Kv { store, leases, meta_dirty, .. } = &mut self.kv;
        store.outlines = self.outlining.below(store.log_start);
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

impl Kv {
    /// Replaces the state by one that was loaded.
    pub(crate) fn replace(&mut self, mut loaded: Self) {
        loaded.auth.follow(&self.auth);
        *self = loaded;
    }
}
