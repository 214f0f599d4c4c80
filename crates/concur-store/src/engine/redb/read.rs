//! Reading a map. A map that does not exist is empty.

use bytes::Bytes;
use redb::{Error, ReadTransaction, ReadableTable, TableError};

use super::block::{Head, changed};
use super::tables::{Map, SUMS};

/// About how much of a map [`part`] reads.
const PART_BYTES: usize = 256 << 10;

pub(super) fn get(transaction: &ReadTransaction, map: &Map, key: &[u8]) -> Result<Option<Bytes>, Error> {
    let mut found = None;
    scan(transaction, map, key, |first, value| {
        found = (first == key).then(|| Bytes::copy_from_slice(value));
        false
    })?;
    Ok(found)
}

/// Shows the entries from a key on, until `visit` returns false.
pub(super) fn scan(
    transaction: &ReadTransaction,
    map: &Map,
    from: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), Error> {
    let (mut bodies, mut reached) = (None, false);
    let goes_on = each_head(transaction, map, from, |head| {
        if head.body.is_some() && bodies.is_none() {
            bodies = Some(transaction.open_table(map.bodies())?);
        }
        let body = head.body.zip(bodies.as_ref()).map(|(number, bodies)| ReadableTable::get(bodies, number)).transpose()?.flatten();
        let mut values = head.values(body.as_ref().map(|body| body.value()));
        head.walk(|key, place| {
            reached = reached || key >= from;
            Ok(!reached || visit(key, values.get(place)?))
        })
    })?;
    if goes_on { scan_plain(transaction, map, from, visit) } else { Ok(()) }
}

/// The same without values.
pub(super) fn scan_keys(transaction: &ReadTransaction, map: &Map, from: &[u8], mut visit: impl FnMut(&[u8]) -> bool) -> Result<(), Error> {
    let mut reached = false;
    let goes_on = each_head(transaction, map, from, |head| {
        head.walk(|key, _| {
            reached = reached || key >= from;
            Ok(!reached || visit(key))
        })
    })?;
    if goes_on { scan_plain(transaction, map, from, |key, _| visit(key)) } else { Ok(()) }
}

/// Some entries from a key on, which share one buffer; none at the end. Moves `from` past them.
pub(super) fn part(transaction: &ReadTransaction, map: &Map, from: &mut Vec<u8>) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let (mut bytes, mut lengths) = (Vec::with_capacity(PART_BYTES), Vec::new());
    scan(transaction, map, from, |key, value| {
        let fits = lengths.is_empty() || bytes.len() + key.len() + value.len() <= PART_BYTES;
        if fits {
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value);
            lengths.push((key.len(), value.len()));
        }
        fits && bytes.len() < PART_BYTES
    })?;
    let mut bytes = Bytes::from(bytes);
    let part: Vec<_> = lengths.into_iter().map(|(key, value)| (bytes.split_to(key), bytes.split_to(value))).collect();
    if let Some((last, _)) = part.last() {
        *from = [&last[..], &[0]].concat();
    }
    Ok(part)
}

/// Checks that a packed map has exactly the heads that were written last, and that a search finds each. Heads have the checksums of the
/// values, so from then on no read of the map returns anything that is changed, stale or wrongly absent.
pub(super) fn verify_heads(transaction: &ReadTransaction, map: &Map) -> Result<(), Error> {
    let (heads, mut sum, mut from) = (transaction.open_table(map.heads())?, 0u64, Vec::new());
    while let Some((last, head)) = ReadableTable::range(&heads, &from[..]..)?.next().transpose()? {
        if last.value() < &from[..] || ReadableTable::get(&heads, last.value())?.is_none() {
            return Err(changed());
        }
        sum = sum.wrapping_add(Head::read(last.value(), head.value())?.checksum.into());
        from = [last.value(), &[0]].concat();
    }
    let expected = ReadableTable::get(&transaction.open_table(SUMS)?, &map.name[..])?.map(|sum| sum.value());
    if expected == Some(sum) { Ok(()) } else { Err(changed()) }
}

/// Shows the heads from that of a key on, until `visit` returns false. Returns whether it never did.
fn each_head(
    transaction: &ReadTransaction,
    map: &Map,
    from: &[u8],
    mut visit: impl FnMut(&Head<'_>) -> Result<bool, Error>,
) -> Result<bool, Error> {
    let Some(heads) = existing(transaction.open_table(map.heads()))? else { return Ok(true) };
    for entry in ReadableTable::range(&heads, from..)? {
        let (last, head) = entry?;
        if !visit(&Head::read(last.value(), head.value())?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn scan_plain(transaction: &ReadTransaction, map: &Map, from: &[u8], mut visit: impl FnMut(&[u8], &[u8]) -> bool) -> Result<(), Error> {
    let Some(plain) = existing(transaction.open_table(map.plain()))? else { return Ok(()) };
    for entry in ReadableTable::range(&plain, from..)? {
        let (key, value) = entry?;
        if !visit(key.value(), value.value()) {
            break;
        }
    }
    Ok(())
}

fn existing<T>(opened: Result<T, TableError>) -> Result<Option<T>, TableError> {
    match opened {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        opened => opened.map(Some),
    }
}
