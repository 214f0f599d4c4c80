//! Validation: before a recovery decides a command that may have taken the fast path, a slow quorum records the command and reports the
//! instances that could invalidate it.
//!
//! These are steps 5 to 9 of the paper's recovery. A conflicting command invalidates a fast decision if neither command depends on the
//! other. If the other command is decided, this one was not decided on the fast path. If it is undecided, it is a *suspect*, and the
//! recovering replica waits for its decision.
//!
//! **Why the wait terminates.** Suspects are requested and recovered like any other instance, so the only possible deadlock is a cycle of
//! commands that wait for each other and whose coordinators have all failed (a response from a coordinator ends the wait for its command).
//!
//! Let L be the live voters; there are at least N−f, and all of them eventually respond. Take a command in the cycle and its successor.
//! Neither depends on the other, so no voter pre-accepted both unchanged: each voter in L is outside the fast quorum of at least one of the
//! two. So, averaged over the cycle, |L|/2 voters of L are outside a command's fast quorum. The successor's coordinator is outside too, and
//! is not in L. Since N ≥ 2e+f−1, that makes |L|/2 + 1 > e voters outside. So some command in the cycle has more than e voters outside, and
//! its recovery decides a no-op.
//!
//! In the paper, waiting replicas exchange the sets of voters that agreed. Here a recovering replica counts late responses instead, which
//! is sufficient.

use super::messages::{Deps, InstanceStatus, Message, Payload, Record, Verdict};
use super::state::{DrivenInstance, EPaxos, Stage};
use concur_base::{Context, Footprint, Instance, LaneId, ReplicaId, ReplicaSet};

/// The maximum number of suspects in one verdict. With more, no verdict is sent and the request is retried.
const SUSPECTS_MAX: usize = 4096;

/// The effect of another instance on the command being recovered.
enum SuspectStatus {
    Undecided,
    Cleared,
    /// The instance is decided, and neither command depends on the other.
    Invalidating,
}

impl DrivenInstance {
    /// Whether the recovery is waiting for the decisions of other instances.
    pub(super) fn is_blocked(&self) -> bool {
        matches!(&self.stage, Stage::Recover(recovery) if !recovery.suspects.is_empty())
    }
}

impl EPaxos {
    /// Sends `Validate` to the voters that have reported and have not received it yet. Starts the Accept phase once a slow quorum has
    /// validated the command and all suspects are cleared.
    pub(super) fn validate_or_wait(&mut self, instance: Instance, cx: &mut Context<Self>) {
        let Some(DrivenInstance { ballot, stage: Stage::Recover(recovery), .. }) = self.driven_instances.get_mut(&instance) else { return };
        let (value, initial_deps) =
            recovery.unchanged_pre_accept().expect("at most e voters of a slow quorum are outside, so one has pre-accepted the command");
        let reporting_voters: ReplicaSet = recovery.reports.keys().copied().collect();
        let earlier_recipients = std::mem::replace(&mut recovery.validation_recipients, reporting_voters);
        let (ballot, has_quorum) = (*ballot, recovery.validation_responders.len() >= self.quorum_sizes.slow_size);
        let to = reporting_voters.minus(earlier_recipients);
        if earlier_recipients.is_empty() {
            cx.note("command validated", Some(instance));
        }
        cx.send(to, Message::Validate { instance, ballot, value: value.clone(), initial_deps: initial_deps.clone() });
        if !has_quorum {
            return;
        }
        let Some(DrivenInstance { stage: Stage::Recover(recovery), .. }) = self.driven_instances.get(&instance) else { return };
        let mut is_blocked = false;
        for other in recovery.suspects.clone() {
            match self.suspect_status(other, instance) {
                SuspectStatus::Cleared => {}
                SuspectStatus::Invalidating => return self.start_accept(instance, Payload::Noop, Deps::none(self.lanes.len()), cx),
                SuspectStatus::Undecided => {
                    is_blocked = true;
                    self.watch_for_decision(other, cx);
                }
            }
        }
        if !is_blocked {
            self.start_accept(instance, Payload::Command(value), initial_deps, cx);
        }
    }

    /// The status of `other`, which conflicts with `instance` and is not among its dependencies.
    fn suspect_status(&self, other: Instance, instance: Instance) -> SuspectStatus {
        match self.vote(other).filter(|vote| vote.status == InstanceStatus::Committed) {
            Some(vote) if vote.is_noop || vote.deps.includes(instance) => SuspectStatus::Cleared,
            Some(_) => SuspectStatus::Invalidating,
            // Compacted locally and not a dependency: see `compute_verdict`.
            None if self.is_compacted(other) => SuspectStatus::Invalidating,
            None => SuspectStatus::Undecided,
        }
    }

    /// Re-evaluates the recoveries that are waiting for other instances.
    pub(super) fn reevaluate_blocked_recoveries(&mut self, cx: &mut Context<Self>) {
        let blocked_instances: Vec<Instance> = self
            .driven_instances
            .iter()
            .filter(|(_, driven_instance)| driven_instance.is_blocked())
            .map(|(&instance, _)| instance)
            .collect();
        blocked_instances.into_iter().for_each(|instance| self.evaluate_recovery(instance, cx));
    }

    /// Records a command that may have been decided on the fast path, and responds with a verdict. The record is durable first, so every
    /// conflicting command that this replica pre-accepts later depends on this one.
    pub(super) fn handle_validate(
        &mut self,
        from: ReplicaId,
        instance: Instance,
        ballot: super::Ballot,
        value: concur_base::Value,
        initial_deps: Deps,
        cx: &mut Context<Self>,
    ) {
        if from != ballot.owner {
            return;
        }
        let Some(vote) = self.vote(instance) else { return };
        let (status, promised_ballot, is_recorded) = (vote.status, vote.promised_ballot, !vote.initial_deps.0.is_empty());
        if status == InstanceStatus::Committed {
            return self.send_commit(from, instance, cx);
        }
        if ballot < promised_ballot {
            return cx.send(ReplicaSet::one(from), Message::Nack { instance, ballot: promised_ballot });
        }
        // The request predates this replica's vote at the ballot, or is malformed.
        if ballot != promised_ballot || status == InstanceStatus::Accepted || (is_recorded && vote.initial_deps != initial_deps) {
            return;
        }
        let footprint = value.footprint().clone();
        if !is_recorded {
            let payload = self.store_command(instance, Payload::Command(value)).expect("the message carries the command");
            self.vote_mut(instance).initial_deps.clone_from(&initial_deps);
            cx.persist(Record::Validated { instance, payload, initial_deps: initial_deps.clone() });
        }
        self.reset_watch(instance, cx);
        if let Some(verdict) = self.compute_verdict(instance, &footprint, &initial_deps) {
            cx.send(ReplicaSet::one(from), Message::ValidateOk { instance, ballot, verdict });
        }
    }

    /// Checks local state for instances that invalidate a fast decision of a command with `initial_deps`. The command's own lane is
    /// skipped, because the coordinator's dependencies are exact there.
    ///
    /// A compacted instance cannot be examined, but it was dropped only after a slow quorum had pledged to depend on it. So if the command
    /// does not depend on it, all of those voters added dependencies to the command (see `compaction`).
    fn compute_verdict(&self, instance: Instance, footprint: &Footprint, initial_deps: &Deps) -> Option<Verdict> {
        let conflict_bounds = self.conflict_index.dependencies_of(footprint);
        let mut suspects = Vec::new();
        for (index, lane) in self.lanes.iter().enumerate() {
            let id = LaneId(index as u8);
            let from = initial_deps.below(id);
            if id == instance.lane {
                continue;
            }
            if from < self.compacted_below[index] {
                return Some(Verdict::Impossible);
            }
            for (&number, vote) in lane.votes.range(from..conflict_bounds.below(id).max(from)) {
                let has_conflict = vote.command.as_ref().is_some_and(|command| command.footprint().interferes(footprint));
                match vote.status {
                    _ if !has_conflict => {}
                    InstanceStatus::Committed if vote.is_noop || vote.deps.includes(instance) => {}
                    InstanceStatus::Committed => return Some(Verdict::Impossible),
                    // Either this replica did not pre-accept the instance, so other voters report it; or it depends on this command
                    // whatever its outcome.
                    _ if vote.initial_deps.0.is_empty() || vote.initial_deps.includes(instance) => {}
                    _ => suspects.push(Instance { lane: id, number }),
                }
            }
        }
        (suspects.len() <= SUSPECTS_MAX).then_some(Verdict::Possible { suspects })
    }

    /// Records a voter's verdict and re-evaluates the recovery.
    pub(super) fn handle_validate_ok(
        &mut self,
        from: ReplicaId,
        instance: Instance,
        ballot: super::Ballot,
        verdict: Verdict,
        cx: &mut Context<Self>,
    ) {
        let Some(driven_instance) = self.driven_instances.get_mut(&instance).filter(|driven_instance| driven_instance.ballot == ballot)
        else {
            return;
        };
        driven_instance.elapsed_ticks = 0;
        let Stage::Recover(recovery) = &mut driven_instance.stage else { return };
        if !recovery.validation_recipients.contains(from) || !recovery.validation_responders.insert(from) {
            return;
        }
        let had_no_suspects = !recovery.is_fast_decision_impossible && recovery.suspects.is_empty();
        match verdict {
            Verdict::Impossible => recovery.is_fast_decision_impossible = true,
            Verdict::Possible { suspects } => recovery.suspects.extend(suspects),
        }
        if had_no_suspects && (recovery.is_fast_decision_impossible || !recovery.suspects.is_empty()) {
            cx.note("recovery in doubt", Some(instance));
        }
        self.evaluate_recovery(instance, cx);
    }
}
