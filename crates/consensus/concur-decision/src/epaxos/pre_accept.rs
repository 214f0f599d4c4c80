//! The PreAccept phase: a command is assigned an instance, and takes the fast path if no voter adds a dependency.

use super::messages::{Deps, InstanceStatus, Message, Payload, Record, Timer};
use super::state::{DrivenInstance, EPaxos, Stage};
use super::{BACKLOG_MAX, BALLOT_ZERO, FAST_PHASE};
use concur_base::{Context, Instance, Refusal, ReplicaId, ReplicaSet, Value};

impl EPaxos {
    /// Proposes a batch or reconfiguration entry.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        if self.proposal_numbers.contains_key(&id) {
            return;
        }
        match self.rejection_reason(&value, cx) {
            Some(reason) => cx.refuse(id, reason),
            None => self.propose(value, cx),
        }
    }

    /// The reason why this replica cannot propose the value, if any.
    fn rejection_reason(&self, value: &Value, cx: &Context<Self>) -> Option<Refusal> {
        let Some(lane) = self.lane else {
            return Some(Refusal::Redirect(None));
        };
        let backlog = self.next_number - self.floor[usize::from(lane.0)];
        // Nothing is proposed while a reconfiguration entry may be decided. The entry itself may exceed the backlog limit, which a failed
        // voter may have exhausted.
        let is_full = self.proposal_numbers.len() >= cx.config.window_max || (backlog >= BACKLOG_MAX && !value.is_reconfig());
        (is_full || self.is_leaving || !self.pending_reconfigs.is_empty()).then_some(Refusal::Busy)
    }

    fn propose(&mut self, value: Value, cx: &mut Context<Self>) {
        let lane = self.lane.expect("only voters have a lane to propose in");
        let instance = Instance { lane, number: self.next_number };
        let mut deps = self.conflict_index.dependencies_of(value.footprint());
        deps.join(&self.floor);
        assert!(deps.below(lane) <= instance.number, "an instance must not depend on itself");

        self.record_pre_accept(instance, value.clone(), deps.clone(), deps.clone());
        self.proposal_numbers.insert(value.id().expect("a no-op is never submitted, so the value has an id"), instance.number);
        let stage = Stage::PreAccept { responders: ReplicaSet::EMPTY, unchanged_voters: ReplicaSet::EMPTY, merged_deps: deps.clone() };
        let holders = ReplicaSet::one(self.me);
        self.driven_instances.insert(
            instance,
            DrivenInstance { ballot: BALLOT_ZERO, stage, holders, elapsed_ticks: 0, attempt_count: 0, is_preempted: false },
        );
        cx.persist(Record::PreAccepted { instance, value: value.clone(), initial_deps: deps.clone(), deps: None });
        cx.solicit(FAST_PHASE, 0, Message::PreAccept { instance, value, deps });
        self.start_ticking(cx);
    }

    /// Records a command in the instance's vote and in the conflict index.
    fn record_pre_accept(&mut self, instance: Instance, value: Value, initial_deps: Deps, deps: Deps) {
        self.conflict_index.add(instance, value.footprint());
        self.track_reconfig(instance, &value);
        let vote = self.vote_mut(instance);
        vote.command = Some(value);
        vote.initial_deps = initial_deps;
        vote.deps = deps;
        vote.status = InstanceStatus::PreAccepted;
    }

    /// Pre-accepts a command from its coordinator. A duplicate gets the same response.
    pub(super) fn handle_pre_accept(
        &mut self,
        from: ReplicaId,
        instance: Instance,
        value: Value,
        initial_deps: Deps,
        cx: &mut Context<Self>,
    ) {
        if from != self.coordinator(instance) {
            return;
        }
        let vote = self.vote(instance).map(|vote| (vote.status, vote.promised_ballot)).unwrap_or_default();
        match vote {
            (InstanceStatus::Committed, _) => return self.send_commit(from, instance, cx),
            (_, promised_ballot) if promised_ballot > BALLOT_ZERO => {
                return cx.send(ReplicaSet::one(from), Message::Nack { instance, ballot: promised_ballot });
            }
            (InstanceStatus::Accepted, _) => return,
            (InstanceStatus::PreAccepted, _) => {}
            (InstanceStatus::Initial, _) => {
                let mut deps = self.conflict_index.dependencies_of(value.footprint());
                // The coordinator's dependencies in its own lane are exact.
                deps.0[usize::from(instance.lane.0)] = 0;
                deps.join(&initial_deps.0);
                let extended_deps = (deps != initial_deps).then(|| deps.clone());
                cx.persist(Record::PreAccepted { instance, value: value.clone(), initial_deps: initial_deps.clone(), deps: extended_deps });
                self.record_pre_accept(instance, value, initial_deps, deps);
                self.watch_instance(instance, cx);
            }
        }
        let vote = self.vote(instance).expect("the command was pre-accepted above");
        let deps = (vote.deps != vote.initial_deps).then(|| vote.deps.clone());
        cx.send(ReplicaSet::one(from), Message::PreAcceptOk { instance, deps });
    }

    /// Counts a voter's pre-accept.
    pub(super) fn handle_pre_accept_ok(&mut self, from: ReplicaId, instance: Instance, deps: Option<Deps>, cx: &mut Context<Self>) {
        let Some(driven_instance) = self.driven_instances.get_mut(&instance) else { return };
        driven_instance.elapsed_ticks = 0;
        driven_instance.holders.insert(from);
        match &mut driven_instance.stage {
            Stage::PreAccept { responders, unchanged_voters, merged_deps } => {
                if !responders.insert(from) {
                    return;
                }
                if let Some(deps) = deps {
                    merged_deps.join(&deps.0);
                } else {
                    unchanged_voters.insert(from);
                }
                self.choose_path(instance, false, cx);
            }
            // Too late to add dependencies, but this voter can still accept the value.
            Stage::Accept { accepted_by } if driven_instance.ballot == BALLOT_ZERO && !accepted_by.contains(from) => {
                let deps = self.vote(instance).expect("a driven instance has a vote").deps.clone();
                cx.send(ReplicaSet::one(from), Message::Accept { instance, ballot: BALLOT_ZERO, payload: Payload::KnownCommand, deps });
            }
            _ => {}
        }
    }

    /// Commits on the fast path, starts the slow path, or waits for more responses. Up to e voters may add dependencies while the others
    /// still form a fast quorum. But the slow path starts as soon as a slow quorum has responded and one of its voters has added a
    /// dependency: it takes about as long as waiting for more distant voters, which may add dependencies too.
    fn choose_path(&mut self, instance: Instance, has_timed_out: bool, cx: &mut Context<Self>) {
        let Some(DrivenInstance { stage: Stage::PreAccept { responders, unchanged_voters, merged_deps }, .. }) =
            self.driven_instances.get(&instance)
        else {
            return;
        };
        let vote = self.vote(instance).expect("a driven instance has a vote");
        assert_eq!(
            (vote.promised_ballot, vote.status),
            (BALLOT_ZERO, InstanceStatus::PreAccepted),
            "a coordinator that promised a higher ballot must not continue at ballot zero"
        );
        if !responders.contains(self.me) {
            return;
        }
        // A reconfiguration entry conflicts with everything and never takes the fast path.
        let is_reconfig = vote.command.as_ref().is_some_and(Value::is_reconfig);
        if !is_reconfig && unchanged_voters.len() >= self.quorum_sizes.fast_size {
            return self.commit_fast(instance, cx);
        }
        if responders.len() < self.quorum_sizes.slow_size {
            return;
        }
        let outstanding_count = self.peers.iter().filter(|(id, peer)| !responders.contains(**id) && self.is_alive(peer, cx)).count();
        let is_fast_path_impossible = unchanged_voters.len() + outstanding_count < self.quorum_sizes.fast_size;
        if is_reconfig || has_timed_out || is_fast_path_impossible || unchanged_voters != responders {
            let merged_deps = merged_deps.clone();
            return self.begin_slow_path(instance, merged_deps, cx);
        }
        if !self.awaiting_fast_quorum.iter().any(|queue| queue.contains(&instance)) {
            if self.awaiting_fast_quorum.iter().all(|queue| queue.is_empty()) {
                cx.arm(Timer::FastQuorum, cx.config.heartbeat / 2);
            }
            self.awaiting_fast_quorum[0].push_back(instance);
        }
    }

    /// Starts the slow path for instances that have waited one to two timer periods for a fast quorum.
    pub(super) fn handle_fast_quorum_timeout(&mut self, cx: &mut Context<Self>) {
        let newer_instances = std::mem::take(&mut self.awaiting_fast_quorum[0]);
        let expired_instances = std::mem::replace(&mut self.awaiting_fast_quorum[1], newer_instances);
        for instance in expired_instances {
            self.choose_path(instance, true, cx);
        }
        if self.awaiting_fast_quorum.iter().any(|queue| !queue.is_empty()) {
            cx.arm(Timer::FastQuorum, cx.config.heartbeat / 2);
        }
    }

    /// Commits on the fast path. The decision must be durable locally before it has any effect: after a restart, this replica's response to
    /// a recovery would otherwise imply that the instance was not decided.
    fn commit_fast(&mut self, instance: Instance, cx: &mut Context<Self>) {
        let vote = self.vote_mut(instance);
        vote.status = InstanceStatus::Committed;
        let deps = vote.deps.clone();
        cx.persist(Record::Committed { instance, payload: Payload::KnownCommand, deps });
        let driven_instance = self.driven_instances.get_mut(&instance).expect("the caller checked that the instance is driven");
        driven_instance.stage = Stage::AwaitingDurability;
        cx.send(ReplicaSet::one(self.me), Message::FastCommitDurable { instance });
    }

    /// Starts the Accept phase at ballot zero with the union of a slow quorum's dependencies. The requests are sent once this replica's own
    /// vote is durable.
    fn begin_slow_path(&mut self, instance: Instance, merged_deps: Deps, cx: &mut Context<Self>) {
        let driven_instance = self.driven_instances.get_mut(&instance).expect("the caller checked that the instance is driven");
        driven_instance.stage = Stage::Accept { accepted_by: ReplicaSet::EMPTY };
        let holders = driven_instance.holders.without(self.me);
        let vote = self.vote_mut(instance);
        vote.status = InstanceStatus::Accepted;
        vote.accepted_ballot = BALLOT_ZERO;
        vote.deps.clone_from(&merged_deps);
        cx.persist(Record::Accepted { instance, ballot: BALLOT_ZERO, payload: Payload::KnownCommand, deps: merged_deps.clone() });
        cx.send(holders, Message::Accept { instance, ballot: BALLOT_ZERO, payload: Payload::KnownCommand, deps: merged_deps });
        cx.send(ReplicaSet::one(self.me), Message::AcceptOk { instance, ballot: BALLOT_ZERO });
    }
}
