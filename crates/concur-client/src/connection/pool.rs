//! `ConnectionPool` lets related clients, such as those of a keyspace's shards, share one connection to each node.
//!
//! A watch keeps an HTTP/2 stream open, and a proxy may allow as few as 100 per connection. Watches that do not fit therefore get further
//! connections, so that they never hold up calls.

use crate::connection::pipeline::Pipeline;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::transport::Channel;

/// The interval and timeout of HTTP/2 keep-alive pings.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(5);
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(3);

const WATCHES_PER_CONNECTION_MAX: u32 = 64;
pub(crate) const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Watches that the application does not read cannot fill this window.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 2 * WATCHES_PER_CONNECTION_MAX * STREAM_WINDOW_BYTES;

/// A connection to one node. It connects lazily, reconnects after a failure, and closes with its last user.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    pub(crate) channel: Channel,
    /// How often the channel has begun to connect. Behind a load balancer, it may reach another node each time.
    pub(crate) connect_count: Arc<AtomicU64>,
    pub(crate) pipeline: Arc<Pipeline>,
    pub(crate) watch_permits: Arc<Semaphore>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionKey {
    pub(crate) address: String,
    pub(crate) connect_timeout: Option<Duration>,
    /// Connection 0 carries the calls.
    pub(crate) index: usize,
}

#[derive(Debug, Default)]
pub(crate) struct ConnectionPool(Mutex<BTreeMap<ConnectionKey, Weak<SharedConnection>>>);

impl ConnectionPool {
    pub(crate) fn get_or_open(&self, key: ConnectionKey, open: impl FnOnce() -> (Channel, Arc<AtomicU64>)) -> Arc<SharedConnection> {
        let mut connections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(connection) = connections.get(&key).and_then(Weak::upgrade) {
            return connection;
        }
        let ((channel, connect_count), watch_permits) = (open(), Arc::new(Semaphore::new(WATCHES_PER_CONNECTION_MAX as usize)));
        let connection = Arc::new(SharedConnection { pipeline: Pipeline::new(channel.clone()), channel, connect_count, watch_permits });
        connections.retain(|_, connection| connection.strong_count() > 0);
        connections.insert(key, Arc::downgrade(&connection));
        connection
    }
}
