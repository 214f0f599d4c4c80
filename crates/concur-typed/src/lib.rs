//! State machines with typed commands, replies and state.
//!
//! This crate is internal: only the items that `concur::typed` and `concur_client::typed` re-export are stable.
//!
//! An application implements [`Machine`] for a struct of [`Map`]s. [`Typed`] turns it into a [`StateMachine`](concur_core::StateMachine)
//! that stores only its changes, maintains its digest, and rejects a new command until every member's [`Versions`] entry supports it.
//! The whole state is in memory.

mod adapter;
mod encoding;
mod machine;
mod map;
#[cfg(test)]
mod tests;
mod versions;

pub use adapter::Typed;
pub use encoding::{Rejection, decode_reply, encode_command, encode_query};
pub use machine::{Context, Machine};
pub use map::{Map, Maps};
pub use versions::{Announcement, Versions};
