//! [`Pieces`] is an encoding that shares its large payloads instead of copying them.
//!
//! A batch is encoded into a log record, a protocol message and an envelope. Each adds only a few bytes around it, so each refers to the
//! batch's own buffer. The concatenation of the pieces is exactly what [`Wire::put`](crate::Wire::put) writes, so readers are unaffected.
//!
//! A piece keeps its payload's whole allocation alive. Pieces therefore suit data on its way to a socket or a disk, not stored state.

use crate::wire::{encode_to_bytes, put_varint};
use bytes::Bytes;
use std::sync::Arc;

/// An encoding that consists of one or more buffers. Cloning it copies no bytes. Two values are equal if they have the same pieces.
///
/// ```
/// use bytes::Bytes;
/// # use concur_base as concur_core;
/// use concur_core::{Pieces, Wire};
///
/// let record = (7u64, Bytes::from(vec![0; 100_000]));
/// let pieces = Pieces::encode(|sink| record.put_pieces(sink));
/// assert!(pieces.iter().any(|piece| piece.as_ptr() == record.1.as_ptr()));
/// assert_eq!(pieces.into_bytes(), record.to_bytes());
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pieces {
    /// The first piece, which is the whole encoding unless that has a large payload.
    pub head: Bytes,
    /// The other pieces.
    pub tail: Tail,
}

/// The pieces of an encoding after the first. It accompanies a type that has room for only one buffer, and is usually empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tail(Option<Arc<[Bytes]>>);

/// The destination of [`Wire::put_pieces`](crate::Wire::put_pieces).
#[derive(Debug)]
pub struct PieceSink<'a> {
    copied: &'a mut Vec<u8>,
    /// The shared payloads, each with the number of copied bytes that precede it.
    shared: &'a mut Vec<(usize, Bytes)>,
}

impl Pieces {
    /// A smaller payload is cheaper to copy than to share.
    pub const SHARED_BYTES_MIN: usize = 8 << 10;

    /// Returns the pieces that `put` appends.
    #[inline]
    pub fn encode(put: impl FnOnce(&mut PieceSink<'_>)) -> Self {
        let mut shared = Vec::new();
        let copied = encode_to_bytes(|copied| put(&mut PieceSink { copied, shared: &mut shared }));
        if shared.is_empty() { copied.into() } else { Self::interleave(&copied, shared) }
    }

    /// The total number of bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.head.len() + self.tail.size_bytes()
    }

    /// Whether the encoding has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The pieces, in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &Bytes> + Clone {
        std::iter::once(&self.head).chain(self.tail.as_slice())
    }

    /// The encoding in one buffer. It is copied only if it has several pieces.
    #[inline]
    pub fn into_bytes(self) -> Bytes {
        if self.tail.is_empty() { self.head } else { self.concatenate() }
    }

    /// Removes and returns the first `count` bytes, or all of them if there are fewer.
    pub fn split_to(&mut self, count: usize) -> Self {
        if count < self.head.len() {
            return self.head.split_to(count).into();
        }
        let mut front = Vec::new();
        let mut back = Vec::new();
        let mut missing_bytes = count;
        for mut piece in self.iter().cloned() {
            let taken_bytes = missing_bytes.min(piece.len());
            missing_bytes -= taken_bytes;
            front.push(piece.split_to(taken_bytes));
            back.push(piece);
        }
        *self = Self::from_buffers(back);
        Self::from_buffers(front)
    }

    fn concatenate(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.len());
        for piece in self.iter() {
            bytes.extend_from_slice(piece);
        }
        bytes.into()
    }

    fn interleave(copied: &Bytes, shared: Vec<(usize, Bytes)>) -> Self {
        let mut pieces = Vec::with_capacity(2 * shared.len() + 1);
        let mut start = 0;
        for (end, payload) in shared {
            pieces.push(copied.slice(start..end));
            pieces.push(payload);
            start = end;
        }
        pieces.push(copied.slice(start..));
        Self::from_buffers(pieces)
    }

    fn from_buffers(mut buffers: Vec<Bytes>) -> Self {
        buffers.retain(|buffer| !buffer.is_empty());
        let head = if buffers.is_empty() { Bytes::new() } else { buffers.remove(0) };
        Self { head, tail: Tail((!buffers.is_empty()).then(|| buffers.into())) }
    }
}

impl From<Bytes> for Pieces {
    #[inline]
    fn from(head: Bytes) -> Self {
        Self { head, tail: Tail::default() }
    }
}

impl Tail {
    /// Whether the first piece is the whole encoding.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The pieces, none of which is empty.
    #[inline]
    pub fn as_slice(&self) -> &[Bytes] {
        self.0.as_deref().unwrap_or_default()
    }

    /// The total number of bytes.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.as_slice().iter().map(Bytes::len).sum()
    }
}

impl PieceSink<'_> {
    /// The buffer for small fields. Callers may only append to it.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.copied
    }

    /// Appends bytes without a length, and shares them if they are large.
    #[inline]
    pub fn append(&mut self, bytes: &Bytes) {
        if bytes.len() < Pieces::SHARED_BYTES_MIN {
            self.copied.extend_from_slice(bytes);
        } else {
            self.shared.push((self.copied.len(), bytes.clone()));
        }
    }

    /// Appends another encoding in the format of a [`Bytes`] field.
    pub fn append_nested(&mut self, nested: &Pieces) {
        put_varint(nested.len() as u64, self.copied);
        for piece in nested.iter() {
            self.append(piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Rng, Wire, wire_enum, wire_newtype, wire_struct};
    use std::collections::BTreeMap;

    const LARGE: usize = Pieces::SHARED_BYTES_MIN;

    enum Node {
        Empty,
        Payload(Payload),
        Fields(Box<Fields>),
        Children { children: Vec<Node>, name: String },
    }
    struct Payload(Bytes);
    struct Fields {
        optional: Option<Node>,
        map: BTreeMap<u64, Node>,
        tuples: ((Node, u8), i64, Node),
    }
    wire_enum!(Node { 0 => Empty, 1 => Payload(payload), 2 => Fields(fields), 3 => Children { children, name } });
    wire_newtype!(Payload);
    wire_struct!(Fields { optional, map, tuples });

    /// Builds a random tree, and collects the addresses of its large payloads in the order of their encoding.
    fn random_node(depth: u32, rng: &mut Rng, addresses: &mut Vec<*const u8>) -> Node {
        let kind = rng.below(if depth == 0 { 2 } else { 4 });
        let (length, fill) = ([0, 1, 200, LARGE - 1, LARGE, 3 * LARGE][rng.below(6) as usize], rng.below(256) as u8);
        let mut child = || random_node(depth - 1, rng, addresses);
        match kind {
            0 => Node::Empty,
            1 => {
                let bytes = Bytes::from(vec![fill; length]);
                addresses.extend((length >= LARGE).then_some(bytes.as_ptr()));
                Node::Payload(Payload(bytes))
            }
            2 => Node::Fields(Box::new(Fields {
                optional: fill.is_multiple_of(2).then(&mut child),
                map: BTreeMap::from([(300, child())]),
                tuples: ((child(), fill), -1, child()),
            })),
            _ => Node::Children { children: (0..fill % 4).map(|_| child()).collect(), name: fill.to_string() },
        }
    }

    #[test]
    fn pieces_concatenate_to_the_plain_encoding_and_share_every_large_payload() {
        let mut shared_count = 0;
        for seed in 0..300 {
            let mut addresses = Vec::new();
            let node = random_node(3, &mut Rng::new(seed), &mut addresses);
            let (pieces, bytes) = (node.to_pieces(), node.to_bytes());
            let nested = Pieces::encode(|sink| sink.append_nested(&pieces));
            for (pieces, expected) in [(nested, bytes.to_bytes()), (pieces, bytes)] {
                let shared: Vec<_> = pieces.iter().map(|piece| piece.as_ptr()).filter(|address| addresses.contains(address)).collect();
                assert_eq!(shared, addresses, "seed {seed}");
                assert_eq!(pieces.len(), expected.len(), "seed {seed}");
                assert!(pieces.into_bytes() == expected, "seed {seed}");
            }
            shared_count += addresses.len();
        }
        assert!(shared_count > 100, "only {shared_count} payloads were large");
    }

    #[test]
    fn pieces_split_where_one_buffer_would() {
        let value = (Bytes::from(vec![1; LARGE]), Bytes::from(vec![2; LARGE]), 3u8);
        let bytes = value.to_bytes();
        for count in [0, 1, 2, 3, LARGE + 2, LARGE + 3, bytes.len() - 1, bytes.len(), bytes.len() + 1] {
            let mut back = Pieces::encode(|sink| value.put_pieces(sink));
            let front = back.split_to(count);
            let (expected_front, expected_back) = bytes.split_at(count.min(bytes.len()));
            assert!(front.into_bytes() == expected_front, "{count}");
            assert!(back.into_bytes() == expected_back, "{count}");
        }
    }

    #[test]
    fn small_encoding_is_one_piece() {
        let pieces = Pieces::encode(|sink| Bytes::from(vec![1; LARGE - 1]).put_pieces(sink));
        assert!(pieces.tail.is_empty());
    }
}
