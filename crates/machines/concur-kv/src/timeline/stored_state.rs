//! The timeline's entries in the stored state. There are none before it starts, because earlier releases reject them.
//!
//! | key | value |
//! | --- | --- |
//! | `h` | the period, the revision of the start, and the erased revision |
//! | `h`, `b`, number | a [`Block`] |
//! | `h`, `e`, number, plane | a word of the [erasure marks](super::marks) |

use super::block::Block;
use super::marks::WordId;
use super::{Header, Timeline};
use crate::Revision;
use crate::hash::{hash, hash_pair};
use bytes::Bytes;
use concur_base::{Change, Corrupt, Wire, wire_struct};
use std::ops::RangeInclusive;

pub(crate) const TIMELINE_PREFIX: u8 = b'h';
const BLOCK_TAG: u8 = b'b';
const MARKS_TAG: u8 = b'e';

wire_struct!(Header { period_ms, start_revision, erased_revision });

/// If a state entry holds a part of the timeline, the times of that part's first and last revision. The parts are in order of revision.
///
/// # Errors
///
/// If the entry is malformed.
pub fn timeline_span(key: &[u8], value: &Bytes) -> Result<Option<RangeInclusive<u64>>, Corrupt> {
    if !key.starts_with(&[TIMELINE_PREFIX, BLOCK_TAG]) {
        return Ok(None);
    }
    let block = Block::from_bytes(value)?;
    Ok(Some(block.first_ms()..=block.last_ms))
}

/// The erased revision that the timeline's first entry holds.
pub(crate) fn erased_revision_of(header: &Bytes) -> Result<Option<Revision>, Corrupt> {
    Ok(Header::from_bytes(header)?.erased_revision)
}

impl Timeline {
    pub(crate) fn take_changes(&mut self, changes: &mut Vec<Change>) {
        if std::mem::take(&mut self.is_header_dirty) {
            changes.extend(self.header_entry().map(|(key, value)| Change { key, value: Some(value) }));
        }

        let first_number = self.blocks.front().map_or(0, Block::number);
        while let Some(number) = self.dirty_blocks.pop_first() {
            let block = usize::try_from(number - first_number).ok().and_then(|position| self.blocks.get(position));
            changes.push(Change { key: block_key(number), value: block.map(Wire::to_bytes) });
        }

        while let Some(id) = self.marks.dirty_words.pop_first() {
            changes.push(Change { key: word_key(id), value: self.marks.words.get(&id).map(Wire::to_bytes) });
        }
    }

    /// The state entries, in key order.
    pub(crate) fn state_entries(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let blocks = self.blocks.iter().map(|block| (block_key(block.number()), block.to_bytes()));
        let words = self.marks.words.iter().map(|(&id, bits)| (word_key(id), bits.to_bytes()));
        self.header_entry().into_iter().chain(blocks).chain(words)
    }

    fn header_entry(&self) -> Option<(Bytes, Bytes)> {
        self.header.map(|header| (Bytes::from_static(&[TIMELINE_PREFIX]), header.to_bytes()))
    }

    pub(crate) fn digest(&self) -> u64 {
        let header = self.header.map_or(0, |header| hash(&header.to_bytes()));
        let words = self.marks.words.iter().map(|(&(number, plane), &bits)| hash_pair(hash_pair(number as u64, plane), bits));
        self.blocks.iter().map(Block::digest).chain(words).fold(header, u64::wrapping_add)
    }

    /// Loads the next state entry.
    pub(crate) fn load_entry(&mut self, key: &[u8], value: &Bytes) -> Result<(), Corrupt> {
        match key {
            [TIMELINE_PREFIX] => self.header = Some(Header::from_bytes(value)?),
            [TIMELINE_PREFIX, BLOCK_TAG, ..] if self.is_started() => self.load_block(key, Block::from_bytes(value)?)?,
            [TIMELINE_PREFIX, MARKS_TAG, id @ ..] if self.is_started() => {
                let id = parse_word_id(id).ok_or_else(|| Corrupt::new("stored state: malformed key of an erasure's marks"))?;
                self.marks.words.insert(id, u64::from_bytes(value)?);
            }
            _ => return Err(Corrupt::new("stored state: unknown entry of the timeline")),
        }
        Ok(())
    }

    fn load_block(&mut self, key: &[u8], block: Block) -> Result<(), Corrupt> {
        let previous_block = self.blocks.back();
        if *key != block_key(block.number()) || previous_block.is_some_and(|previous| previous.end_revision() != block.first_revision) {
            return Err(Corrupt::new("stored state: a block of the timeline is missing or misplaced"));
        }

        let mut previous_ms = previous_block.map_or(0, |previous| previous.last_ms);
        for (revision, entry) in block.entries() {
            if entry.time_ms < previous_ms {
                self.sorted_from = revision;
            }
            previous_ms = entry.time_ms;
        }

        self.size_bytes += block.size_bytes;
        self.blocks.push_back(block);
        Ok(())
    }

    /// Checks that a loaded timeline has an entry for each retained revision since its start.
    pub(crate) fn check_revisions(&self, compacted_revision: Revision, revision: Revision) -> Result<(), Corrupt> {
        let Some(header) = self.header else { return Ok(()) };

        let first_revision = self.blocks.front().map(|block| block.first_revision);
        let last_revision = self.blocks.back().map(Block::last_revision);
        let is_complete = first_revision == Some(header.start_revision.max(compacted_revision)) && last_revision == Some(revision);
        if !is_complete || header.erased_revision > Some(revision) {
            return Err(Corrupt::new("stored state: the timeline does not match the store's revisions"));
        }
        Ok(())
    }
}

fn block_key(number: i64) -> Bytes {
    [&[TIMELINE_PREFIX, BLOCK_TAG][..], &number.to_be_bytes()].concat().into()
}

fn word_key((number, plane): WordId) -> Bytes {
    [&[TIMELINE_PREFIX, MARKS_TAG][..], &number.to_be_bytes(), &plane.to_be_bytes()].concat().into()
}

fn parse_word_id(bytes: &[u8]) -> Option<WordId> {
    let (number, plane) = bytes.split_first_chunk()?;
    let id = (i64::from_be_bytes(*number), u64::from_be_bytes(plane.try_into().ok()?));
    // A negative number would sort differently in memory and in the stored state.
    (id.0 >= 0).then_some(id)
}
