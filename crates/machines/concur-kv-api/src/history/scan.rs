//! [`HistoryScan`] pages through one history query in each of several shards.

use super::filter::{HistoryFilter, HistoryPoint};
use super::shard_page::ShardPage;
use crate::ClientError;
use crate::backend::{Backend, check_history};
use concur_base::Epoch;
use concur_kv::HistoryQuery;
use std::collections::{BTreeMap, VecDeque};

/// The number of shards that are asked at once. A page has about 2 MiB.
const ROUND_SHARDS_MAX: usize = 64;

/// Reads all pages of some queries, in parallel rounds. Each query's pages arrive in order.
#[derive(Debug)]
pub struct HistoryScan {
    /// The unfinished queries, each with its shard.
    queries: VecDeque<(String, HistoryQuery)>,
    /// Revisions repeat after a restore, so all pages of a shard must come from one history.
    histories: BTreeMap<String, Epoch>,
}

impl HistoryScan {
    /// Starts the queries.
    pub fn new(queries: Vec<(String, HistoryQuery)>) -> Self {
        Self { queries: queries.into(), histories: BTreeMap::new() }
    }

    /// Accepts only pages from the histories of a filter's cursors.
    #[must_use]
    pub fn within_cursors_of(mut self, filter: &HistoryFilter) -> Self {
        for point in filter.since.iter().chain(&filter.until) {
            if let HistoryPoint::Cursor(cursor) = point {
                self.histories.extend(cursor.shards().filter_map(|shard| Some((shard.to_owned(), cursor.history(shard)?))));
            }
        }
        self
    }

    /// The next page of some queries; `None` once all are complete. Dropping the future loses no page.
    ///
    /// # Errors
    ///
    /// As for [`Backend::send_history`]. [`ClientError::Refused`] if a shard was restored.
    pub async fn next_round(&mut self, backend: &dyn Backend) -> Result<Option<Vec<ShardPage>>, ClientError> {
        if self.queries.is_empty() {
            return Ok(None);
        }
        let pages = backend.send_history(self.queries.iter().take(ROUND_SHARDS_MAX).cloned().collect()).await?;
        for ShardPage { shard, history, .. } in &pages {
            check_history(shard, self.histories.get(shard).copied(), *history)?;
            self.histories.extend(history.map(|history| (shard.clone(), history)));
        }

        for ShardPage { page, .. } in &pages {
            let Some((shard, query)) = self.queries.pop_front() else { break };
            if !page.cursor.is_empty() {
                self.queries.push_back((shard, HistoryQuery { cursor: page.cursor.clone(), ..query }));
            }
        }
        Ok(Some(pages))
    }
}
