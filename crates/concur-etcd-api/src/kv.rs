//! The KV service.

use super::read_levels::ReadMetadata;
use super::{Caller, Etcd, LargeRange, RangeReader, convert, full_read_footprint, kv_error, split_txn, unexpected_reply};
use crate::metrics::Call;
use concur_core::Freshness;
use concur_kv::{Account, Answer, Command, Query, RangeAnswer, RangeQuery, Reply, Revision, SortTarget};
use concur_node::handle::Level;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_server::Kv;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The maximum number of chunks queued for the client of a streamed range.
const CHUNK_QUEUE_MAX: usize = 2;

/// A chunk of a streamed range above this size is read again with fewer keys.
const CHUNK_BYTES_MAX: usize = 8 << 20;

/// The number of keys in the first chunk of a streamed range.
const CHUNK_KEYS_FIRST: i64 = 64;

/// How often a physical compaction polls for completion.
const COMPACTION_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

#[tonic::async_trait]
impl Kv for Etcd {
    type RangeStreamStream = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let (head, request) = split_request(request);
        self.metrics.count(Call::Range, self.do_range(&head, request)).await
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let (head, request) = split_request(request);
        self.metrics.count(Call::Put, self.do_put(&head, request)).await
    }

    async fn delete_range(&self, request: Request<pb::DeleteRangeRequest>) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let (head, request) = split_request(request);
        self.metrics.count(Call::DeleteRange, self.do_delete(&head, request)).await
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let (head, request) = split_request(request);
        self.metrics.count(Call::Txn, self.do_txn(&head, request)).await
    }

    async fn compact(&self, request: Request<pb::CompactionRequest>) -> Result<Response<pb::CompactionResponse>, Status> {
        self.metrics.count(Call::Compact, self.do_compact(request)).await
    }

    async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Result<Response<Self::RangeStreamStream>, Status> {
        self.metrics.count(Call::RangeStream, self.do_range_stream(request)).await
    }
}

impl Etcd {
    pub(super) async fn do_range(&self, head: &Request<()>, request: pb::RangeRequest) -> Result<Response<pb::RangeResponse>, Status> {
        let caller = self.caller(Call::Range, head).await?;
        let read_metadata = ReadMetadata::from_metadata(head.metadata())?;
        let freshness = read_metadata.as_ref().and_then(ReadMetadata::level).unwrap_or_else(|| read_level(request.serializable).into());
        let level = read_level(freshness != Freshness::Strong);
        convert::check_range(&request).map_err(kv_error)?;
        let query = convert::range(request).map_err(kv_error)?;
        if let Some(read_metadata) = &read_metadata {
            self.wait_for_level(read_metadata, freshness, &caller).await?;
        }
        let answer = RangeReader { store: &self.store, asker: &caller.asker, deadline: caller.deadline }.read(query, level).await?;
        let answer = match LargeRange::try_new(self.header(answer.answer.revision), answer) {
            Err((header, answer)) => Response::new(convert::range_response(header, answer)),
            Ok(large) => {
                let mut response = Response::new(pb::RangeResponse::default());
                response.extensions_mut().insert(large);
                response
            }
        };
        match read_metadata {
            Some(read_metadata) => self.attach_token(read_metadata, freshness, false, &caller, answer).await,
            None => Ok(answer),
        }
    }

    pub(super) async fn do_put(&self, head: &Request<()>, request: pb::PutRequest) -> Result<Response<pb::PutResponse>, Status> {
        let caller = self.caller(Call::Put, head).await?;
        let read_metadata = self.before_write(head, &caller).await?;
        let answer = match self.execute(Command::Put(convert::put(request)), &caller).await? {
            Reply::Put(reply) => convert::put_response(self.header(reply.revision), reply),
            _ => return Err(unexpected_reply()),
        };
        self.after_write(read_metadata, &caller, answer).await
    }

    pub(super) async fn do_delete(
        &self,
        head: &Request<()>,
        request: pb::DeleteRangeRequest,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let caller = self.caller(Call::DeleteRange, head).await?;
        let read_metadata = self.before_write(head, &caller).await?;
        let answer = match self.execute(Command::DeleteRange(convert::delete(request)), &caller).await? {
            Reply::DeleteRange(reply) => convert::delete_response(self.header(reply.revision), reply),
            _ => return Err(unexpected_reply()),
        };
        self.after_write(read_metadata, &caller, answer).await
    }

    /// If the request carries a read token, waits until this member has applied everything that the token covers.
    async fn before_write(&self, head: &Request<()>, caller: &Caller) -> Result<Option<Box<ReadMetadata>>, Status> {
        let Some(read_metadata) = ReadMetadata::from_metadata(head.metadata())?.map(Box::new) else { return Ok(None) };
        Box::pin(self.wait_for_level(&read_metadata, Freshness::Causal, caller)).await?;
        Ok(Some(read_metadata))
    }

    /// If the request carried read metadata, adds a token that covers the write.
    async fn after_write<A>(&self, read_metadata: Option<Box<ReadMetadata>>, caller: &Caller, answer: A) -> Result<Response<A>, Status> {
        match read_metadata {
            Some(read_metadata) => {
                Box::pin(self.attach_token(*read_metadata, Freshness::Strong, true, caller, Response::new(answer))).await
            }
            None => Ok(Response::new(answer)),
        }
    }

    pub(super) async fn do_txn(&self, head: &Request<()>, request: pb::TxnRequest) -> Result<Response<pb::TxnResponse>, Status> {
        let caller = self.caller(Call::Txn, head).await?;
        let read_metadata = self.before_write(head, &caller).await?;
        let answer = self.run_txn(request, &caller).await?;
        self.after_write(read_metadata, &caller, answer).await
    }

    async fn run_txn(&self, request: pb::TxnRequest, caller: &Caller) -> Result<pb::TxnResponse, Status> {
        let serializable = all_serializable(&request);
        convert::check_txn(&request, self.limits.txn_ops_max).map_err(kv_error)?;
        let txn = convert::txn(request).map_err(kv_error)?;
        let (txn, split_lists) = split_txn::split(txn).map_err(kv_error)?;
        let reply = if txn.is_read_only() {
            match self.query(Query::Txn(txn), read_level(serializable), caller).await? {
                Answer::Txn(reply) => reply,
                _ => return Err(unexpected_reply()),
            }
        } else {
            match self.execute(Command::Txn(txn), caller).await? {
                Reply::Txn(reply) => reply,
                _ => return Err(unexpected_reply()),
            }
        };
        Ok(convert::txn_response(self.header(reply.revision), split_txn::join(reply, split_lists)))
    }

    async fn do_compact(&self, request: Request<pb::CompactionRequest>) -> Result<Response<pb::CompactionResponse>, Status> {
        let mut caller = self.caller(Call::Compact, &request).await?;
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        let Reply::Done { revision } = self.execute(Command::Compact { revision: Revision(revision) }, &caller).await? else {
            return Err(unexpected_reply());
        };
        // As in etcd, this waits until the versions are removed, or the client gives up.
        while physical && self.read(Level::Eventual, full_read_footprint(), &caller, concur_kv::Kv::is_compacting).await? {
            tokio::time::sleep(COMPACTION_POLL_INTERVAL).await;
            caller.deadline = std::time::Instant::now() + self.limits.request_time_max;
        }
        Ok(Response::new(pb::CompactionResponse { header: self.header(revision) }))
    }

    /// Streams a range in chunks, all at the revision of the first.
    async fn do_range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<ReceiverStream<Result<pb::RangeStreamResponse, Status>>>, Status> {
        let caller = self.caller(Call::RangeStream, &request).await?;
        let request = request.into_inner();
        let level = read_level(request.serializable);
        convert::check_range(&request).map_err(kv_error)?;
        let query = convert::range(request).map_err(kv_error)?;
        if !query.is_in_default_order() {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        if query.is_filtered() {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let (chunks, stream) = mpsc::channel(CHUNK_QUEUE_MAX);
        // With a sort target but no sort order, etcd sorts after applying the limit. That requires a single chunk.
        let keys = if query.sort_target == SortTarget::Key { CHUNK_KEYS_FIRST } else { i64::MAX };
        let first = self.read_chunk(&query, query.limit, keys, level, &caller).await?;
        let streamer =
            RangeStreamer { etcd: self.clone(), asker: caller.asker, remaining_limit: query.limit, chunk_keys: CHUNK_KEYS_FIRST, query };
        tokio::spawn(streamer.send(first, chunks));
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn read_chunk(
        &self,
        query: &RangeQuery,
        remaining_limit: i64,
        keys: i64,
        level: Level,
        caller: &Caller,
    ) -> Result<RangeAnswer, Status> {
        let mut limit = if remaining_limit > 0 { remaining_limit.min(keys) } else { keys };
        let answer = loop {
            let can_shrink = limit > 1 && query.sort_target == SortTarget::Key;
            let query = Query::Range(RangeQuery { limit: if query.count_only { 0 } else { limit }, ..query.clone() });
            if !can_shrink {
                break self.query(query, level, caller).await?;
            }
            match self.query_within(query, CHUNK_BYTES_MAX, level, caller).await? {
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
    asker: Account,
    query: RangeQuery,
    /// The remainder of the client's limit, or 0 for no limit.
    remaining_limit: i64,
    /// The key limit of the previous chunk.
    chunk_keys: i64,
}

impl RangeStreamer {
    async fn send(mut self, first: RangeAnswer, chunks: mpsc::Sender<Result<pb::RangeStreamResponse, Status>>) {
        let count = first.count;
        let header = self.etcd.header(first.revision);
        if self.query.revision == Revision::CURRENT {
            self.query.revision = first.revision;
        }
        let mut answer = first;
        loop {
            let sent = answer.kvs.len() as i64;
            let exhausted = self.remaining_limit > 0 && self.remaining_limit <= sent;
            let is_last = !answer.more || exhausted;
            self.chunk_keys = self.next_chunk_keys(&answer);
            self.remaining_limit -= if self.remaining_limit > 0 { sent } else { 0 };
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
            if chunks.send(Ok(pb::RangeStreamResponse { range_response: Some(chunk) })).await.is_err() || is_last {
                return;
            }
            let deadline = std::time::Instant::now() + self.etcd.limits.request_time_max;
            let caller = Caller { deadline, asker: self.asker.clone() };
            // An eventual read suffices: the first chunk waited for the read barrier, and a revision is the same on every member.
            match self.etcd.read_chunk(&self.query, self.remaining_limit, self.chunk_keys, Level::Eventual, &caller).await {
                Ok(next) => answer = next,
                Err(status) => {
                    let _ = chunks.send(Err(status)).await;
                    return;
                }
            }
        }
    }

    /// Estimates from the previous chunk how many keys fill the next one.
    fn next_chunk_keys(&self, previous: &RangeAnswer) -> i64 {
        let bytes: usize = previous.kvs.iter().map(|kv| kv.key.len() + kv.value.len() + 32).sum();
        let bytes_per_key = (bytes / previous.kvs.len().max(1)).max(1);
        ((self.etcd.limits.range_chunk_bytes / bytes_per_key).max(1) as i64).min(self.chunk_keys * 8)
    }
}

/// Separates a request's metadata and extensions from its message.
fn split_request<Q>(request: Request<Q>) -> (Request<()>, Q) {
    let (metadata, extensions, message) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), message)
}

fn read_level(serializable: bool) -> Level {
    if serializable { Level::Eventual } else { Level::Strong }
}

/// Whether every operation of a transaction is a serializable range.
fn all_serializable(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(range)) => range.serializable,
        _ => false,
    })
}
