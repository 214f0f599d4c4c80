//! `ReplyCache` holds the replies that a session's client may request again, and tracks their size.

use bytes::Bytes;
use concur_base::{Malformed, Reader, Wire};
use std::collections::BTreeMap;

/// The size that a reply counts besides its bytes.
const REPLY_OVERHEAD_BYTES: usize = 128;

/// The limits on the size of cached replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyLimits {
    /// The limit of one session.
    pub session_bytes_max: usize,
    /// The limit of all sessions together.
    pub total_bytes_max: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ReplyCache {
    /// No reply below this number is cached: the client has acknowledged it, or it was evicted.
    floor: u64,
    by_number: BTreeMap<u64, Bytes>,
    bytes: usize,
}

impl ReplyCache {
    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Bytes> {
        self.by_number.get(&number)
    }

    /// Copies the reply, because it may be part of a much larger allocation.
    pub(crate) fn insert(&mut self, number: u64, reply: &[u8]) {
        if number >= self.floor {
            self.bytes += counted_bytes(reply);
            self.bytes -= self.by_number.insert(number, Bytes::copy_from_slice(reply)).map_or(0, |replaced| counted_bytes(&replaced));
        }
    }

    pub(crate) fn raise_floor(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
        while let Some(entry) = self.by_number.first_entry().filter(|entry| *entry.key() < self.floor) {
            self.bytes -= counted_bytes(&entry.remove());
        }
    }

    /// Evicts the lowest numbers until the rest fit. The floor excludes late arrivals below them, so the result does not depend on the
    /// order of insertions.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some((number, reply)) = self.by_number.pop_first()
        {
            self.bytes -= counted_bytes(&reply);
            self.floor = number.saturating_add(1);
        }
    }

    /// Replaces each reply for which `redact` returns another. Returns whether there was any.
    pub(crate) fn redact(&mut self, redact: impl Fn(&Bytes) -> Option<Bytes>) -> bool {
        let replacements: Vec<_> = self.by_number.iter().filter_map(|(&number, reply)| Some((number, redact(reply)?))).collect();
        replacements.iter().for_each(|(number, reply)| self.insert(*number, reply));
        !replacements.is_empty()
    }

    /// Encodes the replies without the floor.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.by_number.put(out);
    }

    pub(crate) fn decode(floor: u64, r: &mut Reader) -> Result<Self, Malformed> {
        let by_number: BTreeMap<u64, Bytes> = Wire::get(r)?;
        Ok(Self { floor, bytes: by_number.values().map(|reply| counted_bytes(reply)).sum(), by_number })
    }
}

fn counted_bytes(reply: &[u8]) -> usize {
    REPLY_OVERHEAD_BYTES + reply.len()
}
