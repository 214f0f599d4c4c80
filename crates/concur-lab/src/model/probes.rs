//! Measures the operations that are too rare for a short run, such as the writes of a workload with 99.9% reads.
//!
//! A *probe* is a client that sends only that kind of operation. Probes get runs of their own, so they do not change the throughput, the
//! traffic or the latency of the common kind.

use crate::model::downscale::ScaledWorkload;
use concur_simulator::load::{Answer, Clients, Load, LoadError, LoadResult, run};
use std::time::Duration;

/// The fewest reads, and the fewest writes, that a region needs in one run.
const SAMPLES_MIN: usize = 3;
/// Each kind also needs one in this many of the region's samples.
const SAMPLE_RATIO_MAX: usize = 25;
/// The samples of a probe in an idle system, where latencies hardly vary.
const IDLE_SAMPLES: usize = 10;
/// With fewer writes in flight on average, a write usually meets no other.
const IDLE_CONCURRENCY_MAX: f64 = 0.5;

/// Returns more operations for each region that has too few reads or writes in `result`, and the number of events that they took.
pub(crate) fn sample_rare_operations(load: &Load, result: &LoadResult, scale: &ScaledWorkload) -> Result<(Vec<Answer>, u64), LoadError> {
    let probes: Vec<Clients> = load.clients.iter().filter_map(|clients| choose_probe(clients, &result.answers)).collect();
    let write_time: Duration = result.answers.iter().filter(|answer| !answer.read).map(|answer| answer.took).sum();
    let is_idle = scale.is_light && write_time < result.lasted.mul_f64(IDLE_CONCURRENCY_MAX);

    let (mut answers, mut events) = (Vec::new(), 0);
    if is_idle {
        // Simultaneous probes would compete with each other, as the workload's writes do not.
        for probe in probes {
            let probed = run(&Load { clients: vec![probe], answers_max: IDLE_SAMPLES, ..load.clone() })?;
            answers.extend(probed.answers);
            events += probed.events;
        }
    } else if !probes.is_empty() {
        let first_probe: usize = load.clients.iter().map(|clients| clients.count).sum();
        let clients = [load.clients.clone(), probes].concat();
        let lasts = load.lasts.min(result.lasted * 2);
        let probed = run(&Load { clients, lasts, answers_max: load.answers_max.saturating_mul(2), ..load.clone() })?;
        answers.extend(probed.answers.into_iter().filter(|answer| answer.client >= first_probe));
        events += probed.events;
    }
    Ok((answers, events))
}

/// The probe for a region's clients, if they need one. Clients without any reply are cut off, and a probe would be too.
fn choose_probe(clients: &Clients, answers: &[Answer]) -> Option<Clients> {
    let count = |is_read: bool| answers.iter().filter(|answer| (answer.place, answer.read) == (clients.place, is_read)).count();
    let (read_count, write_count) = (count(true), count(false));
    let total = read_count + write_count;

    let is_mixed = clients.reads > 0.0 && clients.reads < 1.0;
    let lacks_samples = read_count.min(write_count) < SAMPLES_MIN.max(total / SAMPLE_RATIO_MAX);
    let reads = if read_count < write_count { 1.0 } else { 0.0 };
    (is_mixed && total > 0 && lacks_samples).then(|| Clients { reads, level: clients.level, ..Clients::at(clients.place, 1) })
}
