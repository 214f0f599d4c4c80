//! Strictly serializable transactions across stores, by two-phase commit without clocks.
//!
//! A transaction has one *part* per store: conditions, then reads, then writes. One store, the *home*, applies its part and records the
//! [`Decision`] in a single command. The others, the *participants*, hold locks meanwhile. Every lock spans that command, so the whole
//! transaction takes effect at that instant. Only stores in a *scope* take part.
//!
//! ```text
//!   participants   Prepare ─────── locked ─────── Resolve
//!                         ╲ votes               ╱ votes
//!   home                   ────── Commit ───────            … Settle … Forget
//! ```
//!
//! 1. Only the home decides, once. After it has sent `Commit`, a client releases parts only on that decision.
//! 2. A client retries under a new id only if the old one cannot have written.
//! 3. The quota, alarms and changed permissions never refuse `Resolve` or `Abort`.
//! 4. No write passes a conflicting lock, and no `strong` read passes an exclusive one: the replica makes them wait. `Prepare` and `Commit`
//!    never wait, so nothing deadlocks.
//!
//! From [`SNAPSHOT_LEVEL`] on, a transaction without writes needs no decision (`snapshot.rs`), retries queue for a [`Turn`], and users
//! without write permission are limited (`readers.rs`). A [`TrackedPart`] makes parts from the reads and writes of a function.
//!
//! From [`LARGE_PART_LEVEL`] on, a part is [limited by its bytes](check_part_size), and its puts may have [TTLs](Guard::ttls).
//!
//! Three procedures without I/O send the [`CrossCommand`]s: a client's [`Coordinator`], a leader's [`Resolver`], and a backup's [`Cut`].
//!
//! The simulator runs all three, and the coordinators for Python and Go replay the traces of the Rust one. The directory records the
//! scopes. In `concur-kv-grpc`, `transactions.rs` admits the commands, and `transaction_duties.rs` drives the resolver.
//!
//! These rules complete the design:
//!
//! - Parts go from the client to their own members. Stores exchange only ids, votes and decisions.
//! - A participant's leader asks the home about an abandoned part, which aborts an undecided transaction. Timeouts therefore never affect
//!   safety, and a prepared part never ends by itself.
//! - The *snapshot locks* of a transaction without writes fix a revision in each store. They may end at any time, because their release
//!   confirms them.
//! - After a conflict, a transaction *reserves* its keys against younger ones, and awaits its turn at a member, without the log.
//! - Plain writes and `strong` reads wait for locks in `lock_waiters.rs` of `concur-replica`, and reserve their keys after 100 ms. A read
//!   waits by its footprint, so it must name its real keys. `Footprint::Everything` is only a barrier.
//! - A transaction function reads without locks, and its reads become conditions. One client's functions take turns before they commit,
//!   which only saves commands (`transaction/write_claims.rs` in `concur-client`).
//! - A large part, or one with TTLs, has its own command header, so logged commands keep their limit. A put with a TTL gets a *private
//!   lease*, whose expiry skips prepared keys.
//! - If a recovery or a restore may have lost the decision, the part is *in doubt*, and stays locked until an operator resolves it.

mod apply;
mod call;
mod command;
mod coordinator;
mod cut;
mod fence;
mod home;
mod id;
mod locks;
mod part;
mod readers;
mod reply;
mod resolver;
mod snapshot;
pub(crate) mod state;
mod table;
mod tracked_part;
mod turns;

pub use command::{Age, CrossCommand, LARGE_PART_LEVEL, PartState, SNAPSHOT_LEVEL, StoreId, TxnId, Vote};
pub use coordinator::{Coordinator, PartResult, Step, TxnOutcome};
pub use cut::{Cut, CutError, CutStep};
pub use fence::{CopyTarget, Fence, FenceState};
pub use locks::{all_keys, all_keys_exclusively};
pub(crate) use part::{ENTRY_BYTES_MIN, PART_BYTES_MAX};
pub use part::{Guard, PART_ENTRIES_MAX, PreparedPart, check_part, check_part_size, is_large_part};
pub use reply::{CrossError, CrossReply, CrossStatus, DELETED_KEYS_MAX, Decision, STORES_MAX};
pub use resolver::{Inquiry, InquiryAnswer, Resolver, ResolverAction, ResolverOptions};
pub use state::{FENCE_STATE_KEY, SHARD_STATE_KEY, is_omitted_from_export};
pub use tracked_part::{TrackedPart, TrackedValue};
pub use turns::{TURN_WAIT_MAX, Turn};
