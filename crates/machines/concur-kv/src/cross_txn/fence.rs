//! A `Fence` keeps clients from writing to a store while its keys are copied from or to other stores.
//!
//! The copier writes through [`AdvanceFence`](super::CrossCommand::AdvanceFence), which swaps a token. A repeated or delayed command, and
//! a command of a superseded copier, therefore change nothing. Prepared parts, the end of a lease and erasures pass every fence.
//!
//! Before the target accepts its first write, the source is marked as moved. It then refuses to read its current keys, at any level.

use concur_base::{Malformed, Reader, Wire, wire_enum, wire_struct};
use std::fmt;

const KEYSPACE_NAME_BYTES_MAX: usize = 48;

/// A store's role in a copy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fence {
    /// The token of the last change; 0 before the first.
    pub token: u64,
    /// The role.
    pub state: FenceState,
}

/// The state of a [`Fence`]. The text identifies the copy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum FenceState {
    /// Clients may write.
    #[default]
    Open,
    /// A source, which is read-only.
    Frozen(String),
    /// An incomplete target, to which only the copier writes.
    Importing(String),
    /// A complete target, to which clients may write.
    Imported(String),
    /// A source whose target may have newer data. It needs feature level 6.
    Moved(String),
}

/// The name of the keyspace to which a shard's keys have moved. It is stored inline, because errors are `Copy`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CopyTarget([u8; KEYSPACE_NAME_BYTES_MAX]);

impl FenceState {
    /// Whether clients' writes are refused.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Frozen(_) | Self::Importing(_) | Self::Moved(_))
    }

    /// The keyspace from which a target gets its keys, or has got them.
    pub fn copied_from(&self) -> Option<&str> {
        let (Self::Importing(copy) | Self::Imported(copy)) = self else { return None };
        copy.split(' ').next()
    }

    /// A copy's text starts with its source and its target.
    pub(super) fn moved_to(&self) -> Option<CopyTarget> {
        let Self::Moved(copy) = self else { return None };
        Some(CopyTarget::new(copy.split(' ').nth(1).unwrap_or_default()))
    }
}

impl CopyTarget {
    /// A client has chosen the text, so only a printable start is kept.
    fn new(name: &str) -> Self {
        let mut characters = name.bytes().filter(u8::is_ascii_graphic);
        Self(std::array::from_fn(|_| characters.next().unwrap_or(b' ')))
    }

    /// The keyspace's name.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default().trim_end()
    }
}

impl fmt::Debug for CopyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl Wire for CopyTarget {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_str().to_owned().put(out);
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        <String as Wire>::get(reader).map(|name| Self::new(&name))
    }
}

wire_struct!(Fence { token, state });
wire_enum!(FenceState { 0 => Open, 1 => Frozen(copy), 2 => Importing(copy), 3 => Imported(copy), 4 => Moved(copy) });
