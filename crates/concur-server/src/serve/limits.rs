//! The limits of a listener, and their defaults.

use std::time::Duration;

/// Bounds the resources that one listener's connections may use.
#[derive(Debug, Clone)]
pub struct ServeLimits {
    /// Open connections.
    pub connections_max: usize,
    /// Requests and streams under way on one HTTP/2 connection.
    pub streams_max: u32,
    /// Bytes that a peer may send ahead on one stream.
    pub stream_window_bytes: u32,
    /// Bytes that a peer may send ahead on one connection, over all its streams.
    pub connection_window_bytes: u32,
    /// The largest HTTP/2 frame accepted.
    pub frame_bytes_max: u32,
    /// The headers of one request.
    pub header_bytes_max: u32,
    /// Bytes of answers buffered for one stream.
    pub send_buffer_bytes_max: usize,
    /// How long a client may take to connect and send its first request's headers; one of HTTP/2, its preface.
    pub header_time_max: Duration,
    /// How long an HTTP/1 connection may rest until the next request's headers are there.
    pub rest_time_max: Duration,
    /// Bytes of requests that are not whole yet, over all connections; the first 64 KiB of each are free.
    pub unread_bytes_max: usize,
    /// How long such a request may take to come whole.
    pub body_time_max: Duration,
    /// How often the server pings a silent HTTP/2 connection; zero: never.
    pub ping_interval: Duration,
    /// How long the client may take to answer a ping.
    pub ping_time_max: Duration,
    /// How far apart a client's pings must be; zero: no limit.
    pub ping_apart_min: Duration,
    /// How long requests under way may take after the stop signal.
    pub drain_time_max: Duration,
    /// Threads that serve clients' connections, the node's own counted. Other listeners, and [`serve`](super::serve), use the caller's thread alone.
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
