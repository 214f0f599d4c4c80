//! State machines with typed commands, replies and state.
//!
//! This crate is internal: only the items that `concur::typed` and `concur_client::typed` re-export are stable.
//!
//! An application implements [`Machine`] for a struct of [`Map`]s. [`Typed`] turns it into a [`StateMachine`](concur_base::StateMachine)
//! that stores only its changes, maintains its digest, and rejects a new command until every member's [`Versions`] entry supports it.
//! The whole state is in memory. [`Timers`], [`Events`] and [`Outbox`] are collections that consist of maps.

mod adapter;
mod collections;
mod description;
mod encoding;
mod events;
mod json;
mod key_samples;
mod lossy_option;
mod machine;
mod machine_state;
mod map;
mod monitor;
mod outbox;
mod requests;
mod stored_entries;
#[cfg(test)]
mod tests;
mod timers;
mod versions;

pub use adapter::Typed;
pub use collections::{Maps, Overview};
pub use concur_derive::{ClientMachineState, ConcurMachineState};
pub use description::{describe_reply, describe_stored_key, describe_stored_value, describe_value};
pub use encoding::{Encoded, Rejection, decode_reply, reencode_reply};
pub use events::{Cursor, EventPage, Events};
pub use json::JsonRoutes;
pub use lossy_option::has_lossy_option;
pub use machine::{CALLER_BYTES_MAX, Context, Machine};
pub use machine_state::{MachineState, StateField};
pub use map::Map;
pub use monitor::{CallbackReport, SLOW_CALLBACK_TIME};
pub use outbox::{CLAIMS_MAX, Claim, ClaimedEffect, EffectId, Outbox};
pub use requests::{
    CollectionQuery, OutboxCommand, command_permissions, encode_command, encode_query, is_reserved, query_permission, with_caller,
};
pub use timers::Timers;
pub use versions::{Announcement, Versions};

/// The first feature level at which a command may name its caller, and a map refuses a `Some` that would be decoded as `None`.
pub const CALLER_LEVEL: u32 = 6;
