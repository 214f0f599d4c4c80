//! `Connections` holds a tree's connections with their unhandled frames, and lets them take turns.

use crate::link::{Batch, LinkOwner, OutputLevel};
use bytes::{Buf, Bytes};
use concur_zookeeper::{CloseReason, ConnectionId};
use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;

#[derive(Debug, Default)]
pub(crate) struct Connections {
    connections: HashMap<u64, Connection>,
    /// The connections that have a frame to handle.
    turns: VecDeque<ConnectionId>,
}

#[derive(Debug)]
struct Connection {
    link: LinkOwner,
    address: SocketAddr,
    /// Each batch with its original size.
    backlog: VecDeque<(Batch, usize)>,
    /// The server has too many of its requests outstanding.
    is_paused: bool,
    is_output_high: bool,
    /// Why the socket has closed, if it has.
    close_reason: Option<CloseReason>,
    has_turn: bool,
}

impl Connection {
    fn is_runnable(&self) -> bool {
        !self.backlog.is_empty() && !self.is_paused && !self.is_output_high
    }
}

impl Connections {
    pub(crate) fn len(&self) -> usize {
        self.connections.len()
    }

    pub(crate) fn contains(&self, id: ConnectionId) -> bool {
        self.connections.contains_key(&id.0)
    }

    pub(crate) fn insert(&mut self, id: ConnectionId, link: LinkOwner, address: SocketAddr) {
        let (is_paused, is_output_high, close_reason, has_turn) = Default::default();
        let backlog = VecDeque::new();
        self.connections.insert(id.0, Connection { link, address, backlog, is_paused, is_output_high, close_reason, has_turn });
    }

    /// Closes a connection after its queued output, and returns its client's address.
    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<SocketAddr> {
        self.connections.remove(&id.0).map(|connection| connection.address)
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Queues a frame for the client. Returns false if the output has overflowed, so that the connection must be closed.
    pub(crate) fn send(&mut self, id: ConnectionId, frame: Bytes) -> bool {
        let Some(connection) = self.connections.get_mut(&id.0) else { return true };
        match connection.link.send(frame) {
            OutputLevel::Low => {}
            OutputLevel::High => connection.is_output_high = true,
            OutputLevel::Overflowed => return false,
        }
        true
    }

    pub(crate) fn push_batch(&mut self, id: ConnectionId, batch: Batch) {
        let size = batch.frames.len();
        self.update(id, |connection| connection.backlog.push_back((batch, size)));
    }

    pub(crate) fn set_paused(&mut self, id: ConnectionId, is_paused: bool) {
        self.update(id, |connection| connection.is_paused = is_paused);
    }

    pub(crate) fn handle_drained(&mut self, id: ConnectionId) {
        self.update(id, |connection| connection.is_output_high = false);
    }

    /// The frames that arrived before the socket closed are still handled: the last may close the session.
    pub(crate) fn handle_socket_closed(&mut self, id: ConnectionId, reason: CloseReason) {
        self.update(id, |connection| (connection.close_reason, connection.is_output_high) = (Some(reason), false));
    }

    /// Why a connection's socket has closed, once all its frames are handled.
    pub(crate) fn close_reason(&self, id: ConnectionId) -> Option<CloseReason> {
        self.connections.get(&id.0).filter(|connection| connection.backlog.is_empty())?.close_reason
    }

    pub(crate) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    pub(crate) fn begin_turn(&mut self) -> Option<ConnectionId> {
        self.turns.pop_front()
    }

    /// Takes a connection's next frame, without its prefix, unless the connection must wait.
    pub(crate) fn next_frame(&mut self, id: ConnectionId) -> Option<Bytes> {
        let connection = self.connections.get_mut(&id.0).filter(|connection| connection.is_runnable())?;
        let (batch, size) = connection.backlog.front_mut()?;
        let length = batch.frames.get_u32() as usize;
        let frame = batch.frames.split_to(length);
        if batch.frames.is_empty() {
            connection.link.release_input(*size);
            connection.backlog.pop_front();
        }
        Some(frame)
    }

    /// Gives a connection another turn if it has frames left.
    pub(crate) fn end_turn(&mut self, id: ConnectionId) {
        self.update(id, |connection| connection.has_turn = false);
    }

    fn update(&mut self, id: ConnectionId, change: impl FnOnce(&mut Connection)) {
        let Some(connection) = self.connections.get_mut(&id.0) else { return };
        change(connection);
        if connection.is_runnable() && !std::mem::replace(&mut connection.has_turn, true) {
            self.turns.push_back(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::tests::new_link;

    #[test]
    fn paused_connection_keeps_its_frames_even_after_its_socket_closes() {
        let ((link, owner), mut connections, id) = (new_link(), Connections::default(), ConnectionId(1));
        connections.insert(id, owner, ([127, 0, 0, 1], 1).into());
        link.reserve_input(10);
        connections.push_batch(id, Batch { frames: Bytes::from_static(b"\0\0\0\x01a\0\0\0\x01b"), _reservation: None });
        assert_eq!((connections.begin_turn(), connections.next_frame(id)), (Some(id), Some("a".into())));
        connections.set_paused(id, true);
        assert_eq!(connections.next_frame(id), None);
        connections.end_turn(id);
        connections.handle_socket_closed(id, CloseReason::Disconnected);
        assert!(!connections.has_turns() && connections.close_reason(id).is_none());
        connections.set_paused(id, false);
        assert_eq!((connections.begin_turn(), connections.next_frame(id)), (Some(id), Some("b".into())));
        assert_eq!(connections.close_reason(id), Some(CloseReason::Disconnected));
    }
}
