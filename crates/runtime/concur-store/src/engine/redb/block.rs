//! The block format: adjacent entries of a map, stored together.
//!
//! A block's *head* holds the keys and is stored under the last of them. The values are concatenated in the head too or, if they are large,
//! in a separate *body*. So the keys of a large state can be read without its values.
//!
//! | field of a head | content |
//! | --- | --- |
//! | 4 bytes | CRC-32 of the last key and the rest of the head |
//! | varint | the body number; 0 if there is no body. Its top byte counts the further pieces of a split body |
//! | varint, bytes | the keys: for each, three varints (twice the shared prefix length, suffix length, value length) and the suffix |
//! | the rest | the values, or a CRC-32 of each 4 KiB of the body |
//!
//! A removed value stays in the body until the remaining values fit into fewer pages. The next key's first varint is then odd, and a fourth
//! varint gives the number of bytes to skip.
//!
//! From format 3, a large value's body is *split* into pieces with consecutive numbers, each of which fills its run of pages. A value of
//! 66 kB then takes 68 KiB instead of 128, and reading it costs one more copy.

use std::ops::Range;

use concur_base::wire::{common_prefix_len, put_varint, take_varint};
use redb::Error;

/// Two heads fit into one of redb's pages.
pub(super) const HEAD_BYTES_MAX: usize = 1900;
/// redb stores a large value in its own power-of-two run of pages, after a small header. Reading any entry reads the whole run.
pub(super) const BODY_BYTES_MAX: usize = (16 << 10) - BODY_OVERHEAD_BYTES;
const BODY_OVERHEAD_BYTES: usize = 32;
const SECTION_BYTES: usize = 4 << 10;
/// The position of the piece count in a body number.
pub(super) const PIECE_COUNT_SHIFT: u32 = 56;

/// The target size of a new block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockSize {
    /// Fits into a head. For entries that are overwritten, since each change rewrites the block.
    Small,
    /// Two thirds of a head. For splitting a small block that overflows.
    Split,
    /// A full body. For entries that are written once.
    Large,
}

/// Builds a block.
#[derive(Debug, Clone, Default)]
pub(super) struct BlockBuilder {
    pub(super) last_key: Vec<u8>,
    keys: Vec<u8>,
    pub(super) values: Vec<u8>,
}

impl BlockBuilder {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn has_capacity(&self, size: BlockSize, value_bytes: usize) -> bool {
        has_capacity(size, self.keys.len(), self.values.len(), value_bytes)
    }

    /// Appends an entry whose key is above all others.
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.push_key(key, 0, value.len());
        self.values.extend_from_slice(value);
    }

    /// Appends only a key, whose value is in an existing body.
    pub(super) fn push_key(&mut self, key: &[u8], skipped_bytes: usize, value_bytes: usize) {
        let shared_bytes = common_prefix_len(&self.last_key, key);
        for number in [2 * shared_bytes + usize::from(skipped_bytes > 0), key.len() - shared_bytes, value_bytes] {
            put_varint(number as u64, &mut self.keys);
        }
        if skipped_bytes > 0 {
            put_varint(skipped_bytes as u64, &mut self.keys);
        }
        self.last_key.truncate(shared_bytes);
        for keys in [&mut self.keys, &mut self.last_key] {
            // The suffix is usually one byte, which is not worth a `memcpy` call.
            if let [byte] = key[shared_bytes..] { keys.push(byte) } else { keys.extend_from_slice(&key[shared_bytes..]) }
        }
    }

    pub(super) fn needs_body(&self) -> bool {
        self.values.len() > HEAD_BYTES_MAX
    }

    /// Encodes a head that contains its values, and returns it with its checksum.
    pub(super) fn head(&self) -> (Vec<u8>, u32) {
        self.encode_head(None, &self.values)
    }

    /// Like [`head`](Self::head), for values that are stored under `body_number`.
    pub(super) fn head_with_body(&self, body_number: u64, body: &[u8]) -> (Vec<u8>, u32) {
        let checksums: Vec<u8> = body.chunks(SECTION_BYTES).flat_map(|section| crc32fast::hash(section).to_le_bytes()).collect();
        self.encode_head(Some(body_number), &checksums)
    }

    /// Like [`head`](Self::head), but reuses the body of another head.
    pub(super) fn head_sharing_body(&self, other: &BlockHead<'_>) -> (Vec<u8>, u32) {
        self.encode_head(other.body_number, other.payload)
    }

    fn encode_head(&self, body_number: Option<u64>, payload: &[u8]) -> (Vec<u8>, u32) {
        let mut head = Vec::with_capacity(2 * HEAD_BYTES_MAX);
        head.extend([0; 4]);
        put_varint(body_number.unwrap_or(0), &mut head);
        put_varint(self.keys.len() as u64, &mut head);
        head.extend_from_slice(&self.keys);
        head.extend_from_slice(payload);
        let checksum = checksum(&self.last_key, &head[4..]);
        head[..4].copy_from_slice(&checksum.to_le_bytes());
        (head, checksum)
    }

    pub(super) fn clear(&mut self) {
        self.last_key.clear();
        self.keys.clear();
        self.values.clear();
    }
}

/// A head whose checksum was verified.
#[derive(Debug)]
pub(super) struct BlockHead<'a> {
    pub(super) checksum: u32,
    pub(super) body_number: Option<u64>,
    keys: &'a [u8],
    payload: &'a [u8],
}

impl<'a> BlockHead<'a> {
    pub(super) fn decode(last_key: &[u8], bytes: &'a [u8]) -> Result<Self, Error> {
        let parse_fields = || {
            let (stored_checksum, mut rest) = bytes.split_first_chunk()?;
            let checksum = Some(checksum(last_key, rest)).filter(|checksum| checksum.to_le_bytes() == *stored_checksum)?;
            let (body, keys_bytes) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
            let (keys, payload) = rest.split_at_checked(keys_bytes as usize)?;
            Some(Self { checksum, body_number: Some(body).filter(|body| *body > 0), keys, payload })
        };
        parse_fields().ok_or_else(corrupt_block_error)
    }

    /// Visits each key with the span of its value, until `visit` returns false. Returns whether it reached the end.
    pub(super) fn visit_keys(&self, mut visit: impl FnMut(&[u8], Range<usize>) -> Result<bool, Error>) -> Result<bool, Error> {
        let (mut rest, mut key, mut end) = (self.keys, Vec::with_capacity(64), 0usize);
        while !rest.is_empty() {
            let mut decode_next_key = || {
                let (prefix_field, suffix_bytes, value_bytes) = (take_varint(&mut rest)?, take_varint(&mut rest)?, take_varint(&mut rest)?);
                let start = if prefix_field % 2 == 0 { end } else { end.checked_add(take_varint(&mut rest)? as usize)? };
                key.truncate(prefix_field as usize / 2);
                key.extend_from_slice(rest.split_off(..suffix_bytes as usize)?);
                Some(start..start.checked_add(value_bytes as usize)?)
            };
            let span = decode_next_key().ok_or_else(corrupt_block_error)?;
            end = span.end;
            if !visit(&key, span)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The numbers of the body's pieces.
    pub(super) fn piece_numbers(&self) -> impl Iterator<Item = u64> {
        self.body_number.into_iter().flat_map(|number| {
            let first = number % (1 << PIECE_COUNT_SHIFT);
            first..=first + (number >> PIECE_COUNT_SHIFT)
        })
    }

    pub(super) fn has_split_body(&self) -> bool {
        self.body_number >= Some(1 << PIECE_COUNT_SHIFT)
    }

    /// The size of the body, rounded up to whole sections.
    pub(super) fn body_bytes_max(&self) -> Option<usize> {
        self.body_number.map(|_| self.payload.len() / 4 * SECTION_BYTES)
    }

    /// The block's values. `body` is the body that the head refers to.
    pub(super) fn values(&self, body: &'a [u8]) -> BlockValues<'a> {
        match self.body_number {
            Some(_) => BlockValues { bytes: body, checksums: self.payload, verified_section_end: 0 },
            None => BlockValues { bytes: self.payload, checksums: &[], verified_section_end: usize::MAX },
        }
    }

    /// Whether the body should stay as it is, because `kept_bytes` would need as many pages.
    pub(super) fn should_keep_body(&self, kept_bytes: usize) -> bool {
        self.body_number.is_some() && kept_bytes > HEAD_BYTES_MAX && page_count(kept_bytes) >= self.payload.len() / 4
    }

    /// Whether a large block could take one more value.
    pub(super) fn has_capacity(&self, value_bytes: usize) -> bool {
        let used_bytes = self.body_bytes_max().unwrap_or(self.payload.len());
        !self.has_split_body() && has_capacity(BlockSize::Large, self.keys.len(), used_bytes, value_bytes)
    }
}

/// The values of a block. Only the sections that are read are verified.
#[derive(Debug)]
pub(super) struct BlockValues<'a> {
    bytes: &'a [u8],
    checksums: &'a [u8],
    /// The index after the last verified section.
    verified_section_end: usize,
}

impl<'a> BlockValues<'a> {
    /// Returns one value. Values must be read in order.
    pub(super) fn get(&mut self, span: Range<usize>) -> Result<&'a [u8], Error> {
        let value = self.bytes.get(span.clone()).ok_or_else(corrupt_block_error)?;
        for section in self.verified_section_end.max(span.start / SECTION_BYTES)..span.end.div_ceil(SECTION_BYTES) {
            let actual_checksum = self.bytes.chunks(SECTION_BYTES).nth(section).map(|bytes| crc32fast::hash(bytes).to_le_bytes());
            if actual_checksum.as_ref() != self.checksums.as_chunks().0.get(section) {
                return Err(corrupt_block_error());
            }
            self.verified_section_end = section + 1;
        }
        Ok(value)
    }
}

fn has_capacity(size: BlockSize, keys_bytes: usize, used_bytes: usize, value_bytes: usize) -> bool {
    let values_bytes = used_bytes + value_bytes;
    match size {
        BlockSize::Small => keys_bytes + values_bytes <= HEAD_BYTES_MAX,
        BlockSize::Split => keys_bytes + values_bytes <= HEAD_BYTES_MAX * 2 / 3,
        BlockSize::Large if keys_bytes < HEAD_BYTES_MAX / 2 => values_bytes <= BODY_BYTES_MAX,
        // The keys of twice as many values would not fit into the head.
        BlockSize::Large => keys_bytes < HEAD_BYTES_MAX && page_count(values_bytes) == page_count(used_bytes),
    }
}

/// Splits a body until the unused pages after its last piece are at most a sixteenth of its size.
pub(super) fn split_body(mut body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let unused_bytes_max = body.len() / 16;
    std::iter::from_fn(move || {
        let run_bytes = page_count(body.len()) * SECTION_BYTES;
        let split_bytes = (body.len() + 2 * BODY_OVERHEAD_BYTES).next_multiple_of(SECTION_BYTES);
        let piece_bytes = if run_bytes > split_bytes + unused_bytes_max { run_bytes / 2 - BODY_OVERHEAD_BYTES } else { body.len() };
        body.split_off(..piece_bytes).filter(|piece| !piece.is_empty())
    })
}

/// How many pages a body takes.
fn page_count(bytes: usize) -> usize {
    (BODY_OVERHEAD_BYTES + bytes).div_ceil(SECTION_BYTES).next_power_of_two()
}

fn checksum(last_key: &[u8], head: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(last_key);
    hasher.update(head);
    hasher.finalize()
}

#[cold]
pub(super) fn corrupt_block_error() -> Error {
    Error::Corrupted("checksum mismatch in a block".into())
}
