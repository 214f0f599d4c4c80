//! The replicated key-value store: revisions, transactions, leases, and history for watches, with the semantics of etcd v3.
//!
//! Internal: only the items that public crates such as `concur` re-export are stable.
//!
//! [`Kv`] is a state machine without I/O. It applies a [`Command`] at a *logged time* (the command's timestamp in the log) and returns a [`Reply`]; it serves a [`Query`] from its
//! current state. Replicas that apply the same commands in the same order have byte-identical stored state.
//!
//! ```
//! use concur_kv::{Command, Config, Kv, Put, RangeQuery, Reply, Revision};
//!
//! let mut kv = Kv::new(Config::default());
//! let put = Put { key: "greeting".into(), value: "hello".into(), ..Put::default() };
//! let Reply::Put(reply) = kv.execute(&Command::Put(put), 0) else { panic!() };
//! assert_eq!(reply.revision, Revision(2)); // an empty store is at 1
//!
//! let answer = kv.range(&RangeQuery { key: "greeting".into(), ..RangeQuery::default() })?;
//! assert_eq!(&answer.kvs[0].value[..], b"hello");
//! # Ok::<(), concur_kv::KvError>(())
//! ```
//!
//! A namespace has either total ordering, in which each write takes the next revision, or per-key ordering ([`Ordering::PerKey`]), in which
//! each key counts its own changes, writes to different keys do not conflict, and there is no history.
//!
//! Keys are always in memory. Values are too, until the store is attached to its stored state ([`concur_base::StateMachine::stored_in`]);
//! from then on it caches the latest values and reads the others from the engine. A large store also stores its index there, so that it can
//! start without reading its values ([`concur_base::StateMachine::resume`]).
//!
//! With total ordering, a *timeline* records the time and the author of each revision ([`SetHistory`]). A [`HistoryQuery`] reads the
//! versions between two times.
//!
//! Users and roles are part of the replicated state ([`Auth`]). A command carries its sender's account, and the store checks permissions
//! when it applies the command.
//!
//! Out of scope: passwords and tokens, the watch hub, when to propose an expiry or a compaction, the request size limit, and gRPC apart from
//! its status codes.

mod admission;
mod auth;
mod budget;
mod command;
mod compaction;
mod config;
mod constructors;
mod cost;
mod count_cursors;
pub mod cross_txn;
mod erasure;
mod error;
mod footprint;
mod hash;
mod history;
mod incremental_apply;
mod index;
mod job;
pub mod keyspace;
mod kv;
mod last_erasure;
mod lease;
mod live_cache;
pub mod lock;
mod outline;
mod portable;
mod private_lease;
pub mod purge;
mod quota;
mod range;
mod record;
mod reply;
mod retention;
mod revalidation;
pub mod revert;
mod revision_bump;
mod shard_successor;
mod snapshot_loader;
mod startup;
mod startup_scan;
mod state_key;
mod state_machine;
mod store;
mod store_builder;
mod stored_index;
mod stored_state;
mod successor_state;
mod timeline;
mod txn;
#[doc(hidden)]
pub mod usage;
mod validation;
mod values;

pub use auth::*;
pub use budget::{Oversized, RESPONSE_BYTES_MAX};
pub use command::*;
pub use config::{Config, Ordering, QUOTA_BYTES};
pub use error::KvError;
pub use footprint::footprint;
pub use history::{HISTORY_TRANSACTIONS_MAX, HistoryBound, HistoryError, HistoryPage, HistoryQuery, KeyHistory, RevisionChanges};
pub use kv::Kv;
pub use lease::ttl_min_s;
pub use portable::{PortableEntry, PortableLease, PortableSummary, PortableVersion};
pub use range::LazyRange;
pub use record::{KeyValue, LeaseId, Record, Revision};
pub use reply::*;
pub use retention::{AutoCompaction, HISTORY_FLOOR_MS, HistoryRetention, HistorySample, Retention};
pub use revision_bump::RevisionBump;
pub use shard_successor::{SuccessorRole, is_entry_of_growth};
pub use stored_state::state_summary;
pub use successor_state::{OFFLINE_REVISION_GAP, write_offline_successor_state, write_state_with_history, write_successor_state};
pub use timeline::{Author, HISTORY_LEVEL, OldVersions, RevisionInfo, SetHistory, TimelineStatus, timeline_span};
pub use validation::{LEASE_TTL_MAX_S, TXN_OPS_MAX, check, check_query, check_range, check_txn};
pub use values::StoredValue;
