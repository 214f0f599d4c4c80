//! The driver's state.

use super::behind::Behind;
use super::clock::{Clock, Nodes};
use super::group::{Group, Wanted};
use super::views::Views;
use crate::handle::{DefragmentError, Kept};
use crate::node::Measure;
use crate::node::peers::{FromPeer, Peer, Peers};
use concur_core::{GroupId, StateMachine};
use concur_store::dir::DataDir;
use concur_store::engine::EngineEvent;
use concur_store::log::{FileDisk, Log};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Sleep;

/// What a driver is made of.
pub(crate) struct Parts<M: StateMachine> {
    pub(crate) clock: Clock,
    pub(crate) nodes: Nodes,
    pub(crate) groups: Vec<Group<M>>,
    pub(crate) log: Log<FileDisk>,
    pub(crate) behind: Behind,
    /// Declared after its writers: dropping it lets another process take the directory.
    pub(crate) dir: DataDir,
    pub(crate) engine_events: mpsc::UnboundedReceiver<EngineEvent>,
    pub(crate) peers: Peers,
    pub(crate) synced: Vec<Measure>,
    pub(crate) checkpoint_bytes: u64,
    pub(crate) reserve_bytes: u64,
    pub(crate) stop_time_max: Duration,
    /// Told once every group here knows who proposes.
    pub(crate) ready: watch::Sender<bool>,
}

/// The driver of one node.
pub(crate) struct Driver<M: StateMachine> {
    /// Declared before `parts`, so it is dropped first: its threads read the engine's file.
    pub(crate) views: Views,
    pub(crate) parts: Parts<M>,
    pub(crate) from_peers: Vec<FromPeer>,
    /// Groups whose records are in the log's buffer, and not durable.
    pub(crate) unsynced: Vec<usize>,
    pub(crate) membership: Membership,
    pub(crate) upkeep: Upkeep,
    pub(crate) timer: Pin<Box<Sleep>>,
    pub(crate) tick_at: Instant,
    pub(crate) sync_at: Instant,
    pub(crate) room: Room,
    /// Nothing becomes durable in the engine, for this reason.
    pub(crate) engine_failed: Option<String>,
    /// Peers refuse this node's disk, for this reason.
    pub(crate) refused: Option<String>,
}

/// The engine's first pause after an attempt that found no room.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// What is known of the room on the disk.
pub(crate) struct Room {
    /// Whether the log, and whether the engine, is out of room.
    pub(crate) log_full: bool,
    pub(crate) engine_full: bool,
    /// The node released its reserve and has yet to restore it.
    pub(crate) reserve_used: bool,
    pub(crate) look_at: Instant,
    /// When the engine is to be written anew, if it failed for want of room.
    pub(crate) anew_at: Option<Instant>,
    pub(crate) pause: Duration,
    /// How much was free at the last attempt.
    pub(crate) tried_bytes: u64,
    /// How much was applied since the engine stalled.
    pub(crate) stalled_bytes: usize,
}

impl Room {
    pub(crate) fn new(now: Instant) -> Self {
        let (log_full, engine_full, reserve_used) = (false, false, false);
        Self { log_full, engine_full, reserve_used, look_at: now, anew_at: None, pause: PAUSE, tried_bytes: 0, stalled_bytes: 0 }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.log_full || self.engine_full
    }
}

/// The requests that wait for the engine, by the number that it will report.
#[derive(Default)]
pub(crate) struct Upkeep {
    pub(crate) next: u64,
    pub(crate) waiting: BTreeMap<u64, (GroupId, Wanted)>,
    /// Callers that asked for a defragmentation while one was running. They share its result.
    pub(crate) joined: Vec<oneshot::Sender<Result<(), DefragmentError>>>,
}

impl Upkeep {
    pub(crate) fn is_compacting(&self) -> bool {
        self.waiting.values().any(|(_, wanted)| matches!(wanted, Wanted::Compacted(_)))
    }

    /// Completes the request whose number the engine reported. Returns the group and the view to open, if it asked for one.
    pub(crate) fn told(&mut self, number: u64, done: bool, behind: &Behind) -> Option<(GroupId, u64)> {
        match self.waiting.remove(&number) {
            Some((group, Wanted::Kept(reply, caught_up))) => {
                if let Some(engine) = behind.reader() {
                    let _ = reply.send(Kept { engine, group, caught_up });
                }
            }
            Some((_, Wanted::Compacted(reply))) => {
                // An open snapshot still needs its pages.
                let answer = if done { Ok(()) } else { Err(DefragmentError::Busy) };
                for reply in self.joined.drain(..).chain([reply]) {
                    let _ = reply.send(answer);
                }
            }
            Some((group, Wanted::View(view))) => return Some((group, view)),
            None => {}
        }
        None
    }
}

/// The known peers, those that left and when, and since when this node is in no configuration.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    pub(crate) known: BTreeMap<u64, Peer>,
    pub(crate) left: BTreeMap<u64, (Peer, Instant)>,
    pub(crate) removed_at: Option<Instant>,
    /// Members of configurations that this node has not applied yet, as a peer reported them; and when the node last asked.
    pub(crate) told: BTreeMap<u64, Peer>,
    pub(crate) asked_at: Option<Instant>,
}
