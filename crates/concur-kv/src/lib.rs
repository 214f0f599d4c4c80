//! The replicated key-value store: revisions, transactions, leases, and history for watches, with the semantics of etcd v3.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! [`Kv`] is a state machine without I/O. It applies a [`Command`] at a logged time and returns a [`Reply`]; it answers a [`Query`] from
//! its present state. Replicas that apply the same commands in the same order have the same state, down to the bytes of their durable
//! images.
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
//! A namespace has a total order, in which each write takes the next revision, or an order per key ([`Ordering::PerKey`]): each key counts
//! its own changes, writes to different keys do not conflict, and there is no history.
//!
//! Keys are in memory. Values are too, until the store is told where its image is stored ([`concur_core::StateMachine::stored_in`]); from
//! then on it keeps the latest, and reads the others from there. A large store also keeps an index there, to start without reading
//! its values ([`concur_core::StateMachine::resume`]).
//!
//! Users and roles are part of the state, like keys ([`Auth`]). A command carries the account that sent it, and the store checks its
//! permissions when it applies the command.
//!
//! Not here: passwords and tokens, the watch hub, when to propose an expiry or a compaction, the size limit of a request, and anything
//! that knows gRPC beyond the numbers of its status codes.

mod auth;
mod budget;
mod bump;
mod check;
mod command;
mod compact;
mod config;
mod error;
mod footprint;
mod hash;
mod image;
mod image_key;
mod incremental;
mod index;
mod job;
mod kv;
mod lease;
mod load;
mod machine;
mod outline;
mod portable;
mod quota;
mod range;
mod receive;
mod record;
mod reply;
mod resume;
mod retention;
mod scan;
mod store;
mod stored_index;
mod txn;
mod values;
mod watch;

pub use auth::*;
pub use budget::{ANSWER_BYTES_MAX, Oversized};
pub use bump::RevisionBump;
pub use check::{LEASE_TTL_MAX_S, TXN_OPS_MAX, check, check_query, check_range, check_txn};
pub use command::*;
pub use config::{Config, Ordering, QUOTA_BYTES};
pub use error::KvError;
pub use footprint::footprint;
pub use image::image_summary;
pub use kv::Kv;
pub use lease::ttl_least_s;
pub use portable::{Portable, PortableLease, PortableSummary, PortableVersion};
pub use range::LazyRange;
pub use record::{KeyValue, LeaseId, Record, Revision};
pub use reply::*;
pub use retention::{AutoCompaction, Retention};
pub use values::StoredValue;
pub use watch::RevisionChanges;
