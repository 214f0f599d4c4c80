//! A `Block` holds the timeline's entries for up to 64 consecutive revisions, in their stored form.
//!
//! An entry begins with one byte, which has two flags and an index into the block's authors. The difference from the previous entry's time
//! follows, then the number of changes unless it is 1, and then the transaction's id and the time for which its part was prepared, if
//! there is a transaction. Most entries take two or three bytes.

use super::author::Author;
use crate::Revision;
use crate::cross_txn::{StoreId, TxnId};
use crate::hash::hash;
use crate::record::COUNTER_MAX;
use bytes::Bytes;
use concur_base::wire::{put_varint, take_varint};
use concur_base::{Epoch, GroupId, Malformed, Reader, Wire};
use std::sync::OnceLock;

const BLOCK_REVISIONS: i64 = 64;
const AUTHOR_MASK: u8 = 0x3f;
const HAS_CHANGE_COUNT: u8 = 0x40;
const HAS_TRANSACTION: u8 = 0x80;

/// The size that a block and each of its authors count besides their bytes.
const BLOCK_OVERHEAD_BYTES: u64 = 64;
const AUTHOR_OVERHEAD_BYTES: u64 = 8;

#[derive(Debug)]
pub(super) struct Block {
    pub(super) first_revision: Revision,
    authors: Vec<Author>,
    encoded_entries: Vec<u8>,
    entry_count: u8,
    pub(super) last_ms: u64,
    pub(super) min_ms: u64,
    pub(super) max_ms: u64,
    pub(super) has_transactions: bool,
    /// The size that counts towards the quota.
    pub(super) size_bytes: u64,
    /// Caches [`digest`](Self::digest) until the next entry.
    digest: OnceLock<u64>,
}

/// What the timeline has for one revision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) time_ms: u64,
    pub(super) author: &'a Author,
    pub(super) change_count: u64,
    pub(super) transaction: Option<TxnId>,
    /// It is 0 without a transaction.
    pub(super) prepared_for_ms: u64,
}

/// The number of the block that covers a revision.
pub(super) fn block_number(revision: Revision) -> i64 {
    revision.0.div_euclid(BLOCK_REVISIONS)
}

impl Block {
    pub(super) fn new(first_revision: Revision) -> Self {
        Self {
            first_revision,
            authors: Vec::new(),
            encoded_entries: Vec::new(),
            entry_count: 0,
            last_ms: 0,
            min_ms: u64::MAX,
            max_ms: 0,
            has_transactions: false,
            size_bytes: BLOCK_OVERHEAD_BYTES,
            digest: OnceLock::new(),
        }
    }

    pub(super) fn number(&self) -> i64 {
        block_number(self.first_revision)
    }

    /// The revision after the last entry's.
    pub(super) fn end_revision(&self) -> Revision {
        Revision(self.first_revision.0 + i64::from(self.entry_count))
    }

    pub(super) fn last_revision(&self) -> Revision {
        Revision(self.end_revision().0 - 1)
    }

    pub(super) fn first_ms(&self) -> u64 {
        self.entries().next().map_or(0, |(_, entry)| entry.time_ms)
    }

    /// Appends the entry of the next revision, which must belong to this block.
    pub(super) fn push(&mut self, entry: Entry<'_>) {
        let mut first_byte = self.intern_author(entry.author);
        if entry.change_count != 1 {
            first_byte |= HAS_CHANGE_COUNT;
        }
        if entry.transaction.is_some() {
            first_byte |= HAS_TRANSACTION;
        }

        let out = &mut self.encoded_entries;
        let previous_length = out.len();
        out.push(first_byte);
        // The difference wraps if the timeline steps back, which is rare.
        put_varint(entry.time_ms.wrapping_sub(self.last_ms), out);
        if entry.change_count != 1 {
            put_varint(entry.change_count, out);
        }
        if let Some(TxnId { ticket, home, nonce }) = entry.transaction {
            for number in [ticket, home.group.0, home.history.0] {
                put_varint(number, out);
            }
            out.extend_from_slice(&nonce.to_le_bytes());
            put_varint(entry.prepared_for_ms, out);
        }

        self.size_bytes += (out.len() - previous_length) as u64;
        self.digest.take();
        self.entry_count += 1;
        self.last_ms = entry.time_ms;
        self.min_ms = self.min_ms.min(entry.time_ms);
        self.max_ms = self.max_ms.max(entry.time_ms);
        self.has_transactions |= entry.transaction.is_some();
    }

    /// A block has no more authors than entries, so the index fits its mask.
    fn intern_author(&mut self, author: &Author) -> u8 {
        if let Some(index) = self.authors.iter().position(|known| known == author) {
            return index as u8;
        }

        self.size_bytes += AUTHOR_OVERHEAD_BYTES + author.name().map_or(0, str::len) as u64;
        self.authors.push(author.clone());
        (self.authors.len() - 1) as u8
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (Revision, Entry<'_>)> {
        (self.first_revision.0..).map(Revision).zip(decode_entries(&self.encoded_entries, &self.authors))
    }

    pub(super) fn digest(&self) -> u64 {
        *self.digest.get_or_init(|| hash(&self.to_bytes()))
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.authors.shrink_to_fit();
        self.encoded_entries.shrink_to_fit();
    }
}

/// Ends at the first malformed entry.
fn decode_entries<'a>(mut rest: &'a [u8], authors: &'a [Author]) -> impl Iterator<Item = Entry<'a>> {
    let mut time_ms = 0u64;
    std::iter::from_fn(move || {
        let first_byte = *rest.split_off_first()?;
        time_ms = time_ms.wrapping_add(take_varint(&mut rest)?);
        let author = authors.get(usize::from(first_byte & AUTHOR_MASK))?;
        let change_count = if first_byte & HAS_CHANGE_COUNT == 0 { 1 } else { take_varint(&mut rest)? };
        let transaction = if first_byte & HAS_TRANSACTION == 0 { None } else { Some(take_transaction(&mut rest)?) };
        let prepared_for_ms = if transaction.is_some() { take_varint(&mut rest)? } else { 0 };
        Some(Entry { time_ms, author, change_count, transaction, prepared_for_ms })
    })
}

fn take_transaction(rest: &mut &[u8]) -> Option<TxnId> {
    let ticket = take_varint(rest)?;
    let home = StoreId { group: GroupId(take_varint(rest)?), history: Epoch(take_varint(rest)?) };
    let (nonce, after_nonce) = rest.split_first_chunk()?;
    *rest = after_nonce;
    Some(TxnId { ticket, home, nonce: u128::from_le_bytes(*nonce) })
}

impl Wire for Block {
    fn put(&self, out: &mut Vec<u8>) {
        out.reserve(self.size_bytes as usize);
        self.first_revision.put(out);
        self.authors.put(out);
        put_varint(self.encoded_entries.len() as u64, out);
        out.extend_from_slice(&self.encoded_entries);
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        let malformed = Malformed { what: "timeline block" };
        let (first_revision, authors, encoded_entries): (Revision, Vec<Author>, Bytes) = Wire::get(reader)?;
        if !(1..=COUNTER_MAX).contains(&first_revision.0) {
            return Err(malformed);
        }

        // Encoding the entries again validates them, and restores the derived fields.
        let mut block = Self::new(first_revision);
        let entries_max = BLOCK_REVISIONS - first_revision.0 % BLOCK_REVISIONS;
        for entry in decode_entries(&encoded_entries, &authors).take(entries_max as usize) {
            block.push(entry);
        }
        block.shrink_to_fit();

        let is_valid = block.entry_count > 0 && block.encoded_entries == encoded_entries && block.authors == authors;
        if is_valid { Ok(block) } else { Err(malformed) }
    }
}
