//! The watch step of the scale benchmark: many watchers, each on its own key, and the delay from a put to its event.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use hdrhistogram::Histogram;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::Channel;

use crate::disk_probe::DiskProbe;
use crate::measurement::{Latency, histogram};
use crate::paced_puts::{CALL_TIMEOUT, PacedPuts, StepStats, record_latency};
use crate::{BenchError, Endpoint, ScaleArgs};

const WATCHERS_PER_STREAM: usize = 100;
/// The distance between consecutively written keys, so that consecutive events go to different streams.
const STRIDE: u64 = 7919;

/// The open streams.
pub(super) struct Watchers(JoinSet<Result<(), Status>>);

/// Statistics shared by all streams.
struct WatchStats {
    /// When the put to each key was sent.
    sent_at: HashMap<Bytes, Instant>,
    latencies: Histogram<u64>,
    created: usize,
    events_received: u64,
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("scale/watch/{number:06}"))
}

/// Creates the watchers, sends paced puts to their keys, and measures the time from sending each put to receiving its event.
pub(super) async fn open_and_measure(
    args: &ScaleArgs,
    endpoints: &[Endpoint],
    channels: &[Channel],
) -> Result<(Watchers, StepStats), BenchError> {
    let stats = Arc::new(Mutex::new(WatchStats { sent_at: HashMap::new(), latencies: histogram(), created: 0, events_received: 0 }));
    let (changed, mut changes) = watch::channel(());
    let (started_at, mut streams, count) = (Instant::now(), JoinSet::new(), args.watchers as u64);
    for (stream, first) in (0..args.watchers).step_by(WATCHERS_PER_STREAM).enumerate() {
        let keys: Vec<Bytes> = (first..args.watchers.min(first + WATCHERS_PER_STREAM)).map(|number| key(number as u64)).collect();
        streams.spawn(run_stream(channels[stream % channels.len()].clone(), keys, stats.clone(), changed.clone()));
    }
    let failed = |what: &str| BenchError::Failed(format!("{what} within {} s", CALL_TIMEOUT.as_secs()));
    let all_created = changes.wait_for(|()| stats.lock().expect("no watcher panics").created == args.watchers);
    tokio::time::timeout(CALL_TIMEOUT, all_created).await.map_err(|_| failed("not all watchers were created"))?.ok();
    let elapsed = started_at.elapsed();

    let sent = |number: u64, at: Instant| {
        stats.lock().expect("no watcher panics").sent_at.insert(key(number * STRIDE % count), at);
    };
    let value = Bytes::from(vec![b'v'; args.value_bytes]);
    let what = |number: u64| (key(number * STRIDE % count), value.clone());
    let paced = PacedPuts::run_with(endpoints, args.rate, &DiskProbe::default(), tokio::time::sleep(args.duration), what, sent).await;
    let expected_events = paced.succeeded();
    let all_received = changes.wait_for(|()| stats.lock().expect("no watcher panics").events_received >= expected_events);
    // Events that have not arrived by this timeout count as missing.
    drop(tokio::time::timeout(Duration::from_secs(10), all_received).await);
    let stats = stats.lock().expect("no watcher panics");
    let errors = paced.errors() + expected_events.saturating_sub(stats.events_received);
    Ok((Watchers(streams), StepStats { elapsed, latency: Latency::from_histogram(&stats.latencies), errors }))
}

async fn run_stream(channel: Channel, keys: Vec<Bytes>, stats: Arc<Mutex<WatchStats>>, changed: watch::Sender<()>) -> Result<(), Status> {
    let create = |key: Bytes| {
        let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let requests: Vec<WatchRequest> = keys.into_iter().map(create).collect();
    // Keep the request stream open.
    let requests = tokio_stream::StreamExt::chain(tokio_stream::iter(requests), tokio_stream::pending());
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
    while let Some(response) = responses.message().await? {
        let now = Instant::now();
        let mut stats = stats.lock().expect("no watcher panics");
        stats.created += usize::from(response.created && !response.canceled);
        for event in response.events {
            let key = event.kv.map(|kv| kv.key).unwrap_or_default();
            stats.events_received += 1;
            if let Some(sent) = stats.sent_at.remove(&key) {
                record_latency(&mut stats.latencies, now.saturating_duration_since(sent));
            }
        }
        changed.send_replace(());
    }
    Ok(())
}

impl Watchers {
    /// Closes the streams.
    pub(super) async fn close(mut self) {
        self.0.shutdown().await;
    }
}
