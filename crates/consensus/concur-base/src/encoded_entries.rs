//! Snapshot entries that stay in encoded form.

use crate::wire::{put_varint, take_varint};
use crate::{Malformed, Reader, Wire};
use bytes::Bytes;

const CACHE_LINE_BYTES: usize = 64;
const PREFETCH_BYTES: usize = 16 << 10;

/// Keys and values in one buffer, encoded like a `Vec<(Bytes, Bytes)>`. A snapshot chunk passes through several threads, and none of them
/// needs to decode an entry to forward it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncodedEntries {
    count: usize,
    bytes: Bytes,
    /// The number of leading bytes stripped from each key.
    stripped_prefix_len: usize,
}

/// A builder of [`EncodedEntries`].
#[derive(Debug, Default)]
pub struct EntriesEncoder {
    count: usize,
    bytes: Vec<u8>,
}

impl EntriesEncoder {
    /// Creates an encoder with capacity for `bytes` bytes.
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

    /// The encoded size so far.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the encoded entries.
    pub fn finish(self) -> EncodedEntries {
        EncodedEntries { count: self.count, bytes: self.bytes.into(), stripped_prefix_len: 0 }
    }
}

impl EncodedEntries {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The encoded size.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Iterates over the keys and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut fields = FieldReader::new(&self.bytes);
        let mut next_field = move || fields.next().expect("the fields were counted during encoding or decoding");
        (0..self.count).map(move |_| (&next_field()[self.stripped_prefix_len..], next_field()))
    }

    /// Collects the keys and values as slices of the shared buffer.
    pub fn to_vec(&self) -> Vec<(Bytes, Bytes)> {
        self.iter().map(|(key, value)| (self.bytes.slice_ref(key), self.bytes.slice_ref(value))).collect()
    }

    /// Strips `prefix` from each key; `None` unless every key starts with it.
    pub fn strip_prefix(&self, prefix: u8) -> Option<Self> {
        self.iter()
            .all(|(key, _)| key.first() == Some(&prefix))
            .then(|| Self { stripped_prefix_len: self.stripped_prefix_len + 1, ..self.clone() })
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
        if self.stripped_prefix_len > 0 {
            return self.to_vec().put(out);
        }
        put_varint(self.count as u64, out);
        out.extend_from_slice(&self.bytes);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let count = r.count(2)?;
        let remaining_bytes = r.clone().slice(r.remaining())?;
        let mut fields = FieldReader::new(&remaining_bytes);
        (0..2 * count).try_for_each(|_| fields.next().map(drop)).ok_or(Malformed { what: "entries" })?;
        Ok(Self { count, bytes: r.slice(remaining_bytes.len() - fields.unread_bytes.len())?, stripped_prefix_len: 0 })
    }
}

/// A reader of length-prefixed fields.
struct FieldReader<'a> {
    unread_bytes: &'a [u8],
    /// The length of the suffix that has not been prefetched into the CPU cache.
    unprefetched_bytes: usize,
}

impl<'a> FieldReader<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self { unread_bytes: bytes, unprefetched_bytes: bytes.len() }
    }

    /// Each field's position depends on the previous length, so without prefetching the cache misses would be serial.
    #[cold]
    fn prefetch(&mut self) {
        self.unprefetched_bytes = self.unread_bytes.len().saturating_sub(PREFETCH_BYTES);
        let window = &self.unread_bytes[..self.unread_bytes.len() - self.unprefetched_bytes];
        std::hint::black_box(window.iter().step_by(CACHE_LINE_BYTES).fold(0, |checksum, byte| checksum ^ byte));
    }

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.unread_bytes.len() <= self.unprefetched_bytes {
            self.prefetch();
        }
        let length = take_varint(&mut self.unread_bytes)?;
        self.unread_bytes.split_off(..usize::try_from(length).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_encode_like_a_vec_and_reject_truncation() {
        let list: Vec<(Bytes, Bytes)> = vec![("a".into(), "".into()), ("ab".into(), vec![7; 300].into())];
        let (bytes, entries) = (list.to_bytes(), list.iter().cloned().collect::<EncodedEntries>());
        assert_eq!((entries.to_bytes(), entries.to_vec()), (bytes.clone(), list.clone()));
        assert_eq!(EncodedEntries::from_bytes(&bytes).as_ref(), Ok(&entries));
        assert!((0..bytes.len()).all(|end| EncodedEntries::from_bytes(&bytes.slice(..end)).is_err()));
        let stripped_entries = entries.strip_prefix(b'a').expect("every key has the prefix");
        assert_eq!(
            stripped_entries.to_bytes(),
            list.into_iter().map(|(key, value)| (key.slice(1..), value)).collect::<Vec<_>>().to_bytes()
        );
        assert_eq!(stripped_entries.strip_prefix(b'b'), None);
    }
}
