//! The PreAccept phase: a command is assigned an instance, and takes the fast path if no voter adds a dependency.

use super::messages::{Deps, InstanceStatus, Message, Payload, Record, Timer};
use super::state::{DrivenInstance, EPaxos, Stage};
use super::{BACKLOG_MAX, FAST, ZERO};
use concur_core::{Context, Instance, Refusal, ReplicaId, ReplicaSet, Value};

impl EPaxos {
    /// Proposes a batch or reconfiguration entry.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        if self.proposed.contains_key(&id) {
            return;
        }
        match self.refusal_reason(&value, cx) {
            Some(reason) => cx.refuse(id, reason),
            None => self.propose(value, cx),
        }
    }

    /// The reason why this replica cannot propose the value, if any.
    fn refusal_reason(&self, value: &Value, cx: &Context<Self>) -> Option<Refusal> {
        let Some(lane) = self.lane else {
            return Some(Refusal::Redirect(None));
        };
        let backlog = self.next - self.floor[usize::from(lane.0)];
        // Nothing is proposed while a reconfiguration entry may be decided. The entry itself may exceed the backlog limit, which a failed
        // voter may have exhausted.
        let full = self.proposed.len() >= cx.config.window_max || (backlog >= BACKLOG_MAX && !value.is_reconfig());
        (full || self.leaving || !self.reconfigs.is_empty()).then_some(Refusal::Busy)
    }

    fn propose(&mut self, value: Value, cx: &mut Context<Self>) {
        let lane = self.lane.expect("only voters have a lane to propose in");
        let instance = Instance { lane, number: self.next };
        let mut deps = self.conflicts.dependencies_of(value.footprint());
        deps.join(&self.floor);
        assert!(deps.below(lane) <= instance.number, "an instance must not depend on itself");

        self.record_pre_accept(instance, value.clone(), deps.clone(), deps.clone());
        self.proposed.insert(value.id().expect("a no-op is never submitted, so the value has an id"), instance.number);
        let stage = Stage::PreAccept { responders: ReplicaSet::EMPTY, unchanged: ReplicaSet::EMPTY, union: deps.clone() };
        let holders = ReplicaSet::one(self.me);
        self.driven.insert(instance, DrivenInstance { ballot: ZERO, stage, holders, ticks: 0, attempts: 0, preempted: false });
        cx.persist(Record::PreAccepted { instance, value: value.clone(), initial_deps: deps.clone(), deps: None });
        cx.solicit(FAST, 0, Message::PreAccept { instance, value, deps });
        self.start_ticking(cx);
    }

    /// Records a command in the instance's vote and in the conflict index.
    fn record_pre_accept(&mut self, instance: Instance, value: Value, initial_deps: Deps, deps: Deps) {
        self.conflicts.add(instance, value.footprint());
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
        let vote = self.vote(instance).map(|vote| (vote.status, vote.promised)).unwrap_or_default();
        match vote {
            (InstanceStatus::Committed, _) => return self.send_commit(from, instance, cx),
            (_, joined) if joined > ZERO => return cx.send(ReplicaSet::one(from), Message::Nack { instance, ballot: joined }),
            (InstanceStatus::Accepted, _) => return,
            (InstanceStatus::PreAccepted, _) => {}
            (InstanceStatus::Initial, _) => {
                let mut deps = self.conflicts.dependencies_of(value.footprint());
                // The coordinator's dependencies in its own lane are exact.
                deps.0[usize::from(instance.lane.0)] = 0;
                deps.join(&initial_deps.0);
                let added = (deps != initial_deps).then(|| deps.clone());
                cx.persist(Record::PreAccepted { instance, value: value.clone(), initial_deps: initial_deps.clone(), deps: added });
                self.record_pre_accept(instance, value, initial_deps, deps);
                self.watch(instance, cx);
            }
        }
        let vote = self.vote(instance).expect("the command was pre-accepted above");
        let deps = (vote.deps != vote.initial_deps).then(|| vote.deps.clone());
        cx.send(ReplicaSet::one(from), Message::PreAcceptOk { instance, deps });
    }

    /// Counts a voter's pre-accept.
    pub(super) fn handle_pre_accept_ok(&mut self, from: ReplicaId, instance: Instance, deps: Option<Deps>, cx: &mut Context<Self>) {
        let Some(driver) = self.driven.get_mut(&instance) else { return };
        driver.ticks = 0;
        driver.holders.insert(from);
        match &mut driver.stage {
            Stage::PreAccept { responders, unchanged, union } => {
                if !responders.insert(from) {
                    return;
                }
                if let Some(deps) = deps {
                    union.join(&deps.0);
                } else {
                    unchanged.insert(from);
                }
                self.choose_path(instance, false, cx);
            }
            // Too late to add dependencies, but this voter can still accept the value.
            Stage::Accept { oks } if driver.ballot == ZERO && !oks.contains(from) => {
                let deps = self.vote(instance).expect("a driven instance has a vote").deps.clone();
                cx.send(ReplicaSet::one(from), Message::Accept { instance, ballot: ZERO, payload: Payload::Known, deps });
            }
            _ => {}
        }
    }

    /// Commits on the fast path, starts the slow path, or waits for more responses. Up to e voters may add dependencies while the others
    /// still form a fast quorum. But the slow path starts as soon as a slow quorum has responded and one of its voters has added a
    /// dependency: it takes about as long as waiting for more distant voters, which may add dependencies too.
    fn choose_path(&mut self, instance: Instance, timed_out: bool, cx: &mut Context<Self>) {
        let Some(DrivenInstance { stage: Stage::PreAccept { responders, unchanged, union }, .. }) = self.driven.get(&instance) else {
            return;
        };
        let vote = self.vote(instance).expect("a driven instance has a vote");
        assert_eq!(
            (vote.promised, vote.status),
            (ZERO, InstanceStatus::PreAccepted),
            "a coordinator that promised a higher ballot must not continue at ballot zero"
        );
        if !responders.contains(self.me) {
            return;
        }
        // A reconfiguration entry conflicts with everything and never takes the fast path.
        let is_reconfig = vote.command.as_ref().is_some_and(Value::is_reconfig);
        if !is_reconfig && unchanged.len() >= self.quorum_sizes.fast {
            return self.commit_fast(instance, cx);
        }
        if responders.len() < self.quorum_sizes.slow {
            return;
        }
        let outstanding = self.peers.iter().filter(|(id, peer)| !responders.contains(**id) && self.is_alive(peer, cx)).count();
        let fast_path_impossible = unchanged.len() + outstanding < self.quorum_sizes.fast;
        if is_reconfig || timed_out || fast_path_impossible || unchanged != responders {
            let union = union.clone();
            return self.begin_slow_path(instance, union, cx);
        }
        if !self.awaiting_fast_quorum.iter().any(|waiting| waiting.contains(&instance)) {
            if self.awaiting_fast_quorum.iter().all(|waiting| waiting.is_empty()) {
                cx.arm(Timer::FastQuorum, cx.config.heartbeat / 2);
            }
            self.awaiting_fast_quorum[0].push_back(instance);
        }
    }

    /// Starts the slow path for instances that have waited one to two timer periods for a fast quorum.
    pub(super) fn handle_fast_quorum_timeout(&mut self, cx: &mut Context<Self>) {
        let newer = std::mem::take(&mut self.awaiting_fast_quorum[0]);
        let expired = std::mem::replace(&mut self.awaiting_fast_quorum[1], newer);
        for instance in expired {
            self.choose_path(instance, true, cx);
        }
        if self.awaiting_fast_quorum.iter().any(|waiting| !waiting.is_empty()) {
            cx.arm(Timer::FastQuorum, cx.config.heartbeat / 2);
        }
    }

    /// Commits on the fast path. The decision must be durable locally before it has any effect: after a restart, this replica's response to
    /// a recovery would otherwise imply that the instance was not decided.
    fn commit_fast(&mut self, instance: Instance, cx: &mut Context<Self>) {
        let vote = self.vote_mut(instance);
        vote.status = InstanceStatus::Committed;
        let deps = vote.deps.clone();
        cx.persist(Record::Committed { instance, payload: Payload::Known, deps });
        let driver = self.driven.get_mut(&instance).expect("the caller checked that the instance is driven");
        driver.stage = Stage::AwaitingDurability;
        cx.send(ReplicaSet::one(self.me), Message::FastCommitDurable { instance });
    }

    /// Starts the Accept phase at ballot zero with the union of a slow quorum's dependencies. The requests are sent once this replica's own
    /// vote is durable.
    fn begin_slow_path(&mut self, instance: Instance, union: Deps, cx: &mut Context<Self>) {
        let driver = self.driven.get_mut(&instance).expect("the caller checked that the instance is driven");
        driver.stage = Stage::Accept { oks: ReplicaSet::EMPTY };
        let holders = driver.holders.without(self.me);
        let vote = self.vote_mut(instance);
        vote.status = InstanceStatus::Accepted;
        vote.accepted_ballot = ZERO;
        vote.deps.clone_from(&union);
        cx.persist(Record::Accepted { instance, ballot: ZERO, payload: Payload::Known, deps: union.clone() });
        cx.send(holders, Message::Accept { instance, ballot: ZERO, payload: Payload::Known, deps: union });
        cx.send(ReplicaSet::one(self.me), Message::AcceptOk { instance, ballot: ZERO });
    }
}
