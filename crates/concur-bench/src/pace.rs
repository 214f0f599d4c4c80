//! Puts at an even pace, whatever the servers do.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_proto::etcdserverpb::PutRequest;
use concur_proto::etcdserverpb::kv_client::KvClient;
use hdrhistogram::Histogram;
use tokio::task::LocalSet;
use tonic::transport::{Channel, Endpoint as Dial};

use crate::compare::CONNECTIONS_MAX;
use crate::measure::{LATENCY_NS_MAX, Latency, histogram};
use crate::{BenchError, Endpoint};

/// What a step measured.
pub(crate) struct Seen {
    pub(crate) took: Duration,
    pub(crate) latency: Latency,
    pub(crate) errors: u64,
}

/// What is put, and how often.
pub(crate) struct Pace {
    /// Puts a second.
    pub(crate) rate: f64,
    pub(crate) value_bytes: usize,
    /// What keys begin with, and how many there are.
    pub(crate) prefix: &'static str,
    pub(crate) keys: u64,
}

/// How long one call may take.
pub(crate) const CALL_WITHIN: Duration = Duration::from_secs(30);

/// A put goes so many keys on from the one before, so that neighbours in time are not neighbours in the store.
const STRIDE: u64 = 7919;

/// How paced puts went.
pub(crate) struct Paced {
    taken: Histogram<u64>,
    errors: u64,
}

impl Paced {
    /// Puts until `end` completes, and waits for the last answers.
    pub(crate) async fn run(channels: &[Channel], pace: &Pace, end: impl Future<Output = ()>) -> Seen {
        let value = Bytes::from(vec![b'v'; pace.value_bytes]);
        let key = |number: u64| Bytes::from(format!("{}{:08}", pace.prefix, number.wrapping_mul(STRIDE) % pace.keys));
        let began = Instant::now();
        let paced = Self::each(channels, pace.rate, end, |number| (key(number), value.clone()), |_, _| {}).await;
        Seen { took: began.elapsed(), latency: Latency::of(&paced.taken), errors: paced.errors }
    }

    /// Puts what `what` says, and tells `sent` of each as it leaves.
    pub(crate) async fn each(
        channels: &[Channel],
        rate: f64,
        end: impl Future<Output = ()>,
        what: impl Fn(u64) -> (Bytes, Bytes),
        mut sent: impl FnMut(u64, Instant),
    ) -> Self {
        let seen = Rc::new(RefCell::new(Self { taken: histogram(), errors: 0 }));
        let (local, interval, start) = (LocalSet::new(), Duration::from_secs_f64(1.0 / rate), Instant::now());
        let send = async {
            for number in 0u64.. {
                let due = start + interval.mul_f64(number as f64);
                tokio::time::sleep_until(due.into()).await;
                let (key, value) = what(number);
                let mut client = KvClient::new(channels[number as usize % channels.len()].clone());
                let seen = seen.clone();
                sent(number, Instant::now());
                local.spawn_local(async move {
                    let answer = client.put(PutRequest { key, value, ..PutRequest::default() }).await;
                    let mut seen = seen.borrow_mut();
                    seen.errors += u64::from(answer.is_err());
                    record(&mut seen.taken, due.elapsed());
                });
            }
        };
        local
            .run_until(async {
                tokio::select! { () = end => {} () = send => {} }
            })
            .await;
        local.await;
        Rc::into_inner(seen).expect("no put is under way").into_inner()
    }
}

impl Paced {
    pub(crate) fn answered(&self) -> u64 {
        self.taken.len() - self.errors
    }

    pub(crate) fn errors(&self) -> u64 {
        self.errors
    }
}

pub(crate) fn record(taken: &mut Histogram<u64>, latency: Duration) {
    taken.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(LATENCY_NS_MAX).max(1));
}

/// A few connections to each of these servers.
pub(crate) fn channels(endpoints: &[Endpoint]) -> Result<Vec<Channel>, BenchError> {
    let dial = |at: usize| {
        let dial = Dial::from_shared(format!("http://{}", endpoints[at % endpoints.len()]));
        let dial = dial.map_err(|error| BenchError::Failed(error.to_string()))?;
        Ok(dial.tcp_nodelay(true).timeout(CALL_WITHIN).connect_lazy())
    };
    (0..CONNECTIONS_MAX).map(dial).collect()
}
