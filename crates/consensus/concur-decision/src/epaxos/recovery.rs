//! Recovery: deciding an abandoned instance at a higher ballot, with either its command or a no-op.
//!
//! [`EPaxos::evaluate_recovery`] follows the steps of the paper's recovery; `validation` checks whether a fast decision was possible.
//!
//! For example, take five voters r0 to r4. Slow and fast quorums both have 3 voters, so e = 2 voters may be outside a fast quorum. r0
//! proposes `x := 1` in instance 0.0 with no dependencies, and fails. r3 recovers the instance at ballot (1, r3) and gets three responses:
//!
//! | voter | reports | |
//! | --- | --- | --- |
//! | r2 | pre-accepted `x := 1`, no added dependencies | may be part of a fast quorum |
//! | r3 | nothing | outside |
//! | r4 | nothing | outside |
//!
//! Two voters are outside, which is not more than e. So r0, r1 and r2 may have decided the command on the fast path, and r0 may have
//! applied it. r3 now sends `Validate` to r2, r3 and r4. The possible outcomes are:
//!
//! - No voter reports a conflict: r3 starts the Accept phase for `x := 1`, without dependencies.
//! - r4 has pre-accepted `x := 2` from r1 in instance 1.0, which does not depend on 0.0. Then its coordinator r1 is outside too, because it
//!   pre-accepted its own command and not this one. That makes three, more than e: 0.0 becomes a no-op.
//! - The same conflict is in r4's own lane, as 4.0. r4 is already outside, so r3 waits for 4.0. If 4.0 is decided without a dependency on
//!   0.0, then 0.0 was not decided on the fast path and becomes a no-op. If 4.0 becomes a no-op or depends on 0.0, it no longer invalidates
//!   0.0.
//!
//! Had r0 itself responded, or r2 added a dependency, the instance would have become a no-op immediately.

use super::ROUND_MAX;
use super::messages::{Deps, InstanceStatus, Message, Payload, Record, RecoveryReport};
use super::state::{DrivenInstance, EPaxos, RecoveryState, Stage, WatchedInstance, voted_value};
use concur_base::{Ballot, Context, Instance, ReplicaId, ReplicaSet};

impl EPaxos {
    /// Starts recovering an instance at a ballot that this replica has never used. The ballot is durable before it is sent.
    pub(super) fn start_recovery(&mut self, instance: Instance, cx: &mut Context<Self>) {
        let promised_round = self.vote(instance).map_or(0, |vote| vote.promised_ballot.round);
        if promised_round.max(self.watched_instances.get(&instance).map_or(0, |watch| watch.highest_round)) >= ROUND_MAX {
            return; // Ballot rounds are exhausted.
        }
        let watch = self.watched_instances.remove(&instance).unwrap_or_default();
        let is_own_instance = self.coordinator(instance) == self.me;
        cx.note(if is_own_instance { "recovery of an own instance" } else { "recovery of a peer's instance" }, Some(instance));
        let me = self.me;
        let vote = self.vote_mut(instance);
        assert!(vote.status != InstanceStatus::Committed, "a decided instance must not be recovered");
        let ballot = Ballot { round: vote.promised_ballot.round.max(watch.highest_round) + 1, owner: me };
        vote.promised_ballot = ballot;
        let report = recovery_report(vote);
        cx.persist(Record::Promised { instance, ballot });
        let stage = Stage::Recover(RecoveryState::default());
        let attempt_count = watch.attempt_count + 1;
        self.driven_instances.insert(
            instance,
            DrivenInstance { ballot, stage, holders: ReplicaSet::EMPTY, elapsed_ticks: 0, attempt_count, is_preempted: false },
        );
        cx.send(cx.config.others(), Message::Recover { instance, ballot });
        cx.send(ReplicaSet::one(me), Message::RecoverOk { instance, ballot, report });
    }

    /// Promises a recovering replica's ballot and reports the local state of the instance.
    pub(super) fn handle_recover(&mut self, from: ReplicaId, instance: Instance, ballot: Ballot, cx: &mut Context<Self>) {
        if from != ballot.owner {
            return;
        }
        let vote = self.vote_mut(instance);
        if vote.status == InstanceStatus::Committed {
            return self.send_commit(from, instance, cx);
        }
        if ballot < vote.promised_ballot {
            let promised_ballot = vote.promised_ballot;
            return cx.send(ReplicaSet::one(from), Message::Nack { instance, ballot: promised_ballot });
        }
        if ballot > vote.promised_ballot {
            vote.promised_ballot = ballot;
            cx.persist(Record::Promised { instance, ballot });
            // After a promise the replica stops driving the instance at any lower ballot; in particular, the coordinator abandons ballot
            // zero.
            self.stop_driving(instance, cx);
            self.reset_watch(instance, cx);
        }
        let report = recovery_report(self.vote_mut(instance));
        cx.send(ReplicaSet::one(from), Message::RecoverOk { instance, ballot, report });
    }

    /// Records a voter's promise and report. Late responses count too, because they may unblock the recovery.
    pub(super) fn handle_recover_ok(
        &mut self,
        from: ReplicaId,
        instance: Instance,
        ballot: Ballot,
        report: RecoveryReport,
        cx: &mut Context<Self>,
    ) {
        let Some(driven_instance) = self.driven_instances.get_mut(&instance).filter(|driven_instance| driven_instance.ballot == ballot)
        else {
            return;
        };
        driven_instance.elapsed_ticks = 0;
        let Stage::Recover(recovery) = &mut driven_instance.stage else { return };
        recovery.reports.insert(from, report);
        self.evaluate_recovery(instance, cx);
    }

    /// Starts the Accept phase if a slow quorum's reports determine a value; otherwise validates the command or waits. (A voter that knows
    /// the decision sends it instead of a report.)
    pub(super) fn evaluate_recovery(&mut self, instance: Instance, cx: &mut Context<Self>) {
        let Some(DrivenInstance { stage: Stage::Recover(recovery), .. }) = self.driven_instances.get(&instance) else { return };
        let reports = &recovery.reports;
        if reports.len() < self.quorum_sizes.slow_size {
            return;
        }
        let votes = reports.values().filter_map(|report| match report {
            RecoveryReport::Accepted { ballot, payload, deps } => Some((*ballot, payload, deps)),
            _ => None,
        });
        if let Some((_, chosen, deps)) = votes.max_by_key(|(ballot, ..)| *ballot) {
            let (chosen, deps) = (chosen.clone(), deps.clone());
            return self.start_accept(instance, chosen, deps, cx);
        }
        // No fast quorum contains a voter that promised this ballot without having pre-accepted the command, or that added dependencies.
        // Nor does it contain the coordinators of the suspects, which pre-accepted their own commands and not this one.
        let is_unchanged_pre_accept = |report: &RecoveryReport| matches!(report, RecoveryReport::PreAccepted { is_unchanged: true, .. });
        let mut outside_fast_quorum: ReplicaSet =
            reports.iter().filter(|(_, report)| !is_unchanged_pre_accept(report)).map(|(&id, _)| id).collect();
        outside_fast_quorum = outside_fast_quorum.union(recovery.suspects.iter().map(|&other| self.coordinator(other)).collect());
        let is_fast_path_impossible =
            reports.contains_key(&self.coordinator(instance)) || outside_fast_quorum.len() > self.quorum_sizes.fast_failures_max;
        if is_fast_path_impossible || recovery.is_fast_decision_impossible {
            return self.start_accept(instance, Payload::Noop, Deps::none(self.lanes.len()), cx);
        }
        self.validate_or_wait(instance, cx);
    }

    pub(super) fn start_accept(&mut self, instance: Instance, payload: Payload, deps: Deps, cx: &mut Context<Self>) {
        let driven_instance =
            self.driven_instances.get_mut(&instance).expect("only the replica that drives an instance starts its Accept phase");
        let ballot = driven_instance.ballot;
        driven_instance.stage = Stage::Accept { accepted_by: ReplicaSet::EMPTY };
        let stored_payload = self.store_command(instance, payload.clone()).expect("reports must carry the command");
        let vote = self.vote_mut(instance);
        assert_eq!(vote.promised_ballot, ballot, "a replica must drive an instance only at its last promised ballot");
        vote.accepted_ballot = ballot;
        vote.status = InstanceStatus::Accepted;
        vote.is_noop = stored_payload == Payload::Noop;
        vote.deps.clone_from(&deps);
        cx.persist(Record::Accepted { instance, ballot, payload: stored_payload, deps: deps.clone() });
        cx.send(cx.config.others(), Message::Accept { instance, ballot, payload, deps });
        cx.send(ReplicaSet::one(self.me), Message::AcceptOk { instance, ballot });
    }

    /// Handles a rejection from a voter that has promised a higher ballot.
    pub(super) fn handle_nack(&mut self, instance: Instance, ballot: Ballot, cx: &mut Context<Self>) {
        let Some(driven_instance) = self.driven_instances.get_mut(&instance).filter(|driven_instance| driven_instance.ballot < ballot)
        else {
            return;
        };
        if driven_instance.ballot.round == 0 {
            // The remaining voters may still form a quorum. If not, the coordinator recovers the instance later.
            driven_instance.is_preempted = true;
            return;
        }
        cx.note("recovery preempted", Some(instance));
        self.stop_driving(instance, cx);
        self.watched_instances.entry(instance).and_modify(|watch| watch.highest_round = watch.highest_round.max(ballot.round));
    }

    /// Stops driving an instance and watches it instead.
    pub(super) fn stop_driving(&mut self, instance: Instance, cx: &mut Context<Self>) {
        let driven_instance = self.driven_instances.remove(&instance);
        self.watch_instance(instance, cx);
        let attempts = driven_instance.map_or(0, |driven_instance| driven_instance.attempt_count);
        self.watched_instances.entry(instance).and_modify(|watch| watch.attempt_count = watch.attempt_count.max(attempts));
    }

    /// Restarts an instance's recovery timeout, because another replica is making progress on it.
    pub(super) fn reset_watch(&mut self, instance: Instance, cx: &mut Context<Self>) {
        self.watch_instance(instance, cx);
        self.watched_instances.entry(instance).and_modify(|watch| {
            *watch =
                WatchedInstance { attempt_count: watch.attempt_count, highest_round: watch.highest_round, ..WatchedInstance::default() }
        });
    }
}

/// Builds this replica's report for a recovery. A pre-accepted command is never reported as accepted.
pub(super) fn recovery_report(vote: &super::Vote) -> RecoveryReport {
    match vote.status {
        InstanceStatus::Initial | InstanceStatus::Committed => RecoveryReport::Unknown,
        InstanceStatus::PreAccepted => RecoveryReport::PreAccepted {
            value: vote.command.clone().expect("a pre-accepted instance holds its command"),
            initial_deps: vote.initial_deps.clone(),
            is_unchanged: vote.deps == vote.initial_deps,
        },
        InstanceStatus::Accepted => {
            let payload = if vote.is_noop { Payload::Noop } else { Payload::Command(voted_value(vote)) };
            RecoveryReport::Accepted { ballot: vote.accepted_ballot, payload, deps: vote.deps.clone() }
        }
    }
}
