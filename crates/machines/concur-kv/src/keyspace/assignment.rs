//! `ShardAssignment` says which keys a shard accepts.
//!
//! A member checks a request before it proposes it: a refusal at apply would already have logged another jurisdiction's data.

use super::map::shard_index;
use crate::auth::AuthCommand;
use crate::command::{Command, Op, Query, Txn};
use bytes::Bytes;
use concur_base::helpers::prefix_end;
use concur_base::wire_struct;

/// A shard's place in its route. The shard stores it, so a snapshot is enough to restore the route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardAssignment {
    /// The shard's namespace. A copy under another name is no shard.
    pub namespace: String,
    /// The route's prefix.
    pub prefix: Bytes,
    /// The shard's index in the route.
    pub index: u32,
    /// The route's number of shards.
    pub count: u32,
}

/// A request has another shard's key, or a bound outside the route. The message omits it, because proxies and logs may keep that.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the key is outside this shard; send the request through its keyspace")]
pub struct ForeignKey;

concur_base::debug_as_display!(ForeignKey);

impl ShardAssignment {
    /// Checks a client's command.
    ///
    /// # Errors
    ///
    /// Here and below, [`ForeignKey`] if the shard must reject the request.
    pub fn check_command(&self, command: &Command) -> Result<(), ForeignKey> {
        match command {
            Command::Put(put) => self.check_range(&put.key, &[]),
            Command::DeleteRange(delete) => self.check_range(&delete.key, &delete.range_end),
            Command::Erase { key, range_end } => self.check_range(key, range_end),
            Command::Txn(txn) => self.check_txn(txn),
            Command::Read(query) => self.check_query(query),
            Command::As { command, .. } => self.check_command(command),
            // All shards of a route have the same roles.
            Command::Auth(AuthCommand::RoleGrantPermission { permission: Some(granted), .. }) => {
                self.check_bounds(&granted.key, &granted.range_end)
            }
            Command::Auth(AuthCommand::RoleRevokePermission { key, range_end, .. }) => self.check_bounds(key, range_end),
            _ => Ok(()),
        }
    }

    /// Checks a query.
    pub fn check_query(&self, query: &Query) -> Result<(), ForeignKey> {
        match query {
            Query::Range(range) => self.check_range(&range.key, &range.range_end),
            Query::Revalidate { key, range_end, .. } => self.check_range(key, range_end),
            Query::History(history) if !history.is_lookup() => self.check_range(&history.key, &history.range_end),
            Query::Txn(txn) => self.check_txn(txn),
            Query::As { query, .. } => self.check_query(query),
            _ => Ok(()),
        }
    }

    /// Checks that a single key belongs to this shard, or that each bound of a range is open or within the route.
    pub fn check_range(&self, key: &[u8], range_end: &[u8]) -> Result<(), ForeignKey> {
        // The store has its own error for an empty key.
        if key.is_empty() || !range_end.is_empty() {
            return self.check_bounds(key, range_end);
        }
        let is_own_key = key.starts_with(&self.prefix) && shard_index(key, self.count) == self.index;
        if is_own_key { Ok(()) } else { Err(ForeignKey) }
    }

    fn check_bounds(&self, key: &[u8], range_end: &[u8]) -> Result<(), ForeignKey> {
        let is_allowed =
            |bound: &[u8]| bound.iter().all(|byte| *byte == 0) || bound.starts_with(&self.prefix) || bound == prefix_end(&self.prefix);
        if is_allowed(key) && is_allowed(range_end) { Ok(()) } else { Err(ForeignKey) }
    }

    pub(crate) fn check_txn(&self, txn: &Txn) -> Result<(), ForeignKey> {
        txn.compare.iter().try_for_each(|compare| self.check_range(&compare.key, &compare.range_end))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(range) => self.check_range(&range.key, &range.range_end),
            Op::Put(put) => self.check_range(&put.key, &[]),
            Op::DeleteRange(delete) => self.check_range(&delete.key, &delete.range_end),
            Op::Txn(txn) => self.check_txn(txn),
        })
    }
}

wire_struct!(ShardAssignment { namespace, prefix, index, count });
