//! The replica and its single entry point, [`Replica::step`].

mod admission;
mod catch_up;
mod digests;
mod driver_api;
mod effects;
mod epoch_change;
mod execution;
mod housekeeping;
mod idleness;
mod lock_waits;
mod startup;

use crate::api::{Event, Output};
use crate::applied_state::AppliedState;
use crate::applier::{Applier, ApplyComponents};
use crate::confirmations::Confirmations;
use crate::congestion::Congestion;
use crate::context::Context;
use crate::divergence::DivergenceDetector;
use crate::feed::Feeds;
use crate::full_disks::FullDisks;
use crate::group_time::GroupTime;
use crate::inbox::Inbox;
use crate::lock_waiters::LockWaiters;
use crate::membership::{ChangeComponents, Membership};
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::reads::Reads;
use crate::relay::Relay;
use crate::replication::Replication;
use crate::session_limits::SessionEvictor;
use crate::sleep::Sleep;
use crate::slow_members::SlowMembers;
use crate::snapshot::Snapshots;
use crate::storage::Storage;
use concur_base::{StateMachine, Time};

/// One member's replica of one group.
///
/// Assertions in this crate check that an epoch change leads to exactly the next epoch; that nothing is applied between two epochs; that a
/// replica proposes one change at a time; that no record counts as durable before it was persisted; and that group time advances only if
/// every member's release supports it.
pub struct Replica<M> {
    cx: Context,
    state: AppliedState<M>,
    inbox: Inbox,
    proposer: Proposer,
    replication: Replication,
    applier: Applier,
    reads: Reads,
    lock_waiters: LockWaiters,
    confirmations: Confirmations,
    storage: Storage,
    peers: Peers,
    sleep: Sleep,
    congestion: Congestion,
    full_disks: FullDisks,
    slow_members: SlowMembers,
    relay: Relay,
    membership: Membership,
    group_time: GroupTime,
    session_evictor: SessionEvictor,
    divergence_detector: DivergenceDetector,
    feeds: Feeds,
    snapshots: Snapshots<M>,
    /// The next time to report progress and to expire requests.
    housekeeping_at: Time,
}

impl<M: StateMachine> Replica<M> {
    /// Queues an event for the next step. If the inbox is full, messages are dropped, as on a lossy link. The driver must limit the number
    /// of queued requests.
    pub fn offer(&mut self, event: Event) {
        self.inbox.push(event, &self.cx);
    }

    /// Runs all stages for the events offered so far and the time that has passed. `wall_ms` is the wall clock, and becomes the timestamp
    /// (*logged time*) of new proposals. The effects are added to `out`.
    ///
    /// The driver must read both clocks after it has offered the events. With an earlier reading, a pause of the process could make
    /// bounded and local reads stale.
    pub fn step(&mut self, now: Time, wall_ms: u64, out: &mut Output) {
        let elapsed = now.since(self.cx.now);
        self.cx.now = self.cx.now.max(now);
        if self.sleep.is_paused() {
            self.pass_paused_time(elapsed);
        }
        self.cx.wall_ms = wall_ms;
        self.group_time.exclude_process_pause(elapsed, &self.cx);
        let recovered_ms = self.group_time.recovered_skip_ms(&self.state, &self.cx);
        self.state.machine.set_pending_skip_ms(recovered_ms.saturating_add(self.group_time.pending_skip_ms(self.cx.now)));
        let first_reply = out.replies.len();
        self.run_stages(out);
        self.end_lock_waits(first_reply, out);
        self.confirmations.waiter.hold_replies(first_reply, &self.state.sequencer, &self.cx, out);
        self.confirmations.waiter.release_replies(&self.peers, &self.cx, out);
    }

    fn run_stages(&mut self, out: &mut Output) {
        self.applier.begin_step(&mut self.state.machine);
        self.resume_long_command(out);
        if self.applier.is_deferred() && !self.applier.has_resumed() {
            if self.inbox.sole_durable_ticket().is_some_and(|ticket| ticket > self.replication.durable_ticket()) {
                self.process_inbox(out);
                return self.replication.send_queued_messages(&self.cx, out);
            }
            // Any other event must see the state that it would have seen without the deferral.
            self.applier.end_deferral();
            self.resume_feed(out);
            self.execute(out);
        }
        if self.cx.lifecycle.is_outdated() {
            return self.inbox.reject_all_requests(out);
        }
        self.process_inbox(out);
        self.applier.commit_due_decisions(&mut self.state.sequencer, &self.cx, out);
        self.run_housekeeping(out);
        if !self.sleep.is_paused() {
            self.replication.tick_if_due(&self.cx);
        }
        loop {
            if self.replication.take_due_retry(self.cx.now) {
                self.proposer.retry_leaderless(self.cx.now);
                self.reads.retry_rejected(self.cx.now);
            }
            self.execute_or_defer(out);
            self.enforce_digest_verdict(out);
            self.retry_lock_waiters(out);
            self.group_time.propose_tick_if_due(&self.state, &self.storage, &mut self.proposer, &self.cx, out);
            self.wake_if_needed(out);
            self.proposer.propose(&self.state.machine, &mut self.replication, &self.cx, out);
            self.reads.request_barrier(&self.peers, &mut self.replication, &self.cx, out);
            if !self.step_protocol(out) {
                break;
            }
        }
        if self.cx.lifecycle.is_outdated() {
            return self.inbox.reject_all_requests(out);
        }
        if !self.is_applying() {
            self.reads.serve_ready(&self.state, &mut self.lock_waiters, &self.cx, out);
            self.confirmations.responder.confirm_applied(&self.state.sequencer, &self.cx, out);
        }
        self.feeds.sender.send_new_entries(&self.cx, out);
        let applied_bytes = self.feeds.sender.applied_bytes();
        self.storage.flush_changes(self.is_applying(), applied_bytes, &mut self.state, &self.cx, out);
        self.membership.report_configuration(&self.cx, out);
    }

    /// Sets the length of the process's recurring pauses, so that the replica does not take them for a slow link or disk.
    pub fn set_process_pause(&mut self, pause: std::time::Duration) {
        self.cx.process_pause = pause;
    }

    /// Offers the round trips to the other members, without queues and pauses; zero stands for an unknown one. A driver calls this before
    /// each step, and the replica asks about once a second. Otherwise it pipelines only at long commit latencies.
    pub fn offer_round_trips(&mut self, round_trip_to: impl Fn(concur_base::ReplicaId) -> std::time::Duration) {
        if self.cx.network_delay.is_update_due(self.cx.now) {
            let leader = self.cx.inspect().leader;
            self.cx.network_delay.update(round_trip_to, leader, &self.cx.settings.config, self.cx.now);
        }
    }

    /// Updates the feature level that every node of the cluster supports.
    pub fn set_cluster_level(&mut self, level: Option<u32>) {
        self.cx.settings.cluster_level = level;
    }

    /// The deadline for the next [`Replica::step`], unless an event is offered earlier.
    pub fn wake_at(&self) -> Time {
        if self.cx.lifecycle.is_outdated() {
            return Time(u64::MAX);
        }
        if self.applier.is_deferred() || self.is_applying() {
            return self.cx.now;
        }
        // On a busy replica, other events trigger steps that also do the housekeeping. Wait an extra half heartbeat before requesting a
        // dedicated step.
        let housekeeping_at = self.housekeeping_at + self.cx.settings.config.heartbeat / 2;
        let running_protocol = self.cx.lifecycle.protocol().filter(|_| !self.sleep.is_paused());
        let deadlines = [
            running_protocol.and_then(|protocol| protocol.wake_at()).map(|at| at + self.cx.paused_for),
            self.proposer.wake_at(&self.cx),
            self.applier.delayed_decisions.wake_at(),
            self.reads.wake_at(&self.cx),
            self.lock_waiters.wake_at(),
            self.confirmations.waiter.wake_at(&self.cx),
            self.replication.retry_at(),
            self.replication.thrifty.wake_at(),
            self.snapshots.receiver.wake_at(),
            self.feeds.receiver.wake_at(&self.cx).filter(|_| !self.sleep.is_paused()),
            self.group_time.next_tick_at(&self.state, &self.cx),
        ];
        deadlines.into_iter().flatten().fold(housekeeping_at, Time::min)
    }

    /// The applier, with the other components that it borrows.
    fn split_applier(&mut self) -> (&mut Applier, ApplyComponents<'_, M>) {
        (
            &mut self.applier,
            ApplyComponents {
                cx: &self.cx,
                state: &mut self.state,
                proposer: &mut self.proposer,
                lock_waiters: &mut self.lock_waiters,
                group_time: &mut self.group_time,
                divergence_detector: &mut self.divergence_detector,
            },
        )
    }

    /// The membership, with the other components that it borrows to propose a change.
    fn split_membership(&mut self) -> (&mut Membership, ChangeComponents<'_>) {
        let group = self.peers.view(&self.state.sequencer, &self.cx);
        let components = ChangeComponents {
            group,
            storage: &self.storage,
            slow_members: &self.slow_members,
            proposer: &mut self.proposer,
            replication: &mut self.replication,
        };
        (&mut self.membership, components)
    }
}

impl<M> std::fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Replica({} of group {})", self.cx.me(), self.cx.settings.config.group.0)
    }
}
