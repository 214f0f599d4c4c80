//! Serves `Pipeline.Run`: many commands and reads on one stream, without a task, headers or frames for each.
//!
//! Each call runs the handler of its unary method, and so passes the same checks. The replies that are ready in one poll leave in one
//! frame. A large reply is sent in fragments, which take turns with the other replies.

use crate::NativeFrontend;
use crate::call::{CallContext, is_rejection};
use concur_http::DuplexStream;
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::pipeline_reply::Event;
use concur_proto::concur::v1::pipeline_request::Action;
use futures_util::future::{AbortHandle, AbortRegistration, Abortable};
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::request::Parts;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

const FRAGMENT_BYTES: usize = 16 << 10;
const METADATA_ENTRIES_MAX: usize = 16;
/// No request is read while this many replies wait for the client.
const QUEUED_REPLIES_MAX: usize = 2048;

/// Serves a stream until the client has ended it and has all its replies.
pub(crate) async fn serve(frontend: &NativeFrontend, head: Parts, stream: DuplexStream) {
    let (mut stop_signal, mut is_stopping) = (pin!(stream.stop_signal()), false);
    let mut pipeline = Pipeline { stream, head, context: None, open_calls: BTreeMap::new(), replies: VecDeque::new(), has_ended: false };
    let mut calls = FuturesUnordered::new();
    pipeline.stream.write(&pb::PipelineReply::default());
    let result = poll_fn(|cx| -> Poll<Result<(), Status>> {
        if pipeline.stream.poll_cancelled(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        if !is_stopping && stop_signal.as_mut().poll(cx).is_ready() {
            is_stopping = true;
            pipeline.stream.write(&pb::PipelineReply { id: 0, event: Some(Event::Draining(true)) });
        }
        let may_have_requests = pipeline.read_requests(cx, |call| calls.push(call.run(frontend)))?;
        while let Poll::Ready(Some(reply)) = calls.poll_next_unpin(cx) {
            if let Some(reply) = reply {
                pipeline.replies.push_back(reply);
            }
        }
        pipeline.write_replies(cx);
        if may_have_requests && pipeline.replies.len() < QUEUED_REPLIES_MAX {
            cx.waker().wake_by_ref();
        }
        if pipeline.has_ended && pipeline.open_calls.is_empty() { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await;
    drop(calls);
    pipeline.stream.finish(result.err().unwrap_or_else(|| Status::ok(""))).await;
}

struct Pipeline {
    stream: DuplexStream,
    head: Parts,
    /// The context of the next call.
    context: Option<Arc<CallContext>>,
    /// The calls that are neither answered nor cancelled.
    open_calls: BTreeMap<u64, AbortHandle>,
    replies: VecDeque<Reply>,
    /// Whether the client has sent its last request.
    has_ended: bool,
}

struct Call {
    id: u64,
    request: CallRequest,
    context: Arc<CallContext>,
    cancellation: AbortRegistration,
    permit: OwnedSemaphorePermit,
}

enum CallRequest {
    Execute(pb::ExecuteRequest),
    Read(pb::ReadRequest),
}

struct Reply {
    id: u64,
    event: Event,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Pipeline {
    /// Starts the calls that have arrived. Returns whether it stopped because too many replies are queued.
    fn read_requests(&mut self, cx: &mut Context<'_>, mut start: impl FnMut(Call)) -> Result<bool, Status> {
        if self.has_ended {
            return Ok(false);
        }
        while self.replies.len() < QUEUED_REPLIES_MAX {
            let Poll::Ready(message) = self.stream.poll_message(cx)? else { return Ok(false) };
            let Some(message) = message else {
                self.has_ended = true;
                return Ok(false);
            };
            let request = pb::PipelineRequest::decode(message).map_err(|error| Status::invalid_argument(error.to_string()))?;
            self.handle_request(request, &mut start)?;
        }
        Ok(true)
    }

    fn handle_request(&mut self, request: pb::PipelineRequest, start: impl FnOnce(Call)) -> Result<(), Status> {
        let pb::PipelineRequest { id, metadata, action } = request;
        let context = match (&self.context, metadata) {
            (Some(context), None) => context.clone(),
            (_, metadata) => self.context.insert(call_context(&self.head, &metadata.unwrap_or_default())?).clone(),
        };
        let request = match action {
            Some(Action::Execute(request)) => Some(CallRequest::Execute(request)),
            Some(Action::Read(request)) => Some(CallRequest::Read(request)),
            Some(Action::Cancel(_)) => {
                self.open_calls.remove(&id).iter().for_each(AbortHandle::abort);
                return Ok(());
            }
            None => None,
        };
        let (handle, cancellation) = AbortHandle::new_pair();
        if self.open_calls.insert(id, handle).is_some() {
            return Err(Status::invalid_argument(format!("two calls have the id {id}")));
        }
        match (request, self.stream.reserve_call()) {
            (Some(request), Some(permit)) => start(Call { id, request, context, cancellation, permit }),
            _ => self.replies.push_back(Reply { id, event: Event::Declined(true), _permit: None }),
        }
        Ok(())
    }

    fn write_replies(&mut self, cx: &mut Context<'_>) {
        while self.stream.poll_writable(cx).is_ready()
            && let Some(mut reply) = self.replies.pop_front()
        {
            let id = reply.id;
            if let Event::Result(result) = &mut reply.event
                && result.payload.len() > FRAGMENT_BYTES
                && self.open_calls.contains_key(&id)
            {
                self.stream.write(&pb::PipelineReply { id, event: Some(Event::Fragment(result.payload.split_to(FRAGMENT_BYTES))) });
                self.replies.push_back(reply);
            } else if self.open_calls.remove(&id).is_some() {
                self.stream.write(&pb::PipelineReply { id, event: Some(reply.event) });
            }
        }
        self.stream.flush();
    }
}

impl Call {
    /// `None` if the call is cancelled.
    async fn run(self, frontend: &NativeFrontend) -> Option<Reply> {
        let event = pin!(async {
            match self.request {
                CallRequest::Execute(request) => frontend.handle_execute(&self.context, request).await.map(Event::Result),
                CallRequest::Read(request) => {
                    let read = frontend.handle_read(&self.context, request).await?;
                    Ok(read.map_or(Event::Declined(true), |read| Event::Result(read.result)))
                }
            }
        });
        let event = Abortable::new(event, self.cancellation).await.ok()?.unwrap_or_else(error_event);
        Some(Reply { id: self.id, event, _permit: Some(self.permit) })
    }
}

/// The stream's own headers come first, so a call cannot override those that a proxy has set.
fn call_context(head: &Parts, metadata: &pb::CallMetadata) -> Result<Arc<CallContext>, Status> {
    let Some(metadata) = (metadata.entries.len() <= METADATA_ENTRIES_MAX).then(|| metadata.append_to(head.headers.clone())).flatten()
    else {
        return Err(Status::invalid_argument(format!("a call's metadata must be at most {METADATA_ENTRIES_MAX} valid HTTP headers")));
    };
    Ok(Arc::new(CallContext { is_pipelined: true, ..CallContext::new(metadata, &head.extensions) }))
}

fn error_event(status: Status) -> Event {
    let status = if is_rejection(status.code()) { concur_kv_grpc::not_applied(status) } else { status };
    Event::Error(pb::CallError { code: status.code() as i32, message: status.message().into(), metadata: Some(status.metadata().into()) })
}
