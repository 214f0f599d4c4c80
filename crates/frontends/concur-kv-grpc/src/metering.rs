//! Passes a gRPC call's metadata, summary and status to its [`RequestMeter`], and observes the keys of sampled writes.

use bytes::Bytes;
use concur_base::{ErrorCause, Footprint};
use concur_http::overload::PUSHBACK_HEADER;
use concur_http::scheduling::client_address;
use concur_kv::{Command, Kv, LazyRange, Op, RangeQuery, SortTarget, Txn};
use concur_kv_service::StoreHandle;
use concur_measure::{REGION_HEADER, Read, Write, WriteSample};
use concur_node::handle::Level;
use concur_node::requests::{CallInfo, Outcome, RequestLog, RequestMeter, RequestRecord};
use concur_node::{GroupEntry, measurement_time};
use concur_proto::cause::CauseMetadata;
use concur_proto::metadata::NOT_APPLIED;
use http::HeaderMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// The longest time for which a sampled key is observed, and the timeout of each read of it.
const OBSERVATION_TIME_MAX: Duration = Duration::from_secs(2);
/// The length of a W3C trace context.
const TRACEPARENT_BYTES: usize = 55;

/// What the measurements need to know about a write.
#[derive(Debug, Default)]
pub struct WriteSummary {
    /// The first key that it writes, or empty.
    key: Bytes,
    value_bytes: usize,
    is_deletion: bool,
}

impl WriteSummary {
    /// Summarises a put, a deletion or a transaction that writes. Other commands are not measured.
    #[inline]
    pub fn of(command: &Command) -> Option<Self> {
        match command {
            Command::Put(put) => Some(Self { key: put.key.clone(), value_bytes: put.value.len(), is_deletion: false }),
            Command::DeleteRange(delete) => Some(Self { key: delete.key.clone(), value_bytes: 0, is_deletion: true }),
            Command::Txn(txn) => Self::of_txn(txn),
            _ => None,
        }
    }

    /// Summarises a command of another state machine.
    pub fn of_size(value_bytes: usize) -> Self {
        Self { value_bytes, ..Self::default() }
    }

    /// Counts the write, which has succeeded.
    pub fn measure(self, meter: &RequestMeter<'_>, group: &Arc<GroupEntry>, headers: &HeaderMap) {
        let write = Write { key: &self.key, value_bytes: self.value_bytes, is_deletion: self.is_deletion };
        if let Some(latency) = meter.measure_write(region(headers), write) {
            // The summary's key is a slice of the whole request.
            let (group, key) = (group.clone(), Bytes::copy_from_slice(&self.key));
            tokio::spawn(async move {
                let sample = observe_key(&group, key, latency).await;
                group.requests().lock().finish_write_sample(measurement_time(Instant::now()), sample);
            });
        }
    }

    fn of_txn(txn: &Txn) -> Option<Self> {
        let summaries = txn.success.iter().chain(&txn.failure).filter_map(|op| match op {
            Op::Put(put) => Some(Self { key: put.key.clone(), value_bytes: put.value.len(), is_deletion: false }),
            Op::DeleteRange(delete) => Some(Self { key: delete.key.clone(), value_bytes: 0, is_deletion: true }),
            Op::Txn(txn) => Self::of_txn(txn),
            Op::Range(_) => None,
        });
        summaries.reduce(|first, next| Self { value_bytes: first.value_bytes + next.value_bytes, ..first })
    }
}

/// What the measurements need to know about a read.
#[derive(Debug, Default)]
pub struct ReadSummary {
    key: Bytes,
    is_head_read: bool,
}

impl ReadSummary {
    /// Summarises a range query.
    #[inline]
    pub fn of(query: &RangeQuery) -> Self {
        // Locks and elections look for the key that was created first.
        let is_head_read = query.limit == 1 && !query.range_end.is_empty() && query.sort_target != SortTarget::Create;
        Self { key: query.key.clone(), is_head_read }
    }

    /// Counts the read, which has succeeded. `fingerprint` identifies its result, and is called only for sampled keys.
    pub fn measure(&self, meter: &RequestMeter<'_>, headers: &HeaderMap, level: Level, fingerprint: impl FnOnce() -> u64) {
        meter.measure_read(region(headers), Read { level, key: &self.key, is_head_read: self.is_head_read }, fingerprint);
    }
}

/// Starts to meter a call of the current connection.
#[inline]
pub fn start_meter<'a>(log: &'a RequestLog, call: CallInfo, headers: &HeaderMap) -> RequestMeter<'a> {
    RequestMeter::start(log, CallInfo { client: client_address(), ..call }, |record| {
        // Viewers see it, so it must not carry other text.
        let is_valid = |text: &&str| text.len() == TRACEPARENT_BYTES && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
        record.traceparent = headers.get("traceparent").and_then(|value| value.to_str().ok()).filter(is_valid).unwrap_or_default().into();
    })
}

/// Counts a read or a write that failed, unless the client is at fault.
pub fn measure_error(log: &RequestLog, status: &Status) {
    let now = measurement_time(Instant::now());
    if status.metadata().contains_key(PUSHBACK_HEADER) {
        log.recorder.lock().record_refusal(now);
    } else if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) {
        log.recorder.lock().record_failure(now);
    }
}

/// Adds the size of a call's response to its record, or its error.
pub fn describe_status(record: &mut RequestRecord, result: Result<usize, &Status>) {
    let is_uncertain = |status: &Status| {
        matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Internal)
            && !status.metadata().contains_key(NOT_APPLIED)
    };
    match result {
        Ok(sent_bytes) => record.sent_bytes += sent_bytes,
        Err(status) if ErrorCause::attached_to(status) == Some(ErrorCause::WriteApplied) => {}
        Err(status) if record.is_write && is_uncertain(status) => record.outcome = Outcome::Unknown,
        Err(status) => record.outcome = Outcome::failed(status.code()),
    }
}

/// Requests have so few headers that a linear search is faster than hashing the name.
fn region(headers: &HeaderMap) -> &[u8] {
    headers.iter().find(|(name, _)| name.as_str() == REGION_HEADER).map_or(b"", |(_, value)| value.as_bytes())
}

/// The size of a range's keys and values, including those that are still on disk.
pub fn range_bytes(range: &LazyRange) -> usize {
    let loaded = range.answer.kvs.iter().map(|kv| kv.key.len() + kv.value.len());
    loaded.chain(range.stored.iter().map(|(_, value)| value.bytes())).sum()
}

/// The fingerprint of a range's result, from its number of keys and their revisions.
pub fn range_fingerprint(count: u64, mod_revisions: impl Iterator<Item = i64>) -> u64 {
    mod_revisions.fold(count, |fingerprint, revision| fingerprint.wrapping_mul(31).wrapping_add(revision as u64))
}

/// Counts the writes to a key during one `latency`, in this member's applied state.
async fn observe_key(group: &GroupEntry, key: Bytes, latency: Duration) -> Option<WriteSample> {
    let store: &StoreHandle = group.service()?;
    let observe = async || {
        let query = RangeQuery { key: key.clone(), keys_only: true, ..RangeQuery::default() };
        let read_version = move |kv: &Kv| Some(kv.range(&query).ok()?.kvs.first().map(|found| (found.create_revision, found.version)));
        let deadline = Instant::now() + OBSERVATION_TIME_MAX;
        let version = store.read(Level::Eventual, Footprint::read(key.clone()), deadline, read_version).await.ok()??;
        Some((version, group.requests().lock().local_writes(), Instant::now()))
    };
    let (first_version, first_local_writes, started_at) = observe().await?;
    let sample_after = async |delay: Duration| {
        tokio::time::sleep(delay.min(OBSERVATION_TIME_MAX)).await;
        let (last_version, last_local_writes, ended_at) = observe().await?;
        let writes = match (first_version, last_version) {
            (Some((first_creation, first)), Some((last_creation, last))) if first_creation == last_creation => last.saturating_sub(first),
            // The key was deleted or created meanwhile.
            (first, last) => i64::from(first.is_some()) + last.map_or(0, |(_, version)| version),
        };
        Some(WriteSample {
            writes: writes.try_into().unwrap_or(0),
            local_writes: last_local_writes.saturating_sub(first_local_writes),
            latencies: (ended_at - started_at).as_secs_f64() / latency.as_secs_f64().max(1e-6),
        })
    };
    let sample = sample_after(latency).await?;
    if sample.writes <= sample.local_writes {
        return Some(sample);
    }
    // A local write is counted only at its reply, after it is applied. An excess that vanishes was such a write.
    let later_sample = sample_after(latency / 2).await?;
    Some(if later_sample.writes <= later_sample.local_writes { later_sample } else { sample })
}
