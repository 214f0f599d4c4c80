//! The calls that the fuzzer sends to both servers, and their display format.

use crate::symbolic::{format_bytes, format_number};
use concur_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use std::fmt::{Display, Formatter, Result};

/// One step of a sequence.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Call {
    Range(pb::RangeRequest),
    RangeStream(pb::RangeRequest),
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    GrantLease(pb::LeaseGrantRequest),
    /// Grants a lease with a minimal TTL and revokes it immediately, so that it cannot expire between calls.
    GrantAndRevoke(pb::LeaseGrantRequest),
    RevokeLease(i64),
    TimeToLive(pb::LeaseTimeToLiveRequest),
    KeepAlive(i64),
    Leases,
    Watch(u8, pb::WatchCreateRequest),
    CancelWatch(u8, i64),
    /// Requests watch progress and waits for the response.
    RequestProgress(u8),
    /// Waits until both servers have delivered the same watch events.
    SyncWatches,
}

impl Call {
    pub(crate) const KINDS: [&str; 16] = [
        "range",
        "range-stream",
        "put",
        "delete",
        "txn",
        "compact",
        "grant",
        "grant-and-revoke",
        "revoke",
        "time-to-live",
        "keep-alive",
        "leases",
        "watch",
        "cancel",
        "progress",
        "sync-watches",
    ];

    /// Returns the call's index in [`Call::KINDS`].
    pub(crate) fn kind_index(&self) -> usize {
        match self {
            Call::Range(_) => 0,
            Call::RangeStream(_) => 1,
            Call::Put(_) => 2,
            Call::Delete(_) => 3,
            Call::Txn(_) => 4,
            Call::Compact(_) => 5,
            Call::GrantLease(_) => 6,
            Call::GrantAndRevoke(_) => 7,
            Call::RevokeLease(_) => 8,
            Call::TimeToLive(_) => 9,
            Call::KeepAlive(_) => 10,
            Call::Leases => 11,
            Call::Watch(..) => 12,
            Call::CancelWatch(..) => 13,
            Call::RequestProgress(_) => 14,
            Call::SyncWatches => 15,
        }
    }

    /// Returns whether the call is read-only, so that it can be sent concurrently with other reads.
    pub(crate) fn is_read_only(&self) -> bool {
        let has_only_ranges = |ops: &[pb::RequestOp]| ops.iter().all(|op| matches!(op.request, Some(Request::RequestRange(_))));
        match self {
            Call::Range(_) | Call::RangeStream(_) | Call::TimeToLive(_) | Call::Leases => true,
            Call::Txn(txn) => has_only_ranges(&txn.success) && has_only_ranges(&txn.failure),
            _ => false,
        }
    }

    /// Returns whether a member may serve the call from its local state.
    pub(crate) fn is_serializable(&self) -> bool {
        match self {
            Call::Range(range) | Call::RangeStream(range) => range.serializable,
            Call::Txn(txn) => txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
                Some(Request::RequestRange(range)) => range.serializable,
                _ => false,
            }),
            _ => false,
        }
    }
}

/// Writes the fields that differ from their defaults.
struct FieldWriter<'a, 'b> {
    formatter: &'a mut Formatter<'b>,
    needs_separator: bool,
}

impl FieldWriter<'_, '_> {
    fn field(&mut self, is_shown: bool, name: &str, value: impl Display) -> std::result::Result<(), std::fmt::Error> {
        if is_shown {
            write!(self.formatter, "{}{name}={value}", if self.needs_separator { " " } else { "" })?;
            self.needs_separator = true;
        }
        Ok(())
    }

    fn flag(&mut self, name: &str, is_set: bool) -> Result {
        if is_set {
            write!(self.formatter, "{}{name}", if self.needs_separator { " " } else { "" })?;
            self.needs_separator = true;
        }
        Ok(())
    }

    fn number(&mut self, name: &str, value: i64) -> Result {
        self.field(value != 0, name, format_number(value))
    }

    fn key_range(&mut self, key: &bytes::Bytes, end: &bytes::Bytes) -> Result {
        self.field(true, "key", format_bytes(key))?;
        self.field(!end.is_empty(), "end", format_bytes(end))
    }
}

fn enum_name<T: std::fmt::Debug, E>(decoded_value: std::result::Result<T, E>, raw: i32) -> String {
    decoded_value.map_or_else(|_| raw.to_string(), |decoded_value| format!("{decoded_value:?}").to_lowercase())
}

fn write_range(f: &mut FieldWriter, range: &pb::RangeRequest) -> Result {
    f.key_range(&range.key, &range.range_end)?;
    f.number("limit", range.limit)?;
    f.number("revision", range.revision)?;
    f.field(range.sort_order != 0, "order", enum_name(SortOrder::try_from(range.sort_order), range.sort_order))?;
    f.field(range.sort_target != 0, "by", enum_name(SortTarget::try_from(range.sort_target), range.sort_target))?;
    f.flag("serializable", range.serializable)?;
    f.flag("keys_only", range.keys_only)?;
    f.flag("count_only", range.count_only)?;
    f.number("min_mod", range.min_mod_revision)?;
    f.number("max_mod", range.max_mod_revision)?;
    f.number("min_create", range.min_create_revision)?;
    f.number("max_create", range.max_create_revision)
}

fn write_put(f: &mut FieldWriter, put: &pb::PutRequest) -> Result {
    f.field(true, "key", format_bytes(&put.key))?;
    f.field(!put.value.is_empty(), "value", format_bytes(&put.value))?;
    f.number("lease", put.lease)?;
    f.flag("prev_kv", put.prev_kv)?;
    f.flag("ignore_value", put.ignore_value)?;
    f.flag("ignore_lease", put.ignore_lease)
}

fn write_delete(f: &mut FieldWriter, delete: &pb::DeleteRangeRequest) -> Result {
    f.key_range(&delete.key, &delete.range_end)?;
    f.flag("prev_kv", delete.prev_kv)
}

fn write_compare(f: &mut Formatter, c: &pb::Compare) -> Result {
    write!(f, "{}", format_bytes(&c.key))?;
    if !c.range_end.is_empty() {
        write!(f, "..{}", format_bytes(&c.range_end))?;
    }
    write!(f, " {} {}", enum_name(CompareTarget::try_from(c.target), c.target), enum_name(CompareResult::try_from(c.result), c.result))?;
    match &c.target_union {
        None => write!(f, " nothing"),
        Some(TargetUnion::Version(number)) => write!(f, " version {}", format_number(*number)),
        Some(TargetUnion::CreateRevision(number)) => write!(f, " create {}", format_number(*number)),
        Some(TargetUnion::ModRevision(number)) => write!(f, " mod {}", format_number(*number)),
        Some(TargetUnion::Lease(number)) => write!(f, " lease {}", format_number(*number)),
        Some(TargetUnion::Value(value)) => write!(f, " value {}", format_bytes(value)),
    }
}

fn write_ops(formatter: &mut Formatter, ops: &[pb::RequestOp]) -> Result {
    for (index, op) in ops.iter().enumerate() {
        write!(formatter, "{}", if index > 0 { "; " } else { "" })?;
        let mut fields = FieldWriter { formatter, needs_separator: true };
        match &op.request {
            None => fields.formatter.write_str("nothing")?,
            Some(Request::RequestRange(range)) => fields.formatter.write_str("range").and_then(|()| write_range(&mut fields, range))?,
            Some(Request::RequestPut(put)) => fields.formatter.write_str("put").and_then(|()| write_put(&mut fields, put))?,
            Some(Request::RequestDeleteRange(delete)) => {
                fields.formatter.write_str("delete").and_then(|()| write_delete(&mut fields, delete))?
            }
            Some(Request::RequestTxn(txn)) => write_txn(fields.formatter, txn)?,
        }
    }
    Ok(())
}

fn write_txn(f: &mut Formatter, txn: &pb::TxnRequest) -> Result {
    f.write_str("txn if (")?;
    for (index, c) in txn.compare.iter().enumerate() {
        f.write_str(if index > 0 { " and " } else { "" })?;
        write_compare(f, c)?;
    }
    f.write_str(") then (")?;
    write_ops(f, &txn.success)?;
    f.write_str(") else (")?;
    write_ops(f, &txn.failure)?;
    f.write_str(")")
}

fn write_watch(f: &mut FieldWriter, watch: &pb::WatchCreateRequest) -> Result {
    f.number("id", watch.watch_id)?;
    f.key_range(&watch.key, &watch.range_end)?;
    f.number("start", watch.start_revision)?;
    f.field(!watch.filters.is_empty(), "filters", format!("{:?}", watch.filters))?;
    f.flag("prev_kv", watch.prev_kv)?;
    f.flag("fragment", watch.fragment)?;
    f.flag("notify", watch.progress_notify)
}

impl Display for Call {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        if let Call::Txn(txn) = self {
            return write_txn(formatter, txn);
        }
        formatter.write_str(Self::KINDS[self.kind_index()])?;
        let mut fields = FieldWriter { formatter, needs_separator: true };
        match self {
            Call::Range(range) | Call::RangeStream(range) => write_range(&mut fields, range),
            Call::Put(put) => write_put(&mut fields, put),
            Call::Delete(delete) => write_delete(&mut fields, delete),
            Call::Compact(c) => {
                fields.field(true, "revision", format_number(c.revision)).and_then(|()| fields.flag("physical", c.physical))
            }
            Call::GrantLease(grant) | Call::GrantAndRevoke(grant) => {
                fields.number("id", grant.id).and_then(|()| fields.field(true, "ttl", grant.ttl))
            }
            Call::RevokeLease(id) | Call::KeepAlive(id) => fields.field(true, "id", format_number(*id)),
            Call::TimeToLive(txn) => fields.field(true, "id", format_number(txn.id)).and_then(|()| fields.flag("keys", txn.keys)),
            Call::Watch(stream, watch) => fields.field(true, "stream", stream).and_then(|()| write_watch(&mut fields, watch)),
            Call::CancelWatch(stream, id) => fields.field(true, "stream", stream).and_then(|()| fields.field(true, "id", id)),
            Call::RequestProgress(stream) => fields.field(true, "stream", stream),
            Call::Leases | Call::SyncWatches | Call::Txn(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::symbolic::CURRENT_REVISION;
    use ::bytes::Bytes;

    #[test]
    fn display_omits_default_fields() {
        let range = pb::RangeRequest {
            key: Bytes::from_static(b"a"),
            range_end: Bytes::from_static(b"\0"),
            revision: CURRENT_REVISION - 1,
            sort_order: 9,
            keys_only: true,
            ..Default::default()
        };
        assert_eq!(Call::Range(range.clone()).to_string(), r#"range key="a" end="\x00" revision=current-1 order=9 keys_only"#);
        let compare = pb::Compare { key: Bytes::from_static(b"a"), target: 3, result: 3, target_union: None, ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![pb::RequestOp { request: Some(Request::RequestRange(range)) }, pb::RequestOp::default()],
            failure: vec![],
        };
        let expected_text =
            r#"txn if ("a" value notequal nothing) then (range key="a" end="\x00" revision=current-1 order=9 keys_only; nothing) else ()"#;
        assert_eq!(Call::Txn(txn).to_string(), expected_text);
        assert_eq!(Call::CancelWatch(1, -1).to_string(), "cancel stream=1 id=-1");
    }
}
