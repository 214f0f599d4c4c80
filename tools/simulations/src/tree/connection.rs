//! The state of a simulated connection between a client and a member.

use crate::tree::request::{Request, Response, Session};
use concur_base::Time;
use concur_tree::Zxid;
use std::collections::VecDeque;
use std::time::Duration;

/// A TCP connection. Each direction delivers a prefix of what was sent, in order.
pub(super) struct Connection {
    pub(super) client: usize,
    pub(super) node: usize,
    pub(super) latency: Duration,
    /// Whether it has stopped delivering, without telling either end.
    pub(super) is_cut: bool,
    pub(super) is_reading_paused: bool,
    pub(super) to_server: VecDeque<(Time, ClientMessage)>,
    /// `None` is the end of the stream.
    pub(super) to_client: VecDeque<(Time, Option<Response>)>,
}

#[derive(Debug)]
pub(super) enum ClientMessage {
    /// The connect request, with the last zxid that the client has seen.
    Connect(Option<Session>, Zxid),
    Request(i32, Request),
    Disconnect,
}
