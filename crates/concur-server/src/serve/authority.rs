//! Repairs the invalid `:authority` that some of etcd's clients send.
//!
//! Go's gRPC puts there whatever the endpoint was called: a URL (etcdctl 3.4), a socket's path, or `#initially=[127.0.0.1:2379]` (etcdctl
//! 3.5.0). Servers in Go take that, and nothing of gRPC depends on it; but the HTTP/2 layer below us refuses such a request before a
//! service sees it. So this module inspects incoming headers and overwrites an invalid authority.
//!
//! Both sides of a connection keep a table of the headers that were sent before (HPACK, RFC 7541), and must put the same sizes into it. So
//! the replacement has as many letters: `aaa…`, whose code is never longer than what was there. What is saved becomes padding of the frame,
//! and every frame keeps its length. An empty authority refers to the protocol's own table, and is left out.
//!
//! A head that comes in pieces is kept until it is whole, up to [`HEAD_BYTES_MAX`]. Larger ones, those in more than one frame, and what is not
//! HTTP/2 pass as they are.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::pings::PREFACE;

/// The largest head that is looked at.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Bytes before each frame.
const FRAME: usize = 9;
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// A connection whose requests have an authority that can be read, or none.
pub(super) struct Readable<S> {
    stream: S,
    place: Place,
    /// The beginning of a head that has not come whole.
    held: BytesMut,
    /// Inspected bytes that did not fit the reader's buffer.
    ready: BytesMut,
}

/// The position in the incoming bytes.
enum Place {
    /// So many bytes of the preface were there.
    Preface(usize),
    /// So many bytes are left of a frame that is not looked at.
    Within(usize),
    /// This is not HTTP/2.
    Other,
}

impl<S> Readable<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, place: Place::Preface(0), held: BytesMut::new(), ready: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> Readable<S> {
    /// Waits until the first bytes say which HTTP this is. The next reader gets them again.
    pub(super) async fn is_http2(&mut self) -> io::Result<bool> {
        let (mut first, mut came) = ([0; PREFACE.len()], 0);
        while came < first.len() && PREFACE.starts_with(&first[..came]) {
            match self.read(&mut first[came..]).await? {
                0 => break,
                read => came += read,
            }
        }
        self.ready.extend_from_slice(&first[..came]);
        Ok(first == PREFACE)
    }
}

impl Place {
    /// Inspects and repairs received bytes. Returns how many may pass; the rest is the beginning of a head.
    fn pass(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &mut bytes[at..];
            at += match self {
                Self::Other => rest.len(),
                Self::Preface(seen) => {
                    let taken = (PREFACE.len() - *seen).min(rest.len());
                    let is_http2 = rest[..taken] == PREFACE[*seen..*seen + taken];
                    *seen += taken;
                    match (is_http2, *seen == PREFACE.len()) {
                        (false, _) => *self = Self::Other,
                        (true, true) => *self = Self::Within(0),
                        (true, false) => {}
                    }
                    taken
                }
                Self::Within(0) => {
                    let Some(&[a, b, c, kind, ..]) = rest.first_chunk::<FRAME>() else { return at };
                    let length = FRAME + u32::from_be_bytes([0, a, b, c]) as usize;
                    if kind == HEADERS && length <= HEAD_BYTES_MAX {
                        let Some(frame) = rest.get_mut(..length) else { return at };
                        mend(frame);
                        length
                    } else {
                        *self = Self::Within(length);
                        0
                    }
                }
                Self::Within(left) => {
                    let taken = (*left).min(rest.len());
                    *left -= taken;
                    taken
                }
            };
        }
        at
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Readable<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let own = self.get_mut();
        loop {
            if !own.ready.is_empty() {
                let given = own.ready.len().min(into.remaining());
                into.put_slice(&own.ready[..given]);
                own.ready.advance(given);
                return Poll::Ready(Ok(()));
            }
            let before = into.filled().len();
            let read = Pin::new(&mut own.stream).poll_read(cx, into);
            let came = into.filled().len() - before;
            if !matches!(read, Poll::Ready(Ok(()))) || came == 0 {
                return read;
            }
            if own.held.is_empty() {
                let came = &mut into.filled_mut()[before..];
                let passed = own.place.pass(came);
                own.held.extend_from_slice(&came[passed..]);
                into.set_filled(before + passed);
                if passed > 0 {
                    return read;
                }
            } else {
                own.held.extend_from_slice(&into.filled()[before..]);
                into.set_filled(before);
                let passed = own.place.pass(&mut own.held);
                own.ready = own.held.split_to(passed);
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Readable<S> {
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

/// Overwrites an invalid authority in a whole HEADERS frame. Leaves a malformed frame for the HTTP/2 layer to refuse.
fn mend(frame: &mut [u8]) {
    let flags = frame[4];
    let padded = flags & PADDED != 0;
    let padding = if padded { frame.get(FRAME).map_or(0, |&length| usize::from(length)) } else { 0 };
    let begin = FRAME + usize::from(padded) + if flags & PRIORITY == 0 { 0 } else { 5 };
    let Some(end) = frame.len().checked_sub(padding).filter(|end| begin <= *end && flags & END_HEADERS != 0) else { return };
    let Some((from, to, text)) = wrong_authority(&frame[begin..end]) else { return };
    let (from, to) = (begin + from, begin + to);
    // The length of the padding is a byte too, where there was none.
    let Some(saved) = (to - from).checked_sub(text.len()) else { return };
    let Some(more) = saved.checked_sub(usize::from(!padded)) else {
        // The replacement has the same length.
        return frame[from..to].copy_from_slice(&text);
    };
    let Ok(length) = u8::try_from(padding + more) else { return };
    let block = [&frame[begin..from], &text, &frame[to..end]].concat();
    if !padded {
        frame.copy_within(FRAME..begin, FRAME + 1);
    }
    (frame[4], frame[FRAME]) = (flags | PADDED, length);
    let begin = begin + usize::from(!padded);
    frame[begin..begin + block.len()].copy_from_slice(&block);
    frame[begin + block.len()..].fill(0);
}

/// The range of a header block to replace, and its replacement, if the authority is invalid.
fn wrong_authority(block: &[u8]) -> Option<(usize, usize, Vec<u8>)> {
    let mut reader = Reader { block, at: 0 };
    while let Some(&first) = block.get(reader.at) {
        let began = reader.at;
        // RFC 7541 §6: what the first bits say. Only literals bring a text.
        let (prefix, is_literal) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = reader.number(prefix)?;
        if first == 0x81 {
            return Some((began, reader.at, Vec::new())); // `:authority` without a text.
        }
        if !is_literal {
            continue;
        }
        let is_authority = match index {
            0 => reader.text()?.is_some_and(|name| name == b":authority"),
            index => index == 1,
        };
        let text_at = reader.at;
        if !is_authority {
            reader.raw()?;
        } else if let Some(text) = reader.text()?.filter(|text| http::uri::Authority::try_from(&text[..]).is_err()) {
            return Some((text_at, reader.at, filler(text.len()))).filter(|_| !text.is_empty());
        }
    }
    None
}

/// A text of so many letters `a`, in the code of HPACK: five bits each, and ones at the end.
fn filler(letters: usize) -> Vec<u8> {
    let bytes = (letters * 5).div_ceil(8);
    let mut text = Vec::with_capacity(bytes + 3);
    if bytes < 0x7f {
        text.push(0x80 | bytes as u8);
    } else {
        text.push(0xff);
        let mut left = bytes - 0x7f;
        while left >= 0x80 {
            text.push(0x80 | (left & 0x7f) as u8);
            left >>= 7;
        }
        text.push(left as u8);
    }
    // `a` is 00011.
    let bit = |at: usize| at >= letters * 5 || at % 5 >= 3;
    text.extend((0..bytes).map(|byte| (0..8).fold(0, |bits, at| bits << 1 | u8::from(bit(byte * 8 + at)))));
    text
}

/// Reads numbers and texts of a block of headers; nothing where it ends too soon.
struct Reader<'b> {
    block: &'b [u8],
    at: usize,
}

impl Reader<'_> {
    fn byte(&mut self) -> Option<u8> {
        let byte = self.block.get(self.at).copied();
        self.at += 1;
        byte
    }

    /// RFC 7541 §5.1.
    fn number(&mut self, prefix: u32) -> Option<usize> {
        let most = (1 << prefix) - 1;
        let mut number = usize::from(self.byte()?) & most;
        if number < most {
            return Some(number);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// RFC 7541 §5.2. Returns `Some(None)` for a coded text with letters outside [`CODES`].
    fn text(&mut self) -> Option<Option<Vec<u8>>> {
        let (is_coded, bytes) = self.raw()?;
        Some(if is_coded { decoded(bytes) } else { Some(bytes.to_vec()) })
    }

    /// A text as it was sent, and whether that is in HPACK's code.
    fn raw(&mut self) -> Option<(bool, &[u8])> {
        let is_coded = *self.block.get(self.at)? & 0x80 != 0;
        let length = self.number(7)?;
        let bytes = self.block.get(self.at..self.at.checked_add(length)?)?;
        self.at += length;
        Some((is_coded, bytes))
    }
}

/// The letters that HPACK's code has for each length in bits, in the order of their codes (RFC 7541, appendix B): the code counts through them.
const CODES: [(u32, &[u8]); 10] = [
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

fn decoded(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(bytes.len() * 8 / 5);
    let (mut code, mut length) = (0usize, 0);
    for at in 0..bytes.len() * 8 {
        code = code << 1 | usize::from(bytes[at / 8] >> (7 - at % 8) & 1);
        length += 1;
        if let Some(letter) = letter(code, length) {
            text.push(letter);
            (code, length) = (0, 0);
        } else if length > 15 {
            return None;
        }
    }
    // Ones at the end fill the last byte.
    (length < 8 && code == (1 << length) - 1).then_some(text)
}

fn letter(code: usize, length: u32) -> Option<u8> {
    let (mut first, mut before) = (0, 0);
    for (bits, letters) in CODES {
        first <<= bits - before;
        before = bits;
        if bits == length {
            return letters.get(code.checked_sub(first)?).copied();
        }
        first += letters.len();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a block says that has no references to a table: names and texts.
    fn said(block: &[u8]) -> Vec<(usize, String)> {
        let (mut reader, mut said) = (Reader { block, at: 0 }, Vec::new());
        while reader.at < block.len() {
            let name = reader.number(6).unwrap();
            said.push((name, String::from_utf8(reader.text().unwrap().unwrap()).unwrap()));
        }
        said
    }

    fn literal(index: u8, text: &[u8]) -> Vec<u8> {
        [&[0x40 | index, text.len() as u8], text].concat()
    }

    fn frame(flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, HEADERS, flags, 0, 0, 0, 1], payload].concat()
    }

    /// The headers of a frame, without what is around them.
    fn block_of(frame: &[u8]) -> &[u8] {
        let padding = if frame[4] & PADDED == 0 { None } else { Some(usize::from(frame[FRAME])) };
        let begin = FRAME + usize::from(padding.is_some()) + if frame[4] & PRIORITY == 0 { 0 } else { 5 };
        &frame[begin..frame.len() - padding.unwrap_or(0)]
    }

    #[test]
    fn the_code_is_that_of_the_standard() {
        let coded = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(decoded(&coded).unwrap(), b"www.example.com"); // RFC 7541 §C.4.1
        assert_eq!(decoded(&[0xff, 0xff, 0xff]), None);
        for letters in [1, 2, 8, 25, 203, 204, 300] {
            let text = filler(letters);
            let mut reader = Reader { block: &text, at: 0 };
            assert_eq!(reader.text(), Some(Some(vec![b'a'; letters])));
            assert_eq!(reader.at, text.len());
        }
    }

    #[test]
    fn an_authority_that_is_none_keeps_its_length_and_the_others_stay() {
        let path = literal(4, b"/x");
        for wrong in ["http://127.0.0.1:2379", "#initially=[127.0.0.1:2379]", "/run/etcd.sock", "%2Frun", "a b", "/"] {
            for (flags, begins) in [(0, &[][..]), (PRIORITY, &[0, 0, 0, 0, 7]), (PADDED, &[0]), (PADDED | PRIORITY, &[0, 0, 0, 0, 0, 7])] {
                let block = [&path[..], &literal(1, wrong.as_bytes()), &path].concat();
                let mut mended = frame(END_HEADERS | flags, &[begins, &block].concat());
                let length = mended.len();
                mend(&mut mended);
                assert_eq!(mended.len(), length);
                let expected = vec![(4, "/x".into()), (1, "a".repeat(wrong.len())), (4, "/x".into())];
                assert_eq!(said(block_of(&mended)), expected, "{wrong} with {flags}");
            }
        }
        for right in ["127.0.0.1:2379", "[::1]:2379", "localhost"] {
            let sent = frame(END_HEADERS, &[&path[..], &literal(1, right.as_bytes())].concat());
            let mut passed = sent.clone();
            mend(&mut passed);
            assert_eq!(passed, sent);
        }
        let mut empty = frame(END_HEADERS, &[&path[..], &[0x81], &path].concat());
        mend(&mut empty);
        assert_eq!(said(block_of(&empty)), [(4, "/x".into()), (4, "/x".into())]);
    }

    #[test]
    fn whatever_comes_is_survived() {
        let mut seed = 7u32;
        let mut random = move || {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (seed >> 24) as u8
        };
        for _ in 0..20_000 {
            let payload: Vec<u8> = (0..random() % 40).map(|_| random()).collect();
            let mut frame = frame(random(), &payload);
            let length = frame.len();
            mend(&mut frame);
            assert_eq!(frame.len(), length);
        }
    }

    #[tokio::test]
    async fn pieces_make_no_difference() {
        let data = [&[0, 0, 200, 0, 0, 0, 0, 0, 1][..], &[1; 200]].concat();
        let head = frame(END_HEADERS, &literal(1, b"http://127.0.0.1:2379"));
        let sent = [PREFACE, &data, &head, &data, &head].concat();
        let mut mended = head.clone();
        mend(&mut mended);
        let expected = [PREFACE, &data, &mended, &data, &mended].concat();
        for piece in [1, 2, 7, 33, 150, 1000] {
            let mut mock = in_pieces(&sent, piece);
            let mut got = Vec::new();
            mock.read_to_end(&mut got).await.unwrap();
            assert_eq!(got, expected, "{piece}");
        }
        let mut got = Vec::new();
        let plain = b"PRI is no method; GET / HTTP/1.1\r\n\r\n";
        in_pieces(plain, 5).read_to_end(&mut got).await.unwrap();
        assert_eq!(got, plain);
    }

    /// A connection on which these bytes come, so many at a time.
    fn in_pieces(sent: &[u8], piece: usize) -> Readable<Pieces> {
        Readable::new(Pieces(sent.chunks(piece).map(<[u8]>::to_vec).collect()))
    }

    struct Pieces(std::collections::VecDeque<Vec<u8>>);

    impl AsyncRead for Pieces {
        fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            if let Some(mut next) = self.0.pop_front() {
                let taken = next.len().min(into.remaining());
                into.put_slice(&next[..taken]);
                if taken < next.len() {
                    self.0.push_front(next.split_off(taken));
                }
            }
            Poll::Ready(Ok(()))
        }
    }
}
