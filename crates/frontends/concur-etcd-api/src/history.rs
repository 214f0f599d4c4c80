//! The service `concur.history.v1.Histories`, which translates a store's [`HistoryQuery`] and its page.

use crate::call_meter::response_bytes;
use crate::kv::{read_level, split_request};
use crate::metrics::Call;
use crate::read_levels::ReadMetadata;
use crate::{Etcd, key_value, per_key, unexpected_reply};
use concur_kv::cross_txn::TxnId;
use concur_kv::{Answer, Author, HistoryBound, HistoryPage, HistoryQuery, KeyHistory, Query, Revision, RevisionInfo};
use concur_kv_grpc::{history_error_status, measure_error};
use concur_node::handle::Level;
use concur_proto::concur::history::v1 as pb;
use pb::bound::Position;
use pb::histories_server::Histories;
use pb::revision_info::AuthorKind;
use prost::Message;
use std::pin::pin;
use tonic::{Request, Response, Status};

concur_kv_grpc::grpc_service!(
    impl Histories for Etcd {
        async fn history(&self, request: Request<pb::HistoryRequest>) -> Result<Response<pb::HistoryResponse>, Status> {
            let mut meter = self.meter_named("history", request.metadata().as_ref(), request.get_ref().encoded_len());
            let result = meter.request.scope(pin!(self.handle_history(request))).await;
            meter.finish(&result, response_bytes);
            result.inspect_err(|status| measure_error(&self.request_log, status))
        }
    }
);

impl Etcd {
    async fn handle_history(&self, request: Request<pb::HistoryRequest>) -> Result<Response<pb::HistoryResponse>, Status> {
        let (head, request) = split_request(request);
        let context = self.authorize_request(Call::Range, &head).await?;
        if self.is_per_key() {
            return Err(per_key::refusal("`History`"));
        }
        let query = Query::History(Box::new(parse_query(request)?));

        let read_metadata = ReadMetadata::from_metadata(head.metadata())?;
        let level = read_metadata.as_ref().and_then(ReadMetadata::level).unwrap_or(Level::Strong);
        if let Some(read_metadata) = &read_metadata {
            self.wait_for_level(read_metadata, level, &context).await?;
        }
        let page = match self.query(query, read_level(level != Level::Strong), &context).await? {
            Answer::History(page) => page,
            Answer::HistoryRefused(error) => return Err(history_error_status(error)),
            _ => return Err(unexpected_reply()),
        };

        let response = context.response(self.history_response(*page));
        match read_metadata {
            Some(read_metadata) => self.attach_token(read_metadata, level, false, &context, response).await,
            None => Ok(response),
        }
    }

    fn history_response(&self, page: HistoryPage) -> pb::HistoryResponse {
        pb::HistoryResponse {
            header: self.header(page.revision),
            from: page.from.0,
            to: page.to.0,
            keys: page.keys.into_iter().map(key_history).collect(),
            revisions: page.revisions.iter().map(revision_info).collect(),
            cursor: page.cursor,
            oldest_ms: page.oldest_ms,
            is_complete: page.is_complete,
            has_later_erasure: page.has_later_erasure,
            shows_names: page.shows_names,
            prepared: page.prepared.iter().map(TxnId::to_string).collect(),
        }
    }
}

pub(crate) fn revision_info(info: &RevisionInfo) -> pb::RevisionInfo {
    let author_kind = match info.author {
        Author::Unknown => AuthorKind::Unknown,
        Author::Anonymous => AuthorKind::Anonymous,
        Author::Node => AuthorKind::Node,
        Author::User(_) => AuthorKind::User,
        Author::Operator(_) => AuthorKind::Operator,
        Author::Expiry => AuthorKind::Expiry,
        Author::Erasure => AuthorKind::Erasure,
    };
    pb::RevisionInfo {
        revision: info.revision.0,
        time_ms: info.time_ms,
        author_kind: author_kind.into(),
        author: info.author.name().unwrap_or_default().to_owned(),
        transaction: info.transaction.map(|id| id.to_string()).unwrap_or_default(),
        change_count: info.change_count,
        has_erased_changes: info.has_erased_changes,
    }
}

fn key_history(history: KeyHistory) -> pb::KeyHistory {
    pb::KeyHistory {
        key: history.key,
        base: history.base.map(key_value),
        changes: history.changes.into_iter().map(key_value).collect(),
        has_erased_versions: history.has_erased_versions,
    }
}

fn parse_query(request: pb::HistoryRequest) -> Result<HistoryQuery, Status> {
    let parse_id = |text: &String| text.parse().map_err(|_| Status::invalid_argument("concur: `transactions` has a damaged id"));
    Ok(HistoryQuery {
        key: request.key,
        range_end: request.range_end,
        from: parse_bound(request.from, "from")?.unwrap_or(HistoryBound::Oldest),
        to: parse_bound(request.to, "to")?.unwrap_or(HistoryBound::Latest),
        keys_only: request.keys_only,
        changed_only: request.changed_only,
        limit: request.limit,
        transactions: request.transactions.iter().map(parse_id).collect::<Result<_, _>>()?,
        cursor: request.cursor,
    })
}

fn parse_bound(bound: Option<pb::Bound>, field: &str) -> Result<Option<HistoryBound>, Status> {
    let Some(bound) = bound else { return Ok(None) };
    match bound.position {
        Some(Position::Revision(revision @ 1..)) => Ok(Some(HistoryBound::Revision(Revision(revision)))),
        Some(Position::TimeMs(time_ms)) => Ok(Some(HistoryBound::TimeMs(time_ms))),
        _ => Err(Status::invalid_argument(format!("concur: `{field}` must have a `revision` of at least 1, or a `time_ms`"))),
    }
}
