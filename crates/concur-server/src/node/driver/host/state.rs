//! The host's state.

use crate::handle::{DefragmentError, Kept};
use crate::node::driver::behind::{Behind, SharedBehind};
use crate::node::driver::exchange::{Fullness, Hosted, Notice};
use crate::node::driver::group::{Condition, Wanted};
use crate::node::driver::proxy::GroupThread;
use crate::node::measure::Measure;
use crate::node::peers::{FromPeer, Listed, Peer, Peers};
use crate::seldom::Seldom;
use concur_core::{GroupId, Ticket};
use concur_store::dir::DataDir;
use concur_store::engine::EngineEvent;
use concur_store::log::{FileDisk, Log};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// What a host is made of.
pub(crate) struct Parts {
    /// The threads beside the host's own.
    pub(crate) threads: Vec<GroupThread>,
    pub(crate) log: Log<FileDisk>,
    pub(crate) behind: SharedBehind,
    /// Declared after its writers: dropping it lets another process take the directory.
    pub(crate) dir: DataDir,
    pub(crate) engine_events: mpsc::UnboundedReceiver<EngineEvent>,
    pub(crate) peers: Peers,
    pub(crate) synced: Vec<Measure>,
    /// The group whose addresses take precedence.
    pub(crate) etcd_group: GroupId,
    pub(crate) checkpoint_bytes: u64,
    pub(crate) reserve_bytes: u64,
    pub(crate) stop_time_max: Duration,
    /// Told once every group here knows who proposes.
    pub(crate) ready: watch::Sender<bool>,
    /// Ends when the node is to stop.
    pub(crate) stop: Pin<Box<dyn Future<Output = ()>>>,
    /// Closes the listeners, and ends once they have finished what they began.
    pub(crate) drained: Pin<Box<dyn Future<Output = ()>>>,
}

/// The host of one node.
pub(crate) struct Host {
    pub(super) parts: Parts,
    pub(super) groups: BTreeMap<GroupId, HostedGroup>,
    /// For the driver of this thread, which takes them in every turn.
    pub(super) notices: VecDeque<Notice>,
    pub(super) from_peers: Vec<FromPeer>,
    /// The nodes that can be reached, as the drivers were told.
    pub(super) connected: BTreeSet<u64>,
    /// Further threads have reported since the last flush, and these wait for the next.
    pub(super) owes_flush: bool,
    pub(super) flushed: Vec<oneshot::Sender<()>>,
    /// The tickets of records that are in the log's buffer, and not durable.
    pub(super) unsynced: Vec<(GroupId, Ticket)>,
    /// A driver was asked for a checkpoint and has not answered yet.
    pub(super) awaits_checkpoint: bool,
    pub(super) membership: Membership,
    pub(super) upkeep: Upkeep,
    pub(super) sync_at: Instant,
    pub(super) engine_wakes: Seldom,
    pub(super) room: Room,
    /// What the node refuses, as the drivers were told.
    pub(super) shown: Fullness,
    /// Nothing becomes durable in the engine, for this reason.
    pub(super) engine_failed: Option<String>,
    /// Peers refuse this node's disk, for this reason.
    pub(super) refused: Option<String>,
    pub(super) phase: Phase,
}

/// What the host knows of a group.
pub(super) struct HostedGroup {
    pub(super) name: String,
    /// The thread that runs it; 0 is the host's own.
    pub(super) thread: usize,
    pub(super) condition: Condition,
    /// Bytes that were logged since the last checkpoint, and how many are enough for the next.
    pub(super) logged_bytes: u64,
    pub(super) checkpoint_at: u64,
    /// How much the engine held at the last checkpoint.
    pub(super) checkpoint_stored: (u64, u64),
}

impl HostedGroup {
    pub(super) fn new(hosted: &Hosted) -> Self {
        let Hosted { thread, logged_bytes, checkpoint_bytes: checkpoint_at, .. } = *hosted;
        let name = hosted.listed.namespace.clone();
        Self { name, thread, condition: Condition::default(), logged_bytes, checkpoint_at, checkpoint_stored: (0, 0) }
    }
}

/// How far a stop has come, and when it began.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    /// The groups hand over.
    Leaving(Instant),
    /// The listeners finish what they began.
    Draining(Instant),
    /// The groups answer what came meanwhile.
    Drained(Instant),
    /// The further threads take their last turn.
    Ending,
}

/// The engine's first pause after an attempt that found no room.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// What is known of the room on the disk.
pub(crate) struct Room {
    /// Whether the log, and whether the engine, is out of room.
    pub(crate) log_full: bool,
    pub(crate) engine_full: bool,
    /// The engine waits for room for a new file, and has not failed otherwise.
    pub(crate) is_stalled: bool,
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
    /// The engine has found its file damaged.
    pub(crate) damage: Option<concur_store::engine::EngineError>,
}

impl Room {
    pub(crate) fn new(now: Instant) -> Self {
        let (log_full, engine_full, reserve_used) = (false, false, false);
        Self {
            log_full,
            engine_full,
            is_stalled: false,
            reserve_used,
            look_at: now,
            anew_at: None,
            pause: PAUSE,
            tried_bytes: 0,
            stalled_bytes: 0,
            damage: None,
        }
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
    /// Callers that asked for a defragmentation while the engine was stalled.
    pub(crate) awaiting_rewrite: Vec<oneshot::Sender<Result<(), DefragmentError>>>,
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
    /// The groups, etcd's first, each with the configuration that it applied last.
    pub(crate) listed: Vec<Listed>,
    pub(crate) known: BTreeMap<u64, Peer>,
    pub(crate) left: BTreeMap<u64, (Peer, Instant)>,
    pub(crate) removed_at: Option<Instant>,
    /// Since when no other member needs this removed node.
    pub(crate) released_at: Option<Instant>,
    /// The members' addresses when this node started, by name.
    pub(crate) initial_addresses: BTreeMap<String, String>,
    /// Members of configurations that this node has not applied yet, as a peer reported them; and when the node last asked.
    pub(crate) told: BTreeMap<u64, Peer>,
    pub(crate) asked_at: Option<Instant>,
}

impl Membership {
    pub(super) fn new(mut listed: Vec<Listed>, etcd_group: GroupId) -> Self {
        listed.sort_by_key(|listed| listed.id != etcd_group);
        let members = listed.iter().rev().flat_map(|listed| &listed.configuration.members);
        let initial_addresses = members.map(|member| (member.name.clone(), member.peer.clone())).collect();
        Self { listed, initial_addresses, ..Self::default() }
    }
}
