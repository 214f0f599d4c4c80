//! The host: what a node has once, however many threads run its groups.
//!
//! It writes the `log`, passes envelopes between the links and the drivers, takes the engine's reports (`upkeep`), and decides for the whole
//! node: whom it talks to (`membership`), what it refuses (`room`), whether it is ready, and how it ends (`stop`).
//!
//! A failure of the log stops the node at once: after a failed sync the disk's contents are unknown. So do an error on any thread and a damaged engine. When the
//! disk is full, the node refuses commands that take space, releases its reserve, and still serves reads and deletions. An engine that ran
//! out of space writes a new file when there is room; until then the log keeps what it lacks. Any other failure of the engine lasts until a
//! restart.
//!
//! The host knows no replica, and has no thread or task: it works in the turns of the first driver.

mod log;
mod membership;
mod room;
mod state;
mod stop;
mod upkeep;

pub(crate) use state::{Host, Parts};

use super::behind::Behind;
use super::exchange::{Fullness, Hosted, Notice, Report};
use super::proxy::GroupThread;
use crate::node::error::NodeError;
use crate::node::files::forget_last_alive;
use crate::node::peers::FromPeer;
use crate::random::random;
use crate::seldom::Seldom;
use concur_core::GroupId;
use concur_network::Envelope;
use concur_store::log::LogError;
use state::{HostedGroup, Membership, Phase, Room, Upkeep};
use std::collections::{BTreeSet, VecDeque};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// How often, on average, the host syncs the engine and attests the log.
const SYNC: Duration = Duration::from_secs(2);

impl Host {
    /// Dials the members of all groups, and lets the further threads begin. Must be called on the runtime.
    pub(crate) fn start(parts: Parts, hosted: &[Hosted]) -> Self {
        let now = Instant::now();
        let membership = Membership::new(hosted.iter().map(|hosted| hosted.listed.clone()).collect(), parts.etcd_group);
        let mut host = Self {
            parts,
            groups: hosted.iter().map(|hosted| (hosted.listed.id, HostedGroup::new(hosted))).collect(),
            notices: VecDeque::new(),
            from_peers: Vec::new(),
            connected: BTreeSet::new(),
            owes_flush: false,
            flushed: Vec::new(),
            unsynced: Vec::new(),
            awaits_checkpoint: false,
            membership,
            upkeep: Upkeep::default(),
            sync_at: next_sync(now),
            room: Room::new(now),
            shown: Fullness::default(),
            engine_wakes: Seldom::default(),
            engine_failed: None,
            refused: None,
            phase: Phase::Running,
        };
        host.keep_peers();
        let me = host.parts.peers.me();
        host.notify_all(Notice::Attributes(me.node, Box::new(me.attributes())));
        host.parts.threads.iter().for_each(GroupThread::begin);
        host
    }

    /// Takes what came from peers, further threads and the engine; returns whether there was anything.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        let mut any = self.poll_peers(cx) | self.poll_threads(cx)? | self.poll_stop(cx);
        while let Poll::Ready(Some(event)) = self.engine_wakes.poll(cx, |cx| self.parts.engine_events.poll_recv(cx)) {
            any = true;
            self.engine_told(event);
        }
        Ok(any || !self.notices.is_empty())
    }

    /// The next notice for the driver of this thread.
    pub(super) fn next_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    pub(super) fn handle(&mut self, report: Report) {
        match report {
            Report::Send { to, urgent, bytes } => self.parts.peers.send(to, urgent, bytes),
            Report::SendUnhurried { to, bytes } => self.parts.peers.send_unhurried(to, bytes),
            Report::Record(group, record) => self.append(group, &record),
            Report::Through(group, ticket) => self.unsynced.push((group, ticket)),
            Report::Checkpoint(group, records) => self.checkpoint(group, records.into_iter()),
            Report::Configuration(group, configuration) => self.reconfigure(group, configuration),
            Report::Condition(group, condition) => self.group(group).condition = condition,
            Report::Wanted(group, wanted) => self.ask_engine(group, wanted),
            Report::Held(bytes) => self.hold_in_memory(bytes),
            Report::EngineGone(error) => self.engine_gone(&error),
        }
    }

    /// Whether further threads have reported since the links and the log were flushed.
    pub(super) fn owes_flush(&self) -> bool {
        self.owes_flush
    }

    /// Sends the queued envelopes. Returns whether some are left for a task.
    pub(super) fn flush_links(&mut self) -> bool {
        self.parts.peers.flush()
    }

    /// Does the periodic work that is due, and draws the conclusions from the groups' conditions.
    pub(super) fn end_turn(&mut self, now: Instant, ticks: bool) -> Result<(), NodeError> {
        if ticks {
            if self.parts.log.is_checkpointing() {
                self.persist()?;
            }
            self.look_at_the_standing();
            self.show_fullness();
        }
        if now >= self.sync_at {
            self.sync_at = next_sync(now);
            self.sync()?;
        }
        self.check_engine()?;
        self.look_for_room(now)?;
        if !*self.parts.ready.borrow() && self.refused.is_none() && self.groups.values().all(|group| group.condition.led) {
            self.parts.ready.send_replace(true);
            forget_last_alive(&self.parts.dir);
            self.note_participation();
        }
        self.look_at_membership(now);
        self.look_at_the_stop(now);
        Ok(())
    }

    /// Has the engine make its state durable, and attests the log.
    pub(super) fn sync(&mut self) -> Result<(), NodeError> {
        self.with_engine(Behind::sync);
        match self.parts.log.attest() {
            Ok(true) => {
                self.parts.log.sync()?;
            }
            Ok(false) => {}
            Err(LogError::Full { .. }) => self.log_is_full(true),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn poll_peers(&mut self, cx: &mut Context<'_>) -> bool {
        let mut events = std::mem::take(&mut self.from_peers);
        if self.parts.peers.heed_refusal() {
            self.notify_all(Notice::OldCopy);
        }
        let any = self.parts.threads.iter().all(|thread| thread.has_room(cx)) && self.parts.peers.poll(cx, &mut events);
        if self.connected != *self.parts.peers.connected() {
            self.connected.clone_from(self.parts.peers.connected());
            self.notify_all(Notice::Connected(self.connected.clone()));
        }
        for event in events.drain(..) {
            match event {
                FromPeer::Frames(from, frames) => {
                    for bytes in frames {
                        let Some(group) = Envelope::group_of(&bytes) else { continue };
                        self.notify(group, Notice::Envelope { group, from, bytes });
                    }
                }
                FromPeer::Health(node, health) => self.notify_all(Notice::Health(node, health)),
                FromPeer::Met(node, met) => self.notify_all(Notice::Met(node, Box::new(met))),
                FromPeer::Attributes(node, attributes) => self.notify_all(Notice::Attributes(node, Box::new(attributes))),
                FromPeer::Stranger(address) => self.stranger(address),
                FromPeer::Told(told) => self.told(told),
            }
        }
        self.from_peers = events;
        any
    }

    fn poll_threads(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        let (mut any, mut batches) = (false, Vec::new());
        for thread in &mut self.parts.threads {
            any |= thread.poll(cx, &mut batches)?;
        }
        for batch in batches {
            self.owes_flush = true;
            batch.reports.into_iter().for_each(|report| self.handle(report));
            self.flushed.extend(batch.flushed);
        }
        Ok(any)
    }

    /// Tells peers how far the log is durable, and checks whether they refuse this disk. A refused node is not ready.
    fn look_at_the_standing(&mut self) {
        self.parts.peers.tell(self.parts.log.synced().0);
        self.refused = self.parts.peers.refusal();
        if self.refused.is_some() {
            self.parts.ready.send_if_modified(std::mem::take);
        }
    }

    /// Tells the driver of a group. Peers may name a group that is not on this node; then nobody is told.
    fn notify(&mut self, group: GroupId, notice: Notice) {
        match self.groups.get(&group).map(|group| group.thread) {
            Some(0) => self.notices.push_back(notice),
            Some(thread) => self.parts.threads[thread - 1].notify(notice),
            None => {}
        }
    }

    fn notify_all(&mut self, notice: Notice) {
        self.parts.threads.iter().for_each(|thread| thread.notify(notice.clone()));
        self.notices.push_back(notice);
    }

    fn group(&mut self, id: GroupId) -> &mut HostedGroup {
        self.groups.get_mut(&id).expect("drivers report only of the groups that started")
    }
}

/// When the engine is made durable next: nodes that share a disk must not fall into step.
fn next_sync(now: Instant) -> Instant {
    now + SYNC / 2 + SYNC.mul_f64((random() % 1000) as f64 / 1000.0)
}
