//! Reconciliation of diverged member states: one member's state is captured, and everything applied afterwards is recorded for replay.
//!
//! Releases below feature level 1 left deleted keys in the engine if the state machine reported no changes, so the keys reappeared on
//! members that restarted. Once the group reaches feature level 1, it agrees on one state: that of one member at a committed position, with
//! everything committed since replayed on top. So no member has to guess, and no acknowledged command is lost.

use bytes::Bytes;
use concur_base::{BatchId, wire_enum, wire_struct};

/// If more bytes than this are applied before the captured state arrives, the capture is abandoned and repeated.
const REPLAY_BYTES_MAX: u64 = 16 << 20;

/// The progress of reconciling states that may have diverged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Reconciliation {
    /// The id of the batch that marks the capture position.
    capture_id: Option<BatchId>,
    /// The entries applied since the capture.
    replay_entries: Vec<ReplayEntry>,
    replay_bytes: u64,
    /// The chunks of the captured state that have arrived, by number.
    chunks: Vec<(u64, CapturedEntries)>,
}

wire_struct!(Reconciliation { capture_id, replay_entries, replay_bytes, chunks });

/// The key-value entries of a state machine's captured state.
pub type CapturedEntries = Vec<(Bytes, Bytes)>;

/// An operation applied after the capture, to be replayed on the captured state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplayEntry {
    /// A command, with its logged time.
    Command {
        /// The command.
        body: Bytes,
        /// Its logged time.
        time_ms: u64,
    },
    /// Group time has elapsed.
    TimeElapsed {
        /// The elapsed time in milliseconds.
        elapsed_ms: u64,
    },
}

wire_enum!(ReplayEntry { 0 => Command { body, time_ms }, 1 => TimeElapsed { elapsed_ms } });

impl Reconciliation {
    /// Starts a capture at the current position; everything applied from now on is recorded. A later capture replaces an earlier one.
    pub(crate) fn begin_capture(&mut self, capture_id: BatchId) {
        *self = Self { capture_id: Some(capture_id), ..Self::default() };
    }

    /// Whether a state was captured.
    pub(crate) fn is_captured(&self) -> bool {
        self.capture_id.is_some()
    }

    /// Records an entry applied since the capture.
    pub(crate) fn record_entry(&mut self, entry: ReplayEntry) {
        self.replay_bytes += entry.size_bytes();
        self.replay_entries.push(entry);
        if self.replay_bytes > REPLAY_BYTES_MAX {
            *self = Self::default();
        }
    }

    /// Adds a chunk of the captured state and returns whether all `chunk_count` chunks have arrived. Chunks of another capture are dropped.
    pub(crate) fn add_chunk(&mut self, capture_id: BatchId, (chunk_number, chunk_count): (u64, u64), entries: CapturedEntries) -> bool {
        let is_new = self.capture_id == Some(capture_id) && self.chunks.iter().all(|(known_number, _)| *known_number != chunk_number);
        if is_new {
            self.chunks.push((chunk_number, entries));
        }
        is_new && self.chunks.len() as u64 == chunk_count
    }

    /// Returns the captured state and the entries to replay on it.
    pub(crate) fn into_state(mut self) -> (CapturedEntries, Vec<ReplayEntry>) {
        self.chunks.sort_by_key(|(chunk_number, _)| *chunk_number);
        (self.chunks.into_iter().flat_map(|(_, entries)| entries).collect(), self.replay_entries)
    }
}

impl ReplayEntry {
    fn size_bytes(&self) -> u64 {
        match self {
            Self::Command { body, .. } => 16 + body.len() as u64,
            Self::TimeElapsed { .. } => 16,
        }
    }
}
