//! A block: neighbouring entries of a map, stored together.
//!
//! Its *head* has the keys, and stands under the last of them. The values follow each other in the head too, or, if they are many bytes, in
//! a *body* of their own. So the keys of a large state can be read without its values.
//!
//! | part of a head | |
//! | --- | --- |
//! | 4 bytes | CRC-32 of the last key and of all that follows |
//! | varint | the number of the body; 0 if there is none |
//! | varint, bytes | the keys: for each, three varints (twice the bytes shared with the key before, further bytes, bytes of the value), and the further bytes |
//! | the rest | the values, or a CRC-32 of each 4 KiB of the body |
//!
//! A removed value stays in its body until the others fit into fewer pages. The first varint of the next key is odd then, and a fourth says
//! how many bytes to skip.

use std::ops::Range;

use concur_core::wire::{put_varint, shared_bytes, take_varint};
use redb::Error;

/// Two heads fit into one of redb's pages.
pub(super) const HEAD_BYTES: usize = 1900;
/// redb gives a large value pages of its own, a power of two of them, with a few bytes before it. It reads them all for any one entry.
const BODY_BYTES: usize = (16 << 10) - BEFORE_BODY_BYTES;
const BEFORE_BODY_BYTES: usize = 32;
const SECTION_BYTES: usize = 4 << 10;

/// How much a new block takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Size {
    /// As much as fits into a head: for entries that are overwritten, since each change writes the block again.
    Small,
    /// A good half of that: for a small block that overflows.
    Half,
    /// A full body: for entries that are written once.
    Large,
}

/// A block that is being made.
#[derive(Debug, Clone, Default)]
pub(super) struct Builder {
    pub(super) last: Vec<u8>,
    keys: Vec<u8>,
    pub(super) values: Vec<u8>,
    checksums: Vec<u8>,
}

impl Builder {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn has_room(&self, size: Size, value_bytes: usize) -> bool {
        has_room(size, self.keys.len(), self.values.len(), value_bytes)
    }

    /// Adds an entry after all others.
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.push_key(key, 0, value.len());
        self.values.extend_from_slice(value);
    }

    /// Adds only the key, for a body that exists.
    pub(super) fn push_key(&mut self, key: &[u8], skipped_bytes: usize, value_bytes: usize) {
        let shared = shared_bytes(&self.last, key);
        for number in [2 * shared + usize::from(skipped_bytes > 0), key.len() - shared, value_bytes] {
            put_varint(number as u64, &mut self.keys);
        }
        if skipped_bytes > 0 {
            put_varint(skipped_bytes as u64, &mut self.keys);
        }
        self.last.truncate(shared);
        for keys in [&mut self.keys, &mut self.last] {
            // Mostly one byte differs, which is not worth a call.
            if let [byte] = key[shared..] { keys.push(byte) } else { keys.extend_from_slice(&key[shared..]) }
        }
    }

    pub(super) fn needs_body(&self) -> bool {
        self.values.len() > HEAD_BYTES
    }

    /// The head and its checksum, given the number under which the values are stored as a body.
    pub(super) fn head(&self, body: Option<u64>) -> (Vec<u8>, u32) {
        self.head_with(body, if body.is_some() { &self.checksums } else { &self.values })
    }

    /// Call it after the last entry, before [`head`](Self::head).
    pub(super) fn sum(&mut self) {
        if self.needs_body() && self.checksums.is_empty() {
            self.checksums.extend(self.values.chunks(SECTION_BYTES).flat_map(|section| crc32fast::hash(section).to_le_bytes()));
        }
    }

    /// The same for the body of another head.
    pub(super) fn head_like(&self, other: &Head<'_>) -> (Vec<u8>, u32) {
        self.head_with(other.body, other.rest)
    }

    fn head_with(&self, body: Option<u64>, rest: &[u8]) -> (Vec<u8>, u32) {
        let mut head = Vec::with_capacity(2 * HEAD_BYTES);
        head.extend([0; 4]);
        put_varint(body.unwrap_or(0), &mut head);
        put_varint(self.keys.len() as u64, &mut head);
        head.extend_from_slice(&self.keys);
        head.extend_from_slice(rest);
        let checksum = checksum(&self.last, &head[4..]);
        head[..4].copy_from_slice(&checksum.to_le_bytes());
        (head, checksum)
    }

    pub(super) fn clear(&mut self) {
        self.last.clear();
        self.keys.clear();
        self.values.clear();
        self.checksums.clear();
    }
}

/// A head whose checksum is right.
#[derive(Debug)]
pub(super) struct Head<'a> {
    pub(super) checksum: u32,
    pub(super) body: Option<u64>,
    keys: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Head<'a> {
    pub(super) fn read(last: &[u8], bytes: &'a [u8]) -> Result<Self, Error> {
        let read = || {
            let (stored, mut rest) = bytes.split_first_chunk()?;
            let checksum = Some(checksum(last, rest)).filter(|checksum| checksum.to_le_bytes() == *stored)?;
            let (body, keys_bytes) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
            let (keys, rest) = rest.split_at_checked(keys_bytes as usize)?;
            Some(Self { checksum, body: Some(body).filter(|body| *body > 0), keys, rest })
        };
        read().ok_or_else(changed)
    }

    /// Shows each key, and where its value is, until `visit` returns false. Returns what it returned last.
    pub(super) fn walk(&self, mut visit: impl FnMut(&[u8], Range<usize>) -> Result<bool, Error>) -> Result<bool, Error> {
        let (mut rest, mut key, mut end) = (self.keys, Vec::with_capacity(64), 0usize);
        while !rest.is_empty() {
            let mut next = || {
                let (shared, further, value) = (take_varint(&mut rest)?, take_varint(&mut rest)?, take_varint(&mut rest)?);
                let start = if shared % 2 == 0 { end } else { end.checked_add(take_varint(&mut rest)? as usize)? };
                key.truncate(shared as usize / 2);
                key.extend_from_slice(rest.split_off(..further as usize)?);
                Some(start..start.checked_add(value as usize)?)
            };
            let place = next().ok_or_else(changed)?;
            end = place.end;
            if !visit(&key, place)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The values, given the body that the head names.
    pub(super) fn values(&self, body: Option<&'a [u8]>) -> Values<'a> {
        match self.body {
            Some(_) => Values { bytes: body.unwrap_or_default(), checksums: self.rest, verified: 0 },
            None => Values { bytes: self.rest, checksums: &[], verified: usize::MAX },
        }
    }

    /// Whether a body of so many bytes would take as many pages as this one.
    pub(super) fn is_worth_its_body(&self, kept_bytes: usize) -> bool {
        self.body.is_some() && kept_bytes > HEAD_BYTES && pages(kept_bytes) >= self.rest.len() / 4
    }

    /// Whether a large block could take one more value.
    pub(super) fn has_room(&self, value_bytes: usize) -> bool {
        let held = if self.body.is_some() { self.rest.len() / 4 * SECTION_BYTES } else { self.rest.len() };
        has_room(Size::Large, self.keys.len(), held, value_bytes)
    }
}

/// The values of a block. Only what is read of them is verified.
#[derive(Debug)]
pub(super) struct Values<'a> {
    bytes: &'a [u8],
    checksums: &'a [u8],
    /// The section after the last that was verified.
    verified: usize,
}

impl<'a> Values<'a> {
    /// One value. They must be asked for in order.
    pub(super) fn get(&mut self, place: Range<usize>) -> Result<&'a [u8], Error> {
        let value = self.bytes.get(place.clone()).ok_or_else(changed)?;
        for section in self.verified.max(place.start / SECTION_BYTES)..place.end.div_ceil(SECTION_BYTES) {
            let found = self.bytes.chunks(SECTION_BYTES).nth(section).map(|bytes| crc32fast::hash(bytes).to_le_bytes());
            if found.as_ref() != self.checksums.as_chunks().0.get(section) {
                return Err(changed());
            }
            self.verified = section + 1;
        }
        Ok(value)
    }
}

fn has_room(size: Size, keys_bytes: usize, held_bytes: usize, value_bytes: usize) -> bool {
    let values_bytes = held_bytes + value_bytes;
    match size {
        Size::Small => keys_bytes + values_bytes <= HEAD_BYTES,
        Size::Half => keys_bytes + values_bytes <= HEAD_BYTES * 2 / 3,
        Size::Large if keys_bytes < HEAD_BYTES / 2 => values_bytes <= BODY_BYTES,
        // The keys of twice as many values would not fit.
        Size::Large => keys_bytes < HEAD_BYTES && pages(values_bytes) == pages(held_bytes),
    }
}

/// How many pages a body takes.
fn pages(bytes: usize) -> usize {
    (BEFORE_BODY_BYTES + bytes).div_ceil(SECTION_BYTES).next_power_of_two()
}

fn checksum(last: &[u8], head: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(last);
    hasher.update(head);
    hasher.finalize()
}

#[cold]
pub(super) fn changed() -> Error {
    Error::Corrupted("a block is not as it was written".into())
}
