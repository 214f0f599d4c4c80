//! The framing of peer messages on a raw connection, with or without TLS.
//!
//! Each side sends [`PREFACE`] and then frames. A frame is a one-byte [`Tag`], the body length as a little-endian `u32`, and the body. A
//! reader skips frames with unknown tags. No HTTP request starts with the preface's first byte, so one port can serve both protocols, and an
//! HTTP proxy rejects the connection immediately.
//!
//! The writer passes many envelopes to the kernel in one vectored write, without copying them. The reader also reads many in one call, and
//! gives each an allocation of exactly its size: a replica retains slices of envelopes, and a slice of a shared buffer would pin the whole
//! buffer. The remainder of a large envelope is read from the socket directly into its allocation.
//!
//! There is no flow control and no checksum beyond those of TCP and TLS.

use super::fragments::limit_unsent_bytes;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use concur_base::Pieces;
use concur_tls::Stream;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

/// As long as the HTTP/2 preface and terminated like HTTP/1 headers, so a server of either protocol responds without waiting for more.
const PREFACE: &[u8; 24] = b"\xc0concur peer frames1\r\n\r\n";
/// The maximum frame size until the sender is admitted.
const HELLO_BYTES_MAX: usize = 1 << 20;
const HEADER_BYTES: usize = 5;
const BUFFER_BYTES: usize = 64 << 10;
/// A system call takes no further frame once it has this many headers and pieces.
const SLICES_MAX: usize = 128;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tag(u8);

impl Tag {
    /// The `Hello` of `peer.proto`: the first frame of each side.
    pub(super) const HELLO: Self = Self(1);
    /// Replaces the accepting side's hello: a code, which may be empty, a line feed, and the reason.
    pub(super) const REJECTION: Self = Self(2);
    pub(super) const ENVELOPE: Self = Self(3);
    /// The sender's durable log position, as a little-endian `u64`.
    pub(super) const DURABLE_POSITION: Self = Self(4);
    /// The accepting side returns the body in a pong.
    pub(super) const PING: Self = Self(5);
    pub(super) const PONG: Self = Self(6);
    /// A keepalive: the accepting side is still receiving bytes. On a slow link, a ping can be stuck behind a large envelope for a long
    /// time.
    pub(super) const KEEPALIVE: Self = Self(7);

    /// A part of an envelope: tags 8 to 11. It is sent only to a peer whose hello accepts fragments.
    pub(super) fn fragment(is_snapshot: bool, is_last: bool) -> Self {
        Self(8 | u8::from(is_snapshot) << 1 | u8::from(is_last))
    }

    /// For a fragment: whether it belongs to a snapshot chunk, and whether it ends its envelope.
    pub(super) fn fragment_flags(self) -> Option<(bool, bool)> {
        (self.0 & !3 == 8).then_some((self.0 & 2 != 0, self.0 & 1 != 0))
    }
}

/// Whether the connection begins with the preface's first byte. Consumes nothing.
pub(super) async fn starts_with_preface(stream: &mut Stream) -> io::Result<bool> {
    let mut first_byte = [0];
    match stream {
        Stream::Plain(stream) => Ok(stream.peek(&mut first_byte).await? == 1 && first_byte[0] == PREFACE[0]),
        Stream::Tls(stream) => Ok(stream.fill_buf().await?.first() == PREFACE.first()),
    }
}

/// Sends the preface, and the hello if one is given. Fails at the first received byte that does not match the preface.
pub(super) async fn open(mut stream: Stream, hello: Option<&[u8]>) -> io::Result<(Reader, Writer)> {
    limit_unsent_bytes(&stream);
    let initial_bytes = hello.map_or(PREFACE.to_vec(), |hello| [PREFACE.as_slice(), &header(Tag::HELLO, hello.len()), hello].concat());
    stream.write_all(&initial_bytes).await?;
    stream.flush().await?;
    let (read_half, write_half) = tokio::io::split(stream);
    Ok((Reader::open(read_half).await?, Writer { socket: write_half, frames: VecDeque::new(), written_bytes: 0 }))
}

fn header(tag: Tag, body_bytes: usize) -> [u8; HEADER_BYTES] {
    // A length that overflows `u32` exceeds every reader's limit, which closes the connection.
    let [a, b, c, d] = u32::try_from(body_bytes).unwrap_or(u32::MAX).to_le_bytes();
    [tag.0, a, b, c, d]
}

/// The receiving half. Its methods are cancellation-safe.
#[derive(Debug)]
pub(super) struct Reader<S = ReadHalf<Stream>> {
    socket: S,
    buffer: BytesMut,
    /// The frame whose body is being read, with the body's full length.
    partial_frame: Option<(Tag, usize, Vec<u8>)>,
    /// A longer frame is an error.
    pub(super) body_bytes_max: usize,
}

impl<S: AsyncRead + Unpin> Reader<S> {
    /// Reads the other side's preface.
    pub(super) async fn open(socket: S) -> io::Result<Self> {
        let mut reader =
            Self { socket, buffer: BytesMut::with_capacity(BUFFER_BYTES), partial_frame: None, body_bytes_max: HELLO_BYTES_MAX };
        while !reader.buffer.starts_with(PREFACE) {
            if !PREFACE.starts_with(&reader.buffer) {
                return Err(io::Error::new(ErrorKind::InvalidData, "the peer uses a different protocol"));
            }
            reader.fill_buffer().await?;
        }
        reader.buffer.advance(PREFACE.len());
        Ok(reader)
    }

    /// Waits for one frame.
    pub(super) async fn next(&mut self) -> io::Result<(Tag, Bytes)> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Ok(frame);
            }
            self.fill_buffer().await?;
        }
    }

    /// Returns the next frame if it has been read completely.
    pub(super) fn take_frame(&mut self) -> io::Result<Option<(Tag, Bytes)>> {
        if self.partial_frame.is_none() && self.buffer.len() >= HEADER_BYTES {
            let (tag, length) = (Tag(self.buffer.get_u8()), self.buffer.get_u32_le() as usize);
            if length > self.body_bytes_max {
                let reason = format!("the peer sent a frame of {length} bytes, and the limit is {}", self.body_bytes_max);
                return Err(io::Error::new(ErrorKind::InvalidData, reason));
            }
            let mut body = Vec::with_capacity(length);
            body.extend_from_slice(&self.buffer[..length.min(self.buffer.len())]);
            self.buffer.advance(body.len());
            self.partial_frame = Some((tag, length, body));
        }
        Ok(self.partial_frame.take_if(|(_, length, body)| body.len() == *length).map(|(tag, _, body)| (tag, body.into())))
    }

    /// Reads from the socket once. The caller must have taken all complete frames first.
    pub(super) async fn fill_buffer(&mut self) -> io::Result<()> {
        let byte_count = if let Some((_, length, body)) = &mut self.partial_frame {
            let missing_bytes = *length - body.len();
            self.socket.read_buf(&mut body.limit(missing_bytes)).await?
        } else {
            // The buffer is not shared, so this reuses its allocation.
            self.buffer.reserve(BUFFER_BYTES - PREFACE.len());
            self.socket.read_buf(&mut self.buffer).await?
        };
        if byte_count == 0 { Err(io::Error::new(ErrorKind::UnexpectedEof, "the peer closed the stream")) } else { Ok(()) }
    }
}

/// The sending half.
#[derive(Debug)]
pub(super) struct Writer {
    socket: WriteHalf<Stream>,
    frames: VecDeque<([u8; HEADER_BYTES], Pieces)>,
    /// The bytes of the first frame that have been written to the socket.
    written_bytes: usize,
}

impl Writer {
    /// Writes one frame, and waits until the socket has accepted it.
    pub(super) async fn send(&mut self, tag: Tag, body: Bytes) -> io::Result<()> {
        self.push(tag, body.into());
        poll_fn(|cx| self.poll_write(cx)).await
    }

    /// Queues a frame. The caller bounds the queue.
    pub(super) fn push(&mut self, tag: Tag, body: Pieces) {
        self.frames.push_back((header(tag, body.len()), body));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Ready once all queued frames have been written to the socket.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.frames.is_empty() {
            // The first frame is always included whole, because `written_bytes` may lie in any of its pieces.
            let mut slices = Vec::with_capacity(SLICES_MAX.min(2 * self.frames.len()));
            for (header, body) in &self.frames {
                slices.push(IoSlice::new(header));
                slices.extend(body.iter().map(|piece| IoSlice::new(piece)));
                if slices.len() >= SLICES_MAX {
                    break;
                }
            }
            let mut slices = &mut slices[..];
            IoSlice::advance_slices(&mut slices, self.written_bytes);
            match ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, slices))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                byte_count => self.written_bytes += byte_count,
            }
            while let Some(remainder) = self.frames.front().and_then(|(_, body)| self.written_bytes.checked_sub(HEADER_BYTES + body.len()))
            {
                self.written_bytes = remainder;
                self.frames.pop_front();
            }
        }
        // The TLS layer may still have buffered records.
        Pin::new(&mut self.socket).poll_flush(cx)
    }
}
