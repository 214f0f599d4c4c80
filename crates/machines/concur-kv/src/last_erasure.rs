//! What the store remembers of an erasure, for the watchers and for the replies that sessions keep.

use crate::budget::Oversized;
use crate::reply::{Answer, OpReply, Reply, TxnReply};
use crate::{KeyValue, Record, Revision};
use bytes::Bytes;
use concur_base::{ReplyRedactor, Wire};

/// The traces of the last erasure, which exist only in memory.
#[derive(Debug, Default)]
pub(crate) struct LastErasure {
    /// The erased ranges, until the session replies are redacted.
    pub(crate) ranges: Option<ErasedRanges>,
    /// The deletes, unless there were too many to keep.
    pub(crate) tombstones: Vec<Record>,
}

/// Disjoint ranges in key order, each with its start and its exclusive end, if it has one.
#[derive(Debug)]
pub(crate) struct ErasedRanges(Vec<(Bytes, Option<Bytes>)>);

impl LastErasure {
    /// Returns the function that replaces a reply that has an erased key with the short reply.
    pub(crate) fn take_redactor(&mut self, revision: Revision) -> Option<ReplyRedactor> {
        let ranges = self.ranges.take()?;
        Some(Box::new(move |encoded_reply| {
            let reply = Reply::from_bytes(encoded_reply).ok().filter(|reply| ranges.is_in_reply(reply))?;
            let succeeded = if let Reply::Txn(txn) = &reply { Some(txn.succeeded) } else { None };
            Some(Oversized { is_applied: !matches!(reply, Reply::Read(_)), succeeded, revision }.to_bytes())
        }))
    }
}

impl ErasedRanges {
    /// Merges pairs of a key and a [range's end](crate::DeleteRange::range_end).
    pub(crate) fn new(mut ranges: Vec<(Bytes, Bytes)>) -> Self {
        ranges.sort_unstable();
        let mut merged: Vec<(Bytes, Option<Bytes>)> = Vec::new();
        for (start, range_end) in ranges {
            let end = match &range_end[..] {
                [] => Some([&start[..], &[0]].concat().into()),
                [0] => None,
                _ => Some(range_end),
            };
            match merged.last_mut() {
                Some((_, None)) => break,
                Some((_, last_end)) if last_end.as_ref() >= Some(&start) => {
                    if end.is_none() || end > *last_end {
                        *last_end = end;
                    }
                }
                _ => merged.push((start, end)),
            }
        }
        Self(merged)
    }

    fn contains(&self, key: &[u8]) -> bool {
        let earlier = &self.0[..self.0.partition_point(|(start, _)| start[..] <= *key)];
        earlier.last().is_some_and(|(_, end)| end.as_ref().is_none_or(|end| *key < end[..]))
    }

    fn contains_any(&self, key_values: &[KeyValue]) -> bool {
        key_values.iter().any(|key_value| self.contains(&key_value.key))
    }

    /// The matches are exhaustive, so a new kind of reply forces a decision.
    fn is_in_reply(&self, reply: &Reply) -> bool {
        match reply {
            Reply::Put(put) => self.contains_any(put.prev_kv.as_slice()),
            Reply::DeleteRange(delete) => self.contains_any(&delete.prev_kvs),
            Reply::Txn(txn) | Reply::Read(Answer::Txn(txn)) => self.is_in_txn(txn),
            Reply::Read(Answer::Range(range)) => self.contains_any(&range.kvs),
            Reply::Read(Answer::History(page)) => page.keys.iter().any(|history| self.contains(&history.key)),
            Reply::Read(Answer::Lease(lease)) => lease.keys.iter().any(|key| self.contains(key)),
            Reply::Read(
                Answer::Refused(_)
                | Answer::Leases { .. }
                | Answer::Alarms { .. }
                | Answer::Status(_)
                | Answer::Hash(_)
                | Answer::Names { .. }
                | Answer::Role { .. }
                | Answer::Auth(_)
                | Answer::HistoryRefused(_),
            )
            | Reply::Refused(_)
            | Reply::Done { .. }
            | Reply::LeaseGranted { .. }
            | Reply::LeasesRenewed { .. }
            | Reply::LeasesExpired { .. }
            | Reply::Alarms { .. } => false,
        }
    }

    fn is_in_txn(&self, txn: &TxnReply) -> bool {
        txn.replies.iter().any(|reply| match reply {
            OpReply::Range(range) => self.contains_any(&range.kvs),
            OpReply::Put(put) => self.contains_any(put.prev_kv.as_slice()),
            OpReply::DeleteRange(delete) => self.contains_any(&delete.prev_kvs),
            OpReply::Txn(txn) => self.is_in_txn(txn),
        })
    }
}
