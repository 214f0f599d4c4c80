//! What the driver of a node remembers.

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
    /// Behind those who write into it: dropping it lets another process have the directory.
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
    /// Before the parts: its threads read the engine's file.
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

/// How long the engine waits after an attempt for which there was no room, at first and at most.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// What is known of the room on the disk.
pub(crate) struct Room {
    /// For whom there is none.
    pub(crate) log_full: bool,
    pub(crate) engine_full: bool,
    /// The space put aside was given up, and is to be put aside again.
    pub(crate) reserve_used: bool,
    pub(crate) look_at: Instant,
    /// When the engine is to be written anew, if it failed for want of room.
    pub(crate) anew_at: Option<Instant>,
    pub(crate) pause: Duration,
    /// How much was free at the last attempt.
    pub(crate) tried_bytes: u64,
}

impl Room {
    pub(crate) fn new(now: Instant) -> Self {
        let (log_full, engine_full, reserve_used) = (false, false, false);
        Self { log_full, engine_full, reserve_used, look_at: now, anew_at: None, pause: PAUSE, tried_bytes: 0 }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.log_full || self.engine_full
    }
}

/// Who waits, by the number that the engine will tell.
#[derive(Default)]
pub(crate) struct Upkeep {
    pub(crate) next: u64,
    pub(crate) waiting: BTreeMap<u64, (GroupId, Wanted)>,
    /// Those who asked for a compaction while one is under way get that one's answer.
    pub(crate) joined: Vec<oneshot::Sender<Result<(), DefragmentError>>>,
}

impl Upkeep {
    pub(crate) fn is_compacting(&self) -> bool {
        self.waiting.values().any(|(_, wanted)| matches!(wanted, Wanted::Compacted(_)))
    }

    /// The engine has come to a number. Answers of which group a view is to be opened, if that was wanted.
    pub(crate) fn told(&mut self, number: u64, done: bool, behind: &Behind) -> Option<(GroupId, u64)> {
        match self.waiting.remove(&number) {
            Some((group, Wanted::Kept(reply, caught_up))) => {
                if let Some(engine) = behind.reader() {
                    let _ = reply.send(Kept { engine, group, caught_up });
                }
            }
            Some((_, Wanted::Compacted(reply))) => {
                // Somebody takes a snapshot: what that shows has to stay.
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

/// Who left, and when that was noticed; and since when this node is in no configuration.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    pub(crate) known: BTreeMap<u64, Peer>,
    pub(crate) left: BTreeMap<u64, (Peer, Instant)>,
    pub(crate) removed_at: Option<Instant>,
    /// Members of later configurations than this node has come to, as somebody told it; and when somebody was asked last.
    pub(crate) told: BTreeMap<u64, Peer>,
    pub(crate) asked_at: Option<Instant>,
}
