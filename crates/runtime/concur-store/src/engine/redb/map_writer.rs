//! Write access to a map.

use std::ops::Bound;

use redb::{Error, ReadableTable, ReadableTableMetadata, Table, WriteTransaction};

use super::block::{
    BODY_BYTES_MAX, BlockBuilder, BlockHead, BlockSize, HEAD_BYTES_MAX, PIECE_COUNT_SHIFT, corrupt_block_error, split_body,
};
use super::map_reader::copy_body;
use super::tables::{CHECKSUMS, MapTables, RawBytes};

/// A key and its new value; `None` removes the key.
pub(super) type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// Which tables a map has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MapLayout {
    Plain,
    Packing,
    Packed { splits_bodies: bool },
}

/// Applies changes to a map, and creates the map if necessary.
pub(super) fn put<'a>(
    transaction: &WriteTransaction,
    map: &MapTables,
    layout: MapLayout,
    changes: impl Iterator<Item = Change<'a>>,
) -> Result<(), Error> {
    let changes = sort_and_dedup(changes);
    if layout == MapLayout::Plain {
        return put_plain(transaction, map, &changes);
    }
    let mut writer = BlockWriter::open(transaction, map)?;
    writer.splits_bodies = layout == MapLayout::Packed { splits_bodies: true };
    let remaining_changes = writer.update_existing_blocks(&changes)?;
    match layout {
        MapLayout::Packed { .. } => writer.append(remaining_changes)?,
        _ => put_plain(transaction, map, remaining_changes)?,
    }
    writer.close(transaction, map)
}

/// Moves about `bytes_max` from a map's plain table into blocks. Drops the table once it is empty, and returns whether it did.
pub(super) fn pack(transaction: &WriteTransaction, map: &MapTables, bytes_max: usize) -> Result<bool, Error> {
    let (mut plain_table, mut writer) = (transaction.open_table(map.plain())?, BlockWriter::open(transaction, map)?);
    let (mut cursor, mut moved_bytes) = (plain_table.lower_bound_mut(Bound::<&[u8]>::Unbounded)?, 0);
    while moved_bytes < bytes_max
        && let Some((key, value)) = cursor.remove_next()?
    {
        moved_bytes += key.value().len() + value.value().len();
        writer.push(BlockSize::Large, (key.value(), Some(value.value())))?;
    }
    cursor.close()?;
    writer.close(transaction, map)?;
    Ok(plain_table.is_empty()? && transaction.delete_table(plain_table)?)
}

/// The last change of each key, in key order.
fn sort_and_dedup<'a>(changes: impl Iterator<Item = Change<'a>>) -> Vec<Change<'a>> {
    // Most keys arrive in ascending order, so only the others need sorting.
    let (mut ascending_changes, mut unordered_changes) = (Vec::<Change<'_>>::with_capacity(changes.size_hint().0), Vec::new());
    for (key, value) in changes {
        if ascending_changes.last().is_none_or(|(last_key, _)| *last_key < key) { &mut ascending_changes } else { &mut unordered_changes }
            .push((key, value));
    }
    if unordered_changes.is_empty() {
        return ascending_changes;
    }
    // The sort is stable, and only the first change of a key can be in `ascending_changes`.
    unordered_changes.reverse();
    unordered_changes.sort_by_key(|(key, _)| *key);
    unordered_changes.dedup_by_key(|(key, _)| *key);
    let (mut merged_changes, mut rest) = (Vec::with_capacity(ascending_changes.len() + unordered_changes.len()), &ascending_changes[..]);
    for unordered_change in unordered_changes {
        let (earlier_changes, later_changes) = rest.split_at(rest.partition_point(|(key, _)| *key < unordered_change.0));
        merged_changes.extend_from_slice(earlier_changes);
        merged_changes.push(unordered_change);
        rest = &later_changes[usize::from(later_changes.first().is_some_and(|(key, _)| *key == unordered_change.0))..];
    }
    merged_changes.extend_from_slice(rest);
    merged_changes
}

fn put_plain(transaction: &WriteTransaction, map: &MapTables, changes: &[Change<'_>]) -> Result<(), Error> {
    let mut plain_table = transaction.open_table(map.plain())?;
    let existing_count = plain_table.last()?.map_or(0, |(last_key, _)| changes.partition_point(|(key, _)| *key <= last_key.value()));
    for (key, value) in &changes[..existing_count] {
        match value {
            Some(value) => drop(plain_table.insert(key, value)?),
            None => drop(plain_table.remove(key)?),
        }
    }
    // New revisions and snapshot parts sort after all existing keys. Appending through a cursor fills whole pages.
    let mut end_cursor = plain_table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    for (key, value) in changes[existing_count..].iter().filter_map(|(key, value)| Some((key, value.as_ref()?))) {
        end_cursor.insert_before(key, value)?;
    }
    Ok(end_cursor.close()?)
}

/// Modifies the blocks of a map within one transaction.
struct BlockWriter<'t> {
    heads: Table<'t, RawBytes, RawBytes>,
    bodies: Table<'t, u64, RawBytes>,
    /// The change in the sum of the heads' checksums.
    checksum_delta: u64,
    /// The highest body number, once it is known.
    last_body_number: Option<u64>,
    splits_bodies: bool,
    builder: BlockBuilder,
}

impl<'t> BlockWriter<'t> {
    fn open(transaction: &'t WriteTransaction, map: &MapTables) -> Result<Self, Error> {
        let (heads, bodies) = (transaction.open_table(map.heads())?, transaction.open_table(map.bodies())?);
        Ok(Self { heads, bodies, checksum_delta: 0, last_body_number: None, splits_bodies: false, builder: BlockBuilder::default() })
    }

    fn close(mut self, transaction: &WriteTransaction, map: &MapTables) -> Result<(), Error> {
        self.finish_block()?;
        let mut sums = transaction.open_table(CHECKSUMS)?;
        let sum = sums.get(&map.name[..])?.map_or(0, |sum| sum.value());
        sums.insert(&map.name[..], sum.wrapping_add(self.checksum_delta))?;
        Ok(())
    }

    /// Applies the changes that fall into existing blocks. Returns the rest, which lie above the last block.
    fn update_existing_blocks<'c>(&mut self, mut changes: &'c [Change<'c>]) -> Result<&'c [Change<'c>], Error> {
        while let Some((first_key, _)) = changes.first() {
            let block = self
                .heads
                .range(*first_key..)?
                .next()
                .transpose()?
                .map(|(last_key, head)| (last_key.value().to_vec(), head.value().to_vec()));
            let Some((last_key, head)) = block else { break };
            let (block_changes, later_changes) = changes.split_at(changes.partition_point(|(key, _)| *key <= &last_key[..]).max(1));
            match block_changes
                .iter()
                .filter_map(|(key, value)| Some(key.len() + (*value)?.len()))
                .reduce(|total_bytes, bytes| total_bytes + bytes)
            {
                Some(added_bytes) => self.merge_into_block(
                    &last_key,
                    block_changes,
                    if head.len() + added_bytes > HEAD_BYTES_MAX { BlockSize::Split } else { BlockSize::Small },
                )?,
                None => self.remove_from_block(&last_key, &BlockHead::decode(&last_key, &head)?, block_changes)?,
            }
            self.finish_block()?;
            changes = later_changes;
        }
        Ok(changes)
    }

    /// Removes entries from a block. Rewrites only the head, unless the body would shrink by whole pages.
    fn remove_from_block(&mut self, last_key: &[u8], head: &BlockHead<'_>, removals: &[Change<'_>]) -> Result<(), Error> {
        let (mut end, mut kept_bytes) = (0, 0);
        head.visit_keys(|key, span| {
            if removals.binary_search_by_key(&key, |(key, _)| key).is_err() {
                self.builder.push_key(key, span.start - end, span.len());
                (end, kept_bytes) = (span.end, kept_bytes + span.len());
            }
            Ok(true)
        })?;
        if !head.should_keep_body(kept_bytes) {
            self.builder.clear();
            return self.merge_into_block(last_key, removals, BlockSize::Large);
        }
        if self.builder.last_key != last_key {
            self.heads.remove(last_key)?;
        }
        self.checksum_delta = self.checksum_delta.wrapping_sub(head.checksum.into());
        self.store_head(self.builder.head_sharing_body(head))
    }

    /// Appends entries above all others, starting in the last block if it has capacity.
    fn append(&mut self, changes: &[Change<'_>]) -> Result<(), Error> {
        let Some(first_value) = changes.iter().find_map(|(_, value)| *value) else { return Ok(()) };
        let open_block = match self.heads.last()? {
            Some((last_key, head)) if BlockHead::decode(last_key.value(), head.value())?.has_capacity(first_value.len()) => {
                Some(last_key.value().to_vec())
            }
            _ => None,
        };
        match open_block {
            Some(last_key) => self.merge_into_block(&last_key, changes, BlockSize::Large),
            None => changes.iter().try_for_each(|change| self.push(BlockSize::Large, *change)),
        }
    }

    /// Removes a block and rewrites its entries merged with the changes.
    fn merge_into_block(&mut self, last_key: &[u8], changes: &[Change<'_>], size: BlockSize) -> Result<(), Error> {
        let head = self.heads.remove(last_key)?.ok_or_else(corrupt_block_error)?.value().to_vec();
        let head = BlockHead::decode(last_key, &head)?;
        self.checksum_delta = self.checksum_delta.wrapping_sub(head.checksum.into());
        let body = copy_body(&self.bodies, &head)?;
        head.piece_numbers().try_for_each(|number| self.bodies.remove(number).map(drop))?;
        let (mut values, mut changes) = (head.values(&body), changes.iter().copied().peekable());
        head.visit_keys(|key, span| {
            while let Some(earlier_change) = changes.next_if(|(changed_key, _)| *changed_key < key) {
                self.push(size, earlier_change)?;
            }
            if changes.peek().is_none_or(|(changed_key, _)| *changed_key != key) {
                self.push(size, (key, Some(values.get(span)?)))?;
            }
            Ok(true)
        })?;
        changes.try_for_each(|change| self.push(size, change))
    }

    fn push(&mut self, size: BlockSize, (key, value): Change<'_>) -> Result<(), Error> {
        let Some(value) = value else { return Ok(()) };
        // A large value has a block of its own, and goes to its pages without a copy in the builder.
        if value.len() > if self.splits_bodies { BODY_BYTES_MAX / 2 } else { BODY_BYTES_MAX } {
            self.finish_block()?;
            self.builder.push_key(key, 0, value.len());
            let body_number = if self.splits_bodies { self.store_body(split_body(value))? } else { self.store_body([value])? };
            return self.store_head(self.builder.head_with_body(body_number, value));
        }

        if !self.builder.has_capacity(size, value.len()) {
            self.finish_block()?;
        }
        self.builder.push(key, value);
        Ok(())
    }

    fn finish_block(&mut self) -> Result<(), Error> {
        if self.builder.is_empty() {
            return Ok(());
        }
        if !self.builder.needs_body() {
            return self.store_head(self.builder.head());
        }

        let body = std::mem::take(&mut self.builder.values);
        let body_number = self.store_body([&body[..]])?;
        let head = self.builder.head_with_body(body_number, &body);
        self.builder.values = body;
        self.store_head(head)
    }

    fn store_head(&mut self, (head, checksum): (Vec<u8>, u32)) -> Result<(), Error> {
        self.heads.insert(&self.builder.last_key[..], &head[..])?;
        self.checksum_delta = self.checksum_delta.wrapping_add(checksum.into());
        self.builder.clear();
        Ok(())
    }

    /// Stores the pieces of a body, and returns its number.
    fn store_body<'p>(&mut self, pieces: impl IntoIterator<Item = &'p [u8]>) -> Result<u64, Error> {
        let mut last_number = match self.last_body_number {
            Some(last_number) => last_number,
            None => self.bodies.last()?.map_or(0, |(last_number, _)| last_number.value()),
        };
        let first_number = last_number + 1;
        for piece in pieces {
            last_number += 1;
            self.bodies.insert(last_number, piece)?;
        }

        self.last_body_number = Some(last_number);
        Ok(first_number | (last_number - first_number) << PIECE_COUNT_SHIFT)
    }
}
