//! `Framer` splits a byte stream into frames, and checks each length before the frame is buffered.

use bytes::{Buf, Bytes, BytesMut};

/// The default of ZooKeeper's `jute.maxbuffer`.
pub const FRAME_BYTES_MAX: usize = 0xf_ffff;

const PREFIX_BYTES: usize = 4;

/// The framing state of one direction of a connection.
#[derive(Debug, Clone)]
pub struct Framer {
    frame_bytes_max: usize,
    is_at_start: bool,
}

/// A unit of a connection's input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// A frame without its length prefix.
    Frame(Bytes),
    /// The connection began with four lower-case letters instead of a length.
    FourLetterWord([u8; 4]),
}

/// A length prefix is negative or above the limit. The stream cannot be read any further.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a frame has the length {length}, but the limit is {limit} bytes; send less data, or raise jute.maxbuffer")]
pub struct FrameError {
    /// The value of the prefix.
    pub length: i32,
    /// The limit.
    pub limit: usize,
}

impl Framer {
    /// A framer at the start of a connection.
    pub fn new(frame_bytes_max: usize) -> Self {
        Self { frame_bytes_max, is_at_start: true }
    }

    /// Takes the next input from the front of `buffer`, or returns `None` if it is incomplete. It reserves no memory.
    ///
    /// # Errors
    /// As soon as the four bytes of an invalid length have arrived.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Input>, FrameError> {
        let Some(&prefix) = buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        if self.is_at_start && prefix.iter().all(u8::is_ascii_lowercase) {
            self.is_at_start = false;
            buffer.advance(PREFIX_BYTES);
            return Ok(Some(Input::FourLetterWord(prefix)));
        }
        let (length, limit) = (i32::from_be_bytes(prefix), self.frame_bytes_max);
        let bytes = usize::try_from(length).ok().filter(|&bytes| bytes <= limit).ok_or(FrameError { length, limit })?;
        if buffer.len() - PREFIX_BYTES < bytes {
            return Ok(None);
        }
        self.is_at_start = false;
        buffer.advance(PREFIX_BYTES);
        Ok(Some(Input::Frame(buffer.split_to(bytes).freeze())))
    }
}
