//! `Machine` is the trait that an application implements.

use crate::collections::Maps;
use concur_base::Footprint;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::Cell;

/// The longest name of a caller.
pub const CALLER_BYTES_MAX: usize = u8::MAX as usize;

/// A replicated application whose state is a struct of [`Map`](crate::Map)s and other collections.
///
/// Derive [`MachineState`](crate::MachineState) for the struct. Without it, nothing refuses a plain field, which is not stored and must not
/// change.
///
/// Every method must be deterministic: it uses no clock, no randomness and no iteration in hash order. All types are encoded in
/// MessagePack, with the names of their fields and variants. As in JSON, `Some(())` and `Some(None)` would be decoded as `None`,
/// so a request or a stored value that contains one is rejected. A reply that contains one raises a warning.
///
/// ```
/// # use concur_typed::{ConcurMachineState as MachineState, *};
/// #[derive(Default, MachineState)]
/// # #[state(module = "concur_typed")]
/// struct Shop {
///     owners: Map<u32, String>,
/// }
///
/// impl Machine for Shop {
///     type Command = (u32, String);
///     type Reply = Result<(), String>;
///     type Query = u32;
///     type Answer = Option<String>;
///
///     fn introduced_in(_: &Self::Command) -> u32 {
///         1
///     }
///
///     fn maps(&mut self, maps: &mut Maps) {
///         maps.add_fields(self);
///     }
///
///     fn apply(&mut self, (seat, buyer): Self::Command, context: &Context) -> Self::Reply {
///         if self.owners.contains_key(&seat) {
///             return context.reject(Err(format!("seat {seat} is sold")));
///         }
///         self.owners.insert(seat, buyer);
///         Ok(())
///     }
///
///     fn query(&self, seat: u32) -> Option<String> {
///         self.owners.get(&seat)
///     }
/// }
///
/// // `Typed` runs one copy without a cluster.
/// let mut shop = Typed::<Shop>::for_tests();
/// assert!(shop.execute(&(7, "Ada".into()), 0)?.is_ok());
/// assert!(shop.execute(&(7, "Bob".into()), 0)?.is_err());
/// assert_eq!(shop.state().query(7).as_deref(), Some("Ada"));
/// # Ok::<(), Rejection>(())
/// ```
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

    /// Lists every map and other collection, under the name with which it is stored. Call [`Maps::add_fields`] here.
    fn maps(&mut self, maps: &mut Maps<'_>);

    /// Applies a command. If it panics, its writes are undone and the command is [rejected](crate::Rejection::Panicked).
    ///
    /// To fail a command, return its reply through [`Context::reject`], which undoes its writes. Any other reply keeps them, even an `Err`.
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

    /// The permission that a command needs once authentication is enabled. A user has it if it may write the key `NAMESPACE/PERMISSION`
    /// in the [user store](Self::user_store).
    fn permission(_command: &Self::Command) -> &str {
        "execute"
    }

    /// Like [`permission`](Self::permission), for a query. The user must be allowed to read the key.
    fn query_permission(_query: &Self::Query) -> &str {
        "query"
    }

    /// The store whose users may call a namespace; `None` for the primary namespace. Only nodes that host both serve those users.
    fn user_store(_namespace: &str) -> Option<String> {
        None
    }

    /// Advances group time; see [`StateMachine::elapse`](concur_base::StateMachine::elapse). If it panics, its writes are undone.
    ///
    /// Prefer [`Timers`](crate::Timers). A machine that has them must count no deadlines here, because they may raise the tolerance.
    fn elapse(&mut self, _elapsed_ms: u64) {}

    /// Whether the state contains anything that expires, so that the group must call [`elapse`](Self::elapse).
    fn awaits_time(&self) -> bool {
        false
    }
}

/// The inputs of a command that are equal on all members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// The proposer's wall clock, in milliseconds since 1970. It may be earlier than the previous command's.
    /// For a timer's command, it is the time at which the timer was set, plus the group time since then. `elapse` runs at time 0.
    pub time_ms: u64,
    /// The group's active version. A change to the effect of a released command must depend on it.
    pub version: u32,
    caller: CallerName,
    is_rejected: Cell<bool>,
}

impl Context {
    pub(crate) fn new(time_ms: u64, version: u32, caller: &[u8]) -> Self {
        let mut bytes = [0; CALLER_BYTES_MAX];
        bytes[..caller.len()].copy_from_slice(caller);
        Self { time_ms, version, caller: CallerName { length: caller.len(), bytes }, is_rejected: Cell::new(false) }
    }

    /// Rejects the command, and returns `reply` for [`Machine::apply`] to return. The client gets that reply, and every write, timer, event
    /// and effect of the command is undone. If a timer or an effect has caused the command, it has still fired or been delivered.
    #[must_use = "return this reply from `apply`"]
    pub fn reject<Reply>(&self, reply: Reply) -> Reply {
        self.is_rejected.set(true);
        reply
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.is_rejected.get()
    }

    /// The user who sent the command; an operator acts as `root`. It is `None` for a timer's command, for a command from a member's
    /// `Handle`, and while authentication is disabled.
    pub fn caller(&self) -> Option<&str> {
        self.caller.as_str()
    }
}

/// A name that is stored inline, so that a [`Context`] needs no allocation.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CallerName {
    length: usize,
    bytes: [u8; CALLER_BYTES_MAX],
}

impl CallerName {
    fn as_str(&self) -> Option<&str> {
        str::from_utf8(&self.bytes[..self.length]).ok().filter(|name| !name.is_empty())
    }
}

impl std::fmt::Debug for CallerName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_str().fmt(f)
    }
}
