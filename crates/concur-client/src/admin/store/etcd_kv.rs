//! The calls of etcd's KV service, in terms of the store's own requests and replies.

use crate::admin::connection::response_metadata::{ResponseMetadata, TOKEN_METADATA_KEY};
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::Result;
use crate::connection::members::LEVEL_METADATA_KEY;
use concur_base::{Level, ReadToken};
use concur_kv::{DeleteRange, DeleteReply, KeyValue, LeaseId, Put, PutReply, RangeAnswer, RangeQuery, Revision, SortOrder, SortTarget};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::mvccpb;
use tonic::{Code, Request, Response};

impl Connection {
    /// Runs a transaction.
    ///
    /// # Errors
    ///
    /// As for [`call_with_failover`](Self::call_with_failover).
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<(pb::TxnResponse, ResponseMetadata)> {
        let send = |member: Connection| {
            let request = request.clone();
            async move { client!(KvClient, member).txn(request).await }
        };
        let (headers, response, _) = self.call_with_failover(RequestKind::Write, send).await?.into_parts();

        let metadata = ResponseMetadata::from_etcd(Level::Strong, response.header.as_ref(), &headers);
        Ok((response, metadata))
    }

    pub(in crate::admin) async fn range(
        &self,
        level: Level,
        token: &ReadToken,
        query: RangeQuery,
    ) -> Result<(RangeAnswer, ResponseMetadata)> {
        let message = to_range_request(query, level);
        let send = |member: Connection| {
            let request = with_token(message.clone(), level, token);
            async move { client!(KvClient, member).range(request).await }
        };
        let (headers, response, _) = self.call_with_failover(RequestKind::Read, send).await?.into_parts();

        let metadata = ResponseMetadata::from_etcd(level, response.header.as_ref(), &headers);
        let kvs = response.kvs.into_iter().map(to_key_value).collect();
        let answer = RangeAnswer { revision: metadata.revision, kvs, more: response.more, count: response.count.unsigned_abs() };
        Ok((answer, metadata))
    }

    pub(in crate::admin) async fn put(&self, put: Put) -> Result<(PutReply, ResponseMetadata)> {
        let Put { key, value, lease, prev_kv, ignore_value, ignore_lease } = put;
        let message = pb::PutRequest { key, value, lease: lease.0, prev_kv, ignore_value, ignore_lease };
        let send = |member: Connection| {
            let request = with_token(message.clone(), Level::Strong, &ReadToken::default());
            async move { client!(KvClient, member).put(request).await }
        };
        let (headers, response, _) = self.call_with_failover(RequestKind::Write, send).await?.into_parts();

        let metadata = ResponseMetadata::from_etcd(Level::Strong, response.header.as_ref(), &headers);
        let reply = PutReply { revision: metadata.revision, prev_kv: response.prev_kv.map(to_key_value) };
        Ok((reply, metadata))
    }

    pub(in crate::admin) async fn delete_range(&self, delete: DeleteRange) -> Result<(DeleteReply, ResponseMetadata)> {
        let DeleteRange { key, range_end, prev_kv } = delete;
        let message = pb::DeleteRangeRequest { key, range_end, prev_kv };
        let send = |member: Connection| {
            let request = with_token(message.clone(), Level::Strong, &ReadToken::default());
            async move { client!(KvClient, member).delete_range(request).await }
        };
        let (headers, response, _) = self.call_with_failover(RequestKind::Write, send).await?.into_parts();

        let metadata = ResponseMetadata::from_etcd(Level::Strong, response.header.as_ref(), &headers);
        let prev_kvs = response.prev_kvs.into_iter().map(to_key_value).collect();
        let reply = DeleteReply { revision: metadata.revision, deleted: response.deleted.unsigned_abs(), prev_kvs };
        Ok((reply, metadata))
    }

    /// Compacts up to `revision`, or up to the current revision, and returns that revision.
    pub(in crate::admin) async fn compact(&self, revision: Option<Revision>) -> Result<Revision> {
        let target = match revision {
            Some(revision) => revision,
            None => Revision(self.list_alarms().await?.header.map_or(0, |header| header.revision)),
        };

        let compaction = async {
            match client!(KvClient, self).compact(pb::CompactionRequest { revision: target.0, physical: false }).await {
                // The current revision is out of range only if it is compacted already.
                Err(status) if revision.is_none() && status.code() == Code::OutOfRange => Ok(Response::new(Default::default())),
                result => result,
            }
        };
        self.call(RequestKind::Write, compaction).await?;
        Ok(target)
    }
}

/// Attaches the read level and the token as metadata, which also requests a token in the response. etcd ignores both, and serves such
/// reads linearizably.
fn with_token<T>(message: T, level: Level, token: &ReadToken) -> Request<T> {
    let mut request = Request::new(message);
    let is_etcd_level = matches!(level, Level::Strong | Level::Eventual);
    if !is_etcd_level && let Ok(value) = level.to_string().parse() {
        request.metadata_mut().insert(LEVEL_METADATA_KEY, value);
    }
    if let Ok(value) = token.to_string().parse() {
        request.metadata_mut().insert(TOKEN_METADATA_KEY, value);
    }
    request
}

fn to_range_request(query: RangeQuery, level: Level) -> pb::RangeRequest {
    let sort_order = match query.sort_order {
        SortOrder::None => pb::range_request::SortOrder::None,
        SortOrder::Ascend => pb::range_request::SortOrder::Ascend,
        SortOrder::Descend => pb::range_request::SortOrder::Descend,
    };
    let sort_target = match query.sort_target {
        SortTarget::Key => pb::range_request::SortTarget::Key,
        SortTarget::Version => pb::range_request::SortTarget::Version,
        SortTarget::Create => pb::range_request::SortTarget::Create,
        SortTarget::Mod => pb::range_request::SortTarget::Mod,
        SortTarget::Value => pb::range_request::SortTarget::Value,
    };
    pb::RangeRequest {
        key: query.key,
        range_end: query.range_end,
        limit: query.limit,
        revision: query.revision.0,
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable: level == Level::Eventual,
        keys_only: query.keys_only,
        count_only: query.count_only,
        min_mod_revision: query.min_mod_revision.0,
        max_mod_revision: query.max_mod_revision.0,
        min_create_revision: query.min_create_revision.0,
        max_create_revision: query.max_create_revision.0,
    }
}

fn to_key_value(kv: mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: Revision(kv.create_revision),
        mod_revision: Revision(kv.mod_revision),
        version: kv.version,
        lease: LeaseId(kv.lease),
    }
}
