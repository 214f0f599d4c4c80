//! Progress reports: members exchange their applied and durable frontiers.

use super::{PROGRESS_MIN_HEARTBEATS, PROGRESS_REPEAT_HEARTBEATS, Peers, RecentProgress};
use crate::api::Output;
use crate::context::Context;
use crate::replication::Replication;
use crate::storage::Storage;
use concur_base::{AnyInput, Frontier, Health, ReplicaId, ReplicaSet, Time};
use concur_execution::Sequencer;
use concur_network::Body;

/// The effect of a progress report on this replica's knowledge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportOutcome {
    /// The sender is not a known member.
    UnknownSender,
    /// The report is from an earlier incarnation of the sender's disk.
    Stale,
    /// The sender's frontiers were updated.
    Recorded,
}

impl Peers {
    /// Records a member's progress report.
    pub(crate) fn record_report(
        &mut self,
        from: ReplicaId,
        applied_frontier: Frontier,
        durable_frontier: Frontier,
        incarnation: u64,
        replication: &mut Replication,
        cx: &Context,
    ) -> ReportOutcome {
        self.record_incarnation(from, incarnation);
        let Some(peer) = self.by_id.get_mut(&from) else { return ReportOutcome::UnknownSender };
        if incarnation < peer.incarnation {
            return ReportOutcome::Stale;
        }
        peer.has_no_durable_state = false;
        let has_entered_epoch = applied_frontier.epoch == cx.epoch()
            && peer.applied_frontier.as_ref().is_some_and(|previous_frontier| previous_frontier.epoch < cx.epoch());
        for (known_frontier, reported_frontier) in
            [(&mut peer.applied_frontier, applied_frontier), (&mut peer.durable_frontier, durable_frontier)]
        {
            match known_frontier {
                Some(known_frontier) => known_frontier.join(&reported_frontier),
                None => *known_frontier = Some(reported_frontier),
            }
        }
        let due_position = (cx.epoch(), self.progress_history.due_count());
        peer.is_late = peer.applied_frontier.as_ref().is_some_and(|frontier| (frontier.epoch, frontier.count()) < due_position);
        peer.reported_at = cx.now;
        if has_entered_epoch && cx.settings.config.voters().contains(from) {
            // The peer now accepts messages that it previously had to drop.
            replication.push_input(AnyInput::Peer(from, Health::Up));
        }
        ReportOutcome::Recorded
    }

    /// Handles a member's report that it has no durable state yet, or has not verified it.
    pub(crate) fn handle_no_durable_state(&mut self, from: ReplicaId, incarnation: u64, cx: &Context) {
        self.record_incarnation(from, incarnation);
        if let Some(peer) = self.by_id.get_mut(&from).filter(|peer| peer.incarnation == incarnation) {
            // From a joining member, this may arrive after its first progress report.
            peer.has_no_durable_state = cx.settings.config.voters().contains(from);
        }
    }

    /// Lets a member report again after it has connected with an earlier disk, which an operator has brought back.
    pub(crate) fn forget_later_disk(&mut self, id: ReplicaId, connected_incarnation: u64) {
        if let Some(peer) = self.by_id.get_mut(&id).filter(|peer| (1..peer.incarnation).contains(&connected_incarnation)) {
            (peer.applied_frontier, peer.durable_frontier, peer.incarnation) = (None, None, 0);
        }
    }

    /// Records a member's disk incarnation. An earlier incarnation's state is lost, so the member no longer counts as caught up.
    fn record_incarnation(&mut self, from: ReplicaId, incarnation: u64) {
        if let Some(peer) = self.by_id.get_mut(&from).filter(|peer| peer.incarnation < incarnation) {
            (peer.applied_frontier, peer.durable_frontier, peer.incarnation) = (None, None, incarnation);
        }
    }

    /// Samples the group's progress. Call it with every housekeeping.
    pub(crate) fn sample_progress(&mut self, sequencer: &Sequencer, cx: &Context) {
        self.progress_history.record(sequencer.applied_count(), cx.settings.config.election, cx.now);
        if cx.now.since(self.recent_progress.sampled_at) >= cx.settings.config.election {
            self.recent_progress = RecentProgress {
                sampled_at: cx.now,
                latest_count: self.view(sequencer, cx).highest_applied_count(),
                previous_count: self.recent_progress.latest_count,
            };
        }
    }

    /// Makes the next progress report due now.
    pub(crate) fn expedite_report(&mut self, now: Time) {
        self.next_report_at = now;
    }

    /// Reports this replica's progress to the members after it has changed, and periodically while it is awake.
    pub(crate) fn report_progress_if_due(
        &mut self,
        is_asleep: bool,
        sequencer: &Sequencer,
        storage: &Storage,
        cx: &Context,
        out: &mut Output,
    ) {
        let interval = cx.settings.config.heartbeat * (PROGRESS_REPEAT_HEARTBEATS - PROGRESS_MIN_HEARTBEATS);
        // Members that wait for this replica to catch up need a prompt report.
        let is_urgent = *storage.durable_frontier() != self.reported_progress || self.was_lagging;
        let due_at = if is_urgent { self.next_report_at - interval } else { self.next_report_at };
        if cx.now < due_at || (is_asleep && !is_urgent) {
            return;
        }
        self.broadcast_progress(cx.other_members(), sequencer, storage, cx, out);
    }

    /// Sends this replica's progress to these members.
    pub(crate) fn broadcast_progress(&mut self, to: ReplicaSet, sequencer: &Sequencer, storage: &Storage, cx: &Context, out: &mut Output) {
        self.reported_progress.clone_from(storage.durable_frontier());
        self.was_lagging = self.view(sequencer, cx).own_lag() > cx.settings.caught_up_lag_max;
        self.next_report_at = cx.now + cx.settings.config.heartbeat * PROGRESS_REPEAT_HEARTBEATS;
        // A replica whose state is not durable yet reports no progress, because others would rely on state that a crash could lose.
        let incarnation = cx.settings.incarnation;
        let has_durable_state = !cx.lifecycle.has_no_durable_state() && !cx.needs_snapshot() && !storage.is_engine_verifying();
        cx.send_body(
            to,
            false,
            if has_durable_state { progress_message(sequencer, storage, cx) } else { Body::NoDurableState { incarnation } },
            out,
        );
    }

    /// Sends this replica's progress to a member in an earlier epoch, with rate limiting.
    pub(crate) fn send_progress_to(&mut self, to: ReplicaId, sequencer: &Sequencer, storage: &Storage, cx: &Context, out: &mut Output) {
        let (now, interval) = (cx.now, cx.settings.config.heartbeat / 2);
        let peer = self.by_id.entry(to).or_default();
        if peer.next_report_at > now || cx.lifecycle.has_no_durable_state() {
            return;
        }
        peer.next_report_at = now + interval;
        cx.send_body(ReplicaSet::one(to), false, progress_message(sequencer, storage, cx), out);
    }
}

fn progress_message(sequencer: &Sequencer, storage: &Storage, cx: &Context) -> Body {
    Body::Progress {
        applied_frontier: sequencer.frontier(),
        durable_frontier: storage.durable_frontier().clone(),
        incarnation: cx.settings.incarnation,
    }
}
