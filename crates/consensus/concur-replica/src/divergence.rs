//! `DivergenceDetector` makes the members compare the digests of their state machines.
//!
//! ```text
//!  command   ComputeDigest      ReportDigest (n1)   ReportDigest (n3)   ReportDigest (n2)
//!  ──┴───────────┴───────────────────┴───────────────────┴───────────────────┴──────
//!            every member computes   each member logs its digest, so all reach the same verdict
//!            its digest here
//! ```
//!
//! Both items conflict with every command, because a partial order has no other common position. A round follows one interval after a
//! state has changed or was loaded, so an idle group logs nothing. Sessions are not compared: their cached replies may differ legitimately.
//! A group that is about to [sleep](crate::sleep) compares early, so that the round need not wake it. Rounds stay an interval apart.
//!
//! A member that differs from a majority of the voters is *diverged*. Its log is intact, so it votes and feeds other members as before. It
//! serves no client, sends no snapshot and gives up its leadership. Once [`Change::Rebuild`](concur_peers::Change::Rebuild) has demoted it,
//! it replaces its state with a snapshot, reports that state's digest, and is promoted again.

use crate::api::{Output, Priority};
use crate::applied_state::AppliedState;
use crate::batch_item::Item;
use crate::context::Context;
use crate::peers::Peers;
use crate::proposer::Proposer;
use crate::proposer::command_queue::QueuedCommand;
use concur_base::{BatchId, Epoch, GroupId, ReplicaId, StateMachine, Time};
use concur_execution::{AppliedTable, Digest, DigestComparison, DigestReport};

/// The first feature level at which members compare digests.
const DIGEST_LEVEL: u32 = 5;
/// The number of election timeouts after which an item that was not applied is proposed again.
const RETRY_ELECTIONS: u32 = 8;

/// Determines when this replica starts a round or reports its digest.
#[derive(Debug, Default)]
pub(crate) struct DivergenceDetector {
    /// When the state first changed after the last round.
    changed_at: Option<Time>,
    /// When the last round began, or the loaded state's first interval did.
    interval_started_at: Option<Time>,
    /// The pending round does not wait for its interval.
    is_expedited: bool,
    /// The earliest time to propose a round again.
    round_retry_at: Time,
    /// The last proposed report, and the time to propose it again.
    proposed_report: Option<((BatchId, DigestReport), Time)>,
    /// The number of rounds since the start in which a majority agreed.
    pub(crate) comparison_count: u64,
}

impl DivergenceDetector {
    /// Records that the state machine may have changed.
    pub(crate) fn record_change(&mut self, now: Time) {
        self.changed_at.get_or_insert(now);
    }

    /// Postpones a pending round by a whole interval.
    pub(crate) fn restart_interval(&mut self, now: Time) {
        self.changed_at = self.changed_at.and(Some(now));
        self.interval_started_at = self.changed_at;
    }

    /// Makes a pending round due now, unless the last one was less than an interval ago.
    pub(crate) fn expedite_round(&mut self, cx: &Context) {
        let Some(interval) = cx.settings.digest_interval else { return };
        let is_spaced = self.interval_started_at.is_none_or(|started_at| cx.now >= started_at + interval);
        self.is_expedited |= is_spaced && self.changed_at.is_some();
    }

    /// Proposes a round if one is due. The members stagger their proposals.
    pub(crate) fn propose_round_if_due<M: StateMachine>(
        &mut self,
        state: &AppliedState<M>,
        peers: &Peers,
        proposer: &mut Proposer,
        cx: &Context,
        out: &mut Output,
    ) {
        let Some((changed_at, interval)) = self.changed_at.zip(cx.settings.digest_interval) else { return };
        // A last round ends the dispute of machines that have opted out since.
        let is_wanted = state.machine.digest_version().is_some() || !cx.divergence.disputed_members.is_empty();
        let is_due = self.is_expedited || cx.now >= changed_at + interval + peers.stagger_delay(cx);
        if is_wanted && is_due && can_propose(cx) && cx.now >= self.round_retry_at {
            self.round_retry_at = propose(Item::ComputeDigest, proposer, cx, out);
        }
    }

    /// Proposes this member's report, unless the log has it.
    pub(crate) fn propose_report_if_due(&mut self, applied_table: &AppliedTable, proposer: &mut Proposer, cx: &Context, out: &mut Output) {
        let Some((round, report)) = applied_table.digest_comparison().and_then(|comparison| comparison.own_report(cx.me())) else { return };
        let is_pending = self.proposed_report.is_some_and(|(proposed, retry_at)| proposed == (round, report) && cx.now < retry_at);
        if can_propose(cx) && !is_pending {
            self.proposed_report = Some(((round, report), propose(Item::ReportDigest { round, report }, proposer, cx, out)));
        }
    }

    /// Applies the item that starts a round.
    pub(crate) fn begin_round<M: StateMachine>(&mut self, round: BatchId, state: &mut AppliedState<M>, cx: &Context) {
        (self.changed_at, self.round_retry_at) = (None, cx.now);
        self.interval_started_at = Some(cx.now);
        self.is_expedited = false;
        let digest = state.machine.digest_version().map(|version| Digest { version, hash: state.machine.digest() });
        let comparison = state.applied_table.digest_comparison_mut();
        *comparison = Some(DigestComparison::begin_round(comparison.take(), history(cx), round, digest));
    }

    /// Applies a member's report.
    pub(crate) fn apply_report(
        &mut self,
        member: ReplicaId,
        (round, report): (BatchId, DigestReport),
        applied_table: &mut AppliedTable,
        cx: &Context,
        out: &mut Output,
    ) {
        let configuration = &cx.settings.configuration;
        if let Some(comparison) = applied_table.digest_comparison_mut()
            && configuration.member(member).is_some()
            && comparison.record_report(member, round, report, configuration.voters())
        {
            self.comparison_count += 1;
            out.trace_notes.push(("digests compared", None));
        }
    }
}

/// Drops the reports of former members. After a restore or a recovery it drops the whole verdict, because the operator has chosen this state.
pub(crate) fn drop_obsolete_reports(applied_table: &mut AppliedTable, cx: &Context) {
    if applied_table.digest_comparison().is_some() {
        let comparison = applied_table.digest_comparison_mut();
        comparison.take_if(|comparison| comparison.history() != history(cx));
        comparison.iter_mut().for_each(|comparison| comparison.retain_members(cx.settings.configuration.replica_ids()));
    }
}

fn history(cx: &Context) -> (GroupId, Epoch) {
    (cx.settings.config.group, cx.settings.configuration.history)
}

fn can_propose(cx: &Context) -> bool {
    let is_possible = cx.settings.configuration.level >= DIGEST_LEVEL && !cx.other_members().is_empty();
    is_possible && !cx.is_stopping && !cx.is_removed() && !cx.needs_snapshot()
}

/// Queues an item ahead of the clients' writes, and returns the time to retry.
fn propose(item: Item, proposer: &mut Proposer, cx: &Context, out: &mut Output) -> Time {
    let retry_at = cx.now + cx.settings.config.election * RETRY_ELECTIONS;
    proposer.enqueue_command(QueuedCommand { priority: Priority::High, ..QueuedCommand::new(None, item, retry_at) }, cx, out);
    retry_at
}
