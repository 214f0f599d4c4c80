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
    Grant(pb::LeaseGrantRequest),
    /// Grants a lease with a minimal TTL and revokes it immediately, so that it cannot expire between calls.
    GrantShort(pb::LeaseGrantRequest),
    Revoke(i64),
    TimeToLive(pb::LeaseTimeToLiveRequest),
    KeepAlive(i64),
    Leases,
    Watch(u8, pb::WatchCreateRequest),
    Cancel(u8, i64),
    /// Requests watch progress and waits for the response.
    Progress(u8),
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
        "grant-short",
        "revoke",
        "time-to-live",
        "keep-alive",
        "leases",
        "watch",
        "cancel",
        "progress",
        "settle",
    ];

    /// Returns the call's index in [`Call::KINDS`].
    pub(crate) fn kind(&self) -> usize {
        match self {
            Call::Range(_) => 0,
            Call::RangeStream(_) => 1,
            Call::Put(_) => 2,
            Call::Delete(_) => 3,
            Call::Txn(_) => 4,
            Call::Compact(_) => 5,
            Call::Grant(_) => 6,
            Call::GrantShort(_) => 7,
            Call::Revoke(_) => 8,
            Call::TimeToLive(_) => 9,
            Call::KeepAlive(_) => 10,
            Call::Leases => 11,
            Call::Watch(..) => 12,
            Call::Cancel(..) => 13,
            Call::Progress(_) => 14,
            Call::SyncWatches => 15,
        }
    }

    /// Returns whether the call is read-only, so that it can be sent concurrently with other reads.
    pub(crate) fn is_read_only(&self) -> bool {
        let only_ranges = |ops: &[pb::RequestOp]| ops.iter().all(|op| matches!(op.request, Some(Request::RequestRange(_))));
        match self {
            Call::Range(_) | Call::RangeStream(_) | Call::TimeToLive(_) | Call::Leases => true,
            Call::Txn(txn) => only_ranges(&txn.success) && only_ranges(&txn.failure),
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
    f: &'a mut Formatter<'b>,
    needs_separator: bool,
}

impl FieldWriter<'_, '_> {
    fn add(&mut self, is_shown: bool, name: &str, value: impl Display) -> std::result::Result<(), std::fmt::Error> {
        if is_shown {
            write!(self.f, "{}{name}={value}", if self.needs_separator { " " } else { "" })?;
            self.needs_separator = true;
        }
        Ok(())
    }

    fn flag(&mut self, name: &str, set: bool) -> Result {
        if set {
            write!(self.f, "{}{name}", if self.needs_separator { " " } else { "" })?;
            self.needs_separator = true;
        }
        Ok(())
    }

    fn num(&mut self, name: &str, value: i64) -> Result {
        self.add(value != 0, name, format_number(value))
    }

    fn keys(&mut self, key: &bytes::Bytes, end: &bytes::Bytes) -> Result {
        self.add(true, "key", format_bytes(key))?;
        self.add(!end.is_empty(), "end", format_bytes(end))
    }
}

fn enum_name<T: std::fmt::Debug, E>(bindings: std::result::Result<T, E>, raw: i32) -> String {
    bindings.map_or_else(|_| raw.to_string(), |bindings| format!("{bindings:?}").to_lowercase())
}

fn write_range(f: &mut FieldWriter, r: &pb::RangeRequest) -> Result {
    f.keys(&r.key, &r.range_end)?;
    f.num("limit", r.limit)?;
    f.num("revision", r.revision)?;
    f.add(r.sort_order != 0, "order", enum_name(SortOrder::try_from(r.sort_order), r.sort_order))?;
    f.add(r.sort_target != 0, "by", enum_name(SortTarget::try_from(r.sort_target), r.sort_target))?;
    f.flag("serializable", r.serializable)?;
    f.flag("keys_only", r.keys_only)?;
    f.flag("count_only", r.count_only)?;
    f.num("min_mod", r.min_mod_revision)?;
    f.num("max_mod", r.max_mod_revision)?;
    f.num("min_create", r.min_create_revision)?;
    f.num("max_create", r.max_create_revision)
}

fn write_put(f: &mut FieldWriter, p: &pb::PutRequest) -> Result {
    f.add(true, "key", format_bytes(&p.key))?;
    f.add(!p.value.is_empty(), "value", format_bytes(&p.value))?;
    f.num("lease", p.lease)?;
    f.flag("prev_kv", p.prev_kv)?;
    f.flag("ignore_value", p.ignore_value)?;
    f.flag("ignore_lease", p.ignore_lease)
}

fn write_delete(f: &mut FieldWriter, d: &pb::DeleteRangeRequest) -> Result {
    f.keys(&d.key, &d.range_end)?;
    f.flag("prev_kv", d.prev_kv)
}

fn write_compare(f: &mut Formatter, c: &pb::Compare) -> Result {
    write!(f, "{}", format_bytes(&c.key))?;
    if !c.range_end.is_empty() {
        write!(f, "..{}", format_bytes(&c.range_end))?;
    }
    write!(f, " {} {}", enum_name(CompareTarget::try_from(c.target), c.target), enum_name(CompareResult::try_from(c.result), c.result))?;
    match &c.target_union {
        None => write!(f, " nothing"),
        Some(TargetUnion::Version(n)) => write!(f, " version {}", format_number(*n)),
        Some(TargetUnion::CreateRevision(n)) => write!(f, " create {}", format_number(*n)),
        Some(TargetUnion::ModRevision(n)) => write!(f, " mod {}", format_number(*n)),
        Some(TargetUnion::Lease(n)) => write!(f, " lease {}", format_number(*n)),
        Some(TargetUnion::Value(value)) => write!(f, " value {}", format_bytes(value)),
    }
}

fn write_ops(f: &mut Formatter, ops: &[pb::RequestOp]) -> Result {
    for (index, op) in ops.iter().enumerate() {
        write!(f, "{}", if index > 0 { "; " } else { "" })?;
        let mut fields = FieldWriter { f, needs_separator: true };
        match &op.request {
            None => fields.f.write_str("nothing")?,
            Some(Request::RequestRange(r)) => fields.f.write_str("range").and_then(|()| write_range(&mut fields, r))?,
            Some(Request::RequestPut(p)) => fields.f.write_str("put").and_then(|()| write_put(&mut fields, p))?,
            Some(Request::RequestDeleteRange(d)) => fields.f.write_str("delete").and_then(|()| write_delete(&mut fields, d))?,
            Some(Request::RequestTxn(t)) => write_txn(fields.f, t)?,
        }
    }
    Ok(())
}

fn write_txn(f: &mut Formatter, t: &pb::TxnRequest) -> Result {
    f.write_str("txn if (")?;
    for (index, c) in t.compare.iter().enumerate() {
        f.write_str(if index > 0 { " and " } else { "" })?;
        write_compare(f, c)?;
    }
    f.write_str(") then (")?;
    write_ops(f, &t.success)?;
    f.write_str(") else (")?;
    write_ops(f, &t.failure)?;
    f.write_str(")")
}

fn write_watch(f: &mut FieldWriter, w: &pb::WatchCreateRequest) -> Result {
    f.num("id", w.watch_id)?;
    f.keys(&w.key, &w.range_end)?;
    f.num("start", w.start_revision)?;
    f.add(!w.filters.is_empty(), "filters", format!("{:?}", w.filters))?;
    f.flag("prev_kv", w.prev_kv)?;
    f.flag("fragment", w.fragment)?;
    f.flag("notify", w.progress_notify)
}

impl Display for Call {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        if let Call::Txn(t) = self {
            return write_txn(f, t);
        }
        f.write_str(Self::KINDS[self.kind()])?;
        let mut fields = FieldWriter { f, needs_separator: true };
        match self {
            Call::Range(r) | Call::RangeStream(r) => write_range(&mut fields, r),
            Call::Put(p) => write_put(&mut fields, p),
            Call::Delete(d) => write_delete(&mut fields, d),
            Call::Compact(c) => fields.add(true, "revision", format_number(c.revision)).and_then(|()| fields.flag("physical", c.physical)),
            Call::Grant(g) | Call::GrantShort(g) => fields.num("id", g.id).and_then(|()| fields.add(true, "ttl", g.ttl)),
            Call::Revoke(id) | Call::KeepAlive(id) => fields.add(true, "id", format_number(*id)),
            Call::TimeToLive(t) => fields.add(true, "id", format_number(t.id)).and_then(|()| fields.flag("keys", t.keys)),
            Call::Watch(stream, w) => fields.add(true, "stream", stream).and_then(|()| write_watch(&mut fields, w)),
            Call::Cancel(stream, id) => fields.add(true, "stream", stream).and_then(|()| fields.add(true, "id", id)),
            Call::Progress(stream) => fields.add(true, "stream", stream),
            Call::Leases | Call::SyncWatches | Call::Txn(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::symbolic::CURRENT;
    use ::bytes::Bytes;

    #[test]
    fn display_omits_default_fields() {
        let range = pb::RangeRequest {
            key: Bytes::from_static(b"a"),
            range_end: Bytes::from_static(b"\0"),
            revision: CURRENT - 1,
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
        let is_shown =
            r#"txn if ("a" value notequal nothing) then (range key="a" end="\x00" revision=current-1 order=9 keys_only; nothing) else ()"#;
        assert_eq!(Call::Txn(txn).to_string(), is_shown);
        assert_eq!(Call::Cancel(1, -1).to_string(), "cancel stream=1 id=-1");
    }
}
