//! Searches of the timeline by revision, by time and by transaction.

use super::Timeline;
use super::author::RevisionInfo;
use super::block::{Block, Entry};
use crate::Revision;
use crate::cross_txn::TxnId;
use concur_base::wire_struct;
use std::collections::BTreeSet;

/// How many blocks with transactions one search decodes.
const SEARCHED_BLOCKS_MAX: usize = 1024;

/// The revisions that were current when the timeline passed some time for the first and for the last time. They differ only if it has
/// stepped back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Crossing {
    pub(crate) first: Revision,
    pub(crate) last: Revision,
}

wire_struct!(Crossing { first, last });

impl Crossing {
    pub(crate) fn at(revision: Revision) -> Self {
        Self { first: revision, last: revision }
    }
}

impl Timeline {
    /// The oldest revision that has an entry, and the time since which it was current.
    pub(crate) fn oldest(&self) -> Option<(Revision, u64)> {
        self.blocks.front().map(|block| (block.first_revision, block.first_ms()))
    }

    pub(crate) fn newest_ms(&self) -> Option<u64> {
        self.blocks.back().map(|block| block.last_ms)
    }

    pub(crate) fn info(&self, revision: Revision) -> Option<RevisionInfo> {
        if revision <= self.header?.start_revision {
            return None;
        }

        let block = &self.blocks[self.block_position(revision)?];
        let (_, entry) = block.entries().find(|(entry_revision, _)| *entry_revision == revision)?;
        Some(self.to_info(revision, entry))
    }

    fn to_info(&self, revision: Revision, entry: Entry<'_>) -> RevisionInfo {
        let Entry { time_ms, author, change_count, transaction, prepared_for_ms } = entry;
        let has_erased_changes = self.marks.is_revision_marked(revision);
        RevisionInfo { revision, time_ms, author: author.clone(), transaction, prepared_for_ms, change_count, has_erased_changes }
    }

    /// The revisions that were current at a time; `None` if every entry is later.
    pub(crate) fn crossing(&self, time_ms: u64) -> Option<Crossing> {
        let oldest_revision = self.blocks.front()?.first_revision;
        let last_in = |block: &Block| block.entries().filter(|(_, entry)| entry.time_ms <= time_ms).last().map(|(revision, _)| revision);
        if self.sorted_from <= oldest_revision {
            let position = self.blocks.partition_point(|block| block.min_ms <= time_ms).checked_sub(1)?;
            return last_in(&self.blocks[position]).map(Crossing::at);
        }

        let last = last_in(self.blocks.iter().rfind(|block| block.min_ms <= time_ms)?)?;
        let first_later_block = self.blocks.iter().find(|block| block.max_ms > time_ms);
        let first_later_entry = first_later_block.and_then(|block| block.entries().find(|(_, entry)| entry.time_ms > time_ms));
        let first = first_later_entry.map_or(last, |(revision, _)| Revision(revision.0 - 1));
        Some(Crossing { first: first.max(oldest_revision), last })
    }

    /// See [`Kv::last_revision_before`](crate::Kv::last_revision_before).
    pub(crate) fn last_revision_before(&self, cutoff_ms: u64, now_ms: u64) -> Option<Revision> {
        let mut last_revision = None;
        for block in self.blocks.iter().filter(|block| block.min_ms <= now_ms) {
            if block.max_ms <= cutoff_ms {
                last_revision = Some(block.last_revision());
                continue;
            }

            for (revision, entry) in block.entries().filter(|(_, entry)| entry.time_ms <= now_ms) {
                if entry.time_ms > cutoff_ms {
                    return last_revision;
                }
                last_revision = Some(revision);
            }
        }
        last_revision
    }

    /// Finds the revisions of these transactions after `after` and up to `to`. Also returns the revision after which the search must
    /// continue, if it has reached the limit on its work or on its results.
    pub(crate) fn find_transactions(
        &self,
        ids: &BTreeSet<TxnId>,
        after: Revision,
        to: Revision,
        results_max: usize,
    ) -> (Vec<RevisionInfo>, Option<Revision>) {
        let start = self.blocks.partition_point(|block| block.last_revision() <= after);
        let blocks = self.blocks.range(start..).take_while(|block| block.first_revision <= to).filter(|block| block.has_transactions);

        let mut found = Vec::new();
        for (searched_count, block) in blocks.enumerate() {
            for (revision, entry) in block.entries().filter(|&(revision, _)| after < revision && revision <= to) {
                if searched_count == SEARCHED_BLOCKS_MAX || found.len() == results_max {
                    return (found, Some(Revision(revision.0 - 1)));
                }
                if entry.transaction.is_some_and(|id| ids.contains(&id)) {
                    found.push(self.to_info(revision, entry));
                }
            }
        }
        (found, None)
    }
}
