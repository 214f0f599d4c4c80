//! The KV service.

use super::read_levels::ReadMetadata;
use super::{
    Etcd, LargeRange, RangeReader, RequestContext, convert, full_read_footprint, kv_error_status, paced, per_key, split_txn,
    unexpected_reply,
};
use crate::answer_budget::{answer_bytes, key_value_bytes};
use crate::call_meter::response_bytes;
use crate::metrics::Call;
use crate::page_limit::PageLimit;
use concur_access::user_name;
use concur_http::ResponseCharge;
use concur_http::overload::unread_responses_status;
use concur_http::scheduling::{admit_in_order, bulk_task, mark_bulk, response_budget};
use concur_kv::{Account, Answer, Command, LazyRange, Query, RangeAnswer, RangeQuery, Reply, Revision, SortTarget};
use concur_kv_grpc::{ReadSummary, ResponseLimit, WriteSummary, measure_error, range_fingerprint};
use concur_node::handle::Level;
use concur_node::requests::{RequestMeter, annotate};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_server::Kv;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, TryFutureExt, TryStreamExt};
use prost::Message;
use std::pin::pin;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The maximum number of chunks queued for the client of a streamed range.
const CHUNK_QUEUE_MAX: usize = 2;

/// A chunk of a streamed range above this size is read again with fewer keys.
const CHUNK_BYTES_MAX: usize = 8 << 20;

/// The number of keys in the first chunk of a streamed range.
const FIRST_CHUNK_KEYS: i64 = 64;

/// How often a physical compaction polls for completion.
const COMPACTION_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

type RangeChunks = BoxStream<'static, Result<pb::RangeStreamResponse, Status>>;

concur_kv_grpc::grpc_service!(
    impl Kv for Etcd {
        type RangeStreamStream = RangeChunks;

        async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
            serve_routed(self, request).await
        }

        async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
            serve_routed(self, request).await
        }

        async fn delete_range(&self, request: Request<pb::DeleteRangeRequest>) -> Result<Response<pb::DeleteRangeResponse>, Status> {
            serve_routed(self, request).await
        }

        async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
            serve_routed(self, request).await
        }

        async fn compact(&self, request: Request<pb::CompactionRequest>) -> Result<Response<pb::CompactionResponse>, Status> {
            self.meter(Call::Compact, &request).run(self.handle_compact(request)).await
        }

        async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Result<Response<RangeChunks>, Status> {
            self.meter(Call::RangeStream, &request).run_unsized(self.handle_range_stream(request)).await
        }
    }
);

/// A request type that the fast path serves.
pub(crate) trait Unary: Message + Default + 'static {
    const CALL: Call;
    type ResponseMessage: Message;

    fn run(
        self,
        etcd: &Etcd,
        head: &Request<()>,
        meter: &RequestMeter<'_>,
    ) -> impl Future<Output = Result<Response<Self::ResponseMessage>, Status>> + Send;
}

macro_rules! unary {
    ($($call:ident: $run:ident($request:ident) -> $response:ident;)*) => {$(
        impl Unary for pb::$request {
            const CALL: Call = Call::$call;
            type ResponseMessage = pb::$response;

            fn run(self, etcd: &Etcd, head: &Request<()>, meter: &RequestMeter<'_>) -> impl Future<Output = Result<Response<pb::$response>, Status>> + Send {
                etcd.$run(head, meter, self)
            }
        }
    )*};
}

unary! {
    Range: handle_range(RangeRequest) -> RangeResponse;
    Put: handle_put(PutRequest) -> PutResponse;
    DeleteRange: handle_delete(DeleteRangeRequest) -> DeleteRangeResponse;
    Txn: handle_txn(TxnRequest) -> TxnResponse;
}

/// Serves such a request outside the fast path.
async fn serve_routed<Q: Unary>(etcd: &Etcd, request: Request<Q>) -> Result<Response<Q::ResponseMessage>, Status> {
    let mut meter = etcd.meter(Q::CALL, &request);
    let (head, message) = split_request(request);
    let result = meter.request.scope(pin!(message.run(etcd, &head, &meter.request))).await;
    meter.finish(&result, response_bytes);
    result
}

impl Etcd {
    async fn handle_range(
        &self,
        head: &Request<()>,
        meter: &RequestMeter<'_>,
        request: pb::RangeRequest,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let context = self.authorize_request(Call::Range, head).await?;
        // The rare steps are boxed, so that the future of every read stays small.
        let read_metadata = ReadMetadata::from_metadata(head.metadata())?.map(Box::new);
        let (freshness, query) = parse_range(request, read_metadata.as_deref())?;
        if let Some(revision) = read_metadata.as_deref().and_then(ReadMetadata::revalidated_revision) {
            return Box::pin(self.revalidate_range(query, revision, read_metadata.unwrap_or_default(), &context)).await;
        }
        // `etcdctl endpoint health` reads this key.
        let is_health_check = || query.key == "health" && query.range_end.is_empty();
        self.check_shard(|shard| if is_health_check() { Ok(()) } else { shard.check_range(&query.key, &query.range_end) })?;
        let summary = ReadSummary::of(&query);
        let page_limit = if query.limit > 0 { PageLimit::from_metadata(head.metadata())? } else { None };
        if let Some(read_metadata) = &read_metadata {
            Box::pin(self.wait_for_level(read_metadata, freshness, &context)).await?;
        }
        let started_at = std::time::Instant::now();
        let pending = meter.begin_wait();
        let last_step = match self.read_range(query, read_level(freshness != Level::Strong), &context).inspect(|_| pending.end()).await {
            Ok(mut range) => {
                if let Some(page_limit) = page_limit {
                    page_limit.truncate(&mut range);
                }
                annotate(|record| record.revision = range.answer.revision.0.unsigned_abs());
                let mut answer = self.range_response(range, &context);
                self.announce_local_reads(&mut answer);
                summary.measure(meter, head.metadata().as_ref(), freshness, || response_fingerprint(&answer));
                concur_http::scheduling::record_success((&self.namespace, freshness == Level::Strong), started_at, context.deadline);
                let Some(read_metadata) = read_metadata else { return Ok(answer) };
                self.attach_token(*read_metadata, freshness, false, &context, answer).boxed()
            }
            Err(status) => {
                measure_error(&self.request_log, &status);
                paced(status, context.deadline).map(Err).boxed()
            }
        };
        last_step.await
    }

    async fn revalidate_range(
        &self,
        range: RangeQuery,
        revision: Revision,
        read_metadata: Box<ReadMetadata>,
        context: &RequestContext,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        if self.is_per_key() {
            return Err(kv_error_status(concur_kv::KvError::OrderedPerKey));
        }
        let query = Query::Revalidate { key: range.key, range_end: range.range_end, revision };
        let Answer::Range(answer) = self.query(query, Level::Strong, context).await? else { return Err(unexpected_reply()) };

        let response = context.response(convert::range_response(self.header(answer.revision), answer));
        self.attach_token(*read_metadata, Level::Strong, false, context, response).await
    }

    fn read_range<'a>(
        &'a self,
        query: RangeQuery,
        level: Level,
        context: &'a RequestContext,
    ) -> impl Future<Output = Result<LazyRange, Status>> {
        if self.is_per_key() {
            let answer = Box::pin(self.read_range_per_key(query, level, context));
            return answer.map_ok(|answer| LazyRange { answer, stored: Vec::new() }).left_future();
        }
        annotate(|record| record.add_operation("range", &query.key, &query.range_end));
        RangeReader { store: &self.store, account: &context.account, deadline: context.deadline }.read(query, level).right_future()
    }

    fn range_response(&self, range: LazyRange, context: &RequestContext) -> Response<pb::RangeResponse> {
        let header = self.header(range.answer.revision);
        if self.is_per_key() {
            return context.response(convert::range_response(header, range.answer));
        }
        match LargeRange::try_new(header, range) {
            Err((header, answer)) => Response::new(convert::range_response(header, answer)),
            Ok(large_range) => {
                let mut response = Response::new(pb::RangeResponse::default());
                response.extensions_mut().insert(large_range);
                response
            }
        }
    }

    async fn handle_put(
        &self,
        head: &Request<()>,
        meter: &RequestMeter<'_>,
        request: pb::PutRequest,
    ) -> Result<Response<pb::PutResponse>, Status> {
        let (context, read_metadata) = self.admit(Call::Put, head, || true).await?;
        let response = match self.execute_measured(Command::Put(convert::put(request)), head, meter, &context).await? {
            Reply::Put(reply) => convert::put_response(self.header(reply.revision), reply),
            _ => return Err(unexpected_reply()),
        };
        self.attach_write_token(read_metadata, &context, response).await
    }

    async fn handle_delete(
        &self,
        head: &Request<()>,
        meter: &RequestMeter<'_>,
        request: pb::DeleteRangeRequest,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let (context, read_metadata) = self.admit(Call::DeleteRange, head, || true).await?;
        let response = match self.execute_measured(Command::DeleteRange(convert::delete(request)), head, meter, &context).await? {
            Reply::DeleteRange(reply) => convert::delete_response(self.header(reply.revision), reply),
            _ => return Err(unexpected_reply()),
        };
        self.attach_write_token(read_metadata, &context, response).await
    }

    /// Executes a client's write, and counts it in the namespace's measurements.
    fn execute_measured<'a>(
        &'a self,
        command: Command,
        head: &'a Request<()>,
        meter: &'a RequestMeter<'_>,
        context: &'a RequestContext,
    ) -> impl Future<Output = Result<Reply, Status>> + 'a {
        let measurement = self.hosting.as_ref().zip(WriteSummary::of(&command));
        let pending = meter.begin_wait();
        // A combinator holds the inner future once; an async block would hold it twice, and copy it.
        self.execute(command, context).inspect(move |result| {
            pending.end();
            match (measurement, result) {
                (Some((hosting, summary)), Ok(_)) => summary.measure(meter, &hosting.group, head.metadata().as_ref()),
                (Some(_), Err(status)) => measure_error(&self.request_log, status),
                (None, _) => {}
            }
        })
    }

    /// Authorises a request and waits for its read token. A write then waits for the connection's earlier writes.
    async fn admit(
        &self,
        call: Call,
        head: &Request<()>,
        is_write: impl Fn() -> bool,
    ) -> Result<(RequestContext, Option<Box<ReadMetadata>>), Status> {
        annotate(|record| record.is_write = is_write());
        let admission = pin!(async {
            let context = self.authorize_request(call, head).await?;
            let read_metadata = self.wait_for_read_token(head, &context).await?;
            Ok((context, read_metadata))
        });
        admit_in_order(admission, move || is_write().then(|| self.write_queue_id())).await
    }

    /// If the request carries a read token, waits until this member has applied everything that the token covers.
    pub(super) async fn wait_for_read_token(
        &self,
        head: &Request<()>,
        context: &RequestContext,
    ) -> Result<Option<Box<ReadMetadata>>, Status> {
        let Some(read_metadata) = ReadMetadata::from_metadata(head.metadata())?.map(Box::new) else { return Ok(None) };
        Box::pin(self.wait_for_level(&read_metadata, Level::Causal, context)).await?;
        Ok(Some(read_metadata))
    }

    /// If the request carried read metadata, adds a token that covers the write.
    pub(super) async fn attach_write_token<A>(
        &self,
        read_metadata: Option<Box<ReadMetadata>>,
        context: &RequestContext,
        message: A,
    ) -> Result<Response<A>, Status> {
        match read_metadata {
            Some(read_metadata) => Box::pin(self.attach_token(*read_metadata, Level::Strong, true, context, context.response(message)))
                .await
                .map_err(failure_after_write),
            None => Ok(context.response(message)),
        }
    }

    async fn handle_txn(
        &self,
        head: &Request<()>,
        meter: &RequestMeter<'_>,
        request: pb::TxnRequest,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let (context, read_metadata) = self.admit(Call::Txn, head, || has_write(&request)).await?;
        let is_serializable = is_all_serializable(&request);
        let level = self.wait_if_serializable(is_serializable, read_metadata.as_deref(), &context).await?;
        let response = self.run_txn(head, meter, request, level != Level::Strong, &context).await?;
        match read_metadata {
            Some(read_metadata) if is_serializable => {
                Box::pin(self.attach_token(*read_metadata, level, true, &context, context.response(response))).await
            }
            read_metadata => self.attach_write_token(read_metadata, &context, response).await,
        }
    }

    async fn run_txn(
        &self,
        head: &Request<()>,
        meter: &RequestMeter<'_>,
        request: pb::TxnRequest,
        is_serializable: bool,
        context: &RequestContext,
    ) -> Result<pb::TxnResponse, Status> {
        convert::check_txn(&request, self.limits.txn_ops_max).map_err(kv_error_status)?;
        let txn = convert::txn(request).map_err(kv_error_status)?;
        if self.is_per_key() {
            per_key::check_txn(&txn)?;
        }
        let (txn, split_lists) = split_txn::split(txn).map_err(kv_error_status)?;
        let reply = if txn.is_read_only() {
            let level = read_level(is_serializable);
            let response_limit = ResponseLimit::from_metadata(head.metadata())?;
            let pending = meter.begin_wait();
            let result = match response_limit {
                Some(limit) => Box::pin(self.query_limited(Query::Txn(txn), limit, level, context)).await,
                None => self.query(Query::Txn(txn), level, context).await,
            };
            pending.end();
            match &result {
                Ok(_) => ReadSummary::default().measure(meter, head.metadata().as_ref(), level, || 0),
                Err(status) => measure_error(&self.request_log, status),
            }
            match result? {
                Answer::Txn(reply) => reply,
                _ => return Err(unexpected_reply()),
            }
        } else {
            match self.execute_measured(Command::Txn(txn), head, meter, context).await? {
                Reply::Txn(reply) => reply,
                _ => return Err(unexpected_reply()),
            }
        };
        let mut response = convert::txn_response(self.header(reply.revision), split_txn::flatten_reply(reply, split_lists));
        if self.is_per_key() {
            per_key::set_txn_revision(&mut response);
        }
        Ok(response)
    }

    async fn query_limited(&self, query: Query, limit: ResponseLimit, level: Level, context: &RequestContext) -> Result<Answer, Status> {
        match self.query_within(query, limit.bytes(), level, context).await? {
            // A store that is ordered per key builds its answer without regard to the limit.
            Ok(answer) if !self.is_per_key() || answer_bytes(&answer) <= limit.bytes() => Ok(answer),
            _ => Err(limit.exceeded_status()),
        }
    }

    async fn handle_compact(&self, request: Request<pb::CompactionRequest>) -> Result<Response<pb::CompactionResponse>, Status> {
        let mut context = self.authorize_in_order(Call::Compact, &request).await?;
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        let Reply::Done { revision } = self.execute(Command::Compact { revision: Revision(revision) }, &context).await? else {
            return Err(unexpected_reply());
        };
        // As in etcd, this waits until the versions are removed, or the client gives up.
        while physical
            && self
                .read(Level::Eventual, full_read_footprint(), &context, concur_kv::Kv::is_compacting)
                .await
                .map_err(failure_after_write)?
        {
            tokio::time::sleep(COMPACTION_POLL_INTERVAL).await;
            context.deadline = std::time::Instant::now() + self.limits.request_timeout;
        }
        Ok(context.response(pb::CompactionResponse { header: self.header(revision) }))
    }

    /// Streams a range in chunks, all at the revision of the first.
    async fn handle_range_stream(&self, request: Request<pb::RangeRequest>) -> Result<Response<RangeChunks>, Status> {
        let context = self.authorize_request(Call::RangeStream, &request).await?;
        let read_metadata = ReadMetadata::from_metadata(request.metadata())?;
        let request = request.into_inner();
        let freshness = self.wait_if_serializable(request.serializable, read_metadata.as_ref(), &context).await?;
        let level = read_level(freshness != Level::Strong);
        convert::check_range(&request).map_err(kv_error_status)?;
        let query = convert::range(request).map_err(kv_error_status)?;
        if !query.is_in_default_order() {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        if query.is_filtered() {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let (chunks, stream) = mpsc::channel(CHUNK_QUEUE_MAX);
        // With a sort target but no sort order, etcd sorts after applying the limit. That requires a single chunk.
        let keys_max = if query.sort_target == SortTarget::Key { FIRST_CHUNK_KEYS } else { i64::MAX };
        let first_chunk = match self.is_per_key() {
            // No revision would keep further chunks consistent with the first.
            true => self.read_range_per_key(query.clone(), level, &context).await?,
            false => self.read_chunk(&query, query.limit, keys_max, level, &context).await?,
        };
        let streamer = RangeStreamer {
            etcd: self.clone(),
            account: context.account,
            remaining_limit: query.limit,
            chunk_keys: FIRST_CHUNK_KEYS,
            query,
        };
        tokio::spawn(bulk_task(streamer.send(charge_chunk(first_chunk)?, chunks)));
        mark_bulk();
        Ok(Response::new(Box::pin(ReceiverStream::new(stream).map_ok(|(chunk, _charge)| chunk))))
    }

    async fn read_chunk(
        &self,
        query: &RangeQuery,
        remaining_limit: i64,
        keys_max: i64,
        level: Level,
        context: &RequestContext,
    ) -> Result<RangeAnswer, Status> {
        let mut limit = if remaining_limit > 0 { remaining_limit.min(keys_max) } else { keys_max };
        let answer = loop {
            let can_shrink = limit > 1 && query.sort_target == SortTarget::Key;
            let query = Query::Range(RangeQuery { limit: if query.count_only { 0 } else { limit }, ..query.clone() });
            if !can_shrink {
                break self.query(query, level, context).await?;
            }
            match self.query_within(query, CHUNK_BYTES_MAX, level, context).await? {
                Ok(answer) => break answer,
                Err(_) => limit = (limit / 8).max(1),
            }
        };
        match answer {
            Answer::Range(answer) => Ok(answer),
            _ => Err(unexpected_reply()),
        }
    }
}

/// The state of a streamed range after its first chunk.
struct RangeStreamer {
    etcd: Etcd,
    /// The store checks the permission for each chunk.
    account: Account,
    query: RangeQuery,
    /// The remainder of the client's limit, or 0 for no limit.
    remaining_limit: i64,
    /// The key limit of the previous chunk.
    chunk_keys: i64,
}

impl RangeStreamer {
    async fn send(
        mut self,
        (first_chunk, mut charge): (RangeAnswer, ResponseCharge),
        chunks: mpsc::Sender<Result<(pb::RangeStreamResponse, ResponseCharge), Status>>,
    ) {
        let count = first_chunk.count;
        let header = self.etcd.header(first_chunk.revision);
        if self.query.revision == Revision::CURRENT {
            self.query.revision = first_chunk.revision;
        }
        let mut answer = first_chunk;
        loop {
            let sent_count = answer.kvs.len() as i64;
            let is_limit_reached = self.remaining_limit > 0 && self.remaining_limit <= sent_count;
            let is_last = !answer.more || is_limit_reached;
            self.chunk_keys = self.next_chunk_keys(&answer);
            self.remaining_limit -= if self.remaining_limit > 0 { sent_count } else { 0 };
            if let Some(kv) = answer.kvs.last() {
                self.query.key = [&kv.key[..], &[0]].concat().into();
            }
            let mut chunk = convert::range_response(None, answer);
            chunk.count = 0;
            if is_last {
                (chunk.header, chunk.count) = (header, count as i64);
            } else {
                chunk.more = false;
            }
            if chunks.send(Ok((pb::RangeStreamResponse { range_response: Some(chunk) }, charge))).await.is_err() || is_last {
                return;
            }
            let deadline = std::time::Instant::now() + self.etcd.limits.request_timeout;
            let context = RequestContext::new(deadline, self.account.clone());
            // An eventual read suffices: the first chunk waited for the read barrier, and a revision is the same on every member.
            let read_chunk = async {
                annotate(|record| record.set_user(user_name(&self.account)));
                charge_chunk(self.etcd.read_chunk(&self.query, self.remaining_limit, self.chunk_keys, Level::Eventual, &context).await?)
            };
            let result = self.etcd.meter_named("range_stream_chunk", &Default::default(), 0).run_unsized(read_chunk).await;
            drop(context);
            match result {
                Ok(next) => (answer, charge) = next,
                Err(status) => {
                    let _ = chunks.send(Err(status)).await;
                    return;
                }
            }
        }
    }

    /// Estimates from the previous chunk how many keys fill the next one.
    fn next_chunk_keys(&self, previous_chunk: &RangeAnswer) -> i64 {
        let bytes: usize = previous_chunk.kvs.iter().map(|kv| kv.key.len() + kv.value.len() + 32).sum();
        let bytes_per_key = (bytes / previous_chunk.kvs.len().max(1)).max(1);
        ((self.etcd.limits.range_chunk_bytes / bytes_per_key).max(1) as i64).min(self.chunk_keys * 8)
    }
}

/// Counts a chunk as an unread response while it waits for its client.
fn charge_chunk(chunk: RangeAnswer) -> Result<(RangeAnswer, ResponseCharge), Status> {
    annotate(|record| record.sent_bytes = key_value_bytes(&chunk.kvs));
    let charge = response_budget().unwrap_or_default().reserve(key_value_bytes(&chunk.kvs));
    Ok((chunk, charge.ok_or_else(unread_responses_status)?))
}

/// Separates a request's metadata and extensions from its message.
pub(super) fn split_request<Q>(request: Request<Q>) -> (Request<()>, Q) {
    let (metadata, extensions, message) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), message)
}

fn parse_range(request: pb::RangeRequest, read_metadata: Option<&ReadMetadata>) -> Result<(Level, RangeQuery), Status> {
    let freshness = read_metadata.and_then(ReadMetadata::level).unwrap_or_else(|| read_level(request.serializable));
    convert::check_range(&request).map_err(kv_error_status)?;
    Ok((freshness, convert::range(request).map_err(kv_error_status)?))
}

fn response_fingerprint(response: &Response<pb::RangeResponse>) -> u64 {
    match response.extensions().get::<LargeRange>() {
        // The keys of a streamed response are not at hand, so it equals no other.
        Some(_) => concur_node::random::random(),
        None => range_fingerprint(response.get_ref().count as u64, response.get_ref().kvs.iter().map(|kv| kv.mod_revision)),
    }
}

pub(super) fn read_level(is_serializable: bool) -> Level {
    if is_serializable { Level::Eventual } else { Level::Strong }
}

pub(super) fn has_write(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(_)) | None => false,
        Some(pb::request_op::Request::RequestTxn(nested_txn)) => has_write(nested_txn),
        Some(_) => true,
    })
}

/// Whether every operation of a transaction is a serializable range.
fn is_all_serializable(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(range)) => range.serializable,
        _ => false,
    })
}

/// The status for a failed step after a command was applied. The step's own status may invite a retry, or say that nothing was applied.
fn failure_after_write(status: Status) -> Status {
    Status::unknown(format!("concur: the request was executed, but its response could not be completed: {}", status.message()))
}
