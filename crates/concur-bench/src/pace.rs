//! Puts at an even pace, whatever the servers do.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_proto::etcdserverpb::{PutRequest, PutResponse};
use hdrhistogram::Histogram;
use tokio::task::LocalSet;
use tonic::transport::{Channel, Endpoint as Dial};

use crate::compare::CONNECTIONS_MAX;
use crate::measure::{LATENCY_NS_MAX, Latency, histogram};
use crate::probe::Probe;
use crate::wire::{Call, Caller, Link};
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
    took: Duration,
    /// The longest wait, without the time for which the probe saw the disk stall meanwhile.
    pub(crate) unstalled_max: Duration,
    taken: Histogram<u64>,
    errors: u64,
}

impl Paced {
    /// Puts until `end` completes, and waits for the last answers.
    pub(crate) async fn run(endpoints: &[Endpoint], pace: &Pace, probe: &Probe, end: impl Future<Output = ()>) -> Self {
        let value = Bytes::from(vec![b'v'; pace.value_bytes]);
        let key = |number: u64| Bytes::from(format!("{}{:08}", pace.prefix, number.wrapping_mul(STRIDE) % pace.keys));
        Self::each(endpoints, pace.rate, probe, end, |number| (key(number), value.clone()), |_, _| {}).await
    }

    /// Puts what `what` says, and tells `sent` of each as it leaves.
    pub(crate) async fn each(
        endpoints: &[Endpoint],
        rate: f64,
        probe: &Probe,
        end: impl Future<Output = ()>,
        what: impl Fn(u64) -> (Bytes, Bytes),
        mut sent: impl FnMut(u64, Instant),
    ) -> Self {
        let seen = Rc::new(RefCell::new(Self { took: Duration::ZERO, unstalled_max: Duration::ZERO, taken: histogram(), errors: 0 }));
        let links: Vec<_> =
            endpoints.iter().cycle().take(CONNECTIONS_MAX).map(|endpoint| Link::new(endpoint.clone(), CALL_WITHIN)).collect();
        let (local, interval, start) = (LocalSet::new(), Duration::from_secs_f64(1.0 / rate), Instant::now());
        let send = async {
            for number in 0u64.. {
                let due = start + interval.mul_f64(number as f64);
                tokio::time::sleep_until(due.into()).await;
                let (key, value) = what(number);
                let mut caller = Caller::new(links[number as usize % links.len()].clone(), CALL_WITHIN);
                let (seen, probe, stalled) = (seen.clone(), probe.clone(), probe.stalled());
                sent(number, Instant::now());
                local.spawn_local(async move {
                    let answer = caller.call::<PutResponse>(Call::Put, &PutRequest { key, value, ..PutRequest::default() }).await;
                    let mut seen = seen.borrow_mut();
                    seen.errors += u64::from(answer.is_err());
                    let waited = due.elapsed();
                    record(&mut seen.taken, waited);
                    seen.unstalled_max = seen.unstalled_max.max(waited.saturating_sub(probe.stalled() - stalled));
                });
            }
        };
        local
            .run_until(async {
                tokio::select! { () = end => {} () = send => {} }
            })
            .await;
        local.await;
        Self { took: start.elapsed(), ..Rc::into_inner(seen).expect("no put is under way").into_inner() }
    }

    pub(crate) fn seen(&self) -> Seen {
        Seen { took: self.took, latency: Latency::of(&self.taken), errors: self.errors }
    }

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
