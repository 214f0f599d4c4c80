//! Read access to a map. A missing map is empty.

use bytes::Bytes;
use redb::{Error, ReadTransaction, ReadableTable, TableError};

use super::block::{BlockHead, corrupt_block_error};
use super::tables::{CHECKSUMS, MapTables, RawBytes};

/// The approximate size of one [`read_chunk`].
const CHUNK_BYTES: usize = 256 << 10;

pub(super) fn get(transaction: &ReadTransaction, map: &MapTables, key: &[u8]) -> Result<Option<Bytes>, Error> {
    let mut stored_value = None;
    scan(transaction, map, key, |first_key, value| {
        stored_value = (first_key == key).then(|| Bytes::copy_from_slice(value));
        false
    })?;
    Ok(stored_value)
}

/// Visits the entries from a key on, until `visit` returns false.
pub(super) fn scan(
    transaction: &ReadTransaction,
    map: &MapTables,
    from: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), Error> {
    let (mut bodies, mut has_reached_start) = (None, false);
    let should_continue = scan_heads(transaction, map, from, |head| {
        if head.body_number.is_some() && bodies.is_none() {
            bodies = Some(transaction.open_table(map.bodies())?);
        }
        let (whole_body, joined_body);
        let mut values = head.values(match bodies.as_ref().zip(head.body_number) {
            Some((bodies, _)) if head.has_split_body() => {
                joined_body = copy_body(bodies, head)?;
                &joined_body[..]
            }
            Some((bodies, number)) => {
                whole_body = ReadableTable::get(bodies, number)?.ok_or_else(corrupt_block_error)?;
                whole_body.value()
            }
            None => &[],
        });
        head.visit_keys(|key, span| {
            has_reached_start = has_reached_start || key >= from;
            Ok(!has_reached_start || visit(key, values.get(span)?))
        })
    })?;
    if should_continue { scan_plain(transaction, map, from, visit) } else { Ok(()) }
}

/// Joins the pieces of a block's body; empty if it has none.
pub(super) fn copy_body(bodies: &impl ReadableTable<u64, RawBytes>, head: &BlockHead<'_>) -> Result<Vec<u8>, Error> {
    let mut body = Vec::with_capacity(head.body_bytes_max().unwrap_or(0));
    for number in head.piece_numbers() {
        body.extend_from_slice(bodies.get(number)?.ok_or_else(corrupt_block_error)?.value());
    }
    Ok(body)
}

/// Like [`scan`], but without reading values.
pub(super) fn scan_keys(
    transaction: &ReadTransaction,
    map: &MapTables,
    from: &[u8],
    mut visit: impl FnMut(&[u8]) -> bool,
) -> Result<(), Error> {
    let mut has_reached_start = false;
    let should_continue = scan_heads(transaction, map, from, |head| {
        head.visit_keys(|key, _| {
            has_reached_start = has_reached_start || key >= from;
            Ok(!has_reached_start || visit(key))
        })
    })?;
    if should_continue { scan_plain(transaction, map, from, |key, _| visit(key)) } else { Ok(()) }
}

/// Reads the next entries from `from` on into one shared buffer, and advances `from` past them. Empty at the end of the map.
pub(super) fn read_chunk(transaction: &ReadTransaction, map: &MapTables, from: &mut Vec<u8>) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let (mut bytes, mut lengths) = (Vec::with_capacity(CHUNK_BYTES), Vec::new());
    scan(transaction, map, from, |key, value| {
        let has_capacity = lengths.is_empty() || bytes.len() + key.len() + value.len() <= CHUNK_BYTES;
        if has_capacity {
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value);
            lengths.push((key.len(), value.len()));
        }
        has_capacity && bytes.len() < CHUNK_BYTES
    })?;
    let mut bytes = Bytes::from(bytes);
    let chunk: Vec<_> = lengths.into_iter().map(|(key, value)| (bytes.split_to(key), bytes.split_to(value))).collect();
    if let Some((last_key, _)) = chunk.last() {
        *from = [&last_key[..], &[0]].concat();
    }
    Ok(chunk)
}

/// Checks that a packed map has exactly the heads that were last written, and that a lookup finds each. Heads hold the checksums of the
/// values, so afterwards no read of the map returns corrupt or stale data, or misses an entry.
pub(super) fn verify_heads(transaction: &ReadTransaction, map: &MapTables) -> Result<(), Error> {
    let (heads, mut sum, mut from) = (transaction.open_table(map.heads())?, 0u64, Vec::new());
    while let Some((last_key, head)) = ReadableTable::range(&heads, &from[..]..)?.next().transpose()? {
        if last_key.value() < &from[..] || ReadableTable::get(&heads, last_key.value())?.is_none() {
            return Err(corrupt_block_error());
        }
        sum = sum.wrapping_add(BlockHead::decode(last_key.value(), head.value())?.checksum.into());
        from = [last_key.value(), &[0]].concat();
    }
    let expected_sum = ReadableTable::get(&transaction.open_table(CHECKSUMS)?, &map.name[..])?.map(|sum| sum.value());
    if expected_sum == Some(sum) { Ok(()) } else { Err(corrupt_block_error()) }
}

/// Visits the heads from the one that contains `from` on, until `visit` returns false. Returns whether it reached the end.
fn scan_heads(
    transaction: &ReadTransaction,
    map: &MapTables,
    from: &[u8],
    mut visit: impl FnMut(&BlockHead<'_>) -> Result<bool, Error>,
) -> Result<bool, Error> {
    let Some(heads) = optional_table(transaction.open_table(map.heads()))? else { return Ok(true) };
    for entry in ReadableTable::range(&heads, from..)? {
        let (last_key, head) = entry?;
        if !visit(&BlockHead::decode(last_key.value(), head.value())?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn scan_plain(
    transaction: &ReadTransaction,
    map: &MapTables,
    from: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), Error> {
    let Some(plain_table) = optional_table(transaction.open_table(map.plain()))? else { return Ok(()) };
    for entry in ReadableTable::range(&plain_table, from..)? {
        let (key, value) = entry?;
        if !visit(key.value(), value.value()) {
            break;
        }
    }
    Ok(())
}

fn optional_table<T>(open_result: Result<T, TableError>) -> Result<Option<T>, TableError> {
    match open_result {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        open_result => open_result.map(Some),
    }
}
