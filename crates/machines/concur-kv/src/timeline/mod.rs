//! The timeline holds the time and the author of each retained revision, and records where erasures have removed versions.
//!
//! It starts with a [`SetHistory`] command, or with the first write of a store that is still empty at [`HISTORY_LEVEL`]. Until then the
//! store behaves as in earlier releases. The first entry belongs to the revision that was current at the start, and has the time of the
//! start. Each later revision appends an entry, and a compaction drops those below its revision.
//!
//! A revision takes the time of its command, or that of its predecessor if that is slightly later. After a larger difference the timeline
//! steps back, because a clock that was ahead once must not date all later revisions.

mod author;
mod block;
mod command;
mod marks;
mod search;
mod status;
mod stored_state;

pub use author::{Author, RevisionInfo};
pub use command::{HISTORY_LEVEL, SetHistory};
pub(crate) use search::Crossing;
pub use status::{OldVersions, TimelineStatus};
pub use stored_state::timeline_span;
pub(crate) use stored_state::{TIMELINE_PREFIX, erased_revision_of};

use crate::Revision;
use crate::cross_txn::TxnId;
use block::{Block, Entry, block_number};
use marks::ErasureMarks;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most by which a revision's time is raised to that of its predecessor.
const CLOCK_SKEW_MS_MAX: u64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// `None` until the timeline starts.
    header: Option<Header>,
    /// The entries of consecutive revisions, up to the current one.
    blocks: VecDeque<Block>,
    pub(crate) marks: ErasureMarks,
    /// The times do not decrease from this revision on.
    sorted_from: Revision,
    /// The size of all blocks.
    size_bytes: u64,
    is_header_dirty: bool,
    /// The numbers of the blocks that differ from the stored state.
    dirty_blocks: BTreeSet<i64>,
    pub(crate) origin: Origin,
    /// Whether the group's feature level lets an empty store start its timeline. It is not part of the stored state.
    pub(crate) starts_with_first_write: bool,
}

#[derive(Debug, Clone, Copy)]
struct Header {
    period_ms: Option<u64>,
    /// The revision that was current at the start. Only later ones have a time of their own.
    start_revision: Revision,
    /// The revision up to which erasures have removed versions.
    erased_revision: Option<Revision>,
}

/// The circumstances of the command that is being applied, which its revisions record.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    pub(crate) time_ms: u64,
    pub(crate) author: Author,
    pub(crate) transaction: Option<TxnId>,
    /// When a participant has prepared its part of that transaction.
    pub(crate) prepared_ms: Option<u64>,
}

impl Timeline {
    pub(crate) fn is_started(&self) -> bool {
        self.header.is_some()
    }

    pub(crate) fn period_ms(&self) -> Option<u64> {
        self.header?.period_ms
    }

    pub(crate) fn erased_revision(&self) -> Option<Revision> {
        self.header?.erased_revision
    }

    /// The size that counts towards the quota. No compaction frees the first block, so that is exempt, and an empty store has size 0.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes - self.blocks.front().map_or(0, |block| block.size_bytes)
    }

    /// Starts the timeline at the current revision unless it has started, and sets the period.
    pub(crate) fn set_period(&mut self, period_ms: Option<u64>, revision: Revision) {
        if !self.is_started() {
            self.push_entry(revision, self.origin.time_ms, None);
        }

        let header = self.header.get_or_insert(Header { period_ms, start_revision: revision, erased_revision: None });
        header.period_ms = period_ms;
        self.is_header_dirty = true;
    }

    /// Records the next revision.
    pub(crate) fn append(&mut self, revision: Revision, change_count: usize) {
        if self.starts_with_first_write && revision == Revision::EMPTY.next() && !self.is_started() {
            self.set_period(None, Revision::EMPTY);
        }
        let Some(previous_ms) = self.blocks.back().map(|block| block.last_ms) else { return };

        let command_ms = self.origin.time_ms;
        let is_skew = previous_ms.saturating_sub(command_ms) <= CLOCK_SKEW_MS_MAX;
        let time_ms = if is_skew { previous_ms.max(command_ms) } else { command_ms };
        if time_ms < previous_ms {
            self.sorted_from = revision;
        }
        self.push_entry(revision, time_ms, Some(change_count as u64));
    }

    /// Without a number of changes, the entry is that of the start.
    fn push_entry(&mut self, revision: Revision, time_ms: u64, change_count: Option<u64>) {
        let prepared_for_ms = self.origin.prepared_ms.map_or(0, |prepared_ms| time_ms.saturating_sub(prepared_ms));
        let entry = match change_count {
            Some(change_count) => {
                Entry { time_ms, author: &self.origin.author, change_count, transaction: self.origin.transaction, prepared_for_ms }
            }
            None => Entry { time_ms, author: &Author::Unknown, change_count: 0, transaction: None, prepared_for_ms: 0 },
        };

        let number = block_number(revision);
        match self.blocks.back_mut() {
            Some(block) if block.number() == number => self.size_bytes -= block.size_bytes,
            Some(full_block) => {
                full_block.shrink_to_fit();
                self.blocks.push_back(Block::new(revision));
            }
            None => self.blocks.push_back(Block::new(revision)),
        }

        let block = self.blocks.back_mut().expect("the revision has a block");
        concur_base::check_invariant!(block.end_revision() == revision, "the timeline has an entry for every revision");
        block.push(entry);
        self.size_bytes += block.size_bytes;
        self.dirty_blocks.insert(number);
    }

    /// Drops the entries below a revision. The entry of that revision stays, and tells since when the history is complete.
    pub(crate) fn compact(&mut self, revision: Revision) {
        while let Some(block) = self.blocks.pop_front_if(|block| block.end_revision() <= revision) {
            self.size_bytes -= block.size_bytes;
            self.dirty_blocks.insert(block.number());
        }

        if let Some(block) = self.blocks.front().filter(|block| block.first_revision < revision) {
            let mut rest = Block::new(revision);
            for (_, entry) in block.entries().filter(|(entry_revision, _)| *entry_revision >= revision) {
                rest.push(entry);
            }
            self.replace_block(0, rest);
        }
    }

    /// Starts again at a revision to which the store has skipped.
    pub(crate) fn skip_to(&mut self, revision: Revision) {
        if let Some(time_ms) = self.newest_ms() {
            self.restart_at(revision, time_ms);
        }
    }

    /// Drops all entries, and starts again at the current revision. A timeline that has not started stays so.
    pub(crate) fn restart_at(&mut self, revision: Revision, time_ms: u64) {
        let Some(header) = &mut self.header else { return };
        header.start_revision = revision;
        self.is_header_dirty = true;

        self.compact(revision.next());
        self.push_entry(revision, time_ms, None);
    }

    /// Makes watches and reads below a revision fail, because an erasure removes versions up to it.
    pub(crate) fn raise_erased_revision(&mut self, revision: Revision) {
        if let Some(header) = &mut self.header {
            header.erased_revision = header.erased_revision.max(Some(revision));
            self.is_header_dirty = true;
        }
    }

    /// Subtracts the erased changes of some revisions. A revision that has no change left loses the name of its author.
    pub(crate) fn subtract_changes(&mut self, erased_counts: &BTreeMap<Revision, u64>) {
        let positions: BTreeSet<usize> = erased_counts.keys().filter_map(|&revision| self.block_position(revision)).collect();
        for position in positions {
            let block = &self.blocks[position];
            let mut rewritten = Block::new(block.first_revision);
            for (revision, mut entry) in block.entries() {
                entry.change_count = entry.change_count.saturating_sub(erased_counts.get(&revision).copied().unwrap_or(0));
                if entry.change_count == 0 && entry.author.name().is_some() {
                    entry.author = &Author::Unknown;
                }
                rewritten.push(entry);
            }
            self.replace_block(position, rewritten);
        }
    }

    fn replace_block(&mut self, position: usize, mut block: Block) {
        block.shrink_to_fit();
        self.size_bytes = self.size_bytes + block.size_bytes - self.blocks[position].size_bytes;
        self.dirty_blocks.insert(block.number());
        self.blocks[position] = block;
    }

    /// The position of the block whose span of revisions includes this one.
    fn block_position(&self, revision: Revision) -> Option<usize> {
        let position = usize::try_from(block_number(revision) - self.blocks.front()?.number()).ok()?;
        (position < self.blocks.len()).then_some(position)
    }
}
