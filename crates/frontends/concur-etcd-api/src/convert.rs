//! Converts between etcd's protobuf messages and the store's commands, queries and replies.
//!
//! Only this module destructures requests. It leaves validation to the store (empty or duplicate keys), except for requests that can also
//! be invalid in ways that the store's types cannot express (an unknown sort order, an empty operation). Those it validates completely, in
//! etcd's order.

use concur_kv as store;
use concur_kv::{KvError, LeaseId, Revision};
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb;

use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;

/// Validates a range request.
pub(crate) fn check_range(range: &pb::RangeRequest) -> Result<(), KvError> {
    if range.key.is_empty() {
        return Err(KvError::EmptyKey);
    }
    if SortOrder::try_from(range.sort_order).is_err() || SortTarget::try_from(range.sort_target).is_err() {
        return Err(KvError::InvalidSortOption);
    }
    Ok(())
}

/// Validates a transaction request. The store detects duplicate writes.
pub(crate) fn check_txn(txn: &pb::TxnRequest, ops_max: usize) -> Result<(), KvError> {
    let longest_list_len = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let nested_ops_max = ops_max.checked_sub(longest_list_len).ok_or(KvError::TooManyOps)?;
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(KvError::EmptyKey);
    }
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op.request.as_ref().ok_or(KvError::KeyNotFound)? {
        Request::RequestRange(range) => check_range(range),
        Request::RequestPut(put) => store::check(&store::Command::Put(self::put(put.clone())), ops_max),
        Request::RequestDeleteRange(delete) if delete.key.is_empty() => Err(KvError::EmptyKey),
        Request::RequestDeleteRange(_) => Ok(()),
        Request::RequestTxn(inner) => check_txn(inner, nested_ops_max),
    })
}

pub(crate) fn put(put: pb::PutRequest) -> store::Put {
    store::Put {
        key: put.key,
        value: put.value,
        lease: LeaseId(put.lease),
        prev_kv: put.prev_kv,
        ignore_value: put.ignore_value,
        ignore_lease: put.ignore_lease,
    }
}

pub(crate) fn delete(delete: pb::DeleteRangeRequest) -> store::DeleteRange {
    store::DeleteRange { key: delete.key, range_end: delete.range_end, prev_kv: delete.prev_kv }
}

pub(crate) fn range(range: pb::RangeRequest) -> Result<store::RangeQuery, KvError> {
    let sort_order = match SortOrder::try_from(range.sort_order) {
        Ok(SortOrder::None) => store::SortOrder::None,
        Ok(SortOrder::Ascend) => store::SortOrder::Ascend,
        Ok(SortOrder::Descend) => store::SortOrder::Descend,
        Err(_) => return Err(KvError::InvalidSortOption),
    };
    let sort_target = match SortTarget::try_from(range.sort_target) {
        Ok(SortTarget::Key) => store::SortTarget::Key,
        Ok(SortTarget::Version) => store::SortTarget::Version,
        Ok(SortTarget::Create) => store::SortTarget::Create,
        Ok(SortTarget::Mod) => store::SortTarget::Mod,
        Ok(SortTarget::Value) => store::SortTarget::Value,
        Err(_) => return Err(KvError::InvalidSortOption),
    };
    Ok(store::RangeQuery {
        key: range.key,
        range_end: range.range_end,
        limit: range.limit,
        revision: Revision(range.revision),
        sort_order,
        sort_target,
        keys_only: range.keys_only,
        count_only: range.count_only,
        min_mod_revision: Revision(range.min_mod_revision),
        max_mod_revision: Revision(range.max_mod_revision),
        min_create_revision: Revision(range.min_create_revision),
        max_create_revision: Revision(range.max_create_revision),
    })
}

pub(crate) fn txn(txn: pb::TxnRequest) -> Result<store::Txn, KvError> {
    Ok(store::Txn {
        compare: txn.compare.into_iter().map(compare).collect(),
        success: txn.success.into_iter().map(op).collect::<Result<_, _>>()?,
        failure: txn.failure.into_iter().map(op).collect::<Result<_, _>>()?,
    })
}

fn op(op: pb::RequestOp) -> Result<store::Op, KvError> {
    Ok(match op.request.ok_or(KvError::KeyNotFound)? {
        Request::RequestRange(range_request) => store::Op::Range(range(range_request)?),
        Request::RequestPut(put_request) => store::Op::Put(put(put_request)),
        Request::RequestDeleteRange(delete_request) => store::Op::DeleteRange(delete(delete_request)),
        Request::RequestTxn(txn_request) => store::Op::Txn(txn(txn_request)?),
    })
}

// `target` selects the field. The operand is zero or empty unless the union holds that same field. As in etcd, an unknown target compares
// as equal and an unknown result is always true, except that a value comparison is always false for a missing key.
fn compare(compare: pb::Compare) -> store::Compare {
    use store::Relation::{Equal, Greater, Less, NotEqual};
    let relation = match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => Some(Equal),
        Ok(CompareResult::Greater) => Some(Greater),
        Ok(CompareResult::Less) => Some(Less),
        Ok(CompareResult::NotEqual) => Some(NotEqual),
        Err(_) => None,
    };
    let target = CompareTarget::try_from(compare.target).ok();
    let (relation, target) = match (relation, target) {
        (Some(relation), Some(target)) => (relation, compare_target(target, compare.target_union)),
        (None, Some(CompareTarget::Value)) => TRUE_IF_KEY_EXISTS,
        (None | Some(Equal), _) => ALWAYS_TRUE,
        (Some(_), None) => ALWAYS_FALSE,
    };
    store::Compare { key: compare.key, range_end: compare.range_end, relation, target }
}

/// Versions start at 1, and a missing key has version 0.
const ALWAYS_TRUE: (store::Relation, store::Target) = (store::Relation::Greater, store::Target::Version(-1));
const TRUE_IF_KEY_EXISTS: (store::Relation, store::Target) = (store::Relation::Greater, store::Target::Version(0));
const ALWAYS_FALSE: (store::Relation, store::Target) = (store::Relation::Less, store::Target::Version(0));

fn compare_target(target: CompareTarget, operand: Option<TargetUnion>) -> store::Target {
    match (target, operand) {
        (CompareTarget::Version, Some(TargetUnion::Version(n))) => store::Target::Version(n),
        (CompareTarget::Version, _) => store::Target::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(n))) => store::Target::Create(Revision(n)),
        (CompareTarget::Create, _) => store::Target::Create(Revision(0)),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(n))) => store::Target::Mod(Revision(n)),
        (CompareTarget::Mod, _) => store::Target::Mod(Revision(0)),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => store::Target::Value(value),
        (CompareTarget::Value, _) => store::Target::Value(bytes::Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(n))) => store::Target::Lease(LeaseId(n)),
        (CompareTarget::Lease, _) => store::Target::Lease(LeaseId(0)),
    }
}

pub(crate) fn key_value(kv: store::KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision.0,
        mod_revision: kv.mod_revision.0,
        version: kv.version,
        value: kv.value,
        lease: kv.lease.0,
    }
}

fn key_values(kvs: Vec<store::KeyValue>) -> Vec<mvccpb::KeyValue> {
    kvs.into_iter().map(key_value).collect()
}

pub(crate) fn put_response(header: Option<pb::ResponseHeader>, reply: store::PutReply) -> pb::PutResponse {
    pb::PutResponse { header, prev_kv: reply.prev_kv.map(key_value) }
}

pub(crate) fn delete_response(header: Option<pb::ResponseHeader>, reply: store::DeleteReply) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse { header, deleted: reply.deleted as i64, prev_kvs: key_values(reply.prev_kvs) }
}

pub(crate) fn range_response(header: Option<pb::ResponseHeader>, answer: store::RangeAnswer) -> pb::RangeResponse {
    pb::RangeResponse { header, kvs: key_values(answer.kvs), more: answer.more, count: answer.count as i64 }
}

pub(crate) fn txn_response(header: Option<pb::ResponseHeader>, reply: store::TxnReply) -> pb::TxnResponse {
    pb::TxnResponse { header, succeeded: reply.succeeded, responses: reply.replies.into_iter().map(op_response).collect() }
}

// Inside a transaction, a header carries only the revision.
fn op_response(reply: store::OpReply) -> pb::ResponseOp {
    let header_at = |revision: Revision| Some(pb::ResponseHeader { revision: revision.0, ..Default::default() });
    pb::ResponseOp {
        response: Some(match reply {
            store::OpReply::Range(range) => Response::ResponseRange(range_response(header_at(range.revision), range)),
            store::OpReply::Put(put) => Response::ResponsePut(put_response(header_at(put.revision), put)),
            store::OpReply::DeleteRange(delete) => Response::ResponseDeleteRange(delete_response(header_at(delete.revision), delete)),
            store::OpReply::Txn(txn) => Response::ResponseTxn(txn_response(header_at(Revision(0)), txn)),
        }),
    }
}
