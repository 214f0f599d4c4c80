//! An input as a list of pieces: blocks of a disk, entries of a snapshot, or reads from a socket.
//!
//! A separator divides the pieces. Unlike a length, it stays correct when a mutation inserts or removes bytes.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, ReadBuf};

const SEPARATOR: &[u8; 4] = b"\xfe--\xfd";

/// The pieces of an input; at least one.
pub fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let mut pieces = Vec::new();
    while let Some(at) = find_separator(input) {
        pieces.push(&input[..at]);
        input = &input[at + SEPARATOR.len()..];
    }
    pieces.push(input);
    pieces
}

// `skip_until` uses the standard library's `memchr`, which is not instrumented and therefore much faster than a loop here.
fn find_separator(input: &[u8]) -> Option<usize> {
    let mut rest = input;
    while io::BufRead::skip_until(&mut rest, SEPARATOR[0]).is_ok_and(|skipped| skipped > 0) {
        if rest.starts_with(&SEPARATOR[1..]) {
            return Some(input.len() - rest.len() - 1);
        }
    }
    None
}

/// The input that consists of `prefix` and these pieces.
pub fn join(prefix: &[u8], pieces: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let pieces: Vec<Vec<u8>> = pieces.into_iter().map(|piece| piece.as_ref().to_vec()).collect();
    [prefix, &pieces.join(&SEPARATOR[..])].concat()
}

/// A file of at most 64 pieces, each padded with zeros to whole blocks. Mutations are then not wasted on padding.
pub fn pad_blocks(input: &[u8], block_bytes: usize) -> Vec<u8> {
    let pieces = split(input);
    let pieces = &pieces[..pieces.len().min(64)];
    let padded_bytes = |piece: &&[u8]| piece.len().max(1).next_multiple_of(block_bytes);
    let (mut file, mut at) = (vec![0; pieces.iter().map(padded_bytes).sum()], 0);
    for piece in pieces {
        file[at..at + piece.len()].copy_from_slice(piece);
        at += padded_bytes(piece);
    }
    file
}

/// The pieces from which [`pad_blocks`] restores this file.
pub fn trim_blocks(file: &[u8], block_bytes: usize) -> impl Iterator<Item = &[u8]> {
    file.chunks(block_bytes).map(|block| &block[..block.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1)])
}

/// A connection that delivers at most one piece for each read, and never blocks.
pub struct Connection<'a>(VecDeque<&'a [u8]>);

impl<'a> Connection<'a> {
    pub fn new(pieces: &[&'a [u8]]) -> Self {
        Self(pieces.iter().copied().filter(|piece| !piece.is_empty()).collect())
    }
}

impl AsyncRead for Connection<'_> {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(piece) = self.0.pop_front() {
            let (now, later) = piece.split_at(piece.len().min(into.remaining()));
            into.put_slice(now);
            if !later.is_empty() {
                self.0.push_front(later);
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// The result of a future that waits only for a [`Connection`].
pub fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the reader waits although the connection never blocks"),
    }
}
