//! The parent's side of the copy: it reads a page of versions, and divides it among the children.
//!
//! A page only depends on committed state, so the page of a deposed or lagging member is correct too, but may end earlier.

use super::command::{Import, ImportPosition, Opening, Source};
use super::state::{GrowthPhase, Parent};
use crate::keyspace::shard_index;
use crate::values::verify_hash;
use crate::{Kv, LeaseId, Record};
use concur_base::{Epoch, StateLost, Wire};
use std::collections::BTreeMap;

/// A page ends before it would have read more. Only its first version, user or role may be larger.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// What each of them counts besides its bytes, which limits a page to 8,192.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The next imports of a parent's children.
#[derive(Debug, Clone)]
pub struct ImportPage {
    /// The import of each child, by its index in the new route. A child needs an empty one too, or a later page from its own position.
    pub imports: BTreeMap<u32, Import>,
    /// The position of a child that has applied its import.
    pub end: ImportPosition,
    /// Whether the page has reached its size limit. Otherwise it has all that can be copied now.
    pub has_more: bool,
}

struct PageBuilder<'a> {
    kv: &'a Kv,
    parent: Parent,
    page: ImportPage,
    read_bytes: usize,
}

impl Kv {
    /// Reads the page that follows a position, or the first page if that is absent or of an earlier copy. `history` is the store's own. A
    /// child accepts its import if it stands anywhere within the page.
    ///
    /// Returns `None` if the store is no parent, or has nothing beyond the position.
    pub fn read_imports(&self, history: Epoch, position: Option<ImportPosition>) -> Option<ImportPage> {
        let parent = self.cross.growth().parent?;
        let shard = self.cross.shard()?;
        let start = ImportPosition::start_of(Source { history, start_revision: parent.start_revision });
        let from = position.map_or(start, |position| position.max(start));
        if from.source != start.source {
            return None;
        }

        let empty_import = Import { from, to: from, records: Vec::new(), leases: BTreeMap::new(), auth_entries: Vec::new(), opening: None };
        let indexes = (shard.index..parent.count).step_by(shard.count.max(1) as usize);
        let imports = indexes.map(|index| (index, empty_import.clone())).collect();
        let mut builder = PageBuilder { kv: self, parent, page: ImportPage { imports, end: from, has_more: false }, read_bytes: 0 };

        let has_all_versions = builder.add_versions();
        if has_all_versions && matches!(self.growth_phase(), GrowthPhase::Sealed { .. }) && builder.add_auth_entries() {
            builder.add_opening();
        }

        let mut page = builder.page;
        for import in page.imports.values_mut() {
            import.to = page.end;
        }
        (page.end > from).then_some(page)
    }
}

impl PageBuilder<'_> {
    /// Returns whether the page reaches the store's revision.
    fn add_versions(&mut self) -> bool {
        let store = &self.kv.store;
        let end_id = (store.revision.next(), 0);
        if self.page.end.next_id > end_id {
            return false;
        }

        let is_complete = store.values.scan(self.page.end.next_id, &mut |record| self.add_version(record));
        if is_complete {
            self.page.end.next_id = end_id;
        }
        is_complete
    }

    /// Returns false if the page ends before this record.
    fn add_version(&mut self, record: &Record) -> bool {
        let view = record.view();
        self.page.end.next_id = record.version_id();
        if !self.charge(record.bytes().len()) {
            return false;
        }

        // The stored state lags, so it also has versions that were compacted or erased.
        let latest = self.kv.store.keys.get(view.key).map(|versions| versions.latest);
        let Some(version) = latest.filter(|latest| latest.id() == record.version_id()) else { return true };
        verify_hash(record.bytes(), version.hash).unwrap_or_else(|error| StateLost(error).stop());
        // No child has seen a key that was deleted before the copy began. It may have been erased.
        if view.is_tombstone && view.revision <= self.parent.start_revision {
            return true;
        }
        // The next tick may still postpone this deadline, without writing a version.
        if !self.parent.is_sealed && self.kv.leases.is_private(view.lease) && self.kv.leases.is_recent(view.lease) {
            return false;
        }

        // A shard accepts foreign keys until it learns its assignment. No client finds them there.
        let Some(import) = self.page.imports.get_mut(&shard_index(view.key, self.parent.count)) else { return true };
        import.records.push(record.to_shared_bytes());
        if let Some(lease) = self.kv.leases.by_id.get(&view.lease).filter(|_| view.lease != LeaseId::NONE) {
            import.leases.insert(view.lease, lease.terms.to_bytes());
        }
        true
    }

    /// Returns whether the page has the last of them.
    fn add_auth_entries(&mut self) -> bool {
        let auth = &self.kv.auth;
        if self.page.end.auth_revision != auth.revision() {
            self.page.end.auth_revision = auth.revision();
            self.page.end.auth_entry_count = 0;
        }

        // The first entry may enable auth, so it goes last. Until then, the child refuses its clients as closed.
        let entries = auth.state_entries().skip(1).chain(auth.state_entries().take(1));
        for (key, value) in entries.skip(self.page.end.auth_entry_count as usize) {
            if !self.charge(key.len() + value.len()) {
                return false;
            }
            for import in self.page.imports.values_mut() {
                import.auth_entries.push((key.clone(), value.clone()));
            }
            self.page.end.auth_entry_count += 1;
        }
        true
    }

    fn add_opening(&mut self) {
        for import in self.page.imports.values_mut() {
            import.opening = Some(Opening { lease_clock_ms: self.kv.leases.group_time_ms });
        }
    }

    /// Counts an entry, unless the page is full.
    fn charge(&mut self, entry_bytes: usize) -> bool {
        let is_first = self.read_bytes == 0;
        self.read_bytes += entry_bytes + ENTRY_OVERHEAD_BYTES;
        self.page.has_more = !is_first && self.read_bytes > PAGE_BYTES_MAX;
        !self.page.has_more
    }
}
