//! The parts that the gRPC frontends of a key-value store share: status codes, credentials, and ranges of any size.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.

mod credentials;
mod range_reader;
pub mod sliced_body;
mod status;

pub use credentials::credentials_from;
pub use range_reader::RangeReader;
pub use status::{auth_status, kv_error, oversized_status, refusal_status, token_refusal_status};
