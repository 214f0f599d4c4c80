//! The driver passes client, peer, timer and disk events to the replicas of one thread, and performs their effects.
//!
//! It is a single event loop. Each iteration waits for an event, lets every ready task add more, and steps each replica once with all of
//! them. Messages are sent first. While they are in flight, the records of all groups are written to the log in one frame with one sync.
//! The replicas are then notified that the records are durable, which releases votes, acknowledgements and replies. Batching needs no
//! timer: events that arrive during a sync form the next batch. State is written to the engine in the background (`write_behind`).
//!
//! Node-wide resources (the log, the links, the data directory) belong to the `host`. A driver sends it reports and receives notices
//! (`host_messages`). The driver of the node's first thread owns the host and calls it directly. The drivers of additional `threads` run
//! the same loop and reach the host through a `proxy`.
//!
//! A driver makes no node-wide decisions, and groups never move between drivers.

mod clock;
mod effects;
mod group;
mod host;
mod host_link;
mod host_messages;
mod lease_expiry;
mod member_ids;
mod notice_delivery;
mod proxy;
mod state;
mod store_tasks;
mod threads;
mod views;
mod write_behind;

pub(crate) use clock::Clock;
pub(crate) use group::Group;
pub(crate) use host::{Host, HostResources};
pub(crate) use host_link::HostLink;
pub(crate) use state::Driver;
pub(crate) use store_tasks::{StoreTasks, StoreTasksOptions};
pub(crate) use threads::{GroupPlacement, start_on_threads};
pub(crate) use write_behind::{SharedWriteBehind, WriteBehindQueue, full_state_batch};

use super::engine::catch_state_lost;
use super::error::NodeError;
use concur_core::StateMachine;
use concur_replica::Event;
use host_messages::Report;

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use views::ViewEvent;

/// The interval at which background tasks tick and buffered changes are flushed to the engine.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of step rounds in one iteration, after which the driver polls clients and peers again.
const STEPS_MAX: usize = 64;

impl<M: StateMachine> Driver<M> {
    /// Runs until the host stops the driver or a fatal error occurs.
    pub(crate) async fn run(mut self) -> Result<(), NodeError> {
        let mut event_loop = pin!(self.run_loop());
        poll_fn(|cx| catch_state_lost(|| event_loop.as_mut().poll(cx))?).await
    }

    async fn run_loop(&mut self) -> Result<(), NodeError> {
        self.perform_effects().await?;
        while !self.is_stopped {
            self.wait_for_events().await?;
            self.run_iteration().await?;
        }
        self.store_pending_changes(None);
        self.host.close()
    }

    /// Waits for an event, then collects all others that are ready.
    async fn wait_for_events(&mut self) -> Result<(), NodeError> {
        let wake = self.wake_at();
        if wake < self.timer.deadline().into_std() || self.timer.is_elapsed() || wake > self.timer.deadline().into_std() + TICK_INTERVAL {
            self.timer.as_mut().reset(wake.into());
        }
        let mut has_yielded = false;
        poll_fn(|cx| {
            if self.poll_events(cx)? || self.timer_gate.poll(cx, |cx| self.timer.as_mut().poll(cx)).is_ready() {
                return Poll::Ready(Ok::<_, NodeError>(()));
            }
            has_yielded = true;
            Poll::Pending
        })
        .await?;
        // The other tasks have already run, and polling the sockets again would only delay a single pending request.
        if has_yielded && self.groups.iter().map(|group| group.local.waiter_count()).sum::<usize>() <= 1 {
            return Ok(());
        }
        tokio::task::yield_now().await;
        poll_fn(|cx| Poll::Ready(self.poll_events(cx).map(drop))).await
    }

    fn wake_at(&self) -> Instant {
        self.groups.iter().fold(self.tick_at, |wake, group| match group.tasks.as_ref().is_some_and(|tasks| tasks.has_pending_work()) {
            true => wake.min(Instant::now()),
            false => self.clock.instant_capped(group.wake_at(), wake),
        })
    }

    /// Polls the host, clients and views. Returns whether there were any events.
    fn poll_events(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        let now = Instant::now();
        let mut has_events = self.host.poll(cx)?;
        for group in &mut self.groups {
            group.local.now = now;
            has_events |= group.poll(cx, &self.nodes);
        }
        while let Poll::Ready(ViewEvent { group, view, part }) = self.views.poll(cx)? {
            has_events = true;
            self.local(group).offer(Event::View(view, part));
        }
        Ok(has_events)
    }

    /// Steps the replicas with all received events until no work is left.
    async fn run_iteration(&mut self) -> Result<(), NodeError> {
        for _ in 0..STEPS_MAX {
            self.deliver_notices();
            if !self.step_replicas() && !self.host.needs_flush() {
                break;
            }
            self.perform_effects().await?;
            // Peers and clients are polled between the steps of a long command.
            if self.groups.iter().any(|group| group.local.replica.is_applying()) {
                break;
            }
        }
        self.forward_engine_requests();
        let now = Instant::now();
        let is_tick_due = now >= self.tick_at;
        if is_tick_due {
            self.tick(now);
        }
        for group in &mut self.groups {
            group.after_steps(&self.nodes);
            if let Some(condition) = group.take_condition() {
                self.host.report(Report::Condition(group.local.id, condition));
            }
        }
        self.host.end_iteration(now, is_tick_due).await?;
        self.deliver_notices();
        if self.is_closing {
            self.groups.iter_mut().filter_map(|group| group.tasks.as_mut()).for_each(|tasks| tasks.close());
        }
        Ok(())
    }

    /// Steps the replicas that are due. Returns whether any was stepped.
    fn step_replicas(&mut self) -> bool {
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

    /// Forwards the groups' engine requests, after the changes that those requests must see.
    fn forward_engine_requests(&mut self) {
        let is_ready = |group: &Group<M>| !group.local.engine_requests.is_empty() && !group.local.replica.is_applying();
        if !self.groups.iter().any(is_ready) {
            return;
        }
        self.store_pending_changes(None);
        for Group { local, .. } in self.groups.iter_mut().filter(|group| is_ready(group)) {
            local.engine_requests.drain(..).for_each(|request| self.host.report(Report::EngineRequest(local.id, request)));
        }
    }

    fn tick(&mut self, now: Instant) {
        self.tick_at = now + TICK_INTERVAL;
        let wall_ms = self.clock.wall_ms();
        for group in &mut self.groups {
            if let Some(tasks) = &mut group.tasks {
                tasks.tick(&mut group.local, wall_ms);
            }
        }
        self.store_pending_changes(Some(now));
        self.with_engine(|write_behind, _| write_behind.flush());
        let is_backlogged = self.write_behind.lock().is_backlogged() || self.is_engine_stalled;
        self.groups.iter_mut().for_each(|group| group.local.replica.set_fetch_paused(is_backlogged));
        self.views.retain(|id, view| self.groups.iter().any(|group| group.local.id == id && group.local.replica.needs_view(view)));
    }
}
