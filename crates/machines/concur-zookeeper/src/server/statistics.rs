//! The counters behind the four-letter words, and the requests for the node's meter.

use concur_base::Time;
use concur_base::helpers::fnv1a;
use concur_tree::{Identity, Operation, Outcome, Read, SessionId};
use std::net::SocketAddr;
use std::time::Duration;

/// A server's current load and its totals. The four-letter word `srst` resets the frame counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerStatistics {
    /// The open connections.
    pub connection_count: usize,
    /// The unanswered requests.
    pub outstanding_request_count: usize,
    /// The watches, counted as in ZooKeeper's `zk_watch_count`.
    pub watch_count: usize,
    /// The frames received.
    pub received_frames: u64,
    /// The frames sent.
    pub sent_frames: u64,
    /// The connections refused at a limit.
    pub rejected_connections: u64,
    /// The failed authentications.
    pub auth_failures: u64,
}

/// A request that was answered, or whose connection has closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedRequest {
    /// Its [`opcode`](crate::codec::opcode).
    pub opcode: i32,
    /// The client's address.
    pub client: SocketAddr,
    /// When it arrived.
    pub received_at: Time,
    /// Its size.
    pub bytes: usize,
    /// How it reached the tree, if it did.
    pub route: Option<RequestRoute>,
    /// Its error code or 0; `None` if it has no result.
    pub code: Option<i32>,
    /// The zxid of its reply.
    pub zxid: i64,
    /// The size of its reply.
    pub reply_bytes: usize,
    /// Present if the driver [wanted them](crate::Server::keep_request_details) when it arrived.
    pub details: Option<Box<RequestDetails>>,
}

/// The caller and the content of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestDetails {
    /// The caller's session.
    pub session: Option<SessionId>,
    /// The caller's identities.
    pub identities: Vec<Identity>,
    /// Its operation. A change of a watch counts as a read of its path.
    pub operation: Option<Operation>,
}

/// How a request reached the tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestRoute {
    /// Through the log: a write, a sync, or a read between two writes.
    Logged,
    /// As a read of this member's state.
    LocalRead {
        /// Identifies the connection, the operation and the path, unless the read set a watch or no watch could replace it.
        key: Option<u64>,
        /// Changes with the result.
        fingerprint: u64,
    },
}

#[derive(Default)]
pub(super) struct Counters {
    /// `None` unless the driver takes them.
    pub(super) served_requests: Option<Vec<ServedRequest>>,
    pub(super) keeps_details: bool,
    pub(super) started: Option<Time>,
    pub(super) traffic: Traffic,
    pub(super) rejected_connections: u64,
    pub(super) auth_failures: u64,
}

impl Counters {
    /// Changes the request that has last left its pipeline.
    pub(super) fn update_request(&mut self, update: impl FnOnce(&mut ServedRequest)) {
        self.served_requests.as_mut().and_then(|requests| requests.last_mut()).map(update);
    }

    pub(super) fn record_logged(&mut self, outcome: &Outcome, zxid: i64) {
        let code = if let Outcome::Failed(error) | Outcome::MultiFailed { error, .. } = outcome { error.code() } else { 0 };
        self.update_request(|request| (request.route, request.code, request.zxid) = (Some(RequestRoute::Logged), Some(code), zxid));
    }

    /// `poller` identifies the connection and the operation, if the read set no watch.
    pub(super) fn record_local_read(&mut self, read: &Read, outcome: &Outcome, poller: Option<u64>) {
        let key = match read {
            Read::Exists { path } | Read::GetData { path } | Read::GetChildren { path } => poller.map(|id| id ^ fnv1a(path.as_bytes())),
            _ => None,
        };
        let fingerprint = match outcome {
            Outcome::Stat(stat) | Outcome::Data { stat, .. } | Outcome::Children { stat, .. } => stat.mzxid.max(stat.pzxid).0,
            _ => 0,
        };
        self.update_request(|request| request.route = Some(RequestRoute::LocalRead { key, fingerprint }));
    }
}

/// The traffic of one connection, or of all.
#[derive(Default)]
pub(super) struct Traffic {
    pub(super) received: u64,
    pub(super) sent: u64,
    pub(super) last_xid: Option<i32>,
    pub(super) last_opcode: Option<i32>,
    pub(super) last_reply_at: Time,
    pub(super) last_latency: Duration,
    pub(super) latency_min: Duration,
    pub(super) latency_max: Duration,
    latency_sum: Duration,
    reply_count: u64,
}

impl Traffic {
    pub(super) fn record_reply(&mut self, xid: i32, opcode: i32, latency: Duration, now: Time) {
        if xid >= 0 {
            self.last_xid = Some(xid);
        }
        (self.last_opcode, self.last_reply_at, self.last_latency) = (Some(opcode), now, latency);
        self.latency_min = if self.reply_count == 0 { latency } else { self.latency_min.min(latency) };
        self.latency_max = self.latency_max.max(latency);
        self.latency_sum = self.latency_sum.saturating_add(latency);
        self.reply_count += 1;
    }

    pub(super) fn mean_latency_ms(&self) -> f64 {
        self.latency_sum.as_secs_f64() * 1000.0 / self.reply_count.max(1) as f64
    }
}
