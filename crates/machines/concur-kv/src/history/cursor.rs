//! A `Cursor` holds the resolved bounds of a [`HistoryQuery`], and the position at which its next page begins.

use super::query::{HistoryBound, HistoryError, HistoryQuery};
use crate::timeline::Crossing;
use crate::{Answer, Kv, KvError, Revision};
use bytes::Bytes;
use concur_base::{Wire, wire_struct};

#[derive(Debug)]
pub(super) struct Cursor {
    pub(super) from: Crossing,
    pub(super) to: Crossing,
    /// The next key.
    pub(super) key: Bytes,
    /// If that key or a search for transactions continues, the id of the last version that it has passed.
    pub(super) after: Option<(Revision, u64)>,
}

wire_struct!(Cursor { from, to, key, after });

/// The reason why a query has no page.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(transparent)]
    Store(#[from] KvError),
    #[error(transparent)]
    Bound(#[from] HistoryError),
}

impl From<Refusal> for Answer {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Store(error) => Self::Refused(error),
            Refusal::Bound(error) => Self::HistoryRefused(error),
        }
    }
}

impl Kv {
    /// Decodes a query's cursor, or makes the first one.
    pub(super) fn open_cursor(&self, query: &HistoryQuery) -> Result<Cursor, Refusal> {
        let cursor = if query.cursor.is_empty() { self.first_cursor(query)? } else { decode_cursor(query)? };

        // A compaction may have passed the bounds since the previous page.
        let oldest = self.oldest_history_revision();
        let first = cursor.from.first.min(cursor.to.first);
        if self.growth_status().opened_at.is_some_and(|opening| first < opening) {
            return Err(HistoryError::BeforeGrowth { oldest_ms: self.store.timeline.oldest().map(|(_, time_ms)| time_ms) }.into());
        }
        if first < oldest {
            return Err(HistoryError::Compacted { oldest }.into());
        }
        if cursor.to.last > self.store.revision {
            return Err(KvError::FutureRevision.into());
        }
        Ok(cursor)
    }

    fn first_cursor(&self, query: &HistoryQuery) -> Result<Cursor, Refusal> {
        let from = self.resolve_bound(query.from)?;
        let to = self.resolve_bound(query.to)?;
        if from.last > self.store.revision {
            return Err(KvError::FutureRevision.into());
        }

        let from = Crossing { first: from.first.min(to.last), last: from.last.min(to.last) };
        Ok(Cursor { from, to, key: query.key.clone(), after: None })
    }

    fn resolve_bound(&self, bound: HistoryBound) -> Result<Crossing, HistoryError> {
        match bound {
            HistoryBound::Oldest => Ok(Crossing::at(self.oldest_history_revision())),
            HistoryBound::Latest => Ok(Crossing::at(self.store.revision)),
            HistoryBound::Revision(revision) => Ok(Crossing::at(revision.max(Revision::EMPTY))),
            HistoryBound::TimeMs(time_ms) => self.resolve_time(time_ms),
        }
    }

    fn resolve_time(&self, time_ms: u64) -> Result<Crossing, HistoryError> {
        let timeline = &self.store.timeline;
        let Some((_, oldest_ms)) = timeline.oldest() else {
            let is_empty = self.store.revision == Revision::EMPTY;
            return if is_empty { Ok(Crossing::at(Revision::EMPTY)) } else { Err(HistoryError::NoTimeline) };
        };

        if time_ms < oldest_ms && !self.has_complete_timeline() {
            if self.growth_status().opened_at == Some(self.oldest_history_revision()) {
                return Err(HistoryError::BeforeGrowth { oldest_ms: Some(oldest_ms) });
            }
            return Err(HistoryError::TooOld { oldest_ms });
        }
        Ok(timeline.crossing(time_ms).unwrap_or(Crossing::at(Revision::EMPTY)))
    }

    /// Whether the store was empty before its timeline began. The keys of a copy's target existed elsewhere before that.
    pub(super) fn has_complete_timeline(&self) -> bool {
        let first_revision = self.store.timeline.oldest().map_or(self.store.revision, |(revision, _)| revision);
        first_revision == Revision::EMPTY && self.fence().token == 0
    }

    fn oldest_history_revision(&self) -> Revision {
        self.history_start().max(Revision::EMPTY)
    }
}

/// The client may have changed the cursor, and its permissions were checked only for the query's range.
fn decode_cursor(query: &HistoryQuery) -> Result<Cursor, KvError> {
    let cursor = Cursor::from_bytes(&query.cursor).map_err(|_| KvError::Malformed)?;

    let is_in_range = if query.range_end.is_empty() { cursor.key == query.key } else { cursor.key >= query.key };
    let is_ordered = [cursor.from.first, cursor.from.last, cursor.to.last].is_sorted() && cursor.to.first <= cursor.to.last;
    if is_in_range && is_ordered { Ok(cursor) } else { Err(KvError::Malformed) }
}
