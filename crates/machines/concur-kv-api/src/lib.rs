//! The calls, results and errors that an embedded store, a client's store and a keyspace share.
//!
//! Internal: only the items that `concur` and `concur-client` re-export are stable.
//!
//! [`KeyValueStore`] has the calls, which return builders such as [`PutCall`]. An awaited builder passes its request to a
//! [`Backend`](backend::Backend), and each kind of store implements that. The crate performs no I/O.

pub mod backend;
mod calls;
pub mod error;
mod history;
mod results;
mod store;
mod watch;
mod watcher;

pub use calls::{DeleteCall, PutCall, ReadCall};
pub use error::{ClientError, Failure};
pub use history::{HistoryFilter, HistoryPages, HistoryPoint};
pub use results::{Listing, Stamp, Stamped, TxnResult};
pub use store::KeyValueStore;
pub use watch::Watch;
pub use watcher::{Change, Watcher};
