//! The KV service.

use super::levels::Wish;
use super::{Caller, Etcd, Large, RangeReader, convert, kv_error, reads_all, unexpected, wide};
use crate::handle::Level;
use crate::metrics::Call;
use concur_core::Freshness;
use concur_kv::{Answer, Asker, Command, Query, RangeAnswer, RangeQuery, Reply, Revision, SortTarget};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::kv_server::Kv;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Chunks of a streamed range that wait for the client.
const CHUNKS_MAX: usize = 2;

/// A chunk of a streamed range above this size is read again with fewer keys.
const CHUNK_BYTES_MAX: usize = 8 << 20;

/// Keys in the first chunk of a streamed range.
const CHUNK_KEYS_FIRST: i64 = 64;

/// How often a physical compaction asks whether it has ended.
const COMPACTION_LOOK: std::time::Duration = std::time::Duration::from_millis(20);

#[tonic::async_trait]
impl Kv for Etcd {
    type RangeStreamStream = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let (head, request) = split(request);
        self.metrics.count(Call::Range, self.do_range(&head, request)).await
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let (head, request) = split(request);
        self.metrics.count(Call::Put, self.do_put(&head, request)).await
    }

    async fn delete_range(&self, request: Request<pb::DeleteRangeRequest>) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let (head, request) = split(request);
        self.metrics.count(Call::DeleteRange, self.do_delete(&head, request)).await
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let (head, request) = split(request);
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
        let wish = Wish::of(head.metadata())?;
        let served = wish.as_ref().and_then(Wish::level).unwrap_or_else(|| level(request.serializable).into());
        let level = level(served != Freshness::Strong);
        convert::check_range(&request).map_err(kv_error)?;
        let query = convert::range(request).map_err(kv_error)?;
        if let Some(wish) = &wish {
            self.wait(wish, served, &caller).await?;
        }
        let answer = RangeReader { store: &self.store, asker: &caller.asker, deadline: caller.deadline }.read(query, level).await?;
        let answer = match Large::of(self.header(answer.answer.revision), answer) {
            Err((header, answer)) => Response::new(convert::range_answer(header, answer)),
            Ok(large) => {
                let mut response = Response::new(pb::RangeResponse::default());
                response.extensions_mut().insert(large);
                response
            }
        };
        match wish {
            Some(wish) => self.covered(wish, served, false, &caller, answer).await,
            None => Ok(answer),
        }
    }

    pub(super) async fn do_put(&self, head: &Request<()>, request: pb::PutRequest) -> Result<Response<pb::PutResponse>, Status> {
        let caller = self.caller(Call::Put, head).await?;
        let wish = self.before_write(head, &caller).await?;
        let answer = match self.execute(Command::Put(convert::put(request)), &caller).await? {
            Reply::Put(reply) => convert::put_reply(self.header(reply.revision), reply),
            _ => return Err(unexpected()),
        };
        self.after_write(wish, &caller, answer).await
    }

    pub(super) async fn do_delete(
        &self,
        head: &Request<()>,
        request: pb::DeleteRangeRequest,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let caller = self.caller(Call::DeleteRange, head).await?;
        let wish = self.before_write(head, &caller).await?;
        let answer = match self.execute(Command::DeleteRange(convert::delete(request)), &caller).await? {
            Reply::DeleteRange(reply) => convert::delete_reply(self.header(reply.revision), reply),
            _ => return Err(unexpected()),
        };
        self.after_write(wish, &caller, answer).await
    }

    /// Waits for what the client has seen and written, if the metadata says what that is.
    async fn before_write(&self, head: &Request<()>, caller: &Caller) -> Result<Option<Box<Wish>>, Status> {
        let Some(wish) = Wish::of(head.metadata())?.map(Box::new) else { return Ok(None) };
        Box::pin(self.wait(&wish, Freshness::Causal, caller)).await?;
        Ok(Some(wish))
    }

    /// Adds the token that covers a write, for a client that carries one.
    async fn after_write<A>(&self, wish: Option<Box<Wish>>, caller: &Caller, answer: A) -> Result<Response<A>, Status> {
        match wish {
            Some(wish) => Box::pin(self.covered(*wish, Freshness::Strong, true, caller, Response::new(answer))).await,
            None => Ok(Response::new(answer)),
        }
    }

    pub(super) async fn do_txn(&self, head: &Request<()>, request: pb::TxnRequest) -> Result<Response<pb::TxnResponse>, Status> {
        let caller = self.caller(Call::Txn, head).await?;
        let wish = self.before_write(head, &caller).await?;
        let answer = self.run_txn(request, &caller).await?;
        self.after_write(wish, &caller, answer).await
    }

    async fn run_txn(&self, request: pb::TxnRequest, caller: &Caller) -> Result<pb::TxnResponse, Status> {
        let serializable = all_serializable(&request);
        convert::check_txn(&request, self.limits.txn_ops_max).map_err(kv_error)?;
        let txn = convert::txn(request).map_err(kv_error)?;
        let (txn, divided) = wide::divide(txn).map_err(kv_error)?;
        let reply = if txn.is_read_only() {
            match self.ask(Query::Txn(txn), level(serializable), caller).await? {
                Answer::Txn(reply) => reply,
                _ => return Err(unexpected()),
            }
        } else {
            match self.execute(Command::Txn(txn), caller).await? {
                Reply::Txn(reply) => reply,
                _ => return Err(unexpected()),
            }
        };
        Ok(convert::txn_reply(self.header(reply.revision), wide::join(reply, divided)))
    }

    async fn do_compact(&self, request: Request<pb::CompactionRequest>) -> Result<Response<pb::CompactionResponse>, Status> {
        let mut caller = self.caller(Call::Compact, &request).await?;
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        let Reply::Done { revision } = self.execute(Command::Compact { revision: Revision(revision) }, &caller).await? else {
            return Err(unexpected());
        };
        // As in etcd, this waits until the versions are removed, or the client gives up.
        while physical && self.read(Level::Eventual, reads_all(), &caller, concur_kv::Kv::is_compacting).await? {
            tokio::time::sleep(COMPACTION_LOOK).await;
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
        let level = level(request.serializable);
        convert::check_range(&request).map_err(kv_error)?;
        let query = convert::range(request).map_err(kv_error)?;
        if !query.is_in_default_order() {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        if query.is_filtered() {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let (chunks, stream) = mpsc::channel(CHUNKS_MAX);
        // A target without an order sorts what the limit leaves, as in a range; that is one chunk.
        let keys = if query.sort_target == SortTarget::Key { CHUNK_KEYS_FIRST } else { i64::MAX };
        let first = self.chunk(&query, query.limit, keys, level, &caller).await?;
        let rest = Chunks { etcd: self.clone(), asker: caller.asker, left: query.limit, keys: CHUNK_KEYS_FIRST, query };
        tokio::spawn(rest.send(first, chunks));
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn chunk(&self, query: &RangeQuery, left: i64, keys: i64, level: Level, caller: &Caller) -> Result<RangeAnswer, Status> {
        let mut limit = if left > 0 { left.min(keys) } else { keys };
        let answer = loop {
            let can_shrink = limit > 1 && query.sort_target == SortTarget::Key;
            let query = Query::Range(RangeQuery { limit: if query.count_only { 0 } else { limit }, ..query.clone() });
            if !can_shrink {
                break self.ask(query, level, caller).await?;
            }
            match self.ask_within(query, CHUNK_BYTES_MAX, level, caller).await? {
                Ok(answer) => break answer,
                Err(_) => limit = (limit / 8).max(1),
            }
        };
        match answer {
            Answer::Range(answer) => Ok(answer),
            _ => Err(unexpected()),
        }
    }
}

/// What is left of a streamed range.
struct Chunks {
    etcd: Etcd,
    /// The store checks the permission for each chunk.
    asker: Asker,
    query: RangeQuery,
    /// What remains of the client's limit; 0: no limit.
    left: i64,
    /// Keys in the chunk before.
    keys: i64,
}

impl Chunks {
    async fn send(mut self, first: RangeAnswer, chunks: mpsc::Sender<Result<pb::RangeStreamResponse, Status>>) {
        let count = first.count;
        let header = self.etcd.header(first.revision);
        if self.query.revision == Revision::CURRENT {
            self.query.revision = first.revision;
        }
        let mut answer = first;
        loop {
            let sent = answer.kvs.len() as i64;
            let exhausted = self.left > 0 && self.left <= sent;
            let last = !answer.more || exhausted;
            self.keys = self.next_size(&answer);
            self.left -= if self.left > 0 { sent } else { 0 };
            if let Some(kv) = answer.kvs.last() {
                self.query.key = [&kv.key[..], &[0]].concat().into();
            }
            let mut chunk = convert::range_answer(None, answer);
            chunk.count = 0;
            if last {
                (chunk.header, chunk.count) = (header, count as i64);
            } else {
                chunk.more = false;
            }
            if chunks.send(Ok(pb::RangeStreamResponse { range_response: Some(chunk) })).await.is_err() || last {
                return;
            }
            let deadline = std::time::Instant::now() + self.etcd.limits.request_time_max;
            let caller = Caller { deadline, asker: self.asker.clone() };
            // The first chunk waited for the read barrier, and a revision once read is the same everywhere.
            match self.etcd.chunk(&self.query, self.left, self.keys, Level::Eventual, &caller).await {
                Ok(next) => answer = next,
                Err(status) => {
                    let _ = chunks.send(Err(status)).await;
                    return;
                }
            }
        }
    }

    /// As many keys as make about one chunk's bytes, judged by the chunk before.
    fn next_size(&self, before: &RangeAnswer) -> i64 {
        let bytes: usize = before.kvs.iter().map(|kv| kv.key.len() + kv.value.len() + 32).sum();
        let each = (bytes / before.kvs.len().max(1)).max(1);
        ((self.etcd.limits.range_chunk_bytes / each).max(1) as i64).min(self.keys * 8)
    }
}

/// A request's metadata and extensions, and its message.
fn split<Q>(request: Request<Q>) -> (Request<()>, Q) {
    let (metadata, extensions, message) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), message)
}

fn level(serializable: bool) -> Level {
    if serializable { Level::Eventual } else { Level::Strong }
}

/// Whether every read of a transaction asked to be serializable.
fn all_serializable(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(range)) => range.serializable,
        _ => false,
    })
}
