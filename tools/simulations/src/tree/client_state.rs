//! The state of a simulated client.

use crate::tree::request::{Request, Session};
use crate::tree::watches::WatchSet;
use concur_base::Time;
use concur_tree::Zxid;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) knows_password: bool,
    pub(super) session: Option<Session>,
    pub(super) seen_zxid: Zxid,
    pub(super) watches: WatchSet,
    pub(super) holds_lock: bool,
    pub(super) state: ClientState,
    pub(super) pending_requests: VecDeque<Request>,
    pub(super) last_xid: i32,
    pub(super) sent_at: Time,
    pub(super) received_at: Time,
    /// When it next connects or sends requests.
    pub(super) acts_at: Time,
    pub(super) wake_at: Option<Time>,
    pub(super) paused_until: Time,
    /// Whether this connection has had a transaction answered since the faults ended.
    pub(super) has_recovered: bool,
}

/// The state of a client, with the id of its connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ClientState {
    #[default]
    Disconnected,
    Connecting(usize),
    Connected(usize),
}

impl Client {
    pub(super) fn new(index: usize) -> Self {
        Self { knows_password: index != 1, ..Self::default() }
    }

    pub(super) fn connection(&self) -> Option<usize> {
        match self.state {
            ClientState::Disconnected => None,
            ClientState::Connecting(connection) | ClientState::Connected(connection) => Some(connection),
        }
    }

    /// Like a new `ZooKeeper` object. Some libraries carry the last zxid over.
    pub(super) fn forget_session(&mut self, keeps_zxid: bool) {
        (self.session, self.watches, self.holds_lock) = (None, WatchSet::default(), false);
        self.seen_zxid = if keeps_zxid { self.seen_zxid } else { Zxid(0) };
    }
}
