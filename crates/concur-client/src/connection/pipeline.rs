//! `Pipeline` carries the commands and reads of a busy connection on one stream, which saves the HTTP/2 request of each.
//!
//! There is no timer: the calls that are queued when the connection next writes leave in one frame. A call never waits for a stream. It is
//! unary unless one is open and has room, so members and proxies that lack pipelines need no other handling.
//!
//! A *retired* stream gets no new calls, and ends with its last one.
//!
//! A member must receive commands in the order in which they were started. If a command takes another *path* (a stream, or unary calls)
//! than unanswered earlier ones, it therefore waits for a *barrier*: an empty call on their path, which the member answers at once.
//! Tasks do this waiting, so a caller that stops polling its future delays no other.

use crate::connection::scope::Scope;
use bytes::Bytes;
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::pipeline_client::PipelineClient;
use concur_proto::concur::v1::pipeline_reply::Event;
use concur_proto::concur::v1::pipeline_request::Action;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::unconstrained;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// The unary calls after which a stream is opened, and their number after a member has refused one.
const CALLS_BEFORE_OPENING: u32 = 64;
const CALLS_AFTER_REFUSAL: u32 = 4096;
/// The commands that stay unary after one had to leave a stream. A mix of large and small commands then needs few barriers.
const COMMANDS_BEFORE_RETURNING: u32 = 1024;
/// The timeout for opening a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// A barrier is abandoned this long after the deadlines of all earlier commands. Their attempts have timed out by then.
const BARRIER_GRACE: Duration = Duration::from_secs(1);
/// A stream is retired after a period of this length without a new call.
const IDLE_PERIOD: Duration = Duration::from_secs(2);
/// A failed call retires no younger stream, so one failing namespace cannot keep the others unary.
const RETIREMENT_AGE_MIN: Duration = Duration::from_secs(1);
/// A larger call would delay the others, and gain little.
const CALL_BYTES_MAX: usize = 16 << 10;
/// Upper bounds of the encoding's overhead: for a call with its cancellation, and for an entry of its metadata.
const CALL_OVERHEAD_BYTES: usize = 80;
const ENTRY_OVERHEAD_BYTES: usize = 10;
/// Half of a member's limit, so that it declines no command.
const OPEN_CALLS_MAX: usize = 2048;
/// All the requests of a stream. This bounds its queue, and is nginx's default limit for a request. Its successor is opened halfway.
const STREAM_BYTES_MAX: usize = 1 << 20;

/// A command or a read.
pub(crate) enum Call {
    Execute(pb::ExecuteRequest),
    Read(pb::ReadRequest),
}

/// The outcome of a call; `None` if it had no effect and must be sent as a unary call.
type Outcome = Option<Result<pb::CallResult, Status>>;

#[derive(Debug)]
pub(crate) struct Pipeline {
    channel: Channel,
    /// The runtime of the channel. A caller's own may stop running while other callers use the stream.
    runtime: Handle,
    state: Mutex<PipelineState>,
    order: Mutex<CommandOrder>,
    /// Each call on a stream has a clone.
    open_calls: Arc<()>,
}

#[derive(Debug, Default)]
struct CommandOrder {
    last_path: Weak<Path>,
    /// The longest timeout of a command so far.
    timeout_ms_max: u32,
    unary_commands_left: u32,
    /// The turn of the next unary command, while a barrier or earlier commands are still waiting.
    next_turn: Option<oneshot::Receiver<()>>,
}

/// A unary command's place in the queue behind a barrier. Dropping a sender starts the next turn.
struct Turn {
    start: oneshot::Receiver<()>,
    end: oneshot::Sender<()>,
}

/// A stream, or `None` for unary calls. Successive commands on one path share this value until they are answered.
type Path = Option<Arc<CallStream>>;

#[derive(Debug)]
struct PipelineState {
    current: Option<Arc<CallStream>>,
    /// The calls that must still ask for a new stream before it is opened; `None` while it is being opened.
    calls_until_opening: Option<u32>,
}

#[derive(Debug)]
struct CallStream {
    opened_at: Instant,
    requests: mpsc::UnboundedSender<pb::PipelineRequest>,
    state: Mutex<StreamState>,
}

#[derive(Debug, Default)]
struct StreamState {
    last_id: u64,
    sent_bytes: usize,
    /// The metadata of the last call.
    metadata: MetadataMap,
    waiters: BTreeMap<u64, Waiter>,
    /// The barriers that `held_requests` wait for.
    barrier_count: usize,
    held_requests: Vec<pb::PipelineRequest>,
    has_ended: bool,
}

#[derive(Debug)]
struct Waiter {
    outcome: oneshot::Sender<Outcome>,
    fragments: Vec<Bytes>,
    bytes_left: usize,
}

/// A call on a stream. Dropping it cancels the call.
struct PendingCall {
    stream: Arc<CallStream>,
    id: u64,
    outcome: oneshot::Receiver<Outcome>,
}

impl Pipeline {
    pub(crate) fn new(channel: Channel) -> Arc<Self> {
        Arc::new(Self {
            channel,
            runtime: Handle::current(),
            order: Default::default(),
            open_calls: Arc::default(),
            state: Mutex::new(PipelineState { current: None, calls_until_opening: Some(CALLS_BEFORE_OPENING) }),
        })
    }

    /// Sends a call on a stream if it can, and otherwise runs `unary`.
    pub(crate) async fn call<F: Future<Output = Result<pb::CallResult, Status>> + Send + 'static>(
        self: &Arc<Self>,
        metadata: MetadataMap,
        call: Call,
        response_bytes_max: usize,
        unary: impl FnOnce() -> F,
    ) -> Result<pb::CallResult, Status> {
        let (message_bytes, action) = match call {
            Call::Execute(request) => (request.namespace.len() + request.token.len() + request.command.len(), Action::Execute(request)),
            Call::Read(request) => (request.namespace.len() + request.token.len() + request.query.len(), Action::Read(request)),
        };
        let bytes = message_bytes + metadata_bytes(&metadata);
        let (pending_call, _path, turn) = {
            let mut order = None;
            if let Action::Execute(request) = &action {
                let order = order.insert(lock(&self.order));
                order.timeout_ms_max = order.timeout_ms_max.max(request.deadline_ms);
            }
            let path = order.as_mut().map(|order| self.choose_path(order, bytes));
            let stream = path.as_deref().map_or_else(|| self.reserve(bytes), Path::clone);
            let pending_call = stream.and_then(|stream| stream.start(metadata, Some(action), response_bytes_max));
            (pending_call, path, order.and_then(|mut order| order.take_turn()))
        };
        if let Some(turn) = turn {
            let (sender, result) = oneshot::channel();
            self.runtime.spawn(turn.run(unary(), sender));
            return result.await.unwrap_or_else(|_| Err(Status::unavailable("the connection's runtime has stopped")));
        }
        if let Some(mut call) = pending_call {
            let _open_call = self.open_calls.clone();
            if let Some(result) = call.outcome().await {
                return result;
            }
        }
        unary().await
    }

    /// Chooses a command's path, on which it cannot overtake an earlier command.
    fn choose_path(self: &Arc<Self>, order: &mut CommandOrder, bytes: usize) -> Arc<Path> {
        order.unary_commands_left = order.unary_commands_left.saturating_sub(1);
        order.next_turn.take_if(|turn| turn.try_recv() != Err(TryRecvError::Empty));
        let stream = if order.unary_commands_left == 0 && order.next_turn.is_none() { self.reserve(bytes) } else { None };
        let (previous, path) = match order.last_path.upgrade() {
            Some(previous) if Option::as_ref(&previous).map(Arc::as_ptr) == stream.as_ref().map(Arc::as_ptr) => return previous,
            previous => (previous, Arc::new(stream)),
        };
        if let Some(previous) = previous {
            let barrier = pass_barrier(previous, self.channel.clone());
            let barrier_timeout = Duration::from_millis(order.timeout_ms_max.into()) + BARRIER_GRACE;
            if let Some(stream) = &*path {
                // The stream holds the calls back. If they took turns instead, each would send a frame of its own.
                lock(&stream.state).barrier_count += 1;
                let path = path.clone();
                self.runtime.spawn(async move {
                    let _ = timeout(barrier_timeout, barrier).await;
                    path.iter().for_each(|stream| stream.release_requests());
                });
            } else {
                let (end, next_turn) = oneshot::channel();
                self.runtime.spawn(async move {
                    let _ = timeout(barrier_timeout, barrier).await;
                    drop(end);
                });
                order.next_turn = Some(next_turn);
                order.unary_commands_left = COMMANDS_BEFORE_RETURNING;
            }
        }
        order.last_path = Arc::downgrade(&path);
        path
    }

    /// The current stream, if it has room for a call of this size.
    fn reserve(self: &Arc<Self>, bytes: usize) -> Path {
        if bytes > CALL_BYTES_MAX || Arc::strong_count(&self.open_calls) > OPEN_CALLS_MAX {
            return None;
        }
        let mut state = lock(&self.state);
        let sent_bytes = state.current.as_ref().map_or(usize::MAX, |stream| {
            let mut stream = lock(&stream.state);
            stream.sent_bytes = stream.sent_bytes.saturating_add(CALL_OVERHEAD_BYTES + bytes);
            stream.sent_bytes
        });
        if sent_bytes > STREAM_BYTES_MAX / 2 {
            self.request_stream(&mut state);
        }
        state.current.clone().filter(|_| sent_bytes <= STREAM_BYTES_MAX)
    }

    /// Retires the current stream after a failed call, so that a load balancer can choose another member.
    pub(crate) fn retire_stream(&self) {
        self.retire_if(|current| current.opened_at.elapsed() >= RETIREMENT_AGE_MIN);
    }

    fn retire_if(&self, condition: impl FnOnce(&CallStream) -> bool) {
        let mut state = lock(&self.state);
        if state.current.take_if(|current| condition(current)).is_some() {
            state.calls_until_opening = state.calls_until_opening.map(|count| count.max(CALLS_BEFORE_OPENING));
        }
    }

    fn request_stream(self: &Arc<Self>, state: &mut PipelineState) {
        if state.calls_until_opening == Some(0) {
            self.runtime.spawn(run_stream(Arc::downgrade(self), self.channel.clone()));
        }
        state.calls_until_opening = state.calls_until_opening.and_then(|count| count.checked_sub(1));
    }
}

impl CommandOrder {
    /// Returns `None` if the command need not wait.
    fn take_turn(&mut self) -> Option<Turn> {
        let (start, (end, next_turn)) = (self.next_turn.take()?, oneshot::channel());
        self.next_turn = Some(next_turn);
        Some(Turn { start, end })
    }
}

impl Turn {
    /// Starts a call in this turn, and runs it for as long as its caller waits for the result.
    async fn run<T>(self, call: impl Future<Output = T>, mut result: oneshot::Sender<T>) {
        let _ = self.start.await;
        // The first poll queues the request on the connection, unless the runtime makes it yield.
        let (mut call, mut end) = (pin!(unconstrained(call)), Some(self.end));
        let output = poll_fn(|context| {
            let poll = if result.poll_closed(context).is_ready() { Poll::Ready(None) } else { call.as_mut().poll(context).map(Some) };
            drop(end.take());
            poll
        });
        if let Some(output) = output.await {
            let _ = result.send(output);
        }
    }
}

impl PendingCall {
    async fn outcome(&mut self) -> Outcome {
        (&mut self.outcome).await.unwrap_or_else(|_| Some(Err(Status::unavailable("the pipeline has ended"))))
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if !self.outcome.is_terminated() {
            let mut state = lock(&self.stream.state);
            if state.waiters.remove(&self.id).is_some() {
                self.stream.send_cancellation(&mut state, self.id);
            }
        }
    }
}

impl CallStream {
    /// Sends a call, unless the stream has ended.
    fn start(self: Arc<Self>, metadata: MetadataMap, action: Option<Action>, response_bytes_max: usize) -> Option<PendingCall> {
        let mut state = lock(&self.state);
        if state.has_ended || self.requests.is_closed() {
            return None;
        }
        let (id, (sender, outcome)) = (state.last_id + 1, oneshot::channel());
        let new_metadata = (state.metadata.as_ref() != metadata.as_ref()).then(|| (&metadata).into());
        if new_metadata.is_none() {
            state.sent_bytes -= metadata_bytes(&metadata);
        }
        self.send(&mut state, pb::PipelineRequest { id, metadata: new_metadata, action });
        (state.last_id, state.metadata) = (id, metadata);
        state.waiters.insert(id, Waiter { outcome: sender, fragments: Vec::new(), bytes_left: response_bytes_max });
        drop(state);
        Some(PendingCall { stream: self, id, outcome })
    }

    fn send(&self, state: &mut StreamState, request: pb::PipelineRequest) {
        if state.barrier_count > 0 {
            state.held_requests.push(request);
        } else {
            // The reader fails the calls of a broken stream.
            let _ = self.requests.send(request);
        }
    }

    fn send_cancellation(&self, state: &mut StreamState, id: u64) {
        self.send(state, pb::PipelineRequest { id, metadata: None, action: Some(Action::Cancel(true)) });
    }

    fn release_requests(&self) {
        let mut state = lock(&self.state);
        state.barrier_count -= 1;
        for request in std::mem::take(&mut state.held_requests) {
            self.send(&mut state, request);
        }
    }

    fn handle_reply(&self, id: u64, event: Event) {
        let mut state = lock(&self.state);
        let Some(mut waiter) = state.waiters.remove(&id) else { return };
        let outcome = match event {
            Event::Fragment(payload) | Event::Result(pb::CallResult { payload, .. }) if payload.len() > waiter.bytes_left => {
                self.send_cancellation(&mut state, id);
                Some(Err(Status::out_of_range("the response is too large: it exceeds `answer_bytes_max`")))
            }
            Event::Fragment(fragment) => {
                waiter.bytes_left -= fragment.len();
                waiter.fragments.push(fragment);
                state.waiters.insert(id, waiter);
                return;
            }
            Event::Result(result) => {
                drop(state);
                // A slice would keep the replies of other calls in memory for as long as the application keeps this one.
                let payload = if waiter.fragments.is_empty() {
                    result.payload.to_vec()
                } else {
                    waiter.fragments.push(result.payload);
                    waiter.fragments.concat()
                };
                Some(Ok(pb::CallResult { payload: payload.into(), ..result }))
            }
            Event::Error(pb::CallError { code, message, metadata }) => {
                let metadata = metadata.and_then(|metadata| metadata.append_to(Default::default()));
                Some(Err(Status::with_metadata(code.into(), message, metadata.unwrap_or_default())))
            }
            Event::Declined(_) => None,
            Event::Draining(_) => return,
        };
        let _ = waiter.outcome.send(outcome);
    }
}

/// Returns once the member has received the earlier calls on a path, or the path has failed.
async fn pass_barrier(path: Arc<Path>, channel: Channel) {
    match Path::clone(&path).map(|stream| stream.start(MetadataMap::new(), None, 0)) {
        Some(Some(mut call)) => drop(call.outcome().await),
        Some(None) => {}
        None => drop(Scope::Cluster.probe(&channel, "").await),
    }
}

fn metadata_bytes(metadata: &MetadataMap) -> usize {
    metadata.as_ref().iter().map(|(name, value)| name.as_str().len() + value.len() + ENTRY_OVERHEAD_BYTES).sum()
}

/// Opens a stream, makes it the current one, and delivers its replies.
async fn run_stream(pipeline: Weak<Pipeline>, channel: Channel) {
    let mut reader = StreamReader { pipeline, stream: Weak::new(), is_open: false, error: Status::unavailable("the pipeline has ended") };
    let (requests, queue) = mpsc::unbounded_channel();
    let open = async {
        let mut replies = PipelineClient::new(channel).run(UnboundedReceiverStream::new(queue)).await.ok()?.into_inner();
        replies.message().await.ok()?.map(|_greeting| replies)
    };
    let Ok(Some(replies)) = timeout(OPEN_TIMEOUT, open).await else { return };
    reader.publish(Arc::new(CallStream { opened_at: Instant::now(), requests, state: Mutex::default() }));
    if let Err(status) = reader.run(replies).await {
        // The status of the stream says nothing about the outcome of its calls.
        reader.error = if status.source().is_some() { status } else { Status::unavailable(status.message()) };
    }
}

/// The receiving end of a stream. Dropping it, even with its runtime, fails the stream's calls and allows a new stream.
struct StreamReader {
    pipeline: Weak<Pipeline>,
    stream: Weak<CallStream>,
    is_open: bool,
    error: Status,
}

impl StreamReader {
    fn publish(&mut self, stream: Arc<CallStream>) {
        (self.stream, self.is_open) = (Arc::downgrade(&stream), true);
        if let Some(pipeline) = self.pipeline.upgrade() {
            *lock(&pipeline.state) = PipelineState { current: Some(stream), calls_until_opening: Some(0) };
        }
    }

    async fn run(&self, replies: Streaming<pb::PipelineReply>) -> Result<(), Status> {
        let (mut delivery, mut previous_id) = (pin!(self.deliver(replies)), 0);
        loop {
            if let Ok(result) = timeout(IDLE_PERIOD, &mut delivery).await {
                return result;
            }
            let Some(last_id) = self.stream.upgrade().map(|stream| lock(&stream.state).last_id) else { return Ok(()) };
            if std::mem::replace(&mut previous_id, last_id) == last_id {
                self.retire();
            }
        }
    }

    async fn deliver(&self, mut replies: Streaming<pb::PipelineReply>) -> Result<(), Status> {
        while let Some(reply) = replies.message().await? {
            match (reply.event, self.stream.upgrade()) {
                (Some(Event::Draining(_)), _) => self.retire(),
                (Some(event), Some(stream)) => stream.handle_reply(reply.id, event),
                _ => {}
            }
        }
        Ok(())
    }

    fn retire(&self) {
        if let Some(pipeline) = self.pipeline.upgrade() {
            pipeline.retire_if(|current| std::ptr::eq(current, self.stream.as_ptr()));
        }
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        if let Some(pipeline) = self.pipeline.upgrade().filter(|_| !self.is_open) {
            lock(&pipeline.state).calls_until_opening = Some(CALLS_AFTER_REFUSAL);
        }
        self.retire();
        let Some(stream) = self.stream.upgrade() else { return };
        let mut state = lock(&stream.state);
        state.has_ended = true;
        for waiter in std::mem::take(&mut state.waiters).into_values() {
            let _ = waiter.outcome.send(Some(Err(self.error.clone())));
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Installs a stream that is never answered, and returns its requests.
    fn install_stalled_stream(pipeline: &Pipeline) -> mpsc::UnboundedReceiver<pb::PipelineRequest> {
        let (requests, queue) = mpsc::unbounded_channel();
        lock(&pipeline.state).current = Some(Arc::new(CallStream { opened_at: Instant::now(), requests, state: Mutex::default() }));
        queue
    }

    async fn execute(pipeline: Arc<Pipeline>, bytes: usize, deadline_ms: u32) {
        let call = Call::Execute(pb::ExecuteRequest { command: vec![0; bytes].into(), deadline_ms, ..Default::default() });
        pipeline.call(MetadataMap::new(), call, 0, || async { Ok(pb::CallResult::default()) }).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_barrier_lasts_until_earlier_commands_have_timed_out() {
        for is_unary in [false, true] {
            let (channel, _endpoints) = Channel::balance_channel::<()>(1);
            let (pipeline, start) = (Pipeline::new(channel), tokio::time::Instant::now());
            let mut first_stream = install_stalled_stream(&pipeline);
            tokio::spawn(execute(pipeline.clone(), 1, 60_000));
            first_stream.recv().await.unwrap();
            if is_unary {
                execute(pipeline, CALL_BYTES_MAX + 1, 30_000).await;
            } else {
                let mut second_stream = install_stalled_stream(&pipeline);
                tokio::spawn(execute(pipeline, 1, 30_000));
                second_stream.recv().await.unwrap();
            }
            assert_eq!(start.elapsed().as_secs(), 60 + BARRIER_GRACE.as_secs(), "unary: {is_unary}");
        }
    }
}
