//! The driver: passes events from clients, peers, timers and the disk to the replicas, and performs their effects.
//!
//! One loop on the node's one thread. It waits for an event, lets every ready task add more, and steps each replica once with all of them.
//! Messages leave first; then every group's records go to the log in one frame and one sync, while the messages travel; then the replicas
//! learn that the records are durable, which releases votes, acknowledgements and replies. There is no timer for batching: what comes
//! during a sync is the next batch.
//!
//! State goes to the engine in the background (`behind`). Once the engine holds more than at the last checkpoint and the log has grown by
//! enough, the driver replaces a group's records by a checkpoint, so that the log before it can be truncated.
//!
//! A failure of the log stops the node at once: after a failed sync the disk's contents are unknown. When the disk is full, the node
//! refuses commands that take space, releases its reserve, and still serves reads and deletions. An engine that ran out of space writes a
//! new file when there is room (`room`); until then the log keeps what it lacks. Any other failure of the engine lasts until a restart.

mod behind;
mod clock;
mod group;
mod kv;
mod membership;
mod room;
mod state;
mod upkeep;
mod views;

pub(crate) use behind::{Behind, whole};
pub(crate) use clock::{Clock, Nodes};
pub(crate) use group::{Group, GroupTasks};
pub(crate) use kv::{StoreTasks, StoreTasksOptions};
pub(crate) use state::{Driver, Parts};

use super::error::NodeError;
use super::files::forget_last_alive;
use super::peers::{FromPeer, Met};
use crate::node::Synced;
use crate::random::random;
use bytes::Bytes;
use concur_core::{Mark, StateMachine, Wire};
use concur_network::Envelope;
use concur_replica::{Event, ViewAsk};
use concur_store::engine::EngineEvent;
use concur_store::log::{BLOCK, LogError};
use group::Wanted;
use state::{Membership, Room, Upkeep};
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use views::{Read, Views};

/// How often the background tasks tick and the engine gets the gathered changes.
const TICK: Duration = Duration::from_millis(100);
/// How often, on average, the driver syncs the engine, attests the log and checks the free space.
const SYNC: Duration = Duration::from_secs(2);
/// The most rounds of steps in one turn; then the driver polls clients and peers again.
const STEPS_MAX: usize = 64;
/// A quiet group gets a checkpoint once it holds back this many checkpoint intervals of the log.
const QUIET_CHECKPOINTS: u64 = 4;

impl<M: StateMachine> Driver<M> {
    pub(crate) fn new(parts: Parts<M>) -> Self {
        let now = Instant::now();
        let unsynced = (0..parts.groups.len()).collect();
        let timer = Box::pin(tokio::time::sleep(Duration::ZERO));
        let (tick_at, sync_at) = (now, next_sync(now));
        let (membership, upkeep) = (Membership::default(), Upkeep::default());
        Self {
            parts,
            from_peers: Vec::new(),
            unsynced,
            membership,
            upkeep,
            timer,
            tick_at,
            sync_at,
            room: Room::new(now),
            engine_failed: None,
            refused: None,
            views: Views::default(),
        }
    }

    /// Runs until `stop` holds true and everything was handed over, or something fails for good. `drained` ends once the
    /// listeners have finished what they began.
    pub(crate) async fn run(mut self, mut stop: watch::Receiver<bool>, drained: impl Future<Output = ()>) -> Result<(), NodeError> {
        // The first messages of the replicas need their peers.
        self.reconfigure()?;
        self.perform().await?;
        loop {
            let stopping = self.wait(Some(&mut stop)).await;
            self.turn().await?;
            if stopping || self.is_gone() {
                break;
            }
        }
        self.leave(drained).await
    }

    /// Waits for an event, then collects all others that are ready. Returns whether the node is to stop.
    async fn wait(&mut self, mut stop: Option<&mut watch::Receiver<bool>>) -> bool {
        let wake = self.wake_at();
        if wake < self.timer.deadline().into_std() || self.timer.is_elapsed() || wake > self.timer.deadline().into_std() + TICK {
            self.timer.as_mut().reset(wake.into());
        }
        let mut stopped = pin!(async move {
            match &mut stop {
                Some(stop) => drop(stop.wait_for(|stop| *stop).await),
                None => std::future::pending().await,
            }
        });
        let stopping = poll_fn(|cx| {
            if stopped.as_mut().poll(cx).is_ready() {
                return Poll::Ready(true);
            }
            let came = self.take(cx);
            if came || self.timer.as_mut().poll(cx).is_ready() { Poll::Ready(false) } else { Poll::Pending }
        })
        .await;
        tokio::task::yield_now().await;
        poll_fn(|cx| {
            self.take(cx);
            Poll::Ready(())
        })
        .await;
        stopping
    }

    /// Takes what came from peers, clients and the engine.
    fn take(&mut self, cx: &mut Context<'_>) -> bool {
        let parts = &mut self.parts;
        let now = Instant::now();
        let mut any = parts.peers.poll(cx, &mut self.from_peers);
        if parts.nodes.connected != *parts.peers.connected() {
            parts.nodes.connected.clone_from(parts.peers.connected());
        }
        for group in &mut parts.groups {
            group.local.now = now;
            any |= group.poll(cx, &parts.nodes);
        }
        while let Poll::Ready(Some(event)) = self.parts.engine_events.poll_recv(cx) {
            any = true;
            self.engine_told(event);
        }
        while let Poll::Ready(Read { group, view, part }) = self.views.poll(cx) {
            any = true;
            if let Some(group) = self.parts.groups.iter_mut().find(|g| g.local.id == group) {
                group.local.offer(Event::View(view, part));
            }
        }
        any
    }

    fn engine_told(&mut self, event: EngineEvent) {
        match event {
            EngineEvent::Durable(group, mark) => {
                if let Err(error) = self.parts.dir.note_state() {
                    tracing::warn!("{error}; it is noted later that there is a state");
                }
                let frontier = Mark::<Bytes>::from_bytes(&mark).map(|mark| mark.frontier);
                let group = self.parts.groups.iter_mut().find(|g| g.local.id == group);
                if let (Ok(frontier), Some(group)) = (frontier, group) {
                    group.local.offer(Event::Stored(frontier));
                }
            }
            EngineEvent::Failed(error) => self.engine_gone(&error),
            EngineEvent::Stalled(error) => self.engine_stalled(&error),
            EngineEvent::Rewritten(result) => self.engine_rewritten(result),
            EngineEvent::Told(number, done) => {
                if let Some((group, view)) = self.upkeep.told(number, done, &self.parts.behind) {
                    self.open_view(group, view);
                }
            }
            EngineEvent::Synced(took) => self.parts.synced.iter().for_each(|measure| measure(Synced::Engine, took)),
            EngineEvent::Written(..) => {}
        }
    }

    /// Gives what peers sent to the groups.
    fn deliver(&mut self) {
        let mut events = std::mem::take(&mut self.from_peers);
        for event in events.drain(..) {
            match event {
                FromPeer::Frames(from, frames) => frames.into_iter().for_each(|bytes| self.envelope(from, bytes)),
                FromPeer::Health(id, health) => {
                    for group in &mut self.parts.groups {
                        if let Some(id) = group.local.numbers.id(id) {
                            group.local.offer(Event::Peer(id, health));
                        }
                    }
                }
                FromPeer::Met(id, met) => self.met(id, &met),
                FromPeer::Stranger(address) => self.stranger(address),
                FromPeer::Told(told) => self.told(told),
            }
        }
        self.from_peers = events;
    }

    fn envelope(&mut self, from: u64, bytes: Bytes) {
        let Some(id) = Envelope::group_of(&bytes) else { return };
        let group = self.parts.groups.iter_mut().find(|g| g.local.id == id);
        if let Some(group) = group
            && let Some(from) = group.local.numbers.id(from)
        {
            group.local.offer(Event::Message { from, bytes });
        }
    }

    fn met(&mut self, id: u64, met: &Met) {
        for group in &mut self.parts.groups {
            if let Some(id) = group.local.numbers.id(id) {
                group.local.offer(Event::Level(id, met.level));
            }
            if !met.client_urls.is_empty() {
                group.local.client_urls.insert(id, met.client_urls.clone());
            }
            if !met.name.is_empty() {
                group.local.names.insert(id, met.name.clone());
            }
        }
    }

    /// Steps the replicas with all received events, until nothing is left to do.
    async fn turn(&mut self) -> Result<(), NodeError> {
        self.deliver();
        let clock = self.parts.clock;
        for _ in 0..STEPS_MAX {
            let now = clock.now();
            let mut stepped = false;
            for (i, group) in self.parts.groups.iter_mut().enumerate() {
                if group.is_due(now) {
                    group.step(&clock);
                    stepped = true;
                    if !group.out.records.is_empty() {
                        self.unsynced.push(i);
                    }
                } else {
                    group.out.clear();
                }
            }
            if !stepped {
                break;
            }
            self.perform().await?;
        }
        self.look_after_the_engine();
        self.look_at_the_time().await?;
        for group in &mut self.parts.groups {
            group.after(&self.parts.nodes);
        }
        let led = self.parts.groups.iter().all(|group| group.local.facts.leader.is_some());
        if !*self.parts.ready.borrow() && led && self.refused.is_none() {
            self.parts.ready.send_replace(true);
            forget_last_alive(&self.parts.dir);
        }
        self.look_at_membership();
        Ok(())
    }

    /// Does what the replicas asked for in their last step.
    async fn perform(&mut self) -> Result<(), NodeError> {
        let parts = &mut self.parts;
        for group in &mut parts.groups {
            let numbers = &group.local.numbers;
            let mut unhurried = group.out.unhurried.drain(..).peekable();
            for (at, send) in group.out.sends.drain(..).enumerate() {
                match unhurried.next_if_eq(&at) {
                    Some(_) => parts.peers.send_unhurried(numbers.node(send.to), send.bytes),
                    None => parts.peers.send(numbers.node(send.to), send.urgent, send.bytes),
                }
            }
        }
        let mut sent = parts.peers.flush();
        for group in &mut parts.groups {
            sent |= !group.out.replies.is_empty();
            group.answer();
            for record in &group.out.records {
                group.logged_bytes += record.len() as u64;
                parts.log.append(group.local.id, record);
            }
        }
        if parts.log.pending_bytes() > 0 {
            if sent {
                // Messages and replies leave while the disk works.
                tokio::task::yield_now().await;
            }
            self.persist()?;
        }
        self.store()?;
        self.read_views();
        self.reconfigure()
    }

    /// Starts the reads of engine views that the replicas asked for.
    fn read_views(&mut self) {
        for group in &mut self.parts.groups {
            for ask in group.out.views.drain(..) {
                match ask {
                    ViewAsk::Open(view) => group.local.wanted.push(Wanted::View(view)),
                    ViewAsk::Next(view) => {
                        if let Some(part) = self.views.next(group.local.id, view) {
                            group.local.offer(Event::View(view, Some(part)));
                        }
                    }
                }
            }
        }
    }

    /// Makes what was logged durable, and tells the replicas.
    fn persist(&mut self) -> Result<(), NodeError> {
        let parts = &mut self.parts;
        let mut padding = (BLOCK - parts.log.pending_bytes() % BLOCK) as u64;
        match parts.log.write() {
            Ok(_) => {}
            Err(LogError::Full { .. }) => {
                self.log_is_full(true);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let began = Instant::now();
        parts.log.sync()?;
        let took = began.elapsed();
        parts.synced.iter().for_each(|measure| measure(Synced::Log, took));
        for i in self.unsynced.drain(..) {
            let group = &mut parts.groups[i];
            // Frames are whole blocks. Uncounted, small ones would fill more segments between two checkpoints than the log uses again.
            group.logged_bytes += std::mem::take(&mut padding);
            group.local.offer(Event::Durable(group.out.through));
        }
        let full = parts.log.is_full();
        self.log_is_full(full);
        self.checkpoint();
        Ok(())
    }

    /// Hands the applied changes to the engine.
    fn store(&mut self) -> Result<(), NodeError> {
        for i in 0..self.parts.groups.len() {
            let group = &mut self.parts.groups[i];
            let (id, install, bulk) = (group.local.id, group.out.install.take(), group.out.bulk.take());
            let behind = &mut self.parts.behind;
            let replica = &mut group.local.replica;
            let collected = group.out.fetched.drain(..).try_for_each(|part| behind.collect(id, part, replica));
            let installed = collected.and_then(|()| install.map_or(Ok(()), |install| behind.install(id, install, replica)));
            let installed = installed.and_then(|()| if replica.is_fetching() { Ok(()) } else { behind.collect_no_more(id) });
            replica.hold_fetch(behind.has_enough() || self.engine_failed.is_some());
            if let (Some(why), Some(bulk)) = (&self.engine_failed, &bulk) {
                self.room.hold_in_memory(bulk, why)?;
            }
            let urgent = bulk.as_ref().is_some_and(|bulk| bulk.urgent);
            let written = installed.and_then(|()| bulk.map_or(Ok(()), |bulk| self.parts.behind.write(id, bulk)));
            let written = written.and_then(|()| if urgent { self.parts.behind.sync() } else { Ok(()) });
            if let Err(error) = written {
                self.engine_gone(&error);
            }
        }
        Ok(())
    }

    /// Hands the engine the state of machines that report everything: when it is time, or at once without `now`.
    fn store_owed(&mut self, now: Option<Instant>) {
        let Parts { groups, behind, .. } = &mut self.parts;
        let taken = groups.iter_mut().try_for_each(|group| behind.take_owed(group.local.id, &mut group.local.replica, now));
        if let Err(error) = taken {
            self.engine_gone(&error);
        }
    }

    /// Begins to replace the records of a group that logged much since its last checkpoint, or that holds old segments back. The log writes
    /// the checkpoint along with new records.
    fn checkpoint(&mut self) {
        let parts = &mut self.parts;
        if let Some((id, bytes)) = parts.log.take_checkpointed()
            && let Some(group) = parts.groups.iter_mut().find(|group| group.local.id == id)
        {
            tracing::debug!(group = group.local.name, bytes, "checkpoint of the log");
            // Each checkpoint rewrites the retained records, so large checkpoints come less often.
            group.checkpoint_at = parts.checkpoint_bytes.max(2 * bytes);
        }
        if parts.log.is_checkpointing() {
            return;
        }
        let quiet = parts.log.oldest_need().filter(|(_, at)| parts.log.written().0 - at.0 > QUIET_CHECKPOINTS * parts.checkpoint_bytes);
        for group in &mut parts.groups {
            let stored = group.local.facts.stored_at;
            let is_quiet = quiet.is_some_and(|(id, _)| id == group.local.id) && group.logged_bytes < group.checkpoint_at;
            let is_due = group.logged_bytes >= group.checkpoint_at && stored > group.checkpoint_stored;
            if !is_due && !is_quiet {
                continue;
            }
            parts.log.checkpoint_lazily(group.local.id, group.local.replica.checkpoint_lazily());
            group.logged_bytes = 0;
            group.checkpoint_stored = stored;
            return;
        }
    }

    /// Runs the periodic work that is due.
    async fn look_at_the_time(&mut self) -> Result<(), NodeError> {
        let now = Instant::now();
        if now >= self.tick_at {
            self.tick_at = now + TICK;
            let wall_ms = self.parts.clock.wall_ms();
            for group in &mut self.parts.groups {
                if let Some(tasks) = &mut group.tasks {
                    tasks.tick(&mut group.local, wall_ms);
                }
            }
            self.store_owed(Some(now));
            if let Err(error) = self.parts.behind.flush() {
                self.engine_gone(&error);
            }
            let has_enough = self.parts.behind.has_enough() || self.engine_failed.is_some();
            self.parts.groups.iter_mut().for_each(|group| group.local.replica.hold_fetch(has_enough));
            if self.parts.log.is_checkpointing() {
                self.persist()?;
            }
            self.look_at_the_standing();
            self.show_fullness();
            let Self { parts, views, .. } = self;
            views.keep(|id, view| parts.groups.iter().any(|group| group.local.id == id && group.local.replica.needs_view(view)));
        }
        if now >= self.sync_at {
            self.sync_at = next_sync(now);
            if let Err(error) = self.parts.behind.sync() {
                self.engine_gone(&error);
            }
            if self.parts.log.attest()? {
                self.parts.log.sync()?;
            }
        }
        self.look_for_room(now)
    }

    /// Tells peers how far the log is durable, and checks whether they refuse this disk. A refused node is not ready.
    fn look_at_the_standing(&mut self) {
        self.parts.peers.tell(self.parts.log.synced().0);
        self.refused = self.parts.peers.refusal();
        if self.refused.is_some() {
            self.parts.ready.send_if_modified(std::mem::take);
        }
    }

    fn wake_at(&self) -> Instant {
        let clock = &self.parts.clock;
        let mut wake = self.tick_at;
        for group in &self.parts.groups {
            let unfinished = group.tasks.as_ref().is_some_and(|tasks| tasks.is_unfinished()) || group.is_due(clock.now());
            wake = wake.min(if unfinished { Instant::now() } else { clock.at(group.local.replica.wake_at()) });
        }
        wake
    }

    /// Hands over what only this node can do, finishes what clients wait for, and closes everything.
    async fn leave(mut self, drained: impl Future<Output = ()>) -> Result<(), NodeError> {
        let began = Instant::now();
        let (enough, until) = (began + self.parts.stop_time_max / 2, began + self.parts.stop_time_max);
        for group in &mut self.parts.groups {
            group.local.stopping = true;
            group.local.offer(Event::Leave);
        }
        let mut drained = Box::pin(drained);
        let mut is_drained = false;
        while Instant::now() < until {
            self.turn().await?;
            let settled = self.parts.groups.iter().all(Group::is_settled) || Instant::now() > enough;
            if settled && is_drained {
                break;
            }
            if settled {
                self.close_tasks();
            }
            tokio::select! {
                () = &mut drained, if !is_drained && settled => is_drained = true,
                _ = self.wait(None) => {}
            }
        }
        self.close_tasks();
        self.store_owed(None);
        if let Err(error) = self.parts.behind.sync() {
            self.engine_gone(&error);
        }
        if self.parts.log.attest()? {
            self.parts.log.sync()?;
        }
        Ok(())
    }

    fn close_tasks(&mut self) {
        for tasks in self.parts.groups.iter_mut().filter_map(|g| g.tasks.as_mut()) {
            tasks.close();
        }
    }
}

/// When the engine is made durable next: nodes that share a disk must not fall into step.
fn next_sync(now: Instant) -> Instant {
    now + SYNC / 2 + SYNC.mul_f64((random() % 1000) as f64 / 1000.0)
}
