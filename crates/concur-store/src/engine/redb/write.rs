//! Writing a map.

use std::ops::Bound;

use redb::{Error, ReadableTable, ReadableTableMetadata, Table, WriteTransaction};

use super::ahead::Part;
use super::block::{Builder, HEAD_BYTES, Head, Size, changed};
use super::tables::{Map, Raw, SUMS};

/// A key, and its value unless it is removed.
pub(super) type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// Which tables a map has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    Packing,
    Packed,
}

/// Applies changes to a map, and creates it if need be.
pub(super) fn put<'a>(
    transaction: &WriteTransaction,
    map: &Map,
    form: Form,
    changes: impl Iterator<Item = Change<'a>>,
) -> Result<(), Error> {
    let changes = in_order(changes);
    if form == Form::Plain {
        return put_plain(transaction, map, &changes);
    }
    let mut blocks = Blocks::open(transaction, map)?;
    let beyond = blocks.change(&changes)?;
    match form {
        Form::Packed => blocks.append(beyond)?,
        _ => put_plain(transaction, map, beyond)?,
    }
    blocks.close(transaction, map)
}

/// Adds a part of a snapshot: by its blocks, if they belong after all others.
pub(super) fn put_part(transaction: &WriteTransaction, map: &Map, form: Form, (entries, made): Part) -> Result<(), Error> {
    if let (Form::Packed, Some(made), Some((first, _))) = (form, made, entries.iter().next()) {
        let mut blocks = Blocks::open(transaction, map)?;
        if blocks.heads.last()?.is_none_or(|(last, _)| last.value() < first) {
            for block in made {
                blocks.next = block;
                blocks.finish_block()?;
            }
            return blocks.close(transaction, map);
        }
    }
    put(transaction, map, form, entries.iter().map(|(key, value)| (key, Some(value))))
}

/// Moves about so many bytes from a map's plain table into blocks, and drops the table once it is empty. Returns whether it did that.
pub(super) fn pack(transaction: &WriteTransaction, map: &Map, bytes_max: usize) -> Result<bool, Error> {
    let (mut plain, mut blocks) = (transaction.open_table(map.plain())?, Blocks::open(transaction, map)?);
    let (mut first, mut bytes) = (plain.lower_bound_mut(Bound::<&[u8]>::Unbounded)?, 0);
    while bytes < bytes_max
        && let Some((key, value)) = first.remove_next()?
    {
        bytes += key.value().len() + value.value().len();
        blocks.push(Size::Large, (key.value(), Some(value.value())))?;
    }
    first.close()?;
    blocks.close(transaction, map)?;
    Ok(plain.is_empty()? && transaction.delete_table(plain)?)
}

/// The last change of each key, in key order.
fn in_order<'a>(changes: impl Iterator<Item = Change<'a>>) -> Vec<Change<'a>> {
    // Most keys are above all before them, so only the others need sorting.
    let (mut rising, mut others) = (Vec::<Change<'_>>::with_capacity(changes.size_hint().0), Vec::new());
    for (key, value) in changes {
        if rising.last().is_none_or(|(last, _)| *last < key) { &mut rising } else { &mut others }.push((key, value));
    }
    if others.is_empty() {
        return rising;
    }
    // The sort is stable, and only the first change of a key can be among the rising ones.
    others.reverse();
    others.sort_by_key(|(key, _)| *key);
    others.dedup_by_key(|(key, _)| *key);
    let (mut all, mut rest) = (Vec::with_capacity(rising.len() + others.len()), &rising[..]);
    for other in others {
        let (before, later) = rest.split_at(rest.partition_point(|(key, _)| *key < other.0));
        all.extend_from_slice(before);
        all.push(other);
        rest = &later[usize::from(later.first().is_some_and(|(key, _)| *key == other.0))..];
    }
    all.extend_from_slice(rest);
    all
}

fn put_plain(transaction: &WriteTransaction, map: &Map, changes: &[Change<'_>]) -> Result<(), Error> {
    let mut plain = transaction.open_table(map.plain())?;
    let within = plain.last()?.map_or(0, |(last, _)| changes.partition_point(|(key, _)| *key <= last.value()));
    for (key, value) in &changes[..within] {
        match value {
            Some(value) => drop(plain.insert(key, value)?),
            None => drop(plain.remove(key)?),
        }
    }
    // New revisions and the parts of a snapshot come after everything else. A cursor fills whole pages with them.
    let mut end = plain.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    for (key, value) in changes[within..].iter().filter_map(|(key, value)| Some((key, value.as_ref()?))) {
        end.insert_before(key, value)?;
    }
    Ok(end.close()?)
}

/// The blocks of a map, while they change.
struct Blocks<'t> {
    heads: Table<'t, Raw, Raw>,
    bodies: Table<'t, u64, Raw>,
    /// What the sum of the heads' checksums has grown by.
    added: u64,
    /// The highest number of a body, once it is known.
    body_last: Option<u64>,
    next: Builder,
}

impl<'t> Blocks<'t> {
    fn open(transaction: &'t WriteTransaction, map: &Map) -> Result<Self, Error> {
        let (heads, bodies) = (transaction.open_table(map.heads())?, transaction.open_table(map.bodies())?);
        Ok(Self { heads, bodies, added: 0, body_last: None, next: Builder::default() })
    }

    fn close(mut self, transaction: &WriteTransaction, map: &Map) -> Result<(), Error> {
        self.finish_block()?;
        let mut sums = transaction.open_table(SUMS)?;
        let sum = sums.get(&map.name[..])?.map_or(0, |sum| sum.value());
        sums.insert(&map.name[..], sum.wrapping_add(self.added))?;
        Ok(())
    }

    /// Applies the changes that fall into a block. Returns the others, which lie above the last.
    fn change<'c>(&mut self, mut changes: &'c [Change<'c>]) -> Result<&'c [Change<'c>], Error> {
        while let Some((first, _)) = changes.first() {
            let found = self.heads.range(*first..)?.next().transpose()?.map(|(last, head)| (last.value().to_vec(), head.value().to_vec()));
            let Some((last, head)) = found else { break };
            let (within, later) = changes.split_at(changes.partition_point(|(key, _)| *key <= &last[..]).max(1));
            match within.iter().filter_map(|(key, value)| Some(key.len() + (*value)?.len())).reduce(|all, bytes| all + bytes) {
                Some(added) => self.merge(&last, within, if head.len() + added > HEAD_BYTES { Size::Half } else { Size::Small })?,
                None => self.remove(&last, &Head::read(&last, &head)?, within)?,
            }
            self.finish_block()?;
            changes = later;
        }
        Ok(changes)
    }

    /// Removes entries of a block; from its head alone, unless the body would take fewer pages.
    fn remove(&mut self, last: &[u8], head: &Head<'_>, gone: &[Change<'_>]) -> Result<(), Error> {
        let (mut end, mut kept_bytes) = (0, 0);
        head.walk(|key, place| {
            if gone.binary_search_by_key(&key, |(key, _)| key).is_err() {
                self.next.push_key(key, place.start - end, place.len());
                (end, kept_bytes) = (place.end, kept_bytes + place.len());
            }
            Ok(true)
        })?;
        if !head.is_worth_its_body(kept_bytes) {
            self.next.clear();
            return self.merge(last, gone, Size::Large);
        }
        if self.next.last != last {
            self.heads.remove(last)?;
        }
        self.added = self.added.wrapping_sub(head.checksum.into());
        self.store_head(self.next.head_like(head))
    }

    /// Adds entries above all others, first to the last block if that has room.
    fn append(&mut self, changes: &[Change<'_>]) -> Result<(), Error> {
        let Some(first) = changes.iter().find_map(|(_, value)| *value) else { return Ok(()) };
        let open = match self.heads.last()? {
            Some((last, head)) if Head::read(last.value(), head.value())?.has_room(first.len()) => Some(last.value().to_vec()),
            _ => None,
        };
        match open {
            Some(last) => self.merge(&last, changes, Size::Large),
            None => changes.iter().try_for_each(|change| self.push(Size::Large, *change)),
        }
    }

    /// Takes out a block, and pushes its entries with the changes among them.
    fn merge(&mut self, last: &[u8], changes: &[Change<'_>], size: Size) -> Result<(), Error> {
        let head = self.heads.remove(last)?.ok_or_else(changed)?.value().to_vec();
        let head = Head::read(last, &head)?;
        self.added = self.added.wrapping_sub(head.checksum.into());
        let body = head.body.map(|number| self.bodies.remove(number)).transpose()?.flatten().map(|body| body.value().to_vec());
        let (mut values, mut changes) = (head.values(body.as_deref()), changes.iter().copied().peekable());
        head.walk(|key, place| {
            while let Some(before) = changes.next_if(|(changed, _)| *changed < key) {
                self.push(size, before)?;
            }
            if changes.peek().is_none_or(|(changed, _)| *changed != key) {
                self.push(size, (key, Some(values.get(place)?)))?;
            }
            Ok(true)
        })?;
        changes.try_for_each(|change| self.push(size, change))
    }

    fn push(&mut self, size: Size, (key, value): Change<'_>) -> Result<(), Error> {
        let Some(value) = value else { return Ok(()) };
        if !self.next.has_room(size, value.len()) {
            self.finish_block()?;
        }
        self.next.push(key, value);
        Ok(())
    }

    fn finish_block(&mut self) -> Result<(), Error> {
        if self.next.is_empty() {
            return Ok(());
        }
        self.next.sum();
        let body = self.next.needs_body().then(|| self.store_body()).transpose()?;
        self.store_head(self.next.head(body))
    }

    fn store_head(&mut self, (head, checksum): (Vec<u8>, u32)) -> Result<(), Error> {
        self.heads.insert(&self.next.last[..], &head[..])?;
        self.added = self.added.wrapping_add(checksum.into());
        self.next.clear();
        Ok(())
    }

    fn store_body(&mut self) -> Result<u64, Error> {
        let last = match self.body_last {
            Some(last) => last,
            None => self.bodies.last()?.map_or(0, |(last, _)| last.value()),
        };
        self.bodies.insert(last + 1, &self.next.values[..])?;
        Ok(*self.body_last.insert(last + 1))
    }
}
