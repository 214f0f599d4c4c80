//! Entries of an image that stay encoded.

use crate::wire::{put_varint, take_varint};
use crate::{Malformed, Reader, Wire};
use bytes::Bytes;

const CACHE_LINE_BYTES: usize = 64;
const AHEAD_BYTES: usize = 16 << 10;

/// Keys and values in one buffer, encoded like a `Vec<(Bytes, Bytes)>`. A part of a snapshot passes several threads, and none of them has
/// to touch an entry just to pass it on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncodedEntries {
    count: usize,
    bytes: Bytes,
    /// How many bytes at the start of each key are not shown.
    hidden: usize,
}

/// Makes [`EncodedEntries`].
#[derive(Debug, Default)]
pub struct EntriesEncoder {
    count: usize,
    bytes: Vec<u8>,
}

impl EntriesEncoder {
    /// One with room for so many bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { count: 0, bytes: Vec::with_capacity(bytes) }
    }

    /// Adds an entry.
    #[inline]
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        self.count += 1;
        for bytes in [key, value] {
            put_varint(bytes.len() as u64, &mut self.bytes);
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// How many bytes the entries take.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The entries.
    pub fn finish(self) -> EncodedEntries {
        EncodedEntries { count: self.count, bytes: self.bytes.into(), hidden: 0 }
    }
}

impl EncodedEntries {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// How many bytes they take.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Each key and its value.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut fields = Fields::of(&self.bytes);
        let mut field = move || fields.next().expect("the fields were counted when they were encoded or read");
        (0..self.count).map(move |_| (&field()[self.hidden..], field()))
    }

    /// The same, sharing the buffer.
    pub fn to_vec(&self) -> Vec<(Bytes, Bytes)> {
        self.iter().map(|(key, value)| (self.bytes.slice_ref(key), self.bytes.slice_ref(value))).collect()
    }

    /// The entries without the first byte of each key, if that is this one in all.
    pub fn strip_prefix(&self, prefix: u8) -> Option<Self> {
        self.iter().all(|(key, _)| key.first() == Some(&prefix)).then(|| Self { hidden: self.hidden + 1, ..self.clone() })
    }
}

impl<B: AsRef<[u8]>> FromIterator<(B, B)> for EncodedEntries {
    fn from_iter<I: IntoIterator<Item = (B, B)>>(entries: I) -> Self {
        let mut encoder = EntriesEncoder::default();
        entries.into_iter().for_each(|(key, value)| encoder.push(key.as_ref(), value.as_ref()));
        encoder.finish()
    }
}

impl Wire for EncodedEntries {
    fn put(&self, out: &mut Vec<u8>) {
        if self.hidden > 0 {
            return self.to_vec().put(out);
        }
        put_varint(self.count as u64, out);
        out.extend_from_slice(&self.bytes);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let count = r.count(2)?;
        let all = r.clone().slice(r.left())?;
        let mut fields = Fields::of(&all);
        (0..2 * count).try_for_each(|_| fields.next().map(drop)).ok_or(Malformed { what: "entries" })?;
        Ok(Self { count, bytes: r.slice(all.len() - fields.rest.len())?, hidden: 0 })
    }
}

/// Each is a length and so many bytes.
struct Fields<'a> {
    rest: &'a [u8],
    /// How much of the end has not been loaded into the processor's cache.
    cold_bytes: usize,
}

impl<'a> Fields<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, cold_bytes: bytes.len() }
    }

    /// Each length says where the next is, so the processor would wait for one line after the other.
    #[cold]
    fn preload(&mut self) {
        self.cold_bytes = self.rest.len().saturating_sub(AHEAD_BYTES);
        let ahead = &self.rest[..self.rest.len() - self.cold_bytes];
        std::hint::black_box(ahead.iter().step_by(CACHE_LINE_BYTES).fold(0, |all, byte| all ^ byte));
    }

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.rest.len() <= self.cold_bytes {
            self.preload();
        }
        let length = take_varint(&mut self.rest)?;
        self.rest.split_off(..usize::try_from(length).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_encoded_like_a_list_and_a_cut_one_is_malformed() {
        let list: Vec<(Bytes, Bytes)> = vec![("a".into(), "".into()), ("ab".into(), vec![7; 300].into())];
        let (bytes, entries) = (list.to_bytes(), list.iter().cloned().collect::<EncodedEntries>());
        assert_eq!((entries.to_bytes(), entries.to_vec()), (bytes.clone(), list.clone()));
        assert_eq!(EncodedEntries::from_bytes(&bytes).as_ref(), Ok(&entries));
        assert!((0..bytes.len()).all(|end| EncodedEntries::from_bytes(&bytes.slice(..end)).is_err()));
        let stripped = entries.strip_prefix(b'a').expect("all have it");
        assert_eq!(stripped.to_bytes(), list.into_iter().map(|(key, value)| (key.slice(1..), value)).collect::<Vec<_>>().to_bytes());
        assert_eq!(stripped.strip_prefix(b'b'), None);
    }
}
