//! `ConnectionPool` lets related clients share one connection to each node: the shards of a keyspace, or the operations of an `Admin`.
//!
//! A watch keeps an HTTP/2 stream open, and a proxy may allow as few as 100 per connection. Watches that do not fit therefore get further
//! connections, so that they never hold up calls.

use crate::connection::channel::{Usage, WATCHES_PER_CONNECTION_MAX};
use crate::connection::cluster_check::{CheckedChannel, CheckedConnector};
use crate::connection::pipeline::Pipeline;
use crate::connection::relay::lock;
use crate::retry::failures::timeout_failure;
use concur_tls::{ConnectCause, ConnectFailure};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;
use tonic::transport::Channel;

/// An administrative connection is not reused after a longer silence. Its node may hang, or a NAT may have forgotten it.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A connection to one node. It connects lazily, reconnects after a failure, and closes with its last user.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    pub(crate) connector: CheckedConnector,
    pub(crate) watch_permits: Arc<Semaphore>,
    /// The runtime of the channel. A caller's own may stop running while other callers use the connection.
    runtime: Handle,
    /// The latest attempt to open it. The sender reports a failure, and is dropped when the attempt ends.
    attempt: Mutex<Option<watch::Receiver<Option<ConnectFailure>>>>,
    open: OnceLock<OpenConnection>,
    is_retired: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct OpenConnection {
    pub(crate) checked: CheckedChannel,
    pub(crate) pipeline: Arc<Pipeline>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionKey {
    pub(crate) address: String,
    pub(crate) usage: Usage,
    /// Connection 0 carries the calls.
    pub(crate) index: usize,
}

#[derive(Debug, Default)]
pub(crate) struct ConnectionPool(Mutex<BTreeMap<ConnectionKey, PoolEntry>>);

#[derive(Debug)]
struct PoolEntry {
    connection: Weak<SharedConnection>,
    /// Keeps the connection open between its users.
    _retained: Option<Arc<SharedConnection>>,
}

impl ConnectionPool {
    /// The connection with this key. A new one stays open without a user if `is_retained`.
    pub(crate) fn get(&self, key: ConnectionKey, is_retained: bool, connector: impl FnOnce() -> CheckedConnector) -> Arc<SharedConnection> {
        let mut entries = lock(&self.0);
        if let Some(connection) = entries.get(&key).and_then(|entry| entry.connection.upgrade()) {
            // A new connection tells why a node is unreachable, and a call on a dead one does not.
            if connection.if_open().is_some_and(|open| open.checked.state.silence().is_none_or(|silence| silence > SILENCE_MAX)) {
                connection.retire();
            }
            if !connection.is_retired() {
                return connection;
            }
        }

        let connection = Arc::new(SharedConnection {
            connector: connector(),
            watch_permits: Arc::new(Semaphore::new(WATCHES_PER_CONNECTION_MAX as usize)),
            runtime: Handle::current(),
            attempt: Mutex::default(),
            open: OnceLock::new(),
            is_retired: AtomicBool::new(false),
        });
        entries.retain(|_, entry| entry.connection.strong_count() > 0);
        entries.insert(key, PoolEntry { connection: Arc::downgrade(&connection), _retained: is_retained.then(|| connection.clone()) });
        connection
    }
}

impl SharedConnection {
    /// The channel, once the node has been identified.
    pub(crate) fn if_open(&self) -> Option<&OpenConnection> {
        self.open.get()
    }

    /// Waits until the node has been identified. Callers that wait together share one attempt, which continues without them.
    ///
    /// If this call starts the attempt, `preview` may get the channel a round trip earlier. It is fit only for anonymous probes, whose
    /// responses count if the connection turns out to be [direct](CheckedChannel::is_direct).
    pub(crate) async fn open(
        self: &Arc<Self>,
        time_max: Duration,
        preview: Option<oneshot::Sender<Channel>>,
    ) -> Result<&OpenConnection, ConnectFailure> {
        if let Some(mut attempt) = self.start_opening(time_max, preview) {
            let failure = async { attempt.wait_for(Option::is_some).await.ok()?.clone() };
            if let Some(failure) = timeout(time_max, failure).await.map_err(|_| timeout_failure())? {
                return Err(failure);
            }
        }
        self.if_open().ok_or_else(|| ConnectFailure::new(ConnectCause::Other, "the connection's runtime has stopped"))
    }

    /// Starts an attempt, unless one is running. Returns `None` if the connection is open.
    pub(crate) fn start_opening(
        self: &Arc<Self>,
        time_max: Duration,
        preview: Option<oneshot::Sender<Channel>>,
    ) -> Option<watch::Receiver<Option<ConnectFailure>>> {
        let mut attempt = lock(&self.attempt);
        let is_running = attempt.as_ref().is_some_and(|attempt| attempt.has_changed().is_ok() && attempt.borrow().is_none());
        if self.if_open().is_some() {
            return None;
        }

        if !is_running {
            let (failure, receiver) = watch::channel(None);
            let connection = self.clone();
            self.runtime.spawn(async move {
                match connection.connector.connect(time_max, preview).await {
                    Ok(checked) => {
                        connection.open.get_or_init(|| OpenConnection { pipeline: Pipeline::new(checked.channel.clone()), checked });
                    }
                    Err(error) => {
                        failure.send_replace(Some(error));
                    }
                }
            });
            *attempt = Some(receiver);
        }
        attempt.clone()
    }

    /// Makes the pool replace an administrative connection. Data clients keep theirs, which reconnects to any node.
    pub(crate) fn retire(&self) {
        if self.connector.usage() != Usage::Data {
            self.is_retired.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }
}
