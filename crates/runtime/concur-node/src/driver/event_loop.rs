//! The driver's event loop.

use super::clock::{Clock, ConnectedNodes};
use super::fair_shares::{Demand, FairShares};
use super::group::{Group, GroupIo, GroupLaunch, GroupNotice, TICK_INTERVAL, next_tick};
use super::host_link::HostLink;
use super::notices::Notice;
use super::pause_meter::{PauseMeter, Tick};
use super::reports::{Report, ReportSink};
use super::scheduler::Scheduler;
use super::views::{ViewEvent, Views};
use super::write_behind::SharedWriteBehind;
use crate::data_dir::engine::catch_state_read_error;
use crate::error::NodeError;
use concur_base::{GroupId, Pieces, Time};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::time::Sleep;

/// The maximum number of step rounds in one iteration, after which the driver polls clients and peers again.
const STEPS_MAX: usize = 64;
/// The number of groups per tick that wake without a request, after a start or a node's failure. Their elections would otherwise delay
/// those of the groups that have clients. A thread that is busy for over half of its time wakes only one.
const WAKES_PER_TICK: usize = 8;

/// The driver of the groups of one thread.
pub(crate) struct Driver {
    groups: Scheduler,
    awake_groups: BTreeSet<GroupId>,
    /// The groups that await a wake. All nodes wake theirs in the same order.
    wake_queue: BTreeSet<GroupId>,
    fair_shares: FairShares,
    pause_meter: PauseMeter,
    resources: Resources,
    clock: Clock,
    timer: Pin<Box<Sleep>>,
    next_tick_at: Time,
    /// The time that iterations have taken since the last tick.
    busy_time: Duration,
    /// The current iteration is the last.
    is_stopped: bool,
}

struct Resources {
    views: Views,
    write_behind: SharedWriteBehind,
    /// Declared after all users of the engine's file, because dropping the host releases the directory lock.
    host: HostLink,
    connected_nodes: ConnectedNodes,
}

impl Resources {
    fn group_io(&mut self) -> GroupIo<'_> {
        GroupIo { host: &mut self.host, write_behind: &self.write_behind, views: &mut self.views, connected_nodes: &self.connected_nodes }
    }
}

impl Driver {
    /// Creates a driver for groups that have started. Must be called on the runtime.
    pub(crate) fn new(
        started_groups: Vec<(GroupId, Box<dyn Group>)>,
        write_behind: SharedWriteBehind,
        host: HostLink,
        clock: Clock,
    ) -> Self {
        let mut groups = Scheduler::default();
        started_groups.into_iter().for_each(|(id, group)| groups.insert(id, group));
        let resources = Resources { views: Views::default(), write_behind, host, connected_nodes: ConnectedNodes::default() };
        Self {
            groups,
            awake_groups: BTreeSet::new(),
            wake_queue: BTreeSet::new(),
            fair_shares: FairShares::default(),
            pause_meter: PauseMeter::default(),
            resources,
            clock,
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            next_tick_at: Time(0),
            busy_time: Duration::ZERO,
            is_stopped: false,
        }
    }

    /// Runs until the host stops the driver or a fatal error occurs.
    pub(crate) async fn run(mut self) -> Result<(), NodeError> {
        let mut event_loop = pin!(self.run_loop());
        poll_fn(|cx| catch_state_read_error(|| event_loop.as_mut().poll(cx))?).await
    }

    async fn run_loop(&mut self) -> Result<(), NodeError> {
        self.perform_effects().await?;
        while !self.is_stopped {
            let woken_at = self.wait_for_events().await?;
            self.run_iteration(woken_at).await?;
        }
        self.groups.activate_all();
        self.groups.for_each_active(|group| group.close(&mut self.resources.group_io()));
        self.resources.host.close()
    }

    /// Waits for an event, then collects all others that are ready. Returns when the wait ended.
    async fn wait_for_events(&mut self) -> Result<Instant, NodeError> {
        let wake_at = self.clock.instant_of(self.groups.next_timer().map_or(self.next_tick_at, |timer| timer.min(self.next_tick_at)));
        let deadline = self.timer.deadline().into_std();
        if wake_at < deadline || self.timer.is_elapsed() || wake_at > deadline + TICK_INTERVAL {
            self.timer.as_mut().reset(wake_at.into());
        }
        let mut has_yielded = false;
        poll_fn(|cx| {
            if self.poll_events(cx)? || self.timer.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok::<_, NodeError>(()));
            }
            has_yielded = true;
            Poll::Pending
        })
        .await?;
        let woken_at = Instant::now();
        // The other tasks have already run, and polling the sockets again would only delay a single pending request.
        self.deliver_notices();
        if has_yielded && self.groups.active().map(Group::waiter_count).sum::<usize>() <= 1 {
            return Ok(woken_at);
        }
        tokio::task::yield_now().await;
        poll_fn(|cx| Poll::Ready(self.poll_events(cx).map(|_| woken_at))).await
    }

    /// Polls the host, the groups that were woken, and views. Returns whether there is work.
    fn poll_events(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        let (now, has_host_events) = (Instant::now(), self.resources.host.poll(cx)?);
        self.groups.poll_woken(cx, |group, cx| group.poll(cx, now, &self.resources.connected_nodes));
        while let Poll::Ready(ViewEvent { group, view, chunk }) = self.resources.views.poll(cx)? {
            if let Some(group) = self.groups.activate(group) {
                group.handle_view_chunk(view, chunk);
            }
        }
        self.groups.activate_due(self.clock.time_of(now));
        Ok(has_host_events || self.groups.has_active())
    }

    /// Steps the active replicas with all received events until no work is left.
    async fn run_iteration(&mut self, woken_at: Instant) -> Result<(), NodeError> {
        for _ in 0..STEPS_MAX {
            self.deliver_notices();
            if !self.step_replicas() && !self.resources.host.needs_flush() {
                break;
            }
            self.perform_effects().await?;
            // Peers and clients are polled between the steps of a long command, or of many reads. On a slow thread, some timer is always due.
            if self.groups.active().any(Group::has_yielded) || woken_at.elapsed() >= TICK_INTERVAL {
                break;
            }
        }
        let now = Instant::now();
        let time = self.clock.time_of(now);
        self.pause_meter.record_iteration(now - woken_at);
        self.groups.activate_due(time);
        self.groups.finish_iteration(|id, group| {
            group.end_iteration(now, &self.clock, &mut self.resources.group_io());
            set_membership(&mut self.awake_groups, id, !group.is_asleep());
            set_membership(&mut self.wake_queue, id, group.awaits_wake());
            group.next_wake_at()
        });
        self.busy_time += now - woken_at;
        let tick = (time >= self.next_tick_at).then(|| self.tick(time));
        self.resources.host.end_iteration(now, tick).await?;
        self.deliver_notices();
        Ok(())
    }

    /// Steps the replicas that are due. Returns whether any has effects.
    fn step_replicas(&mut self) -> bool {
        let (now, mut has_effects) = (self.clock.now(), false);
        self.groups.activate_due(now);
        self.groups.for_each_active(|group| has_effects |= group.step_if_due(now, self.pause_meter.typical_pause(), &self.clock));
        has_effects
    }

    async fn perform_effects(&mut self) -> Result<(), NodeError> {
        let Self { groups, resources, .. } = self;
        groups.for_each_active(|group| group.send_messages(&mut resources.group_io()));
        let mut has_outgoing = resources.host.flush_links();
        groups.for_each_active(|group| has_outgoing |= group.reply_and_append(&mut resources.group_io()));
        resources.host.flush_log(has_outgoing).await?;
        groups.for_each_active(|group| group.finish_step(&mut resources.group_io()));
        Ok(())
    }

    fn tick(&mut self, now: Time) -> Tick {
        self.pause_meter.record_tick(now.since(self.next_tick_at));
        let is_busy = std::mem::take(&mut self.busy_time) + now.since(self.next_tick_at) > TICK_INTERVAL / 2;
        self.next_tick_at = next_tick(now);
        let flush_result = self.resources.write_behind.lock().tick(Instant::now());
        if let Err(error) = flush_result {
            self.resources.host.report(Report::EngineFailed(error));
        }
        for id in std::iter::from_fn(|| self.wake_queue.pop_first()).take(if is_busy { 1 } else { WAKES_PER_TICK }) {
            self.groups.activate(id).into_iter().for_each(|group| group.handle_notice(GroupNotice::Wake, &mut self.resources.group_io()));
        }

        let awake_groups = self.awake_groups.iter().filter_map(|&id| Some((id, self.groups.get(id)?)));
        let demands = awake_groups.map(|(id, group)| Demand { group: id, request_count: group.waiter_count(), share: group.share() });
        for (id, commands_max) in self.fair_shares.update(demands, Instant::now()) {
            self.groups.activate(id).into_iter().for_each(|group| group.limit_commands_in_flight(commands_max));
        }
        self.resources.views.retain(|id, view| self.groups.get(id).is_some_and(|group| group.needs_view(view)));
        Tick { is_starved: !self.pause_meter.typical_pause().is_zero() }
    }

    fn deliver_notices(&mut self) {
        while let Some(notice) = self.resources.host.next_notice() {
            match notice {
                Notice::Group(id, notice) => {
                    if let Some(group) = self.groups.activate(id) {
                        group.handle_notice(notice, &mut self.resources.group_io());
                    }
                }
                Notice::AllGroups(notice) => {
                    self.groups.activate_all();
                    self.groups.for_each_active(|group| group.handle_notice(notice.clone(), &mut self.resources.group_io()));
                }
                Notice::AwakeGroups(notice) => {
                    for &id in &self.awake_groups {
                        self.groups
                            .activate(id)
                            .into_iter()
                            .for_each(|group| group.handle_notice(notice.clone(), &mut self.resources.group_io()));
                    }
                }
                Notice::ConnectedNodes(connected) => {
                    // The acting leader of a leaderless group depends on this set.
                    self.resources.connected_nodes.node_ids = connected;
                    self.groups.activate_all();
                    let notice = GroupNotice::ConnectionsChanged;
                    self.groups.for_each_active(|group| group.handle_notice(notice.clone(), &mut self.resources.group_io()));
                }
                Notice::StartGroup(launch, missed_notices) => self.start_group(*launch, missed_notices),
                Notice::RemoveGroup(id) => self.remove_group(id),
                Notice::Stop => self.is_stopped = true,
            }
        }
    }

    fn start_group(&mut self, launch: GroupLaunch, missed_notices: Vec<GroupNotice>) {
        let result = (launch.start)().map(|mut started_group| {
            missed_notices.into_iter().for_each(|notice| started_group.group.handle_notice(notice, &mut self.resources.group_io()));
            self.groups.insert(launch.id, started_group.group);
            started_group.registration
        });
        self.resources.host.report(Report::GroupStarted(launch.id, Box::new(result)));
    }

    fn remove_group(&mut self, id: GroupId) {
        let Some(mut group) = self.groups.remove(id) else { return };
        self.awake_groups.remove(&id);
        group.close(&mut self.resources.group_io());
        let records = group.checkpoint().map(Pieces::into_bytes).collect();
        drop(group);
        self.resources.views.close_group(id);
        self.resources.host.report(Report::GroupStopped(id, records));
    }
}

fn set_membership(groups: &mut BTreeSet<GroupId>, id: GroupId, is_member: bool) {
    if is_member {
        groups.insert(id);
    } else {
        groups.remove(&id);
    }
}
