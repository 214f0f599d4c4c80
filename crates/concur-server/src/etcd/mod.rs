//! The front end that speaks etcd's v3 API.
//!
//! One [`Etcd`] implements every service; each file holds the services of one subject. A request becomes a command or a query of the store
//! (`convert`), goes through the [`StoreHandle`], and the answer becomes the response, its header filled from the reply's revision and the
//! leader's term. Refusals have the codes and texts that etcd's clients compare ([`errors`]).
//!
//! Reads are linearizable unless the request says serializable. A transaction that writes nothing is served as a read.
//!
//! Every call begins with `Etcd::caller`, which identifies the caller and checks what `guard` says that call needs; without a caller
//! nothing of the store can be reached. The store checks permissions on keys when it applies the command or answers the read.
//!
//! A downgrade is validated as in etcd, and then refused: there is no older version to go back to.

mod auth;
mod cluster;
mod convert;
mod election;
pub mod errors;
pub(crate) mod file;
pub mod front;
pub(crate) mod gateway;
mod guard;
mod health;
mod kv;
mod lease;
mod levels;
pub(crate) mod lock;
mod maintenance;
pub(crate) mod pages;
mod range;
mod slices;
mod snapshot;
mod turns;
mod unary;
mod watch;
mod wide;

pub use crate::identity::{ETCD_VERSION, Identity};
pub(crate) use convert::key_value;
pub(crate) use errors::{kv_error, oversized, refused};
pub(crate) use maintenance::alarm_name;
pub(crate) use range::RangeReader;
pub(crate) use slices::Large;
pub(crate) use watch::serve_watch;
pub use wide::TXN_OPS_WIDE_MAX;

use crate::auth::Authority;
use crate::handle::Level;
use crate::handle::store::StoreHandle;
use crate::metrics::Metrics;
use bytes::Bytes;
use concur_core::{Footprint, Span, Wire};
use concur_kv::{ANSWER_BYTES_MAX, Answer, Asker, Command, Oversized, Query, Reply, Revision};
use concur_proto::etcdserverpb::ResponseHeader;
use http::{HeaderMap, HeaderValue};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Bounds of what a client of etcd's API may ask.
#[derive(Debug, Clone)]
pub struct EtcdLimits {
    /// The largest command, 1.5 MiB as etcd has it.
    pub request_bytes_max: usize,
    /// What a message may take beyond that.
    pub request_overhead_bytes: usize,
    /// How long a request waits unless its own deadline is shorter.
    pub request_time_max: Duration,
    /// Operations in each list of a transaction.
    pub txn_ops_max: usize,
    /// The shortest time to live of a lease: one and a half election timeouts, rounded up.
    pub lease_ttl_s_min: i64,
    /// About how large a chunk of a streamed range is.
    pub range_chunk_bytes: usize,
}

impl Default for EtcdLimits {
    fn default() -> Self {
        Self {
            request_bytes_max: 3 << 19,
            request_overhead_bytes: 512 << 10,
            request_time_max: Duration::from_secs(7),
            txn_ops_max: concur_kv::TXN_OPS_MAX,
            lease_ttl_s_min: 2,
            range_chunk_bytes: 512 << 10,
        }
    }
}

/// etcd's API over one namespace.
#[derive(Debug, Clone)]
pub struct Etcd {
    pub(crate) store: StoreHandle,
    /// The node's other namespaces, whose alarms `/health` reports.
    pub(crate) other_stores: Arc<[StoreHandle]>,
    /// The ids at the start; see [`Etcd::identity`].
    identity: Identity,
    pub(crate) limits: EtcdLimits,
    pub(crate) metrics: Arc<Metrics>,
    /// Snapshots that may be sent at once.
    snapshots: Arc<Semaphore>,
    pub(crate) authority: Arc<Authority>,
}

/// Each snapshot takes a thread, and keeps the engine from reusing its pages.
const SNAPSHOTS_MAX: usize = 2;

impl Etcd {
    /// The API of a store.
    pub fn new(store: StoreHandle, identity: Identity, limits: EtcdLimits, metrics: Arc<Metrics>) -> Self {
        Self {
            store,
            other_stores: Arc::new([]),
            identity,
            limits,
            metrics,
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            authority: Arc::default(),
        }
    }

    /// Sets the authority that authenticates callers.
    pub fn guarded_by(self, authority: Arc<Authority>) -> Self {
        Self { authority, ..self }
    }

    /// The ids of the cluster and of this member.
    pub(crate) fn identity(&self) -> Identity {
        self.store.pulse().identity().unwrap_or(self.identity)
    }

    /// The largest message taken from a client.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.limits.request_bytes_max + self.limits.request_overhead_bytes
    }

    fn execute(&self, command: Command, caller: &Caller) -> impl Future<Output = Result<Reply, Status>> + Send {
        // Encoded at once, so that the future of every call stays small.
        let (bytes, changes_users) = (self.encode(&command, caller), matches!(command, Command::Auth(_)));
        async move {
            let bytes = bytes?;
            let reply = self.store.execute(bytes, caller.deadline).await.map_err(refused)?;
            if changes_users {
                Box::pin(self.observe_users(caller)).await;
            }
            match Reply::from_bytes(&reply) {
                Ok(Reply::Refused(error)) => Err(kv_error(error)),
                Ok(reply) => Ok(reply),
                Err(_) => {
                    Err(Oversized::in_reply(&reply).map_or_else(|| Status::internal("concur: the store's reply cannot be read"), oversized))
                }
            }
        }
    }

    fn encode(&self, command: &Command, caller: &Caller) -> Result<Bytes, Status> {
        concur_kv::check(command, self.limits.txn_ops_max).map_err(kv_error)?;
        let bytes = command.to_bytes_as(&caller.asker);
        if bytes.len() > self.limits.request_bytes_max { Err(errors::REQUEST_TOO_LARGE.into()) } else { Ok(bytes) }
    }

    /// Makes a change of users known to all front ends before its client hears of it. The driver does so only at the end of its turn, and
    /// another thread may take that client's next request sooner.
    async fn observe_users(&self, caller: &Caller) {
        let pulse = self.store.pulse().clone();
        // The change is applied, whether or not the node takes this read.
        let _ = self.read(Level::Eventual, reads_all(), caller, move |kv| pulse.auth().observe(kv.auth())).await;
    }

    async fn ask(&self, query: Query, level: Level, caller: &Caller) -> Result<Answer, Status> {
        self.ask_within(query, ANSWER_BYTES_MAX, level, caller).await?.map_err(oversized)
    }

    async fn ask_within(&self, query: Query, bytes_max: usize, level: Level, caller: &Caller) -> Result<Result<Answer, Oversized>, Status> {
        let asker = caller.asker.clone();
        match self.read(level, reads_all(), caller, move |kv| kv.answer_within(&asker, &query, bytes_max)).await? {
            Ok(Answer::Refused(error)) => Err(kv_error(error)),
            answer => Ok(answer),
        }
    }

    async fn read<T, F>(&self, level: Level, footprint: Footprint, caller: &Caller, ask: F) -> Result<T, Status>
    where
        T: Send + 'static,
        F: FnOnce(&concur_kv::Kv) -> T + Send + 'static,
    {
        self.store.read(level, footprint, caller.deadline, ask).await.map_err(refused)
    }

    fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        let Identity { cluster, member } = self.identity();
        Some(ResponseHeader { cluster_id: cluster, member_id: member, revision: revision.0, raft_term: self.store.pulse().term() })
    }

    /// The header of a reply that does not concern the store.
    fn bare_header(&self) -> Option<ResponseHeader> {
        self.header(Revision(0))
    }

    /// The deadline of a request with this metadata. Refuses a request that requires a leader while none is known.
    fn deadline(&self, metadata: &MetadataMap) -> Result<Instant, Status> {
        check_version(metadata)?;
        if wants_leader(metadata) && self.store.pulse().leader() == 0 {
            return Err(errors::NO_LEADER.into());
        }
        let own = find_header(metadata.as_ref(), "grpc-timeout").and_then(|value| parse_timeout(value.as_bytes()));
        let wait = own.unwrap_or(Duration::MAX).min(self.limits.request_time_max);
        Ok(Instant::now() + wait)
    }
}

/// Who sent a request, and until when it waits.
struct Caller {
    deadline: Instant,
    asker: Asker,
}

/// The first header of that name. A request has so few that comparing each costs less than hashing the name.
fn find_header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h HeaderValue> {
    headers.iter().find_map(|(key, value)| (key.as_str() == name).then_some(value))
}

/// Refuses a version of the client's library that is no text.
fn check_version(metadata: &MetadataMap) -> Result<(), Status> {
    match find_header(metadata.as_ref(), "client-api-version") {
        Some(version) if std::str::from_utf8(version.as_bytes()).is_err() => Err(errors::INVALID_CLIENT_API_VERSION.into()),
        _ => Ok(()),
    }
}

/// Whether a request asks to be refused when no leader is known. A stream that does is ended when none has been known for a while.
pub(crate) fn wants_leader(metadata: &MetadataMap) -> bool {
    find_header(metadata.as_ref(), "hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

/// A gRPC timeout: at most eight digits and a unit.
fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let count: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(count * 3600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// What a read of the whole namespace touches. Every write takes the next revision, so a narrower footprint would say no more.
pub(crate) fn reads_all() -> Footprint {
    Footprint::Spans { reads: vec![Span::From(Bytes::new())], writes: Vec::new() }
}

/// The reply was not of the kind that the command has: the store and this API disagree.
fn unexpected() -> Status {
    Status::internal("concur: the store answered with another kind of reply")
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::KvError;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        for (text, millis) in [("5S", 5000), ("250m", 250), ("2M", 120_000), ("1H", 3_600_000), ("4000u", 4), ("99999999n", 99)] {
            assert_eq!(parse_timeout(text.as_bytes()).map(|t| t.as_millis()), Some(millis), "{text}");
        }
        for text in ["", "S", "5", "5s", "123456789S", "-1S", "1.5S"] {
            assert_eq!(parse_timeout(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn every_refusal_of_the_store_reads_as_in_the_table() {
        for error in KvError::ALL {
            let status = kv_error(error);
            if status.message().starts_with("etcdserver: ") {
                assert!(
                    errors::ALL.iter().any(|known| known.code == status.code() && known.text == status.message()),
                    "{status:?} is not in the table"
                );
            }
        }
    }
}
