//! Usage, records and rankings as JSON.

use super::tables::usage_total;
use crate::health::top_requests::{TopBy, TopRow};
use crate::terminal::output::insert_bytes;
use concur_client::admin::{GapKind, RequestGap};
use concur_proto::concur::admin::v1::{KeyOperation, RequestRecord, UsageGroup, UsageResponse};
use serde_json::{Value, json};
use std::time::UNIX_EPOCH;

pub(super) fn usage(usage: &UsageResponse) -> Value {
    let sizes = |it: &UsageGroup| json!({ "key_count": it.key_count, "live_bytes": it.live_bytes, "history_bytes": it.history_bytes });
    let groups = Vec::from_iter(usage.groups.iter().map(|group| with_bytes(sizes(group), [("prefix", &group.prefix)])));
    let total = usage_total(usage);
    json!({
        "groups": groups, "remainder": usage.remainder.as_ref().map(sizes), "lease_bytes": usage.lease_bytes,
        "transaction_bytes": usage.transaction_bytes, "total_bytes": total.live_bytes + total.history_bytes,
    })
}

pub(super) fn record(namespace: &str, record: &RequestRecord) -> Value {
    let operation = |it: &KeyOperation| with_bytes(json!({ "action": it.action }), [("key", &it.key), ("range_end", &it.range_end)]);
    let lease = (record.lease != 0).then(|| format!("{:x}", record.lease));
    json!({
        "type": "call", "time_us": record.time_us, "namespace": namespace, "member": record.member,
        "client": record.client, "connection": record.connection, "user": record.user, "traceparent": record.traceparent,
        "api": record.api, "call": record.call, "write": record.write, "level": record.level, "lease": lease,
        "operations": Vec::from_iter(record.operations.iter().map(operation)), "omitted_operations": record.omitted_operations,
        "outcome": record.outcome().as_str_name().to_lowercase(), "error": record.error, "revision": record.revision,
        "received_bytes": record.received_bytes, "sent_bytes": record.sent_bytes, "duration_us": record.duration_us, "lag": record.lag,
    })
}

pub(super) fn gap(gap: &RequestGap) -> Value {
    let time_us = gap.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
    let mut value = json!({ "type": "gap", "time_us": time_us, "namespace": gap.namespace, "member": gap.member });
    match &gap.kind {
        GapKind::Dropped(count) => value["dropped_count"] = json!(count),
        GapKind::Began(reason) => value["reason"] = json!(reason),
        GapKind::Ended(duration) => value["duration_us"] = json!(duration.as_micros() as u64),
        _ => {}
    }
    value
}

pub(super) fn top_row(by: TopBy, row: &TopRow) -> Value {
    let totals = json!({
        "call_count": row.call_count, "received_bytes": row.received_bytes, "sent_bytes": row.sent_bytes,
        "p99_us": row.p99().as_micros() as u64, "lag": row.lag,
    });
    with_bytes(totals, by.label_names().iter().copied().zip(&row.labels))
}

fn with_bytes(mut value: Value, fields: impl IntoIterator<Item = (&'static str, impl AsRef<[u8]>)>) -> Value {
    if let Some(object) = value.as_object_mut() {
        fields.into_iter().for_each(|(name, bytes)| insert_bytes(object, name, bytes.as_ref()));
    }
    value
}
