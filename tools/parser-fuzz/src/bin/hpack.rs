//! The repair of `:authority` in HTTP/2 headers. Each piece of the input is one read from the socket.

#![no_main]

use concur_http::fuzzing::repair_authorities;
use concur_parser_fuzz::input::{Connection, complete, join, split};

concur_parser_fuzz::target!(run, seeds);

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// Returns whether a frame was repaired.
fn run(input: &[u8]) -> bool {
    let repair = |pieces: &[&[u8]]| complete(repair_authorities(Connection::new(pieces))).expect("the connection does not fail");
    let pieces = split(input);
    let (sent, received) = (pieces.concat(), repair(&pieces));
    assert_eq!(received, repair(&[&sent]), "the result depends on how the bytes arrive");
    if !sent.starts_with(PREFACE) {
        assert_eq!(received, sent);
        return false;
    }
    let (sent, received) = (frames(&sent), frames(&received));
    assert_eq!(sent.len(), received.len());
    sent.iter().zip(&received).filter(|(sent, received)| sent != received).for_each(|(sent, received)| check_repair(sent, received));
    sent != received
}

/// A repair changes the padding and one field, and nothing else.
fn check_repair(sent: &[u8], received: &[u8]) {
    assert_eq!((sent[3], &sent[..4], sent[4] | PADDED, &sent[5..9]), (HEADERS, &received[..4], received[4] | PADDED, &received[5..9]));
    let ((priority, before), (same_priority, after)) = (payload(sent), payload(received));
    assert_eq!(priority, same_priority);
    let (before, after) = (fields(before), fields(after));
    let at = before.iter().zip(&after).take_while(|(before, after)| before == after).count();
    if before[at] == [0x81] {
        assert_eq!(before[at + 1..], after[at..]);
    } else {
        // The first byte has the kind of indexing, and the index of the name: that of `:authority`, or none.
        assert!(matches!(before[at][0], 0x00 | 0x01 | 0x10 | 0x11 | 0x40 | 0x41));
        assert_eq!((before[at][0], &before[at + 1..]), (after[at][0], &after[at + 1..]));
    }
}

/// The complete frames after the preface.
fn frames(stream: &[u8]) -> Vec<&[u8]> {
    let mut rest = &stream[PREFACE.len()..];
    let next = || {
        let &[a, b, c] = rest.first_chunk()?;
        rest.split_off(..FRAME_HEADER_BYTES + u32::from_be_bytes([0, a, b, c]) as usize)
    };
    std::iter::from_fn(next).collect()
}

/// The priority and the header block of a HEADERS frame (RFC 7540 §6.2).
fn payload(frame: &[u8]) -> (&[u8], &[u8]) {
    let (flags, mut rest) = (frame[4], &frame[FRAME_HEADER_BYTES..]);
    if flags & PADDED != 0 {
        rest = &rest[1..rest.len() - usize::from(rest[0])];
    }
    rest.split_at(if flags & PRIORITY == 0 { 0 } else { 5 })
}

/// The encoded fields of a header block (RFC 7541 §6). A malformed rest is the last one.
fn fields(mut block: &[u8]) -> Vec<&[u8]> {
    let mut fields = Vec::new();
    while !block.is_empty() {
        let mut rest = block;
        let bytes = skip_field(&mut rest).map_or(block.len(), |()| block.len() - rest.len());
        fields.extend(block.split_off(..bytes));
    }
    fields
}

fn skip_field(rest: &mut &[u8]) -> Option<()> {
    let (mask, is_literal) = match rest.first()? {
        0x80.. => (0x7f, false),
        0x40.. => (0x3f, true),
        0x20.. => (0x1f, false),
        _ => (0x0f, true),
    };
    let index = take_integer(rest, mask)?;
    let strings = if is_literal { 1 + usize::from(index == 0) } else { 0 };
    (0..strings).try_for_each(|_| take_integer(rest, 0x7f).and_then(|bytes| rest.split_off(..bytes)).map(drop))
}

fn take_integer(rest: &mut &[u8], mask: u8) -> Option<usize> {
    let first = rest.split_off_first()? & mask;
    let more = if first == mask { concur_base::wire::take_varint(rest)? } else { 0 };
    usize::try_from(more).ok()?.checked_add(first.into())
}

fn seeds() -> Vec<Vec<u8>> {
    let frame = |kind: u8, flags: u8, payload: &[u8]| [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1], payload].concat();
    let long = [&b"\x41\x7f\x01"[..], &[b'/'; 128]].concat();
    // Empty, with an indexed name, with a literal name, `/` in Huffman code, and with a length of two bytes.
    let authorities: [&[u8]; 5] = [b"\x81", b"\x41\x0ehttp://host:80", b"\x00\x0a:authority\x04/run", b"\x01\x81\x63", &long];
    let mut seeds = Vec::new();
    for authority in authorities {
        for (flags, prefix, padding) in [(0, &[][..], &[][..]), (PADDED | PRIORITY, &[2, 0, 0, 0, 0, 7], &[0, 0])] {
            let headers = frame(HEADERS, END_HEADERS | flags, &[prefix, b"\x83", authority, b"\x44\x02/x", padding].concat());
            let stream = [PREFACE, &frame(4, 0, &[]), &headers, &frame(0, 1, b"data")].concat();
            seeds.extend([join(&[], stream.chunks(19)), stream]);
        }
    }
    seeds
}
