//! etcd's API over a namespace that is ordered per key.
//!
//! Each key counts its own revisions, so revisions of different keys do not compare, and there is no history. A request that relies on
//! either is refused. Serving it would be worse: etcd's locks and elections queue their waiters by creation revision, which is the same for
//! all of them here, so each would find itself first.
//!
//! The header of a response has the highest revision of the keys that it wrote or returns.

use super::{Etcd, RequestContext, kv_error_status, rejection_status, unexpected_reply};
use concur_base::Wire;
use concur_kv::{Answer, Op, Oversized, Query, RangeAnswer, RangeQuery, Reply, Revision, SortTarget, Target, Txn};
use concur_node::handle::Level;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::response_op::Response as OpResponse;
use tonic::Status;

/// The status of a request that needs a total order.
pub(crate) fn refusal(feature: &str) -> Status {
    Status::unimplemented(format!(
        "concur: this namespace is ordered per key, so each key has its own revisions and no history; use a totally ordered namespace for \
         {feature}"
    ))
}

/// Checks every comparison and range of a transaction, in both branches.
pub(crate) fn check_txn(txn: &Txn) -> Result<(), Status> {
    for compare in txn.compare.iter().filter(|compare| !compare.range_end.is_empty()) {
        // A comparison with 0 only tests whether keys exist.
        if matches!(compare.target, Target::Create(revision) | Target::Mod(revision) if revision != Revision(0)) {
            return Err(refusal("comparing the revisions of a range of keys"));
        }
    }
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
        Op::Range(range) => check_range(range),
        Op::Txn(nested_txn) => check_txn(nested_txn),
        Op::Put(_) | Op::DeleteRange(_) => Ok(()),
    })
}

fn check_range(range: &RangeQuery) -> Result<(), Status> {
    if range.revision != Revision::CURRENT {
        return Err(refusal("reads at a past revision"));
    }
    let uses_revisions = range.is_filtered() || matches!(range.sort_target, SortTarget::Create | SortTarget::Mod);
    if uses_revisions && !range.range_end.is_empty() {
        return Err(refusal("sorting or filtering a range of keys by revision, as locks and elections do"));
    }
    Ok(())
}

/// Raises the revision in a transaction's header to the highest one in its responses, and returns it.
pub(crate) fn set_txn_revision(txn: &mut pb::TxnResponse) -> i64 {
    let revision_of = |header: &Option<pb::ResponseHeader>| header.as_ref().map_or(0, |header| header.revision);
    let revisions = txn.responses.iter_mut().filter_map(|op| match op.response.as_mut()? {
        OpResponse::ResponseRange(range) => range.kvs.iter().map(|kv| kv.mod_revision).max(),
        OpResponse::ResponsePut(put) => Some(revision_of(&put.header)),
        OpResponse::ResponseDeleteRange(delete) => Some(revision_of(&delete.header)),
        OpResponse::ResponseTxn(nested_txn) => Some(set_txn_revision(nested_txn)),
    });
    let revision = revisions.fold(revision_of(&txn.header), i64::max);
    txn.header.iter_mut().for_each(|header| header.revision = revision);
    revision
}

impl Etcd {
    /// Reads a range at once.
    pub(crate) async fn read_range_per_key(
        &self,
        query: RangeQuery,
        level: Level,
        context: &RequestContext,
    ) -> Result<RangeAnswer, Status> {
        // As in etcd, a negative revision means the current one.
        let query = RangeQuery { revision: query.revision.max(Revision::CURRENT), ..query };
        check_range(&query)?;
        let Answer::Range(answer) = self.query(Query::Range(query), level, context).await? else { return Err(unexpected_reply()) };
        Ok(RangeAnswer { revision: answer.kvs.iter().map(|kv| kv.mod_revision).fold(answer.revision, Revision::max), ..answer })
    }

    /// Runs a query linearizably. The replica commits it like a command if it reads more than one key.
    pub(crate) async fn query_per_key(&self, query: Query, context: &RequestContext) -> Result<Result<Answer, Oversized>, Status> {
        let query = concur_kv::query_with_account(&context.account, &query.to_bytes()).ok_or_else(unexpected_reply)?;
        let reply = self.store.query(query, context.deadline).await.map_err(rejection_status)?;
        match Reply::from_bytes(&reply) {
            Ok(Reply::Read(Answer::Refused(error)) | Reply::Refused(error)) => Err(kv_error_status(error)),
            Ok(Reply::Read(answer)) => Ok(Ok(answer)),
            Ok(_) => Err(unexpected_reply()),
            Err(_) => Oversized::from_reply(&reply).map(Err).ok_or_else(unexpected_reply),
        }
    }
}
