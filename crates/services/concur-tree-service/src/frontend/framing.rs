//! `FrameReader` cuts a connection's bytes into batches of complete frames. It takes memory only for bytes that have arrived.

use bytes::Bytes;
use concur_zookeeper::CloseReason;

const PREFIX_BYTES: usize = 4;
/// A longer frame needs a reservation, and cannot be the first of a connection.
pub(super) const SMALL_FRAME_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct FrameReader {
    /// The beginning of the next frame.
    partial: Vec<u8>,
    has_first_frame: bool,
    frame_bytes_max: usize,
}

/// What follows the complete frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remainder {
    /// Nothing, or a part of a small frame.
    Small,
    /// A part of a large frame of this length.
    Large(usize),
    FourLetterWord([u8; 4]),
    /// A frame whose length exceeds the limit.
    Invalid(CloseReason),
}

impl FrameReader {
    pub(super) fn new(frame_bytes_max: usize) -> Self {
        Self { partial: Vec::new(), has_first_frame: false, frame_bytes_max }
    }

    /// Adds received bytes. Returns the frames that are now complete, with their prefixes.
    pub(super) fn push(&mut self, received: &[u8]) -> (Bytes, Remainder) {
        if self.partial.is_empty() {
            let (end, remainder) = self.scan(received);
            self.partial = received[end..].to_vec();
            return (Bytes::copy_from_slice(&received[..end]), remainder);
        }
        let mut bytes = std::mem::take(&mut self.partial);
        bytes.extend_from_slice(received);
        let (end, remainder) = self.scan(&bytes);
        if end == 0 {
            self.partial = bytes;
            return (Bytes::new(), remainder);
        }
        self.partial = bytes.split_off(end);
        (bytes.into(), remainder)
    }

    /// Finds the end of the complete frames.
    fn scan(&mut self, bytes: &[u8]) -> (usize, Remainder) {
        let mut end = 0;
        while let Some((prefix, body)) = bytes[end..].split_first_chunk::<PREFIX_BYTES>() {
            if !self.has_first_frame && prefix.iter().all(u8::is_ascii_lowercase) {
                return (end, Remainder::FourLetterWord(*prefix));
            }
            let length = u32::from_be_bytes(*prefix) as usize;
            if length > self.frame_bytes_max && (self.has_first_frame || prefix[0] == 0) {
                return (end, Remainder::Invalid(CloseReason::Oversized { length, limit: self.frame_bytes_max }));
            }
            if length > SMALL_FRAME_BYTES_MAX && !self.has_first_frame {
                return (end, Remainder::Invalid(CloseReason::UnknownProtocol { prefix: length as u32 }));
            }
            if length > body.len() {
                return (end, if length > SMALL_FRAME_BYTES_MAX { Remainder::Large(length) } else { Remainder::Small });
            }
            (end, self.has_first_frame) = (end + PREFIX_BYTES + length, true);
        }
        (end, Remainder::Small)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_complete_however_the_bytes_arrive() {
        let stream = b"\0\0\0\x02ab\0\0\0\0\0\0\0\x05ruok!";
        for chunk_bytes in 1..=stream.len() {
            let mut reader = FrameReader::new(5);
            let mut received = Vec::new();
            for chunk in stream.chunks(chunk_bytes) {
                let (frames, remainder) = reader.push(chunk);
                received.extend(frames);
                assert!([0, 6, 10, stream.len()].contains(&received.len()) && remainder == Remainder::Small);
            }
            assert_eq!((&received[..], reader.partial.capacity()), (&stream[..], 0));
        }
    }

    #[test]
    fn only_the_first_bytes_can_be_a_word_and_the_first_frame_is_small() {
        assert_eq!(FrameReader::new(1 << 20).push(b"ruok\n").1, Remainder::FourLetterWord(*b"ruok"));
        assert!(matches!(FrameReader::new(1 << 20).push(b"\0\0\0\0ruok").1, Remainder::Invalid(CloseReason::Oversized { .. })));
        assert!(matches!(FrameReader::new(1 << 20).push(b"\0\x02\0\0").1, Remainder::Invalid(CloseReason::UnknownProtocol { .. })));
        assert_eq!(FrameReader::new(1 << 20).push(b"\0\0\0\0\0\x02\0\0"), (Bytes::from_static(&[0; 4]), Remainder::Large(2 << 16)));
    }
}
