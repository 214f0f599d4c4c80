//! A `Fence` keeps clients from writing to a store while its keys are copied from or to other stores.
//!
//! The copier writes through [`AdvanceFence`](super::CrossCommand::AdvanceFence), which swaps a token. A repeated or delayed command, and
//! a command of a superseded copier, therefore change nothing. Prepared parts, the end of a lease and erasures pass every fence.

use concur_core::{wire_enum, wire_struct};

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
}

wire_struct!(Fence { token, state });
wire_enum!(FenceState { 0 => Open, 1 => Frozen(copy), 2 => Importing(copy), 3 => Imported(copy) });
