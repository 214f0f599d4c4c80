//! The limits of a listener, and their defaults.

use std::time::Duration;

/// Bounds the resources that one listener's connections may use.
#[derive(Debug, Clone)]
pub struct ServeLimits {
    /// The maximum number of open connections. A node's client listeners and the ports of its namespaces share it.
    pub connections_max: usize,
    /// The maximum number of concurrent requests and streams on one HTTP/2 connection.
    pub streams_max: u32,
    /// The HTTP/2 flow-control window of one stream.
    pub stream_window_bytes: u32,
    /// The HTTP/2 flow-control window of one connection, across all its streams.
    pub connection_window_bytes: u32,
    /// The largest HTTP/2 frame accepted.
    pub frame_bytes_max: u32,
    /// The maximum size of one request's headers.
    pub header_bytes_max: u32,
    /// The maximum number of response bytes buffered for one stream.
    pub send_buffer_bytes_max: usize,
    /// How long a new client may take to send its first request's headers, or the HTTP/2 preface.
    pub header_time_max: Duration,
    /// How long an HTTP/1 connection may be idle before the next request's headers have arrived.
    pub rest_time_max: Duration,
    /// The memory budget for partially received requests, across all connections. The first 64 KiB of each request are exempt.
    pub unread_bytes_max: usize,
    /// How long the body of a request that counts against that budget may take to arrive.
    pub body_time_max: Duration,
    /// How often the server pings an idle HTTP/2 connection. Zero disables pings.
    pub ping_interval: Duration,
    /// How long the client may take to acknowledge a ping.
    pub ping_time_max: Duration,
    /// The minimum interval between a client's pings. Zero disables the limit.
    pub ping_apart_min: Duration,
    /// How long in-flight requests may run after the stop signal.
    pub drain_time_max: Duration,
    /// The number of threads that serve client connections, apart from the node's own. With one, the node's thread serves them. Other
    /// listeners and [`serve`](super::serve) use only the caller's thread.
    pub threads: usize,
}

impl Default for ServeLimits {
    fn default() -> Self {
        Self {
            connections_max: 8192,
            streams_max: 4096,
            stream_window_bytes: 2 << 20,
            connection_window_bytes: 8 << 20,
            frame_bytes_max: 64 << 10,
            header_bytes_max: 32 << 10,
            send_buffer_bytes_max: 1 << 20,
            header_time_max: Duration::from_secs(10),
            rest_time_max: Duration::from_secs(5 * 60),
            unread_bytes_max: 256 << 20,
            body_time_max: Duration::from_secs(30),
            ping_interval: Duration::from_secs(2 * 60 * 60),
            ping_time_max: Duration::from_secs(20),
            ping_apart_min: Duration::from_secs(5),
            drain_time_max: Duration::from_secs(5),
            threads: 1,
        }
    }
}
