//! The driver: passes events from clients, peers, timers and the disk to the replicas of one thread, and performs their effects.
//!
//! It is one loop. It waits for an event, lets every ready task add more, and steps each replica once with all of them. Messages leave
//! first; then every group's records go to the log in one frame and one sync, while the messages travel; then the replicas learn that the
//! records are durable, which releases votes, acknowledgements and replies. There is no timer for batching: what comes during a sync is the
//! next batch. State goes to the engine in the background (`behind`).
//!
//! What a node has once (the log, the links, the data directory) belongs to its `host`. A driver sends it reports and gets notices
//! (`exchange`). The driver of the node's first thread owns the host and calls it. Those of further `threads` run the same loop, and reach
//! the host through a `proxy`.
//!
//! A driver decides nothing for the whole node, and never hands a group to another.

mod behind;
mod clock;
mod deliver;
mod exchange;
mod expiry;
mod group;
mod host;
mod kv;
mod numbers;
mod perform;
mod proxy;
mod reach;
mod state;
mod threads;
mod views;

pub(crate) use behind::{Behind, SharedBehind, whole};
pub(crate) use clock::Clock;
pub(crate) use group::Group;
pub(crate) use host::{Host, Parts};
pub(crate) use kv::{StoreTasks, StoreTasksOptions};
pub(crate) use reach::Reach;
pub(crate) use state::Driver;
pub(crate) use threads::{Spread, spread};

use super::engine::unless_state_lost;
use super::error::NodeError;
use concur_core::StateMachine;
use concur_replica::Event;
use exchange::Report;

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use views::Read;

/// How often the background tasks tick and the engine gets the gathered changes.
const TICK: Duration = Duration::from_millis(100);
/// The most rounds of steps in one turn; then the driver polls clients and peers again.
const STEPS_MAX: usize = 64;

impl<M: StateMachine> Driver<M> {
    /// Runs until the host ends it, or something fails for good.
    pub(crate) async fn run(mut self) -> Result<(), NodeError> {
        let mut turns = pin!(self.take_turns());
        poll_fn(|cx| unless_state_lost(|| turns.as_mut().poll(cx))?).await
    }

    async fn take_turns(&mut self) -> Result<(), NodeError> {
        self.perform().await?;
        while !self.ended {
            self.wait().await?;
            self.turn().await?;
        }
        self.store_owed(None);
        self.host.close()
    }

    /// Waits for an event, then collects all others that are ready.
    async fn wait(&mut self) -> Result<(), NodeError> {
        let wake = self.wake_at();
        if wake < self.timer.deadline().into_std() || self.timer.is_elapsed() || wake > self.timer.deadline().into_std() + TICK {
            self.timer.as_mut().reset(wake.into());
        }
        let mut has_rested = false;
        poll_fn(|cx| {
            if self.take(cx)? || self.timer_wakes.poll(cx, |cx| self.timer.as_mut().poll(cx)).is_ready() {
                return Poll::Ready(Ok::<_, NodeError>(()));
            }
            has_rested = true;
            Poll::Pending
        })
        .await?;
        // The other tasks have had their turn, and another look at the sockets would only delay a lone request.
        if has_rested && self.groups.iter().map(|group| group.local.waiting()).sum::<usize>() <= 1 {
            return Ok(());
        }
        tokio::task::yield_now().await;
        poll_fn(|cx| Poll::Ready(self.take(cx).map(drop))).await
    }

    fn wake_at(&self) -> Instant {
        self.groups.iter().fold(self.tick_at, |wake, group| match group.tasks.as_ref().is_some_and(|tasks| tasks.is_unfinished()) {
            true => wake.min(Instant::now()),
            false => self.clock.at_most(group.wake_at(), wake),
        })
    }

    /// Takes what came from the host, from clients and from views; returns whether there was anything.
    fn take(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        let now = Instant::now();
        let mut any = self.host.poll(cx)?;
        for group in &mut self.groups {
            group.local.now = now;
            any |= group.poll(cx, &self.nodes);
        }
        while let Poll::Ready(Read { group, view, part }) = self.views.poll(cx)? {
            any = true;
            self.local(group).offer(Event::View(view, part));
        }
        Ok(any)
    }

    /// Steps the replicas with all received events, until nothing is left to do.
    async fn turn(&mut self) -> Result<(), NodeError> {
        for _ in 0..STEPS_MAX {
            self.deliver();
            if !self.step() && !self.host.owes_flush() {
                break;
            }
            self.perform().await?;
            // Peers and clients are polled between the steps of a long command.
            if self.groups.iter().any(|group| group.local.replica.is_applying()) {
                break;
            }
        }
        self.pass_on_wanted();
        let now = Instant::now();
        let ticks = now >= self.tick_at;
        if ticks {
            self.tick(now);
        }
        for group in &mut self.groups {
            group.after(&self.nodes);
            if let Some(condition) = group.take_condition() {
                self.host.report(Report::Condition(group.local.id, condition));
            }
        }
        self.host.end_turn(now, ticks).await?;
        self.deliver();
        if self.closing {
            self.groups.iter_mut().filter_map(|group| group.tasks.as_mut()).for_each(|tasks| tasks.close());
        }
        Ok(())
    }

    /// Steps the replicas that are due; returns whether any was.
    fn step(&mut self) -> bool {
        let (now, mut stepped) = (self.clock.now(), false);
        for group in &mut self.groups {
            if group.is_due(now) {
                group.step(&self.clock);
                stepped = true;
            } else {
                group.out.clear();
            }
        }
        stepped
    }

    /// Passes the groups' requests to the engine on, after the changes that they must find there.
    fn pass_on_wanted(&mut self) {
        let is_ready = |group: &Group<M>| !group.local.wanted.is_empty() && !group.local.replica.is_applying();
        if !self.groups.iter().any(is_ready) {
            return;
        }
        self.store_owed(None);
        for Group { local, .. } in self.groups.iter_mut().filter(|group| is_ready(group)) {
            local.wanted.drain(..).for_each(|wanted| self.host.report(Report::Wanted(local.id, wanted)));
        }
    }

    fn tick(&mut self, now: Instant) {
        self.tick_at = now + TICK;
        let wall_ms = self.clock.wall_ms();
        for group in &mut self.groups {
            if let Some(tasks) = &mut group.tasks {
                tasks.tick(&mut group.local, wall_ms);
            }
        }
        self.store_owed(Some(now));
        self.with_engine(|behind, _| behind.flush());
        let has_enough = self.behind.lock().has_enough() || self.engine_waits;
        self.groups.iter_mut().for_each(|group| group.local.replica.hold_fetch(has_enough));
        self.views.keep(|id, view| self.groups.iter().any(|group| group.local.id == id && group.local.replica.needs_view(view)));
    }
}
