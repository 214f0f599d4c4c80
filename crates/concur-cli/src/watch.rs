//! `concur watch`: prints the changes to a key or a range of keys.
//!
//! If the connection is lost, the watch resumes at another server, from the revision after the last one received.

use crate::connection::{ConnectArgs, Connection, RequestKind, block_on, client};
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::{OutputArgs, escape_bytes, insert_bytes};
use crate::store::{KeyRangeArgs, NamespaceArgs, NativeStore};
use clap::Args;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_proto::mvccpb::event::EventType;
use concur_proto::mvccpb::{Event, KeyValue};
use serde_json::{Map, Value};
use tonic::{Status, Streaming};

/// Watch a key or a range of keys, and print each change
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    keys: KeyRangeArgs,
    /// Start at this revision [default: the next one]
    #[arg(long, env = "CONCUR_REVISION", default_value = "0", hide_default_value = true, value_parser = clap::value_parser!(i64).range(0..))]
    revision: i64,
    /// Also print the previous value
    #[arg(long, env = "CONCUR_PREVIOUS")]
    previous: bool,
    /// Exit after this many changes
    #[arg(long, env = "CONCUR_COUNT", value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    namespace_args: NamespaceArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl WatchArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            if let Some(namespace) = &self.namespace_args.namespace {
                return self.run_native(namespace).await;
            }
            let mut state = WatchState { next_revision: self.revision, events_remaining: self.count, has_response: false };
            let mut connection = self.connect_args.connect_to_primary().await?;
            loop {
                state.has_response = false;
                match self.print_events(&connection, &mut state).await {
                    StreamEnd::CountReached => return Ok(()),
                    StreamEnd::Failed(failure) => return Err(failure),
                    // The stream failed before any response, so the server rejected the watch.
                    StreamEnd::Disconnected(status) if !state.has_response => {
                        return Err(connection.to_failure(RequestKind::Read, &status).await);
                    }
                    StreamEnd::Disconnected(_) => print_message(
                        MessageKind::Note,
                        &format!("lost the connection to {}; resuming the watch at revision {}", connection.endpoint, state.next_revision),
                    ),
                }
                connection = self.connect_args.connect_to_primary().await?;
            }
        })
    }

    /// Watches over the native API, whose client resumes automatically.
    async fn run_native(&self, namespace: &str) -> CliResult {
        let (key, range_end) = self.keys.to_etcd_range();
        let revision = u64::try_from(self.revision).unwrap_or(0);
        let mut events = NativeStore::open(&self.connect_args, namespace).await?.watch(key, range_end, revision, self.previous).await?;
        let mut remaining_count = self.count;
        loop {
            for event in events.next().await? {
                self.output.print_stream_item(&event_json(&event), |is_wide| event_text(&event, is_wide))?;
                remaining_count = remaining_count.map(|remaining_count| remaining_count - 1);
                if remaining_count == Some(0) {
                    return Ok(());
                }
            }
        }
    }

    async fn print_events(&self, connection: &Connection, state: &mut WatchState) -> StreamEnd {
        let (key, range_end) = self.keys.to_etcd_range();
        let create_request =
            pb::WatchCreateRequest { key, range_end, start_revision: state.next_revision, prev_kv: self.previous, ..Default::default() };
        let mut stream = match open_stream(connection, create_request).await {
            Ok(stream) => stream,
            Err(status) => return StreamEnd::Disconnected(status),
        };
        loop {
            let response = match stream.message().await {
                Ok(Some(response)) => response,
                Ok(None) => return StreamEnd::Disconnected(Status::unavailable("the server ended the watch")),
                Err(status) => return StreamEnd::Disconnected(status),
            };
            state.has_response = true;
            if response.canceled {
                return StreamEnd::Failed(cancellation_failure(&response));
            }
            for event in &response.events {
                if let Err(failure) = self.output.print_stream_item(&event_json(event), |is_wide| event_text(event, is_wide)) {
                    return StreamEnd::Failed(failure);
                }
                if state.count_event() {
                    return StreamEnd::CountReached;
                }
            }
            state.advance(&response);
        }
    }
}

/// The progress of a watch.
struct WatchState {
    /// The first revision not received yet; 0 for the next one.
    next_revision: i64,
    events_remaining: Option<u64>,
    /// Whether the current server has sent a response.
    has_response: bool,
}

impl WatchState {
    fn advance(&mut self, response: &pb::WatchResponse) {
        let last_event_revision = response.events.iter().filter_map(|event| event.kv.as_ref()).map(|kv| kv.mod_revision).max();
        let creation_revision = response.header.as_ref().filter(|_| self.next_revision == 0).map(|header| header.revision);
        self.next_revision = last_event_revision
            .or(creation_revision)
            .map_or(self.next_revision, |latest_revision| self.next_revision.max(latest_revision + 1));
    }

    fn count_event(&mut self) -> bool {
        self.events_remaining = self.events_remaining.map(|remaining_count| remaining_count - 1);
        self.events_remaining == Some(0)
    }
}

enum StreamEnd {
    CountReached,
    Disconnected(Status),
    Failed(Failure),
}

/// Opens a stream with one watch.
async fn open_stream(connection: &Connection, create_request: pb::WatchCreateRequest) -> Result<Streaming<pb::WatchResponse>, Status> {
    let (sender, stream) = tokio::sync::mpsc::channel(1);
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create_request)) };
    sender.send(request).await.map_err(|_| Status::internal("the request channel is closed"))?;
    // An etcd API server cancels all watches when the request stream ends, so the sender must live as long as the stream.
    let requests = RequestStream { stream, _sender: sender };
    let open_result = tokio::time::timeout(connection.timeout, async { client!(WatchClient, connection).watch(requests).await });
    Ok(open_result.await.map_err(|_| Status::deadline_exceeded("no response within --timeout"))??.into_inner())
}

/// A request stream that stays open until it is dropped.
struct RequestStream {
    stream: tokio::sync::mpsc::Receiver<pb::WatchRequest>,
    _sender: tokio::sync::mpsc::Sender<pb::WatchRequest>,
}

impl tokio_stream::Stream for RequestStream {
    type Item = pb::WatchRequest;

    fn poll_next(mut self: std::pin::Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> std::task::Poll<Option<Self::Item>> {
        self.stream.poll_recv(cx)
    }
}

fn cancellation_failure(response: &pb::WatchResponse) -> Failure {
    if response.compact_revision > 0 {
        let oldest_revision = response.compact_revision;
        return Failure::new(
            ExitStatus::Failure,
            format!("the requested revision was compacted: start at --revision {oldest_revision} or later"),
        );
    }
    Failure::new(ExitStatus::Failure, format!("the server ended the watch: {}", response.cancel_reason))
}

fn split_event(event: &Event) -> (&'static str, KeyValue) {
    let kind = if event.r#type == EventType::Delete as i32 { "delete" } else { "put" };
    (kind, event.kv.clone().unwrap_or_default())
}

fn event_json(event: &Event) -> Value {
    let (kind, kv) = split_event(event);
    let mut fields = Map::new();
    fields.insert("kind".into(), kind.into());
    insert_bytes(&mut fields, "key", &kv.key);
    if kind == "put" {
        insert_bytes(&mut fields, "value", &kv.value);
    }
    fields.insert("revision".into(), kv.mod_revision.into());
    if let Some(previous) = &event.prev_kv {
        insert_bytes(&mut fields, "previous", &previous.value);
    }
    Value::Object(fields)
}

fn event_text(event: &Event, is_wide: bool) -> String {
    let (kind, kv) = split_event(event);
    let mut text = format!("{:<8}  {kind:<6}  {}", kv.mod_revision, escape_bytes(&kv.key));
    if kind == "put" {
        text += &format!("  {}", escape_bytes(&kv.value));
    }
    if let Some(previous) = &event.prev_kv {
        text += &format!("  was {}", escape_bytes(&previous.value));
    }
    if is_wide && kv.version > 0 {
        text += &format!("  version {}", kv.version);
    }
    text + "\n"
}
