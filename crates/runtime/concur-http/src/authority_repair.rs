//! Repairs the invalid `:authority` header that some etcd clients send.
//!
//! Go's gRPC sends the endpoint's name verbatim: a URL (etcdctl 3.4), a socket path, or `#initially=[127.0.0.1:2379]` (etcdctl 3.5.0). Go
//! servers accept that, and gRPC does not use the value, but our HTTP/2 library rejects such a request before a service sees it. This
//! module therefore inspects incoming headers and overwrites an invalid authority.
//!
//! Both peers keep an HPACK dynamic table (RFC 7541), and its entries must have the same sizes on both sides. The replacement is therefore
//! `aaa…` with the same number of characters, whose Huffman encoding is never longer than the original. The bytes saved become padding, so
//! every frame keeps its length. An empty authority refers to the static table and is removed.
//!
//! A partially received HEADERS frame is buffered until it is complete, up to [`HEADERS_FRAME_BYTES_MAX`]. Larger frames, header blocks
//! that span several frames, and other protocols pass through unchanged.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::ping_limit::PREFACE;

/// The largest HEADERS frame that is inspected.
const HEADERS_FRAME_BYTES_MAX: usize = 16 << 10;

const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// Wraps a connection so that each request has a valid `:authority`, or none.
pub(super) struct AuthorityRepairStream<S> {
    stream: S,
    state: ScanState,
    /// The start of a HEADERS frame that has not fully arrived.
    partial_frame: BytesMut,
    /// Inspected bytes that did not fit the reader's buffer.
    ready_bytes: BytesMut,
}

/// The scanner's position in the incoming bytes.
enum ScanState {
    /// The number of preface bytes received.
    Preface(usize),
    /// The number of bytes remaining in a frame that is not inspected.
    InFrame(usize),
    NotHttp2,
}

impl<S> AuthorityRepairStream<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, state: ScanState::Preface(0), partial_frame: BytesMut::new(), ready_bytes: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> AuthorityRepairStream<S> {
    /// Reads until the first bytes identify the HTTP version. The next read returns those bytes again.
    pub(super) async fn is_http2(&mut self) -> io::Result<bool> {
        let (mut prefix, mut received_len) = ([0; PREFACE.len()], 0);
        while received_len < prefix.len() && PREFACE.starts_with(&prefix[..received_len]) {
            match self.read(&mut prefix[received_len..]).await? {
                0 => break,
                byte_count => received_len += byte_count,
            }
        }
        self.ready_bytes.extend_from_slice(&prefix[..received_len]);
        Ok(prefix == PREFACE)
    }

    /// Reads until the client's first request begins. The next read returns those bytes again.
    pub(super) async fn await_request(&mut self) -> io::Result<()> {
        if !self.is_http2().await? {
            return Ok(());
        }

        let mut received = BytesMut::new();
        let mut frame_start = PREFACE.len();
        while frame_start < HEADERS_FRAME_BYTES_MAX {
            match received.get(frame_start..frame_start + FRAME_HEADER_BYTES) {
                Some(&[_, _, _, HEADERS, ..]) => break,
                Some(&[a, b, c, ..]) => frame_start += FRAME_HEADER_BYTES + u32::from_be_bytes([0, a, b, c]) as usize,
                _ => {
                    if self.read_buf(&mut received).await? == 0 {
                        break;
                    }
                }
            }
        }
        received.extend_from_slice(&self.ready_bytes);
        self.ready_bytes = received;
        Ok(())
    }
}

impl ScanState {
    /// Inspects and repairs received bytes. Returns how many can be passed on; the rest is an incomplete frame header or HEADERS frame.
    fn scan(&mut self, bytes: &mut [u8]) -> usize {
        let mut offset = 0;
        while offset < bytes.len() {
            let unscanned = &mut bytes[offset..];
            offset += match self {
                Self::NotHttp2 => unscanned.len(),
                Self::Preface(matched_len) => {
                    let consumed_len = (PREFACE.len() - *matched_len).min(unscanned.len());
                    let is_http2 = unscanned[..consumed_len] == PREFACE[*matched_len..*matched_len + consumed_len];
                    *matched_len += consumed_len;
                    match (is_http2, *matched_len == PREFACE.len()) {
                        (false, _) => *self = Self::NotHttp2,
                        (true, true) => *self = Self::InFrame(0),
                        (true, false) => {}
                    }
                    consumed_len
                }
                Self::InFrame(0) => {
                    let Some(&[a, b, c, kind, ..]) = unscanned.first_chunk::<FRAME_HEADER_BYTES>() else { return offset };
                    let length = FRAME_HEADER_BYTES + u32::from_be_bytes([0, a, b, c]) as usize;
                    if kind == HEADERS && length <= HEADERS_FRAME_BYTES_MAX {
                        let Some(frame) = unscanned.get_mut(..length) else { return offset };
                        repair_frame(frame);
                        length
                    } else {
                        *self = Self::InFrame(length);
                        0
                    }
                }
                Self::InFrame(remaining) => {
                    let consumed_len = (*remaining).min(unscanned.len());
                    *remaining -= consumed_len;
                    consumed_len
                }
            };
        }
        offset
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityRepairStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if !this.ready_bytes.is_empty() {
                let copied_len = this.ready_bytes.len().min(buffer.remaining());
                buffer.put_slice(&this.ready_bytes[..copied_len]);
                this.ready_bytes.advance(copied_len);
                return Poll::Ready(Ok(()));
            }
            let filled_before = buffer.filled().len();
            let read_result = Pin::new(&mut this.stream).poll_read(cx, buffer);
            let received = buffer.filled().len() - filled_before;
            if !matches!(read_result, Poll::Ready(Ok(()))) || received == 0 {
                return read_result;
            }
            if this.partial_frame.is_empty() {
                let received = &mut buffer.filled_mut()[filled_before..];
                let passed_len = this.state.scan(received);
                this.partial_frame.extend_from_slice(&received[passed_len..]);
                buffer.set_filled(filled_before + passed_len);
                if passed_len > 0 {
                    return read_result;
                }
            } else {
                this.partial_frame.extend_from_slice(&buffer.filled()[filled_before..]);
                buffer.set_filled(filled_before);
                let passed_len = this.state.scan(&mut this.partial_frame);
                this.ready_bytes = this.partial_frame.split_to(passed_len);
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityRepairStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Overwrites an invalid authority in a complete HEADERS frame. Leaves a malformed frame for the HTTP/2 library to reject.
fn repair_frame(frame: &mut [u8]) {
    let flags = frame[4];
    let is_padded = flags & PADDED != 0;
    let padding = if is_padded { frame.get(FRAME_HEADER_BYTES).map_or(0, |&length| usize::from(length)) } else { 0 };
    let block_start = FRAME_HEADER_BYTES + usize::from(is_padded) + if flags & PRIORITY == 0 { 0 } else { 5 };
    let Some(end) = frame.len().checked_sub(padding).filter(|end| block_start <= *end && flags & END_HEADERS != 0) else { return };
    let Some((from, to, text)) = find_invalid_authority(&frame[block_start..end]) else { return };
    let (from, to) = (block_start + from, block_start + to);
    // An unpadded frame needs one more byte for the pad length.
    let Some(saved_bytes) = (to - from).checked_sub(text.len()) else { return };
    let Some(extra_padding) = saved_bytes.checked_sub(usize::from(!is_padded)) else {
        // The replacement has the same length.
        return frame[from..to].copy_from_slice(&text);
    };
    let Ok(length) = u8::try_from(padding + extra_padding) else { return };
    let block = [&frame[block_start..from], &text, &frame[to..end]].concat();
    if !is_padded {
        frame.copy_within(FRAME_HEADER_BYTES..block_start, FRAME_HEADER_BYTES + 1);
    }
    (frame[4], frame[FRAME_HEADER_BYTES]) = (flags | PADDED, length);
    let block_start = block_start + usize::from(!is_padded);
    frame[block_start..block_start + block.len()].copy_from_slice(&block);
    frame[block_start + block.len()..].fill(0);
}

/// The range of a header block to replace, and its replacement, if the authority is invalid.
fn find_invalid_authority(block: &[u8]) -> Option<(usize, usize, Vec<u8>)> {
    let mut reader = HpackReader { block, offset: 0 };
    while let Some(&first_byte) = block.get(reader.offset) {
        let field_start = reader.offset;
        // The leading bits select the representation (RFC 7541 §6). Only literals carry a string.
        let (prefix_bits, is_literal) = match first_byte {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = reader.read_integer(prefix_bits)?;
        if first_byte == 0x81 {
            return Some((field_start, reader.offset, Vec::new())); // The static table's `:authority` entry, which has no value.
        }
        if !is_literal {
            continue;
        }
        let is_authority = match index {
            0 => reader.read_string()?.is_some_and(|name| name == b":authority"),
            index => index == 1,
        };
        let value_start = reader.offset;
        if !is_authority {
            reader.read_raw_string()?;
        } else if let Some(text) = reader.read_string()?.filter(|text| http::uri::Authority::try_from(&text[..]).is_err()) {
            return (!text.is_empty()).then(|| (value_start, reader.offset, encode_filler(text.len())));
        }
    }
    None
}

/// A Huffman-coded HPACK string of repeated `a`: five bits each, padded with ones.
fn encode_filler(symbol_count: usize) -> Vec<u8> {
    let bytes = (symbol_count * 5).div_ceil(8);
    let mut text = Vec::with_capacity(bytes + 3);
    if bytes < 0x7f {
        text.push(0x80 | bytes as u8);
    } else {
        text.push(0xff);
        let mut remaining = bytes - 0x7f;
        while remaining >= 0x80 {
            text.push(0x80 | (remaining & 0x7f) as u8);
            remaining >>= 7;
        }
        text.push(remaining as u8);
    }
    // `a` is 00011.
    let bit = |offset: usize| offset >= symbol_count * 5 || offset % 5 >= 3;
    text.extend((0..bytes).map(|byte| (0..8).fold(0, |bits, offset| bits << 1 | u8::from(bit(byte * 8 + offset)))));
    text
}

/// Reads integers and strings from an HPACK header block. Each method returns `None` if the block is truncated.
struct HpackReader<'b> {
    block: &'b [u8],
    offset: usize,
}

impl HpackReader<'_> {
    fn read_byte(&mut self) -> Option<u8> {
        let byte = self.block.get(self.offset).copied();
        self.offset += 1;
        byte
    }

    /// RFC 7541 §5.1.
    fn read_integer(&mut self, prefix_bits: u32) -> Option<usize> {
        let prefix_max = (1 << prefix_bits) - 1;
        let mut number = usize::from(self.read_byte()?) & prefix_max;
        if number < prefix_max {
            return Some(number);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.read_byte()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// RFC 7541 §5.2. Returns `Some(None)` for a Huffman-coded string with characters outside [`HUFFMAN_CODES`].
    fn read_string(&mut self) -> Option<Option<Vec<u8>>> {
        let (is_huffman, bytes) = self.read_raw_string()?;
        Some(if is_huffman { huffman_decode(bytes) } else { Some(bytes.to_vec()) })
    }

    /// Returns whether the next string is Huffman-coded, and its undecoded bytes.
    fn read_raw_string(&mut self) -> Option<(bool, &[u8])> {
        let is_huffman = *self.block.get(self.offset)? & 0x80 != 0;
        let length = self.read_integer(7)?;
        let bytes = self.block.get(self.offset..self.offset.checked_add(length)?)?;
        self.offset += length;
        Some((is_huffman, bytes))
    }
}

/// HPACK's canonical Huffman code (RFC 7541, appendix B): the symbols of each code length, in code order.
const HUFFMAN_CODES: [(u32, &[u8]); 10] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
];

fn huffman_decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(bytes.len() * 8 / 5);
    let (mut code, mut length) = (0usize, 0);
    for offset in 0..bytes.len() * 8 {
        code = code << 1 | usize::from(bytes[offset / 8] >> (7 - offset % 8) & 1);
        length += 1;
        if let Some(symbol) = huffman_symbol(code, length) {
            text.push(symbol);
            (code, length) = (0, 0);
        } else if length > 15 {
            return None;
        }
    }
    // The last byte is padded with ones.
    (length < 8 && code == (1 << length) - 1).then_some(text)
}

fn huffman_symbol(code: usize, length: u32) -> Option<u8> {
    let (mut first_code, mut previous_bits) = (0, 0);
    for (bits, symbols_of_length) in HUFFMAN_CODES {
        first_code <<= bits - previous_bits;
        previous_bits = bits;
        if bits == length {
            return symbols_of_length.get(code.checked_sub(first_code)?).copied();
        }
        first_code += symbols_of_length.len();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a block of literal headers into name indexes and values.
    fn decode_headers(block: &[u8]) -> Vec<(usize, String)> {
        let (mut reader, mut headers) = (HpackReader { block, offset: 0 }, Vec::new());
        while reader.offset < block.len() {
            let name = reader.read_integer(6).unwrap();
            headers.push((name, String::from_utf8(reader.read_string().unwrap().unwrap()).unwrap()));
        }
        headers
    }

    fn literal(index: u8, text: &[u8]) -> Vec<u8> {
        [&[0x40 | index, text.len() as u8], text].concat()
    }

    fn frame(flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, HEADERS, flags, 0, 0, 0, 1], payload].concat()
    }

    /// A frame's header block, without padding and priority.
    fn header_block(frame: &[u8]) -> &[u8] {
        let padding = if frame[4] & PADDED == 0 { None } else { Some(usize::from(frame[FRAME_HEADER_BYTES])) };
        let block_start = FRAME_HEADER_BYTES + usize::from(padding.is_some()) + if frame[4] & PRIORITY == 0 { 0 } else { 5 };
        &frame[block_start..frame.len() - padding.unwrap_or(0)]
    }

    #[test]
    fn huffman_code_matches_rfc_7541() {
        let encoded = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(huffman_decode(&encoded).unwrap(), b"www.example.com"); // RFC 7541 §C.4.1
        assert_eq!(huffman_decode(&[0xff, 0xff, 0xff]), None);
        for symbol_count in [1, 2, 8, 25, 203, 204, 300] {
            let text = encode_filler(symbol_count);
            let mut reader = HpackReader { block: &text, offset: 0 };
            assert_eq!(reader.read_string(), Some(Some(vec![b'a'; symbol_count])));
            assert_eq!(reader.offset, text.len());
        }
    }

    #[test]
    fn repair_keeps_frame_length_and_other_headers() {
        let path = literal(4, b"/x");
        for invalid_authority in ["http://127.0.0.1:2379", "#initially=[127.0.0.1:2379]", "/run/etcd.sock", "%2Frun", "a b", "/"] {
            for (flags, prefix) in [(0, &[][..]), (PRIORITY, &[0, 0, 0, 0, 7]), (PADDED, &[0]), (PADDED | PRIORITY, &[0, 0, 0, 0, 0, 7])] {
                let block = [&path[..], &literal(1, invalid_authority.as_bytes()), &path].concat();
                let mut repaired_frame = frame(END_HEADERS | flags, &[prefix, &block].concat());
                let length = repaired_frame.len();
                repair_frame(&mut repaired_frame);
                assert_eq!(repaired_frame.len(), length);
                let expected = vec![(4, "/x".into()), (1, "a".repeat(invalid_authority.len())), (4, "/x".into())];
                assert_eq!(decode_headers(header_block(&repaired_frame)), expected, "{invalid_authority} with {flags}");
            }
        }
        for valid_authority in ["127.0.0.1:2379", "[::1]:2379", "localhost"] {
            let original_frame = frame(END_HEADERS, &[&path[..], &literal(1, valid_authority.as_bytes())].concat());
            let mut inspected_frame = original_frame.clone();
            repair_frame(&mut inspected_frame);
            assert_eq!(inspected_frame, original_frame);
        }
        let mut empty_authority_frame = frame(END_HEADERS, &[&path[..], &[0x81], &path].concat());
        repair_frame(&mut empty_authority_frame);
        assert_eq!(decode_headers(header_block(&empty_authority_frame)), [(4, "/x".into()), (4, "/x".into())]);
    }

    #[test]
    fn random_frames_do_not_panic() {
        let mut seed = 7u32;
        let mut random = move || {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (seed >> 24) as u8
        };
        for _ in 0..20_000 {
            let payload: Vec<u8> = (0..random() % 40).map(|_| random()).collect();
            let mut frame = frame(random(), &payload);
            let length = frame.len();
            repair_frame(&mut frame);
            assert_eq!(frame.len(), length);
        }
    }

    #[tokio::test]
    async fn result_is_independent_of_read_boundaries() {
        let data = [&[0, 0, 200, 0, 0, 0, 0, 0, 1][..], &[1; 200]].concat();
        let headers_frame = frame(END_HEADERS, &literal(1, b"http://127.0.0.1:2379"));
        let input = [PREFACE, &data, &headers_frame, &data, &headers_frame].concat();
        let mut repaired_frame = headers_frame.clone();
        repair_frame(&mut repaired_frame);
        let expected = [PREFACE, &data, &repaired_frame, &data, &repaired_frame].concat();
        for chunk_bytes in [1, 2, 7, 33, 150, 1000] {
            let mut stream = chunked_stream(&input, chunk_bytes);
            let mut output = Vec::new();
            stream.read_to_end(&mut output).await.unwrap();
            assert_eq!(output, expected, "{chunk_bytes}");
        }
        let mut output = Vec::new();
        let http1_request = b"PRI is no method; GET / HTTP/1.1\r\n\r\n";
        chunked_stream(http1_request, 5).read_to_end(&mut output).await.unwrap();
        assert_eq!(output, http1_request);
    }

    /// A connection that delivers `input` in chunks of the given size.
    fn chunked_stream(input: &[u8], chunk_bytes: usize) -> AuthorityRepairStream<ChunkedReader> {
        AuthorityRepairStream::new(ChunkedReader(input.chunks(chunk_bytes).map(<[u8]>::to_vec).collect()))
    }

    struct ChunkedReader(std::collections::VecDeque<Vec<u8>>);

    impl AsyncRead for ChunkedReader {
        fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            if let Some(mut next) = self.0.pop_front() {
                let consumed_len = next.len().min(buffer.remaining());
                buffer.put_slice(&next[..consumed_len]);
                if consumed_len < next.len() {
                    self.0.push_front(next.split_off(consumed_len));
                }
            }
            Poll::Ready(Ok(()))
        }
    }
}
