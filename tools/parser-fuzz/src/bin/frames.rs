//! Frames between peers, and the envelopes in them. Each piece of the input is one read from the socket.

#![no_main]

use bytes::Bytes;
use concur_node::read_frames;
use concur_parser_fuzz::input::{Connection, complete, join, split};
use concur_parser_fuzz::round_trip::{check_envelope, find_variants};

concur_parser_fuzz::target!(run, seeds);

const PREFACE: &[u8] = b"\xc0concur peer frames1\r\n\r\n";
const ENVELOPE: u8 = 3;

fn run(input: &[u8]) -> bool {
    let pieces = split(input);
    let frames = complete(read_frames(Connection::new(&pieces)));
    assert_eq!(frames, expected_frames(&pieces.concat()));
    frames.iter().filter(|(body, is_envelope)| *is_envelope && check_envelope(body)).count() > 0
}

/// The complete frames of a stream. No input is long enough for a frame above the reader's limit.
fn expected_frames(stream: &[u8]) -> Vec<(Bytes, bool)> {
    let (mut rest, mut frames) = (stream.strip_prefix(PREFACE).unwrap_or_default(), Vec::new());
    while let Some((&[tag, a, b, c, d], after)) = rest.split_first_chunk()
        && let Some((body, after)) = after.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize)
    {
        frames.push((Bytes::copy_from_slice(body), tag == ENVELOPE));
        rest = after;
    }
    frames
}

fn seeds() -> Vec<Vec<u8>> {
    let frame = |tag: u8, body: &[u8]| [&[tag][..], &(body.len() as u32).to_le_bytes(), body].concat();
    let envelopes = find_variants(&[1, 0, 0], check_envelope);
    assert!(!envelopes.is_empty(), "the header of an envelope has changed");
    let streams = envelopes.iter().map(|envelope| [PREFACE, &frame(1, b"hello"), &frame(ENVELOPE, envelope), &frame(5, &[])].concat());
    streams.flat_map(|stream| [join(&[], stream.chunks(13)), stream]).collect()
}
