//! A client that writes rarely, on connections of its own. Its latency shows what a flood costs bystanders, and when the cluster recovers.

use std::time::Duration;

use bytes::Bytes;
use concur_proto::etcdserverpb::{PutRequest, PutResponse};
use tokio::task::JoinSet;

use super::schedule::{FloodPhase, Schedule};
use concur_bench::grpc_client::{Endpoint, RpcMethod, SharedConnection, UnaryClient};
use concur_bench::measurement::{Latency, new_histogram};

const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// How many consecutive probes must succeed, nine tenths of them at normal latency, for the cluster to count as recovered.
const RECOVERY_PROBE_COUNT: usize = 30;

/// One put of the quiet client.
#[derive(Debug, Clone, Copy)]
struct Probe {
    sent_at: Duration,
    /// `None` if the put failed.
    latency: Option<Duration>,
}

/// The quiet client's puts, in the order in which they were sent.
#[derive(Debug)]
pub(super) struct Probes {
    schedule: Schedule,
    probes: Vec<Probe>,
}

impl Probes {
    /// Puts to each member in turn, without retries. The recovery phase lasts one phase length, or until the latency is normal, or
    /// `recovery_max` if it never is.
    pub(super) async fn collect(endpoints: &[Endpoint], schedule: Schedule, timeout: Duration, recovery_max: Duration) -> Probes {
        let connections: Vec<_> = endpoints.iter().map(|endpoint| SharedConnection::new(endpoint.clone(), timeout)).collect();
        let (mut result, mut pending) = (Probes { schedule, probes: Vec::new() }, JoinSet::new());
        let mut ticks = tokio::time::interval(PROBE_INTERVAL);
        for (index, connection) in connections.iter().cycle().enumerate() {
            ticks.tick().await;
            while let Some(Ok((index, latency))) = pending.try_join_next() {
                result.set_latency(index, latency);
            }
            let sent_at = schedule.elapsed();
            let recovery_time = sent_at.saturating_sub(schedule.start_of(FloodPhase::Recovery));
            if recovery_time >= schedule.phase_length && (recovery_time >= recovery_max || result.recovery_time().is_some()) {
                break;
            }
            result.probes.push(Probe { sent_at, latency: None });
            let mut client = UnaryClient::with_deadline(connection.clone(), timeout);
            let request =
                PutRequest { key: format!("quiet/{}", index % 100).into(), value: Bytes::from_static(b"v"), ..PutRequest::default() };
            pending.spawn(async move {
                let reply = client.call::<PutResponse>(RpcMethod::Put, &request).await;
                (index, reply.ok().map(|_| schedule.elapsed() - sent_at))
            });
        }
        pending.join_all().await.into_iter().for_each(|(index, latency)| result.set_latency(index, latency));
        result
    }

    /// Returns the latency of the successful puts that were sent in a phase, and the number of failed ones.
    pub(super) fn summarize(&self, phase: FloodPhase) -> (Latency, u64) {
        let (mut latencies, mut failure_count) = (new_histogram(), 0);
        for probe in self.probes.iter().filter(|probe| self.schedule.phase_at(probe.sent_at) == phase) {
            match probe.latency {
                Some(latency) => latencies.saturating_record(latency.as_nanos() as u64),
                None => failure_count += 1,
            }
        }
        (Latency::from_histogram(&latencies), failure_count)
    }

    /// Returns the highest latency that counts as normal: twice the p90 at the planned load, plus 10 ms for scheduling noise.
    pub(super) fn normal_latency_max(&self) -> Duration {
        Duration::from_secs_f64(2.0 * self.summarize(FloodPhase::Planned).0.p90_us / 1e6) + Duration::from_millis(10)
    }

    /// Returns the time from the end of the flood to the first run of probes with normal latency.
    pub(super) fn recovery_time(&self) -> Option<Duration> {
        let (flood_end, latency_max) = (self.schedule.start_of(FloodPhase::Recovery), self.normal_latency_max());
        let is_normal = |probe: &Probe| probe.latency.is_some_and(|latency| latency <= latency_max);
        let has_recovered = |run: &&[Probe]| {
            let normal_count = run.iter().filter(|probe| is_normal(probe)).count();
            is_normal(&run[0]) && run.iter().all(|probe| probe.latency.is_some()) && normal_count * 10 >= run.len() * 9
        };
        let after_flood = &self.probes[self.probes.partition_point(|probe| probe.sent_at < flood_end)..];
        after_flood.windows(RECOVERY_PROBE_COUNT).find(has_recovered).map(|run| run[0].sent_at - flood_end)
    }

    fn set_latency(&mut self, index: usize, latency: Option<Duration>) {
        self.probes[index].latency = latency;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 10 s of probes, of which the first 4 s precede the recovery phase and take 5 ms.
    fn probes(recovery_latency_ms: impl Fn(u32) -> Option<u64>) -> Probes {
        let schedule = Schedule { started_at: std::time::Instant::now(), phase_length: Duration::from_secs(1), capacity: 1.0 };
        let latency = |index: u32| index.checked_sub(80).map_or(Some(5), &recovery_latency_ms).map(Duration::from_millis);
        Probes { schedule, probes: (0..200).map(|index| Probe { sent_at: PROBE_INTERVAL * index, latency: latency(index) }).collect() }
    }

    #[test]
    fn recovery_starts_after_the_slow_probes_and_tolerates_outliers() {
        let probes = probes(|index| Some(if index < 40 || index % 20 == 19 { 300 } else { 6 }));
        assert_eq!(probes.recovery_time(), Some(Duration::from_secs(2)));
    }

    #[test]
    fn one_slow_or_failing_member_prevents_recovery() {
        assert_eq!(probes(|index| Some(if index % 3 == 0 { 300 } else { 6 })).recovery_time(), None);
        let failing = probes(|index| (index % 3 != 0).then_some(6));
        assert_eq!((failing.recovery_time(), failing.summarize(FloodPhase::Recovery).1), (None, 40));
    }
}
