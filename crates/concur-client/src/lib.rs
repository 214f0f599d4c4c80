//! The native client: commands that are applied at most once, retries within a budget, read levels, watches, leases and locks.
//!
//! A [`Client`] speaks to one namespace through any of its members. Every command has a number in a session that the replicas know,
//! so the client may send it again, to the same member or another, and it is applied once. [`Store`] is a client of a key-value
//! namespace:
//!
//! ```no_run
//! # async fn example() -> Result<(), concur_client::ClientError> {
//! use concur_client::{Level, Options, Store};
//!
//! let store = Store::open(Options::new(["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"]))?;
//! let put = store.put("greeting", "hello").await?;
//! println!("revision {}, answered by {}", put.value.revision, put.stamp.name);
//! let greeting = store.get("greeting", Level::Strong).await?.value;
//! assert_eq!(&greeting.expect("it was just written").value[..], b"hello");
//! # Ok(())
//! # }
//! ```
//!
//! A request ends within [`Options::timeout`]. An error says whether the command may still be applied ([`ClientError::Unknown`]) or
//! certainly was not.
//!
//! The client uses TLS, with [`Options::dialer`], for an endpoint that begins with `https://`.
//!
//! [`Store::lease`] grants a lease and renews it in the background. [`Store::lock`] takes a lock with a [`FencingToken`] for the resource that it protects.
//!
//! A read names its [`Freshness`]. The levels that rest on what the client has seen need nothing else: the client remembers that, and its
//! [`Client::token`] hands it on to another one. [`Store::get_with`] can leave the level to the namespace, and [`Store::cache`] answers
//! reads of a prefix from this program's memory.
//!
//! What is not here: choosing the nearest member.

mod cache;
mod client;
mod error;
mod lease;
mod lock;
mod members;
mod past;
mod retry;
mod session;
mod store;
mod watch;

pub use cache::{Cache, CacheOptions, Cached};
pub use client::{Client, Options, ReadOptions, Stamp, Stamped};
pub use concur_core::{Freshness, Level, OtherHistory, ReadToken};
pub use concur_kv as kv;
pub use concur_proto::concur::v1::{GroupStatus, StatusReply};
pub use concur_tls as tls;
pub use error::ClientError;
pub use lease::Lease;
pub use lock::{FencingToken, Lock};
pub use store::Store;
pub use watch::{Change, Watch, Watching};
