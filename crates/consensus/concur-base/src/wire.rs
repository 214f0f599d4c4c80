//! The binary encoding of everything that is persisted or sent.
//!
//! A `u64` and a length are varints, other integers have a fixed width and are little-endian, and an enum starts with a tag byte. A
//! [`Reader`] holds a [`Bytes`], so payloads are slices of the frame in which they arrived, never copies. Every length is checked against
//! the remaining bytes before memory is allocated. Decoding never panics: wrong input gives [`Malformed`].
//!
//! There is no derive macro: [`wire_struct!`](crate::wire_struct) and [`wire_enum!`](crate::wire_enum) list the fields in the order in
//! which they are written. The envelope around a message or record carries the version, not each value.
//!
//! A serialisation library would copy payloads, or add a dependency to the crate on which all others depend.

use crate::{PieceSink, Pieces};
use bytes::Bytes;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The bytes are not an encoding of the requested type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Malformed {
    /// The item that failed to decode.
    pub what: &'static str,
}

crate::debug_as_display!(Malformed);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "malformed {}", self.what)
    }
}

impl std::error::Error for Malformed {}

/// A type that can be persisted and sent. The macros [`wire_struct!`](crate::wire_struct), [`wire_enum!`](crate::wire_enum) and
/// [`wire_newtype!`](crate::wire_newtype) implement it.
///
/// ```
/// # use concur_base as concur_core;
/// use concur_core::{Wire, wire_enum};
///
/// #[derive(Debug, PartialEq)]
/// enum Message {
///     Vote { term: u64 },
///     Ping {},
/// }
/// wire_enum!(Message { 0 => Vote { term }, 1 => Ping {} });
///
/// let bytes = Message::Vote { term: 7 }.to_bytes();
/// assert_eq!(Message::from_bytes(&bytes), Ok(Message::Vote { term: 7 }));
/// ```
pub trait Wire: Sized {
    /// Appends the encoding.
    fn put(&self, out: &mut Vec<u8>);
    /// Decodes one value from the front of `r`.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the input is truncated or invalid.
    fn get(r: &mut Reader) -> Result<Self, Malformed>;

    /// Appends the same bytes as [`put`](Self::put), but shares large payloads instead of copying them: see [`Pieces`].
    /// The default copies everything. The macros implement this method, and so should a hand-written type that contains a large payload.
    #[inline]
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        self.put(sink.buffer());
    }

    /// Encodes the value into a new buffer.
    fn to_bytes(&self) -> Bytes {
        encode_to_bytes(|out| self.put(out))
    }

    /// The same bytes as [`to_bytes`](Self::to_bytes), in pieces. The default is one piece, because a type may override that method and
    /// [`from_bytes`](Self::from_bytes) with another format. The macros use [`put_pieces`](Self::put_pieces).
    fn to_pieces(&self) -> Pieces {
        self.to_bytes().into()
    }

    /// Decodes a value that must fill `bytes` exactly.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the input is truncated or invalid, or has trailing bytes.
    fn from_bytes(bytes: &Bytes) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes.clone());
        let value = Self::get(&mut r)?;
        r.finish()?;
        Ok(value)
    }
}

/// Decodes values from the front of a [`Bytes`].
#[derive(Debug, Clone)]
pub struct Reader {
    bytes: Bytes,
    offset: usize,
}

impl Reader {
    /// Creates a reader at the start of `bytes`.
    pub fn new(bytes: Bytes) -> Self {
        Self { bytes, offset: 0 }
    }

    /// The number of unread bytes.
    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.offset
    }

    /// Whether all bytes have been read.
    pub fn is_empty(&self) -> bool {
        self.remaining() == 0
    }

    /// Checks that all bytes have been read.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if unread bytes remain.
    pub fn finish(&self) -> Result<(), Malformed> {
        if self.is_empty() { Ok(()) } else { Err(Malformed { what: "trailing bytes" }) }
    }

    /// The next `n` bytes, as a slice without a copy.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if fewer than `n` bytes remain.
    #[inline]
    pub fn slice(&mut self, n: usize) -> Result<Bytes, Malformed> {
        if n > self.remaining() {
            return Err(Malformed { what: "length" });
        }
        let out = self.bytes.slice(self.offset..self.offset + n);
        self.offset += n;
        Ok(out)
    }

    /// The next byte.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if no byte remains.
    #[inline]
    pub fn byte(&mut self) -> Result<u8, Malformed> {
        let b = *self.bytes.get(self.offset).ok_or(Malformed { what: "byte" })?;
        self.offset += 1;
        Ok(b)
    }

    /// The next `N` bytes, copied.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if fewer than `N` bytes remain.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        if N > self.remaining() {
            return Err(Malformed { what: "integer" });
        }
        let mut out = [0; N];
        out.copy_from_slice(&self.bytes[self.offset..self.offset + N]);
        self.offset += N;
        Ok(out)
    }

    /// A variable-length unsigned integer (LEB128, at most ten bytes).
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the integer is truncated or exceeds 64 bits.
    #[inline]
    pub fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let b = self.byte()?;
            if shift == 63 && b > 1 {
                return Err(Malformed { what: "varint" });
            }
            value |= u64::from(b & 0x7f) << shift;
            if b & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed { what: "varint" })
    }

    /// Reads the number of elements in a collection.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the number is invalid, or the remaining input cannot hold that many elements of at least `element_bytes_min` bytes.
    #[inline]
    pub fn count(&mut self, element_bytes_min: usize) -> Result<usize, Malformed> {
        let n = usize::try_from(self.varint()?).map_err(|_| Malformed { what: "count" })?;
        if n.saturating_mul(element_bytes_min.max(1)) > self.remaining() {
            return Err(Malformed { what: "count" });
        }
        Ok(n)
    }
}

thread_local! {
    /// A reusable encoding buffer; empty between two encodings.
    static SCRATCH_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The largest scratch buffer that is retained.
const SCRATCH_BYTES_MAX: usize = 16 << 10;
/// The room for the fields after a large payload. Without it, they would double the buffer and copy the payload again.
const TRAILER_BYTES: usize = 1 << 10;

/// Returns the bytes that `put` appends. A small encoding is copied into one allocation of the exact size, which is cheaper than growing a
/// vector. A large one keeps the buffer that has grown for it.
pub fn encode_to_bytes(put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = SCRATCH_BUFFER.take();
    put(&mut out);
    if out.capacity() > SCRATCH_BYTES_MAX {
        return Bytes::from(out);
    }
    let bytes = Bytes::copy_from_slice(&out);
    out.clear();
    SCRATCH_BUFFER.set(out);
    bytes
}

/// Like [`encode_to_bytes`], for an encoding whose size is close to, and at most, `bytes`. A large encoding is written in place.
pub fn encode_with_capacity(bytes: usize, put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    const IN_PLACE_BYTES_MIN: usize = 2 << 10;
    if bytes < IN_PLACE_BYTES_MIN {
        return encode_to_bytes(put);
    }
    let mut out = Vec::with_capacity(bytes);
    put(&mut out);
    out.into()
}

/// Appends a variable-length unsigned integer.
#[inline]
pub fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push((value as u8 & 0x7f) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Takes a variable-length unsigned integer from the front of a slice.
#[inline(always)]
pub fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let number;
    (number, *rest) = match **rest {
        [a @ ..0x80, ref tail @ ..] => (a.into(), tail),
        [a, b @ ..0x80, ref tail @ ..] => (u64::from(a & 0x7f) | u64::from(b) << 7, tail),
        _ => return take_long_varint(rest),
    };
    Some(number)
}

#[inline]
fn take_long_varint(rest: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *rest.split_off_first()?;
        if shift == 63 && byte > 1 {
            return None;
        }
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}

/// The length of the common prefix of two keys.
#[inline]
pub fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    let word_prefix_len = 8 * a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0).take_while(|(a, b)| a == b).count();
    word_prefix_len + a[word_prefix_len..].iter().zip(&b[word_prefix_len..]).take_while(|(a, b)| a == b).count()
}

macro_rules! fixed {
    ($($t:ty),*) => {$(
        impl Wire for $t {
            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }
            #[inline]
            fn get(r: &mut Reader) -> Result<Self, Malformed> {
                Ok(<$t>::from_le_bytes(r.array()?))
            }
        }
    )*};
}
fixed!(u8, u16, u32, i64);

impl Wire for u64 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(*self, out);
    }
    #[inline]
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        r.varint()
    }
}

impl Wire for u128 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }
    #[inline]
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self::from_le_bytes(r.array()?))
    }
}

impl Wire for () {
    #[inline]
    fn put(&self, _: &mut Vec<u8>) {}
    #[inline]
    fn get(_: &mut Reader) -> Result<Self, Malformed> {
        Ok(())
    }
}

impl Wire for bool {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
    #[inline]
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        match r.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed { what: "bool" }),
        }
    }
}

impl Wire for Bytes {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(self.len() as u64, out);
        if self.len() > out.capacity() - out.len() && self.len() > SCRATCH_BYTES_MAX / 2 {
            out.reserve(self.len() + TRAILER_BYTES);
        }
        out.extend_from_slice(self);
    }
    #[inline]
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        put_varint(self.len() as u64, sink.buffer());
        sink.append(self);
    }
    #[inline]
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let n = r.count(1)?;
        r.slice(n)
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(self.len() as u64, out);
        out.extend_from_slice(self.as_bytes());
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let n = r.count(1)?;
        String::from_utf8(r.slice(n)?.to_vec()).map_err(|_| Malformed { what: "text" })
    }
}

impl<T: Wire> Wire for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }
    #[inline]
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        (**self).put_pieces(sink);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        T::get(r).map(Self::new)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        if let Some(value) = self {
            value.put(out);
        }
    }
    #[inline]
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        sink.buffer().push(u8::from(self.is_some()));
        if let Some(value) = self {
            value.put_pieces(sink);
        }
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(if bool::get(r)? { Some(T::get(r)?) } else { None })
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(self.len() as u64, out);
        for value in self {
            value.put(out);
        }
    }
    #[inline]
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        put_varint(self.len() as u64, sink.buffer());
        for value in self {
            value.put_pieces(sink);
        }
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        // An element may have an empty encoding (`()`), so allocate only as elements are actually decoded.
        let n = r.count(1)?;
        let mut out = Vec::with_capacity(n.min(1024));
        for _ in 0..n {
            out.push(T::get(r)?);
        }
        Ok(out)
    }
}

impl<T: Wire + Ord> Wire for BTreeSet<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(self.len() as u64, out);
        for value in self {
            value.put(out);
        }
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let n = r.count(1)?;
        (0..n).map(|_| T::get(r)).collect()
    }
}

impl<K: Wire + Ord, V: Wire> Wire for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(self.len() as u64, out);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }
    #[inline]
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        put_varint(self.len() as u64, sink.buffer());
        for (key, value) in self {
            key.put_pieces(sink);
            value.put_pieces(sink);
        }
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let n = r.count(1)?;
        // `collect` would emit a copy of the sort for each type of map.
        let mut map = Self::new();
        for _ in 0..n {
            map.insert(K::get(r)?, V::get(r)?);
        }
        Ok(map)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }
    #[inline]
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        self.0.put_pieces(sink);
        self.1.put_pieces(sink);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok((A::get(r)?, B::get(r)?))
    }
}

impl<A: Wire, B: Wire, C: Wire> Wire for (A, B, C) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
        self.2.put(out);
    }
    #[inline]
    fn put_pieces(&self, sink: &mut PieceSink<'_>) {
        self.0.put_pieces(sink);
        self.1.put_pieces(sink);
        self.2.put_pieces(sink);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        Ok((A::get(r)?, B::get(r)?, C::get(r)?))
    }
}

/// Implements [`Wire`] for a struct with named fields, written in the order listed.
#[macro_export]
macro_rules! wire_struct {
    ($name:ident { $($field:ident),* $(,)? }) => {
        impl $crate::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let _ = &out;
                $($crate::Wire::put(&self.$field, out);)*
            }
            #[inline]
            fn put_pieces(&self, sink: &mut $crate::PieceSink<'_>) {
                let _ = &sink;
                $($crate::Wire::put_pieces(&self.$field, sink);)*
            }
            #[inline]
            fn to_pieces(&self) -> $crate::Pieces {
                $crate::Pieces::encode(|sink| $crate::Wire::put_pieces(self, sink))
            }
            fn get(r: &mut $crate::Reader) -> Result<Self, $crate::Malformed> {
                let _ = &r;
                Ok(Self { $($field: $crate::Wire::get(r)?),* })
            }
        }
    };
}

/// Implements [`Wire`] for a newtype around one field.
#[macro_export]
macro_rules! wire_newtype {
    ($($name:ident),* $(,)?) => {$(
        impl $crate::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $crate::Wire::put(&self.0, out);
            }
            #[inline]
            fn put_pieces(&self, sink: &mut $crate::PieceSink<'_>) {
                $crate::Wire::put_pieces(&self.0, sink);
            }
            #[inline]
            fn to_pieces(&self) -> $crate::Pieces {
                $crate::Pieces::encode(|sink| $crate::Wire::put_pieces(self, sink))
            }
            fn get(r: &mut $crate::Reader) -> Result<Self, $crate::Malformed> {
                Ok(Self($crate::Wire::get(r)?))
            }
        }
    )*};
}

/// Implements [`Wire`] for an enum whose variants have named fields, or none: `wire_enum!(Message { 0 => Vote { term }, 1 => Ping {} })`.
/// A tuple variant is listed as `2 => Append(body)`.
#[macro_export]
macro_rules! wire_enum {
    ($name:ident { $($tag:literal => $variant:ident $({ $($field:ident),* $(,)? })? $(( $($inner:ident),* ))?),* $(,)? }) => {
        impl $crate::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? $(( $($inner),* ))? => {
                        out.push($tag);
                        $($($crate::Wire::put($field, out);)*)?
                        $($($crate::Wire::put($inner, out);)*)?
                    })*
                }
            }
            #[inline]
            fn put_pieces(&self, sink: &mut $crate::PieceSink<'_>) {
                match self {
                    $(Self::$variant $({ $($field),* })? $(( $($inner),* ))? => {
                        sink.buffer().push($tag);
                        $($($crate::Wire::put_pieces($field, sink);)*)?
                        $($($crate::Wire::put_pieces($inner, sink);)*)?
                    })*
                }
            }
            #[inline]
            fn to_pieces(&self) -> $crate::Pieces {
                $crate::Pieces::encode(|sink| $crate::Wire::put_pieces(self, sink))
            }
            fn get(r: &mut $crate::Reader) -> Result<Self, $crate::Malformed> {
                match r.byte()? {
                    $($tag => {
                        $($(let $field = $crate::Wire::get(r)?;)*)?
                        $($(let $inner = $crate::Wire::get(r)?;)*)?
                        Ok(Self::$variant $({ $($field),* })? $(( $($inner),* ))?)
                    })*
                    _ => Err($crate::Malformed { what: stringify!($name) }),
                }
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    enum Sample {
        Empty,
        Pair { a: u64, b: Bytes },
        One(String),
    }
    wire_enum!(Sample { 0 => Empty, 1 => Pair { a, b }, 2 => One(text) });

    #[test]
    fn wire_round_trips() {
        for value in [Sample::Empty, Sample::Pair { a: u64::MAX, b: Bytes::from_static(b"xyz") }, Sample::One("é".into())] {
            assert_eq!(Sample::from_bytes(&value.to_bytes()), Ok(value));
        }
        let nested_values: Vec<(u64, Option<Bytes>)> = vec![(1, None), (300, Some(Bytes::from_static(b"")))];
        assert_eq!(Vec::from_bytes(&nested_values.to_bytes()), Ok(nested_values));
    }

    #[test]
    fn wire_rejects_truncated_input_and_oversized_lengths() {
        let encoded_bytes = Sample::Pair { a: 77, b: Bytes::from_static(b"payload") }.to_bytes();
        for n in 0..encoded_bytes.len() {
            assert!(Sample::from_bytes(&encoded_bytes.slice(..n)).is_err(), "{n}");
        }
        let huge_length = Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]);
        assert!(Vec::<u64>::from_bytes(&huge_length).is_err());
        assert!(Bytes::from_bytes(&huge_length).is_err());
        assert!(Sample::from_bytes(&Bytes::from_static(&[9])).is_err());
    }

    #[test]
    fn large_payload_stays_where_it_was_encoded() {
        let mut address = std::ptr::null();
        let encoding = encode_to_bytes(|out| {
            Bytes::from(vec![7; 100_000]).put(out);
            address = out.as_ptr();
            u64::MAX.put(out);
        });
        assert_eq!(encoding.as_ptr(), address);
        assert!(Vec::from(encoding).capacity() < 102_000);
    }

    #[test]
    fn both_varint_decoders_reject_overflow() {
        for (tail, expected) in [(&[0x01][..], Some(u64::MAX)), (&[0x02], None), (&[0x81, 0x00], None)] {
            let encoded = [&[0xff; 9][..], tail].concat();
            assert_eq!(take_varint(&mut encoded.as_slice()), expected, "{tail:?}");
            assert_eq!(u64::from_bytes(&encoded.into()).ok(), expected, "{tail:?}");
        }
    }
}
