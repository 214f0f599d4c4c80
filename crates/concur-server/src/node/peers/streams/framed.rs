//! Frames on a bare connection, with TLS or without.
//!
//! Each side sends [`PREFACE`], then frames: one byte for the [`Tag`], the length of the body in four bytes, little-endian, and the body.
//! A reader skips frames whose tag it does not know. No HTTP begins with the preface's first byte, so one port serves both, and a program
//! that knows only gRPC rejects the connection at once.
//!
//! The writer passes envelopes to the kernel without copying them, many in one call. The reader takes many in one call too, and gives each
//! an allocation of exactly its size: a replica retains slices of envelopes, and a slice of a shared buffer would pin all of it. The part
//! of a large envelope that the first call did not bring goes from the socket straight into that allocation.
//!
//! There is no flow control and no checksum beside those of TCP and TLS.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use concur_tls::Stream;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

/// It is as long as HTTP/2's preface and ends as HTTP/1's headers do, so a server of either answers without waiting for more.
const PREFACE: &[u8; 24] = b"\xc0concur peer frames1\r\n\r\n";
/// How often the dialling side pings.
pub(super) const PING_EVERY: Duration = Duration::from_secs(4);
/// The largest frame before the sender is admitted.
const HELLO_BYTES_MAX: usize = 1 << 20;
const HEADER_BYTES: usize = 5;
const BUFFER_BYTES: usize = 64 << 10;
/// Headers and bodies in one system call.
const SLICES_MAX: usize = 128;

/// What a frame carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tag(u8);

impl Tag {
    /// The `Hello` of `peer.proto`: the first frame of each side.
    pub(super) const HELLO: Self = Self(1);
    /// Replaces the accepting side's hello: a code, which may be empty, a line feed, and the reason.
    pub(super) const REFUSAL: Self = Self(2);
    pub(super) const ENVELOPE: Self = Self(3);
    /// How far the sender's log is durable: eight bytes, little-endian.
    pub(super) const DURABLE: Self = Self(4);
    /// The accepting side returns the body in a pong.
    pub(super) const PING: Self = Self(5);
    pub(super) const PONG: Self = Self(6);
    /// The accepting side still receives bytes. On a slow link a ping waits long behind a large envelope.
    pub(super) const RECEIVING: Self = Self(7);
}

/// Whether the caller begins with the preface's first byte. Consumes nothing.
pub(super) async fn is_offered(stream: &mut Stream) -> io::Result<bool> {
    let mut first = [0];
    match stream {
        Stream::Plain(stream) => Ok(stream.peek(&mut first).await? == 1 && first[0] == PREFACE[0]),
        Stream::Tls(stream) => Ok(stream.fill_buf().await?.first() == PREFACE.first()),
    }
}

/// Sends the preface, and the hello if there is one yet. Fails at the first byte of the other side that is not the preface's.
pub(super) async fn open(mut stream: Stream, hello: Option<&[u8]>) -> io::Result<(Reader, Writer)> {
    let opening = hello.map_or(PREFACE.to_vec(), |hello| [PREFACE.as_slice(), &header(Tag::HELLO, hello), hello].concat());
    stream.write_all(&opening).await?;
    stream.flush().await?;
    let (read, write) = tokio::io::split(stream);
    Ok((Reader::open(read).await?, Writer { socket: write, frames: VecDeque::new(), written: 0 }))
}

fn header(tag: Tag, body: &[u8]) -> [u8; HEADER_BYTES] {
    // A length that does not fit is above every reader's bound, which ends the connection.
    let [a, b, c, d] = u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes();
    [tag.0, a, b, c, d]
}

/// The receiving half. A cancelled call loses no byte.
#[derive(Debug)]
pub(super) struct Reader<S = ReadHalf<Stream>> {
    socket: S,
    buffer: BytesMut,
    /// The frame whose body is being read, with the body's full length.
    partial: Option<(Tag, usize, Vec<u8>)>,
    /// A longer frame is an error.
    pub(super) body_bytes_max: usize,
}

impl<S: AsyncRead + Unpin> Reader<S> {
    /// Reads the other side's preface.
    pub(super) async fn open(socket: S) -> io::Result<Self> {
        let mut reader = Self { socket, buffer: BytesMut::with_capacity(BUFFER_BYTES), partial: None, body_bytes_max: HELLO_BYTES_MAX };
        while !reader.buffer.starts_with(PREFACE) {
            if !PREFACE.starts_with(&reader.buffer) {
                return Err(io::Error::new(ErrorKind::InvalidData, "the peer speaks another protocol"));
            }
            reader.fill().await?;
        }
        reader.buffer.advance(PREFACE.len());
        Ok(reader)
    }

    /// Waits for one frame.
    pub(super) async fn next(&mut self) -> io::Result<(Tag, Bytes)> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    /// The next frame, if all of it was read.
    pub(super) fn take(&mut self) -> io::Result<Option<(Tag, Bytes)>> {
        if self.partial.is_none() && self.buffer.len() >= HEADER_BYTES {
            let (tag, length) = (Tag(self.buffer.get_u8()), self.buffer.get_u32_le() as usize);
            if length > self.body_bytes_max {
                let why = format!("the peer sent a frame of {length} bytes, and the limit is {}", self.body_bytes_max);
                return Err(io::Error::new(ErrorKind::InvalidData, why));
            }
            let mut body = Vec::with_capacity(length);
            body.extend_from_slice(&self.buffer[..length.min(self.buffer.len())]);
            self.buffer.advance(body.len());
            self.partial = Some((tag, length, body));
        }
        Ok(self.partial.take_if(|(_, length, body)| body.len() == *length).map(|(tag, _, body)| (tag, body.into())))
    }

    /// Reads from the socket once. The caller has taken every whole frame before.
    pub(super) async fn fill(&mut self) -> io::Result<()> {
        let read = if let Some((_, length, body)) = &mut self.partial {
            let missing = *length - body.len();
            self.socket.read_buf(&mut body.limit(missing)).await?
        } else {
            // Nothing shares the buffer, so this moves back to its start and allocates nothing.
            self.buffer.reserve(BUFFER_BYTES - PREFACE.len());
            self.socket.read_buf(&mut self.buffer).await?
        };
        if read == 0 { Err(io::Error::new(ErrorKind::UnexpectedEof, "the peer closed the stream")) } else { Ok(()) }
    }
}

/// The sending half.
#[derive(Debug)]
pub(super) struct Writer {
    socket: WriteHalf<Stream>,
    frames: VecDeque<([u8; HEADER_BYTES], Bytes)>,
    /// Bytes of the first frame that the socket has taken.
    written: usize,
}

impl Writer {
    /// Writes one frame, and waits until the socket has taken it.
    pub(super) async fn send(&mut self, tag: Tag, body: Bytes) -> io::Result<()> {
        self.push(tag, body);
        poll_fn(|cx| self.poll_write(cx)).await
    }

    /// Queues a frame. The caller bounds the queue.
    pub(super) fn push(&mut self, tag: Tag, body: Bytes) {
        self.frames.push_back((header(tag, &body), body));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Ready once the socket has taken every queued frame.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.frames.is_empty() {
            let parts = self.frames.iter().flat_map(|(header, body)| [&header[..], &body[..]]);
            let mut slices = &mut parts.take(SLICES_MAX).map(IoSlice::new).collect::<Vec<_>>()[..];
            IoSlice::advance_slices(&mut slices, self.written);
            match ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, slices))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                taken => self.written += taken,
            }
            while let Some(beyond) = self.frames.front().and_then(|(_, body)| self.written.checked_sub(HEADER_BYTES + body.len())) {
                self.written = beyond;
                self.frames.pop_front();
            }
        }
        // TLS may still hold records.
        Pin::new(&mut self.socket).poll_flush(cx)
    }
}
