//! `Machine` is the trait that an application implements.

use crate::map::Maps;
use concur_core::Footprint;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A replicated application whose state is a struct of [`Map`](crate::Map)s. Its other fields are not stored, and must not change.
///
/// Every method must be deterministic: it uses no clock, no randomness and no iteration in hash order. All types are encoded in
/// MessagePack, with the names of their fields and variants. As in JSON, `Some(())` and `Some(None)` are decoded as `None`.
pub trait Machine: Default + 'static {
    /// A request that may change the state. Logs are replayed, so a released command keeps its fields and its effect.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Reply: Serialize + DeserializeOwned;
    /// A read-only request.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// The version of this program's machine, from 1. Raise it with every new command, map or stored field.
    const VERSION: u32 = 1;

    /// The version that introduced a command. The group rejects the command until every member has that [`VERSION`](Self::VERSION).
    fn introduced_in(command: &Self::Command) -> u32;

    /// Lists every map, under the name with which it is stored.
    fn maps(&mut self, maps: &mut Maps<'_>);

    /// Applies a command. If it panics, its writes are undone and the command is [rejected](crate::Rejection::Panicked).
    fn apply(&mut self, command: Self::Command, context: &Context) -> Self::Reply;

    /// Evaluates a query.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// The read and write sets of a command. In a namespace that is ordered per key, members may apply commands whose footprints do not
    /// conflict in different orders.
    fn footprint(_command: &Self::Command) -> Footprint {
        Footprint::Everything
    }

    /// The read set of a query.
    fn query_footprint(_query: &Self::Query) -> Footprint {
        Footprint::Everything
    }

    /// Advances group time; see [`StateMachine::elapse`](concur_core::StateMachine::elapse). If it panics, its writes are undone.
    fn elapse(&mut self, _elapsed_ms: u64) {}

    /// Whether the state contains anything that expires, so that the group must call [`elapse`](Self::elapse).
    fn awaits_time(&self) -> bool {
        false
    }
}

/// The inputs of a command that are equal on all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// The proposer's wall clock, in milliseconds since 1970. It may be earlier than the previous command's.
    pub time_ms: u64,
    /// The group's active version. A change to the effect of a released command must depend on it.
    pub version: u32,
}
