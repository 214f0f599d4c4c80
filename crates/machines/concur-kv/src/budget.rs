//! Limits on the size of a response.
//!
//! A small request can produce a huge response, such as a transaction that reads one range a hundred times. The index has the size of every
//! record, so the store charges each record of a response to a [`Budget`] before it reads the values. Once the budget is exceeded, the
//! store stops building the response and the client gets an [`Oversized`]. The budget never affects a command's writes.

use crate::Revision;
use crate::command::FORMAT;
use crate::index::Version;
use bytes::Bytes;
use concur_base::{Malformed, Reader, Wire};
use std::fmt;

/// The largest response that a member builds in memory, counting keys, values and 64 bytes per key.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The wire tag, which follows the tags of [`Reply`](crate::Reply).
const OVERSIZED_TAG: u8 = 10;

/// The reply that is sent in place of a response above the size limit. A retry in a session also gets it if the response had a key that
/// was erased since.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Oversized {
    /// Whether the request was a write. If so, it was applied in full.
    pub is_applied: bool,
    /// For a transaction, whether its compares succeeded.
    pub succeeded: Option<bool>,
    /// The store's revision after the request.
    pub revision: Revision,
}

concur_base::debug_as_display!(Oversized);

impl Oversized {
    /// Decodes an encoded reply; `None` if it is not an `Oversized`.
    pub fn from_reply(reply: &Bytes) -> Option<Self> {
        Self::from_bytes(reply).ok()
    }

    pub(crate) fn read_only(revision: Revision) -> Self {
        Self { is_applied: false, succeeded: None, revision }
    }
}

impl fmt::Display for Oversized {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit_mib = RESPONSE_BYTES_MAX >> 20;
        if !self.is_applied {
            return write!(f, "the response is too large (limit {limit_mib} MiB) and nothing was written: read fewer keys at a time");
        }
        let branch = match self.succeeded {
            Some(true) => " (success branch)",
            Some(false) => " (failure branch)",
            None => "",
        };
        write!(f, "the write was applied{branch}")?;
        // A store with per-key ordering has no global revision.
        if self.revision != Revision(0) {
            write!(f, " and the store is at revision {}", self.revision)?;
        }
        write!(f, ", but the response is too large to return")?;
        write!(f, " (limit {limit_mib} MiB, less for a retry in a session): do not repeat the write")
    }
}

impl std::error::Error for Oversized {}

impl Wire for Oversized {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend([FORMAT, OVERSIZED_TAG]);
        (self.is_applied, self.succeeded, self.revision).put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        if (r.byte()?, r.byte()?) != (FORMAT, OVERSIZED_TAG) {
            return Err(Malformed { what: "oversized reply" });
        }
        Ok(Self { is_applied: Wire::get(r)?, succeeded: Wire::get(r)?, revision: Wire::get(r)? })
    }
}

/// Tracks the size of one response. Until it exceeds the limit, the count depends only on the request and the replicated state.
#[derive(Debug)]
pub(crate) struct Budget {
    used_bytes: usize,
    bytes_max: usize,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { used_bytes: 0, bytes_max }
    }

    pub(crate) fn unlimited() -> Self {
        Self::new(usize::MAX)
    }

    /// An exhausted budget, for a response that no client is waiting for.
    pub(crate) fn exhausted() -> Self {
        Self { used_bytes: 1, bytes_max: 0 }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.used_bytes > self.bytes_max
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    /// Adds `bytes` to the size of the response. Returns whether it is still within the budget.
    pub(crate) fn charge(&mut self, bytes: usize) -> bool {
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        !self.is_exceeded()
    }

    /// Charges whole records. Returns whether they are within the budget.
    pub(crate) fn charge_records<'a>(&mut self, mut versions: impl Iterator<Item = &'a Version>) -> bool {
        !self.is_exceeded() && versions.all(|version| self.charge(version.size_bytes() as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_message_omits_revision_zero() {
        let message_at = |revision| Oversized { is_applied: true, succeeded: None, revision: Revision(revision) }.to_string();
        assert!(message_at(7).starts_with("the write was applied and the store is at revision 7, but"));
        assert!(message_at(0).starts_with("the write was applied, but"));
    }
}
