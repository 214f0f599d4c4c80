//! Reads a store's or a keyspace's history: the changes between two points, and the keys at one.

mod filter;
mod pages;
mod past_read;
mod scan;
mod shard_page;

pub use filter::{HistoryFilter, HistoryPoint, check_author_is_visible, shard_queries};
pub use pages::{HistoryPages, history};
pub(crate) use past_read::read_at;
pub use scan::HistoryScan;
pub use shard_page::ShardPage;
