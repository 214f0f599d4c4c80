//! The replica takes part in the [comparison of digests](crate::divergence), and acts on its verdict.

use super::Replica;
use crate::api::{Divergence, Output};
use concur_base::{ReplicaId, ReplicaSet, StateMachine, Time};
use concur_network::Body;

impl<M: StateMachine> Replica<M> {
    /// Proposes a round or a report that is due.
    pub(super) fn propose_digest_items(&mut self, out: &mut Output) {
        if self.is_applying() {
            return;
        }
        self.divergence_detector.propose_report_if_due(&self.state.applied_table, &mut self.proposer, &self.cx, out);
        let awaits_reconciliation = self.state.applied_table.is_diverged() && self.storage.reports_full_state();
        if self.sleep.is_about_to_propose(&self.cx) {
            self.divergence_detector.expedite_round(&self.cx);
        }
        // A full disk keeps its last log segments for deletions and lease renewals.
        if !awaits_reconciliation && self.full_disks.members(&self.cx).is_empty() {
            self.divergence_detector.propose_round_if_due(&self.state, &self.peers, &mut self.proposer, &self.cx, out);
        }
    }

    /// Publishes the verdict to the components. If this replica has just diverged, fails its waiting requests.
    pub(super) fn enforce_digest_verdict(&mut self, out: &mut Output) {
        let (me, was_diverged) = (self.cx.me(), self.cx.is_diverged());
        self.cx.divergence = self.state.applied_table.digest_comparison().map_or_else(Divergence::default, |comparison| {
            // The log may not have this replica's latest report yet.
            let others = comparison.diverged_members().without(me);
            let diverged_members = if comparison.is_diverged() { others.with(me) } else { others };
            Divergence { diverged_members, disputed_members: comparison.disputed_members() }
        });
        if self.cx.is_diverged() && !was_diverged {
            out.trace_notes.push(("state diverged", None));
            self.storage.expedite_flush();
            self.proposer.expire_queued(Time(u64::MAX), out);
            self.proposer.expire_inflight(Time(u64::MAX), out);
            self.reject_all_reads(out);
        }
    }

    /// Refers a member that requests this diverged state to another. Its protocol may never name another source itself.
    pub(super) fn redirect_snapshot_request(&self, from: ReplicaId, out: &mut Output) {
        let caught_up_members = self.peers.view(&self.state.sequencer, &self.cx).caught_up_members();
        if let Some(source) = caught_up_members.minus(self.cx.divergence.diverged_members).without(from).iter().next() {
            self.cx.send_body(ReplicaSet::one(from), false, Body::SnapshotRedirect { source }, out);
        }
    }
}
