//! [`ShardPage`] is a page of history, with the shard and the member that served it.

use crate::Stamp;
use concur_base::Epoch;
use concur_kv::HistoryPage;

/// One shard's answer to a history query.
#[derive(Debug, Clone)]
pub struct ShardPage {
    /// The store or the shard.
    pub shard: String,
    /// The answer.
    pub page: HistoryPage,
    /// The member that served it.
    pub stamp: Stamp,
    /// The history to which its revisions belong, if that is known.
    pub history: Option<Epoch>,
}
