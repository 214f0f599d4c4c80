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

use crate::args::ScaleArgs;
use crate::disk_probe::DiskProbe;
use crate::paced_puts::{CALL_TIMEOUT, PacedPuts, StepStats, record_latency};
use concur_bench::measurement::{Latency, new_histogram};
use concur_bench::{BenchError, Endpoint};

const WATCHERS_PER_STREAM: usize = 100;
/// The distance between consecutively written keys, so that consecutive events go to different streams.
const KEY_STRIDE: u64 = 7919;

/// The open streams.
pub(super) struct Watchers(JoinSet<Result<(), Status>>);

/// Statistics shared by all streams.
struct WatchStats {
    /// When the put to each key was sent.
    sent_at: HashMap<Bytes, Instant>,
    latencies: Histogram<u64>,
    created_count: usize,
    events_received: u64,
}

fn watched_key(number: u64) -> Bytes {
    Bytes::from(format!("scale/watch/{number:06}"))
}

/// Creates the watchers, sends paced puts to their keys, and measures the time from sending each put to receiving its event.
pub(super) async fn open_and_measure(
    args: &ScaleArgs,
    endpoints: &[Endpoint],
    channels: &[Channel],
) -> Result<(Watchers, StepStats), BenchError> {
    let stats =
        Arc::new(Mutex::new(WatchStats { sent_at: HashMap::new(), latencies: new_histogram(), created_count: 0, events_received: 0 }));
    let (progress_tx, mut progress_rx) = watch::channel(());
    let (started_at, mut streams, watcher_count) = (Instant::now(), JoinSet::new(), args.watchers as u64);
    for (stream, first_watcher) in (0..args.watchers).step_by(WATCHERS_PER_STREAM).enumerate() {
        let keys: Vec<Bytes> =
            (first_watcher..args.watchers.min(first_watcher + WATCHERS_PER_STREAM)).map(|number| watched_key(number as u64)).collect();
        streams.spawn(run_stream(channels[stream % channels.len()].clone(), keys, stats.clone(), progress_tx.clone()));
    }
    let timeout_error = |what: &str| BenchError::MeasurementFailed(format!("{what} within {} s", CALL_TIMEOUT.as_secs()));
    let all_created = progress_rx.wait_for(|()| stats.lock().expect("the statistics lock is not poisoned").created_count == args.watchers);
    tokio::time::timeout(CALL_TIMEOUT, all_created).await.map_err(|_| timeout_error("not all watchers were created"))?.ok();
    let elapsed = started_at.elapsed();

    let record_send_time = |number: u64, at: Instant| {
        stats.lock().expect("the statistics lock is not poisoned").sent_at.insert(watched_key(number * KEY_STRIDE % watcher_count), at);
    };
    let value = Bytes::from(vec![b'v'; args.value_bytes]);
    let make_entry = |number: u64| (watched_key(number * KEY_STRIDE % watcher_count), value.clone());
    let paced_puts =
        PacedPuts::run_with(endpoints, args.rate, &DiskProbe::default(), tokio::time::sleep(args.duration), make_entry, record_send_time)
            .await;
    let expected_events = paced_puts.success_count();
    let all_received =
        progress_rx.wait_for(|()| stats.lock().expect("the statistics lock is not poisoned").events_received >= expected_events);
    // Events that have not arrived by this timeout count as missing.
    drop(tokio::time::timeout(Duration::from_secs(10), all_received).await);
    let stats = stats.lock().expect("the statistics lock is not poisoned");
    let error_count = paced_puts.error_count() + expected_events.saturating_sub(stats.events_received);
    Ok((Watchers(streams), StepStats { elapsed, latency: Latency::from_histogram(&stats.latencies), error_count }))
}

async fn run_stream(
    channel: Channel,
    keys: Vec<Bytes>,
    stats: Arc<Mutex<WatchStats>>,
    progress_tx: watch::Sender<()>,
) -> Result<(), Status> {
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
        let mut stats = stats.lock().expect("the statistics lock is not poisoned");
        stats.created_count += usize::from(response.created && !response.canceled);
        for event in response.events {
            let key = event.kv.map(|kv| kv.key).unwrap_or_default();
            stats.events_received += 1;
            if let Some(sent_at) = stats.sent_at.remove(&key) {
                record_latency(&mut stats.latencies, now.saturating_duration_since(sent_at));
            }
        }
        progress_tx.send_replace(());
    }
    Ok(())
}

impl Watchers {
    /// Closes the streams.
    pub(super) async fn close(mut self) {
        self.0.shutdown().await;
    }
}
