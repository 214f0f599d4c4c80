//! The child's side of the copy: it applies imports, and opens.

use super::command::{GrowthError, Import, ImportPosition, Opening};
use super::state::{Child, GrowthState};
use crate::cost::RECORD_NS;
use crate::cross_txn::CrossError;
use crate::cross_txn::state::GROWTH_STATE_KEY;
use crate::incremental_apply::SLICE_KEYS_MAX;
use crate::lease::LeaseTerms;
use crate::record::COUNTER_MAX;
use crate::{Kv, KvError, LeaseId, PortableAuth, Record, Revision};
use bytes::Bytes;
use concur_base::{Corrupt, Wire};

/// A record, with the terms of its lease if it has one.
type ImportedVersion = (Record, Option<LeaseTerms>);

impl Kv {
    pub(super) fn import(&mut self, import: &Import, time_ms: u64) -> Result<(), CrossError> {
        let child = match self.cross.growth().child {
            Some(Child::Open { .. }) => return Ok(()),
            Some(child) => child,
            None if self.is_blank() => Child::Emptying { position: None },
            None => return Err(GrowthError::NotEmpty.into()),
        };
        let versions = import.decode_versions().map_err(|_| KvError::Malformed)?;

        let Some(position) = self.adopt_source(child, ImportPosition::start_of(import.from.source)) else { return Ok(()) };
        if !(import.from..import.to).contains(&position) {
            return Ok(());
        }

        for (record, terms) in versions.into_iter().filter(|(record, _)| record.version_id() >= position.next_id) {
            self.import_version(record, terms);
        }
        if import.to.auth_revision != import.from.auth_revision {
            self.auth.clear();
        }
        for (key, value) in &import.auth_entries {
            self.auth.import_entry(key, value).expect("the entry was validated");
        }

        // A recovery may have raised the revision above all that clients have seen, so it never falls.
        let revision = self.store.revision.max(import.to.next_id.0);
        self.store.advance_without_history(revision);
        self.is_summary_dirty = true;
        match import.opening {
            Some(opening) => self.open(opening, time_ms),
            None => self.set_child(Child::Importing { position: import.to }),
        }
        Ok(())
    }

    /// Whether no client and no growth has left anything in the store. One that is ordered per key has another first revision.
    fn is_blank(&self) -> bool {
        let has_data = self.store.revision != Revision::EMPTY || self.leases.len() > 0 || self.auth.entry_count() > 0;
        !has_data && self.cross.growth() == GrowthState::default()
    }

    /// Follows a later source, from this position on. Returns the child's position, unless it still has keys of an earlier source.
    fn adopt_source(&mut self, child: Child, start: ImportPosition) -> Option<ImportPosition> {
        let position = match child {
            Child::Importing { position } if position >= start => return Some(position),
            Child::Emptying { position: Some(position) } => position.max(start),
            _ => start,
        };

        let keys: Vec<Box<[u8]>> = self.store.keys.iter().take(SLICE_KEYS_MAX).map(|(key, _)| key.into()).collect();
        for key in &keys {
            self.remove_imported_key(key);
        }
        if self.store.live_key_count > 0 {
            self.set_child(Child::Emptying { position: Some(position) });
            return None;
        }

        // The next source has many of the same records. Their old copies must not pass for proof that the engine has the new ones.
        let emptied_count = self.cross.growth().emptied_count.wrapping_add(1);
        self.store.values.pause_eviction_until(GROWTH_STATE_KEY, emptied_count.to_bytes());
        self.cross.set_growth(GrowthState { emptied_count, child: Some(Child::Importing { position }), parent: None });
        self.auth.clear();
        Some(position)
    }

    fn import_version(&mut self, record: Record, terms: Option<LeaseTerms>) {
        self.record_work(RECORD_NS + record.bytes().len() as u64);
        self.remove_imported_key(record.key());
        if record.is_delete() {
            return;
        }

        if let Some(terms) = terms {
            self.leases.attach_imported_key(record.key(), record.view().lease, terms);
        }
        self.store.insert_record(record);
    }

    fn remove_imported_key(&mut self, key: &[u8]) {
        if let Some(version) = self.store.remove_key(key) {
            self.leases.detach_imported_key(key, version.lease);
        }
    }

    fn open(&mut self, opening: Opening, time_ms: u64) {
        let revision = self.store.revision;
        self.leases.resume_imported(opening.lease_clock_ms, time_ms);

        // A keeper may have set the period while the child was closed.
        let timeline = &mut self.store.timeline;
        timeline.set_period(timeline.period_ms(), revision);
        timeline.restart_at(revision, time_ms);
        self.set_child(Child::Open { revision });
    }

    fn set_child(&mut self, child: Child) {
        self.cross.set_growth(GrowthState { child: Some(child), ..self.cross.growth() });
    }
}

impl Import {
    /// Validates the whole import, so that applying it cannot fail halfway or leave a state that does not load.
    fn decode_versions(&self) -> Result<Vec<ImportedVersion>, Corrupt> {
        let malformed_error = || Corrupt::new("malformed import");
        let end_revision = self.to.next_id.0;
        if self.from.source != self.to.source || !(Revision::EMPTY..=Revision(COUNTER_MAX)).contains(&end_revision) {
            return Err(malformed_error());
        }
        for (key, value) in &self.auth_entries {
            PortableAuth::decode(key, value)?;
        }

        let mut next_id = self.from.next_id;
        let decode = |encoded: &Bytes| {
            let record = Record::decode(encoded)?;
            let (revision, sub_revision) = record.version_id();
            if !(next_id..self.to.next_id).contains(&(revision, sub_revision)) {
                return Err(malformed_error());
            }
            next_id = (revision, sub_revision + 1);

            let terms = match record.view().lease {
                LeaseId::NONE => None,
                lease => Some(LeaseTerms::from_bytes(self.leases.get(&lease).ok_or_else(malformed_error)?)?),
            };
            Ok((record, terms))
        };
        self.records.iter().map(decode).collect()
    }
}
