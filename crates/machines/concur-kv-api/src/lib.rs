//! The calls, results and errors that an embedded store, a client's store and a keyspace share.

pub mod error;

pub use error::{ClientError, Failure};
