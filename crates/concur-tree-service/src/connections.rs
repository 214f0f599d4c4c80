//! `Connections` holds a tree's connections with their unhandled frames, and lets them take turns.

use crate::link::{Batch, LinkOwner, OutputLevel};
use bytes::{Buf, Bytes};
use concur_zookeeper::ConnectionId;
use std::collections::{HashMap, VecDeque};

#[derive(Debug, Default)]
pub(crate) struct Connections {
    connections: HashMap<u64, Connection>,
    /// The connections that have a frame to handle.
    turns: VecDeque<ConnectionId>,
}

#[derive(Debug)]
struct Connection {
    link: LinkOwner,
    /// Each batch with its original size.
    backlog: VecDeque<(Batch, usize)>,
    /// The server has too many of its requests outstanding.
    is_paused: bool,
    is_output_high: bool,
    is_socket_closed: bool,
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

    pub(crate) fn insert(&mut self, id: ConnectionId, link: LinkOwner) {
        let (is_paused, is_output_high, is_socket_closed, has_turn) = Default::default();
        self.connections.insert(id.0, Connection { link, backlog: VecDeque::new(), is_paused, is_output_high, is_socket_closed, has_turn });
    }

    /// Closes a connection after its queued output.
    pub(crate) fn remove(&mut self, id: ConnectionId) {
        self.connections.remove(&id.0);
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Queues a frame for the client. Returns false if the output has overflowed, which removes the connection.
    pub(crate) fn send(&mut self, id: ConnectionId, frame: Bytes) -> bool {
        let Some(connection) = self.connections.get_mut(&id.0) else { return true };
        match connection.link.send(frame) {
            OutputLevel::Low => {}
            OutputLevel::High => connection.is_output_high = true,
            OutputLevel::Overflowed => return self.connections.remove(&id.0).is_none(),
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
    pub(crate) fn handle_socket_closed(&mut self, id: ConnectionId) {
        self.update(id, |connection| (connection.is_socket_closed, connection.is_output_high) = (true, false));
    }

    /// Removes a connection if its socket has closed and all its frames are handled. Returns whether it did.
    pub(crate) fn remove_if_finished(&mut self, id: ConnectionId) -> bool {
        let is_finished =
            self.connections.get(&id.0).is_some_and(|connection| connection.is_socket_closed && connection.backlog.is_empty());
        is_finished && self.connections.remove(&id.0).is_some()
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
        connections.insert(id, owner);
        link.reserve_input(10);
        connections.push_batch(id, Batch { frames: Bytes::from_static(b"\0\0\0\x01a\0\0\0\x01b"), _reservation: None });
        assert_eq!((connections.begin_turn(), connections.next_frame(id)), (Some(id), Some("a".into())));
        connections.set_paused(id, true);
        assert_eq!(connections.next_frame(id), None);
        connections.end_turn(id);
        connections.handle_socket_closed(id);
        assert!(!connections.has_turns() && !connections.remove_if_finished(id));
        connections.set_paused(id, false);
        assert_eq!((connections.begin_turn(), connections.next_frame(id)), (Some(id), Some("b".into())));
        assert!(connections.remove_if_finished(id));
    }
}
