//! [`AuditLog`] keeps the entries in encoded blocks, so that copying or storing the directory does not cost more as the log grows.

use super::{AuditEntry, AuditEvent};
use bytes::Bytes;
use concur_base::{GroupId, Malformed, Wire, wire_struct};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of entries in a full block.
const BLOCK_ENTRIES: usize = 256;
/// The maximum number of blocks in a page.
const PAGE_BLOCKS_MAX: usize = 32;
/// The length from which repeated backups are not recorded. Clients other than operators can cause them.
const REPEATED_BACKUPS_LEN_MAX: usize = 1 << 19;
/// The number of recent entries among which a repetition is recognised.
const REPETITION_WINDOW: usize = 8192;

/// The entries of a directory's audit log.
#[derive(Debug, Clone, Default)]
pub struct AuditLog {
    full_blocks: Arc<Vec<Bytes>>,
    tail: Arc<Vec<AuditEntry>>,
    /// The number of entries that have been reported to the engine. It is local to a replica.
    stored_count: usize,
    /// The group that each successor has replaced. It is derived from the entries, so that locating a namespace decodes none.
    predecessors: Arc<BTreeMap<GroupId, GroupId>>,
}

/// Consecutive entries of an audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditPage {
    /// The entries.
    pub entries: Vec<AuditEntry>,
    /// The number of entries in the whole log.
    pub total_count: u64,
}

impl AuditLog {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.full_blocks.len() * BLOCK_ENTRIES + self.tail.len()
    }

    /// Whether it has no entry.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The entries from this index on.
    pub fn entries_from(&self, index: usize) -> impl Iterator<Item = AuditEntry> {
        let first_block = (index / BLOCK_ENTRIES).min(self.full_blocks.len());
        // A block was encoded by `push`, or decoded once by `from_blocks`.
        let decoded = self.full_blocks[first_block..].iter().flat_map(|block| Vec::<AuditEntry>::from_bytes(block).unwrap_or_default());
        decoded.chain(self.tail.iter().cloned()).skip(index - first_block * BLOCK_ENTRIES)
    }

    /// A bounded number of entries from this index on.
    pub fn page(&self, index: u64) -> AuditPage {
        let entries = self.entries_from(usize::try_from(index).unwrap_or(usize::MAX)).take(PAGE_BLOCKS_MAX * BLOCK_ENTRIES);
        AuditPage { entries: entries.collect(), total_count: self.len() as u64 }
    }

    /// The [page](Self::page_for_level) for clients from before feature level 5.
    pub fn level_4_page(&self, index: u64) -> AuditPage {
        self.page_for_level(4, index)
    }

    /// Like [`page`](Self::page), as if the log had only the entries that clients of this feature level can decode.
    pub fn page_for_level(&self, level: u32, index: u64) -> AuditPage {
        let mut page = AuditPage::default();
        for entry in self.entries_from(0).filter(|entry| entry.event.feature_level() <= level) {
            if page.total_count >= index && page.entries.len() < PAGE_BLOCKS_MAX * BLOCK_ENTRIES {
                page.entries.push(entry);
            }
            page.total_count += 1;
        }
        page
    }

    /// Whether it is so long that repeated events are recorded less often.
    pub fn is_long(&self) -> bool {
        self.len() >= REPEATED_BACKUPS_LEN_MAX
    }

    /// The number of a namespace's erasures since `time_ms`, among the recent entries.
    pub fn recent_erasure_count(&self, namespace_id: u64, time_ms: u64) -> usize {
        self.recent_events(namespace_id, time_ms).filter(|event| matches!(event, AuditEvent::KeysErased { .. })).count()
    }

    /// The same for its erasures with a deadline.
    pub fn recent_queued_count(&self, namespace_id: u64, time_ms: u64) -> usize {
        self.recent_events(namespace_id, time_ms).filter(|event| matches!(event, AuditEvent::ErasureQueued { .. })).count()
    }

    pub(crate) fn recent_events(&self, namespace_id: u64, time_ms: u64) -> impl Iterator<Item = AuditEvent> {
        let recent = self.entries_from(self.len().saturating_sub(REPETITION_WINDOW));
        recent.filter(move |entry| entry.time_ms >= time_ms && entry.namespace_id == namespace_id).map(|entry| entry.event)
    }

    /// Whether the log is long, and has recorded this event of a backup with only other backups since.
    pub(crate) fn omits_backup(&self, namespace_id: u64, event: &AuditEvent) -> bool {
        let is_recorded = |was_recorded, entry: AuditEntry| match entry.event {
            AuditEvent::BackupStarted { .. } | AuditEvent::BackupSaved { .. } => {
                was_recorded || (entry.namespace_id == namespace_id && entry.event == *event)
            }
            AuditEvent::DataAccessed { .. } => was_recorded,
            _ => false,
        };
        self.is_long() && self.entries_from(self.len() - REPETITION_WINDOW).fold(false, is_recorded)
    }

    /// The group from which this one took its name.
    pub(crate) fn predecessor_of(&self, id: GroupId) -> Option<GroupId> {
        self.predecessors.get(&id).copied()
    }

    pub(crate) fn push(&mut self, entry: AuditEntry) {
        if let Some((successor, predecessor)) = replacement_in(&entry) {
            Arc::make_mut(&mut self.predecessors).insert(successor, predecessor);
        }
        Arc::make_mut(&mut self.tail).push(entry);
        if self.tail.len() == BLOCK_ENTRIES {
            Arc::make_mut(&mut self.full_blocks).push(std::mem::take(&mut self.tail).to_bytes());
        }
    }

    /// The encoded blocks from this number on, with their numbers.
    pub(crate) fn blocks_from(&self, number: usize) -> impl Iterator<Item = (usize, Bytes)> {
        let tail = (!self.tail.is_empty()).then(|| self.tail.to_bytes());
        self.full_blocks.iter().cloned().chain(tail).enumerate().skip(number)
    }

    /// The blocks that have changed since the last call.
    pub(crate) fn take_changed_blocks(&mut self) -> Vec<(usize, Bytes)> {
        let count = self.len();
        let stored_count = std::mem::replace(&mut self.stored_count, count);
        if stored_count == count { Vec::new() } else { self.blocks_from(stored_count / BLOCK_ENTRIES).collect() }
    }

    /// Restores a stored log.
    pub(crate) fn from_blocks(blocks: Vec<Bytes>) -> Result<Self, Malformed> {
        let (mut full_blocks, mut tail) = (Vec::new(), Vec::new());
        let mut predecessors = BTreeMap::new();
        for block in blocks {
            let entries = Vec::<AuditEntry>::from_bytes(&block)?;
            predecessors.extend(entries.iter().filter_map(replacement_in));
            match entries.len() {
                BLOCK_ENTRIES if tail.is_empty() => full_blocks.push(block),
                1..BLOCK_ENTRIES if tail.is_empty() => tail = entries,
                _ => return Err(Malformed { what: "block of the audit log" }),
            }
        }
        Ok(Self {
            stored_count: full_blocks.len() * BLOCK_ENTRIES + tail.len(),
            full_blocks: full_blocks.into(),
            tail: tail.into(),
            predecessors: predecessors.into(),
        })
    }
}

/// The successor and the predecessor, if the entry records a replacement.
fn replacement_in(entry: &AuditEntry) -> Option<(GroupId, GroupId)> {
    match entry.event {
        AuditEvent::NamespaceReplaced { predecessor } => Some((GroupId(entry.namespace_id), GroupId(predecessor))),
        _ => None,
    }
}

impl FromIterator<AuditEntry> for AuditLog {
    fn from_iter<I: IntoIterator<Item = AuditEntry>>(entries: I) -> Self {
        let mut log = Self::default();
        for entry in entries {
            log.push(entry);
        }
        log
    }
}

impl PartialEq for AuditLog {
    fn eq(&self, other: &Self) -> bool {
        self.full_blocks == other.full_blocks && self.tail == other.tail
    }
}

impl Eq for AuditLog {}

wire_struct!(AuditPage { entries, total_count });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erasures_are_counted_by_namespace_and_time() {
        let mut log = AuditLog::default();
        for (namespace_id, time_ms) in [(1, 10), (1, 20), (2, 20), (1, 30)] {
            for event in [AuditEvent::KeysErased { erasure: 1, key_count: 1, revision: 1 }, AuditEvent::ErasureCompleted { erasure: 1 }] {
                log.push(AuditEntry { time_ms, operator: String::new(), namespace: "a".into(), namespace_id, event });
            }
        }
        assert_eq!(log.recent_erasure_count(1, 20), 2);
    }

    #[test]
    fn long_log_omits_only_repeated_backups() {
        let saved = |region: &str| AuditEvent::BackupSaved { region: region.into() };
        let entry = |event| AuditEntry { time_ms: 0, operator: String::new(), namespace: "a".into(), namespace_id: 1, event };
        let mut log = AuditLog::default();
        (0..BLOCK_ENTRIES).for_each(|_| log.push(entry(saved("paris"))));
        assert!(!log.omits_backup(1, &saved("paris")));
        log.full_blocks = vec![log.full_blocks[0].clone(); REPEATED_BACKUPS_LEN_MAX / BLOCK_ENTRIES].into();
        assert!(log.omits_backup(1, &saved("paris")) && !log.omits_backup(1, &saved("tokyo")) && !log.omits_backup(2, &saved("paris")));
        log.push(entry(AuditEvent::CopyLost { node: "n1".into() }));
        assert!(!log.omits_backup(1, &saved("paris")));
    }
}
