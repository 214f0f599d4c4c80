//! EPaxos: leaderless consensus. Any replica commits a command in one round trip to its nearest fast quorum if no other command conflicts
//! with it.
//!
//! Each voter owns a lane and proposes its commands in the instances of that lane.
//!
//! 1. A command's *coordinator* sends it to the other voters with its *dependencies*, the conflicting commands known to the coordinator.
//!    The voters *pre-accept* the command and respond with any further conflicts.
//! 2. If a fast quorum adds no dependencies, the command is decided with the coordinator's dependencies (the fast path).
//! 3. Otherwise the coordinator runs a Paxos Accept phase on the union of a slow quorum's dependencies (the slow path).
//!
//! Of two conflicting commands at least one depends on the other, because their pre-accept quorums intersect. Execution follows the
//! dependency graph, so every replica applies the two in the same order. A replica that misses a decision requests it. If no peer has it,
//! the replica recovers the instance at a higher ballot, which decides either its command or a no-op.
//!
//! This is EPaxos\* (Ryabinin, Gotsman and Sutra, "Making Democracy Work: Fixing and Simplifying Egalitarian Paxos", 2025), the corrected
//! version of Moraru, Andersen and Kaminsky's "There Is More Consensus in Egalitarian Parliaments" (2013). Of N voters f = ⌊(N−1)/2⌋ may
//! fail; the fast path tolerates e failures, where e is the largest e ≤ f with N ≥ 2e+f−1. A slow quorum has N−f voters and a fast quorum
//! N−e: 2 of 3, 3 of 4, 3 of 5, 4 of 6, 5 of 7. Any two quorums intersect.
//!
//! | in the papers | here |
//! | --- | --- |
//! | `bal`, `abal` | [`Vote::promised_ballot`], [`Vote::accepted_ballot`] |
//! | `initCmd`, `initDep` | [`Vote::command`], [`Vote::initial_deps`] |
//! | `cmd` | [`Vote::command`], or a no-op if [`Vote::is_noop`] |
//! | `dep` | [`Vote::deps`] |
//!
//! **Why recovery preserves fast-path decisions.** The recovering replica has responses from a slow quorum Q. If any of them reports an
//! accepted value, the one with the highest ballot wins, as in Paxos. Otherwise:
//!
//! - If the coordinator responded, it has promised the ballot and will not commit on the fast path: the instance becomes a no-op.
//! - Let R be the voters of Q that pre-accepted the command without adding dependencies. A fast commit leaves at most e voters of Q outside
//!   R. If more are outside, the instance becomes a no-op.
//! - Otherwise the command may have been decided with its coordinator's dependencies D. That is possible only if every conflicting command
//!   is in D or depends on this one. So all of Q durably record the command, and each voter reports the conflicting commands for which
//!   neither holds.
//! - If one of those is decided, this command was not decided on the fast path (by induction over all earlier decisions), and the instance
//!   becomes a no-op.
//! - If there are none, the command is decided with D. Any conflicting command decided later depends on it: its quorum intersects Q in a
//!   voter that recorded this command first. If the later command is itself recovered, its recovery finds this command in Q.
//! - If one of them is undecided, the recovery waits for it, unless it proves that more than e voters are outside any fast quorum (see
//!   `validation`).
//!
//! The `recovery` module has an example.
//!
//! **Restarts.** Every pre-accept, promise and vote is durable before the response is sent, and the conflict index is rebuilt from the
//! records. A fast commit is durable at the coordinator before it has any effect, because after a restart the coordinator's response to a
//! recovery implies that it did not commit on the fast path. A restarted coordinator never resumes ballot zero; it recovers its undecided
//! instances at a higher ballot, like any other replica. A proposal is sent only after its record is durable, so no peer knows a higher
//! number in the lane than the records contain.
//!
//! **Dependencies are one bound per lane:** a command depends on every conflicting instance below the bound. The bounds may
//! over-approximate. The proofs require only that every conflict is included, and that no voter added dependencies to a fast commit. In the
//! coordinator's own lane its bound is exact, because its earlier commands are in its index. So voters add nothing in that lane, and
//! reordered messages do not force the slow path.
//!
//! **Compaction.** A replica may drop instances that it has durably applied ([`Floor::Local`]), so a failed voter never blocks compaction
//! indefinitely. But it keeps an instance until all voters have applied it, or the group has moved on without them. Requests about a
//! dropped instance get the response "decided, fetch my snapshot"; recoveries count only voters that still have the instance; and the
//! conflict index reports at least its eviction bound, so no conflict is missed. A voter that dropped an instance can no longer check
//! whether it invalidates another command. To make that check unnecessary, an instance is dropped only after a slow quorum has pledged to
//! depend on it (see `compaction`).
//!
//! Out of scope: weighted quorums, ordering of multi-key reads, batching, execution and at-most-once semantics. The size of a graph
//! component is not bounded either: the submitter must apply backpressure while many of its own commands are unapplied.

mod accept;
mod catch_up;
mod commit;
mod compaction;
mod conflict_index;
mod forced_recovery;
mod heartbeat;
mod messages;
mod pre_accept;
mod quorum_read;
mod recovery;
mod restart;
mod state;
mod validation;

pub use messages::{
    Ballot, Decision, Deps, InstanceRange, InstanceStatus, Message, Payload, Pledge, Record, RecoveryReport, Timer, Verdict, Vote,
};
pub use state::EPaxos;

use concur_base::{
    Boot, CommitPath, Context, Corrupt, DetailedInspection, Family, Floor, Health, Input, Inspection, Instance, LaneId, Ordering, Phase,
    ProposalRouting, Protocol, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet, Time, Traits, UncommittedEntry, Value,
};
use state::{Lane, QuorumSizes, Stage, voted_value};

/// The coordinator's ballot, lower than every other.
const BALLOT_ZERO: Ballot = Ballot { round: 0, owner: ReplicaId(0) };
/// The highest valid instance number (and, below, ballot round). A message with a higher one is dropped.
const NUMBER_MAX: u64 = 1 << 62;
const ROUND_MAX: u64 = 1 << 48;
/// The maximum number of its own instances that a replica may use beyond those it has durably applied.
const BACKLOG_MAX: u64 = 1 << 16;

impl Protocol for EPaxos {
    type Message = Message;
    type Record = Record;
    type Timer = Timer;
    type Order = Deps;

    const TRAITS: Traits = Traits {
        name: "epaxos",
        title: "EPaxos",
        paper: "Moraru, Andersen and Kaminsky 2013, as corrected by Ryabinin, Gotsman and Sutra 2025 (EPaxos*)",
        family: Family::Optimistic,
        order: Ordering::Partial,
        floor: Floor::Local,
        has_leader: false,
        one_ballot: false,
        delay: CommitPath::Fast,
        delays: "2, or 4 in a conflict: at any replica, plus a third disk write before a fast-path reply",
        quorums: "fast: N−e voters (2 of 3, 3 of 5, 5 of 7); slow and recovery: a majority",
        reads: "quorum read: one round trip to a majority, then conflicting commands are applied; one key at a time",
        choose: "clients in several regions write mostly different keys, and no replica may be a bottleneck or cause a pause by failing",
        avoid: "most commands conflict (one counter, one global revision), or fsyncs are expensive",
        transitions: &[
            "fast path",
            "slow path",
            "recovery of a peer's instance",
            "recovery of an own instance",
            "recovery preempted",
            "command validated",
            "recovery in doubt",
            "recovery finished with the command",
            "recovery finished with a no-op",
            "learned by catch-up",
            "own value lost",
            "barrier read",
        ],
    };

    fn quorums(voters: ReplicaSet) -> QuorumSystem {
        let QuorumSizes { slow_size, fast_size, .. } = QuorumSizes::for_voters(voters.len());
        QuorumSystem { voters, rule: QuorumRule::Counts { prepare: slow_size, accept: slow_size, fast: fast_size } }
    }

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        restart::restart(boot, cx)
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) => self.submit(value, cx),
            Input::Receive { from, message } => self.receive(from, message, cx),
            Input::Expired(Timer::Tick) => self.tick(cx),
            Input::Expired(Timer::FastQuorum) => self.handle_fast_quorum_timeout(cx),
            Input::Wanted(instance) => self.handle_missing_decision(instance, cx),
            Input::Read { id, footprint } => self.read(id, footprint, cx),
            Input::Installed(mark) => self.handle_snapshot_installed(&mark.frontier, cx),
            Input::Floor(frontier) => self.raise_floor(&frontier, cx),
            Input::Peer(peer, health) => self.set_peer_health(peer, health),
            Input::Leave => self.is_leaving = true,
        }
    }

    fn checkpoint(&self) -> Vec<Record> {
        self.checkpoint_records()
    }

    fn proposal_routing(&self) -> ProposalRouting {
        ProposalRouting { phase: FAST_PHASE, decision_has_value: true, ..ProposalRouting::default() }
    }

    fn waits_for_links(_timer: Timer) -> bool {
        true
    }

    fn force_decisions(&mut self, cx: &mut Context<Self>) {
        self.commit_known_commands(cx);
    }

    fn inspect(&self) -> Inspection {
        let votes = || self.lanes.iter().flat_map(|lane| lane.votes.values());
        let rounds = votes().map(|vote| vote.promised_ballot.round);
        let bytes = votes().filter_map(|vote| vote.command.as_ref()).map(Value::size_bytes).sum::<usize>();
        Inspection {
            role: if self.lane.is_some() { "replica" } else { "observer" },
            ballot: rounds.max().unwrap_or(0),
            leader: None,
            undecided: (self.driven_instances.len() + self.watched_instances.len()) as u64,
            retained: votes().count() as u64,
            retained_bytes: bytes as u64,
            details: vec![
                ("next", self.next_number.to_string()),
                ("committed below", format!("{:?}", self.committed_below())),
                ("durably applied below", format!("{:?}", self.floor)),
                ("pledged below", format!("{:?}", self.pledge.bounds)),
                ("compactable below", format!("{:?}", self.compaction_bound())),
                ("keys indexed", self.conflict_index.len().to_string()),
                ("instances driven", self.driven_instances.len().to_string()),
                ("pending reconfigurations", self.pending_reconfigs.len().to_string()),
            ],
        }
    }

    fn inspect_in_detail(&self, _deadline_of: impl Fn(Timer) -> Option<Time>) -> DetailedInspection {
        let mut inspection = DetailedInspection::default();
        for (lane, index) in self.lanes.iter().zip(0..) {
            for (&number, vote) in &lane.votes {
                let instance = Instance { lane: LaneId(index), number };
                let is_uncommitted = match vote.status {
                    InstanceStatus::Initial => false,
                    InstanceStatus::PreAccepted | InstanceStatus::Accepted => !self.is_decided(instance),
                    // A fast commit counts only once it is durable.
                    InstanceStatus::Committed => {
                        self.driven_instances.get(&instance).is_some_and(|driven| driven.stage == Stage::AwaitingDurability)
                    }
                };
                if is_uncommitted {
                    inspection.uncommitted_entries.push(UncommittedEntry::new(instance, vote.accepted_ballot.round, voted_value(vote)));
                }
            }
        }
        inspection
    }
}

impl EPaxos {
    /// Dispatches a message, dropping malformed ones. A request about a compacted instance gets a `Compacted` response.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        if self.lane.is_none() || !self.voters.contains(&from) || !self.is_well_formed(&message) {
            return;
        }
        self.record_contact(from);
        if let Some(instance) = self.compacted_instance_in(&message) {
            return self.send_compacted(from, instance, cx);
        }
        match message {
            Message::PreAccept { instance, value, deps } => self.handle_pre_accept(from, instance, value, deps, cx),
            Message::PreAcceptOk { instance, deps } => self.handle_pre_accept_ok(from, instance, deps, cx),
            Message::Accept { instance, ballot, payload, deps } => self.handle_accept(from, instance, ballot, payload, deps, cx),
            Message::AcceptOk { instance, ballot } => self.handle_accept_ok(from, instance, ballot, cx),
            Message::FastCommitDurable { instance } => self.handle_fast_commit_durable(from, instance, cx),
            Message::Commit { instance, payload, deps } => self.handle_commit(from, instance, payload, deps, cx),
            Message::Recover { instance, ballot } => self.handle_recover(from, instance, ballot, cx),
            Message::RecoverOk { instance, ballot, report } => self.handle_recover_ok(from, instance, ballot, report, cx),
            Message::Validate { instance, ballot, value, initial_deps } => {
                self.handle_validate(from, instance, ballot, value, initial_deps, cx)
            }
            Message::ValidateOk { instance, ballot, verdict } => self.handle_validate_ok(from, instance, ballot, verdict, cx),
            Message::Nack { instance, ballot } => self.handle_nack(instance, ballot, cx),
            Message::CatchUpRequest { ranges } => self.handle_catch_up_request(from, &ranges, cx),
            Message::CatchUpResponse { decisions, remaining_range } => self.handle_catch_up_response(from, decisions, remaining_range, cx),
            Message::Compacted { instance, discarded_instances } => self.handle_compacted(from, instance, discarded_instances, cx),
            Message::Heartbeat { committed_below, discarded_below, floor } => {
                self.handle_heartbeat(from, [committed_below, discarded_below, floor], cx)
            }
            Message::Pledge { pledge } => self.handle_pledge(from, pledge),
            Message::ReadRequest { read_id, footprint } => self.handle_read_request(from, read_id, &footprint, cx),
            Message::ReadResponse { read_id, deps } => self.handle_read_response(from, read_id, &deps, cx),
        }
    }

    /// Whether every lane in the message exists, every dependency list has the right length, every ballot belongs to its sender, and every
    /// number is within bounds.
    fn is_well_formed(&self, message: &Message) -> bool {
        let lanes = self.lanes.len();
        let is_valid_instance = |instance: &Instance| usize::from(instance.lane.0) < lanes && instance.number < NUMBER_MAX;
        let are_valid_bounds = |bounds: &[u64]| bounds.len() == lanes && bounds.iter().all(|&below| below <= NUMBER_MAX);
        let are_valid_deps = |deps: &Deps| are_valid_bounds(&deps.0);
        let is_valid_ballot = |ballot: &Ballot| ballot.round <= ROUND_MAX;
        let is_valid_range = |range: &InstanceRange| is_valid_instance(&range.first) && range.count <= NUMBER_MAX;
        match message {
            Message::PreAccept { instance, value, deps: proposed_deps } => {
                is_valid_instance(instance)
                    && are_valid_deps(proposed_deps)
                    && !value.is_noop()
                    && proposed_deps.below(instance.lane) <= instance.number
            }
            Message::PreAcceptOk { instance, deps: proposed_deps } => {
                is_valid_instance(instance) && proposed_deps.as_ref().is_none_or(are_valid_deps)
            }
            Message::Accept { instance, ballot: message_ballot, deps: chosen_deps, .. } => {
                is_valid_instance(instance) && is_valid_ballot(message_ballot) && are_valid_deps(chosen_deps)
            }
            Message::Commit { instance, deps: chosen_deps, .. } => is_valid_instance(instance) && are_valid_deps(chosen_deps),
            Message::AcceptOk { instance, ballot: message_ballot } | Message::Nack { instance, ballot: message_ballot } => {
                is_valid_instance(instance) && is_valid_ballot(message_ballot)
            }
            Message::FastCommitDurable { instance } | Message::Compacted { instance, .. } => is_valid_instance(instance),
            Message::Recover { instance, ballot: message_ballot } => {
                is_valid_instance(instance) && message_ballot.round > 0 && is_valid_ballot(message_ballot)
            }
            Message::RecoverOk { instance, report, .. } => {
                let report = match report {
                    RecoveryReport::Unknown => true,
                    RecoveryReport::PreAccepted { value, initial_deps, .. } => are_valid_deps(initial_deps) && !value.is_noop(),
                    RecoveryReport::Accepted { payload, deps: voted_deps, .. } => {
                        are_valid_deps(voted_deps) && *payload != Payload::KnownCommand
                    }
                };
                is_valid_instance(instance) && report
            }
            Message::Validate { instance, ballot: message_ballot, value, initial_deps } => {
                is_valid_instance(instance)
                    && message_ballot.round > 0
                    && is_valid_ballot(message_ballot)
                    && are_valid_deps(initial_deps)
                    && !value.is_noop()
            }
            Message::ValidateOk { instance, verdict, .. } => {
                let is_valid_suspect = |other: &Instance| is_valid_instance(other) && other.lane != instance.lane;
                is_valid_instance(instance) && !matches!(verdict, Verdict::Possible { suspects } if !suspects.iter().all(is_valid_suspect))
            }
            Message::Pledge { pledge } => are_valid_bounds(&pledge.bounds) && are_valid_bounds(&pledge.pre_accepted_below),
            Message::CatchUpRequest { ranges } => ranges.iter().all(is_valid_range),
            Message::CatchUpResponse { decisions, remaining_range } => {
                decisions.iter().all(|decision| is_valid_instance(&decision.instance) && are_valid_deps(&decision.deps))
                    && remaining_range.as_ref().is_none_or(is_valid_range)
            }
            Message::Heartbeat { committed_below, discarded_below, floor } => {
                [committed_below, discarded_below, floor].into_iter().all(|bounds| are_valid_bounds(bounds))
            }
            Message::ReadRequest { .. } => true,
            Message::ReadResponse { deps: bounds, .. } => are_valid_deps(bounds),
        }
    }

    fn lane(&self, lane: LaneId) -> &Lane {
        &self.lanes[usize::from(lane.0)]
    }

    fn lane_mut(&mut self, lane: LaneId) -> &mut Lane {
        &mut self.lanes[usize::from(lane.0)]
    }

    fn vote(&self, instance: Instance) -> Option<&Vote> {
        self.lane(instance.lane).votes.get(&instance.number)
    }

    /// Returns the vote in an instance, creating it if necessary. If a peer named an instance in this replica's own lane, that number is
    /// never reused.
    fn vote_mut(&mut self, instance: Instance) -> &mut Vote {
        if self.lane == Some(instance.lane) {
            self.next_number = self.next_number.max(instance.number + 1);
        }
        let lane = self.lane_mut(instance.lane);
        lane.known_below = lane.known_below.max(instance.number + 1);
        lane.votes.entry(instance.number).or_default()
    }

    /// The owner of the instance's lane, which is the only replica that proposes in it.
    fn coordinator(&self, instance: Instance) -> ReplicaId {
        self.voters[usize::from(instance.lane.0)]
    }

    /// The replica that may use `ballot`.
    fn ballot_owner(&self, instance: Instance, ballot: Ballot) -> ReplicaId {
        if ballot == BALLOT_ZERO { self.coordinator(instance) } else { ballot.owner }
    }

    /// Whether the instance is decided, as far as this replica knows.
    fn is_decided(&self, instance: Instance) -> bool {
        instance.number < self.lane(instance.lane).committed_below
            || self.discarded_instances.contains(instance)
            || self.has_decision(instance)
    }

    /// Whether this replica has the instance's decided value.
    fn has_decision(&self, instance: Instance) -> bool {
        self.vote(instance).is_some_and(|vote| vote.status == InstanceStatus::Committed)
    }

    /// Whether this replica may have dropped its vote in the instance.
    fn is_compacted(&self, instance: Instance) -> bool {
        instance.number < self.compacted_below[usize::from(instance.lane.0)] && self.discarded_instances.contains(instance)
    }

    /// The instance that the message refers to, if this replica has compacted it. A pre-accept of a decided instance needs no regular
    /// response.
    fn compacted_instance_in(&self, message: &Message) -> Option<Instance> {
        let (instance, is_pre_accept) = match message {
            Message::PreAccept { instance, .. } => (*instance, true),
            Message::Accept { instance, .. } | Message::Recover { instance, .. } | Message::Validate { instance, .. } => (*instance, false),
            _ => return None,
        };
        let is_discarded =
            self.is_compacted(instance) || (is_pre_accept && self.vote(instance).is_none() && self.discarded_instances.contains(instance));
        is_discarded.then_some(instance)
    }

    /// Tracks a reconfiguration entry unless it is known to be decided. A decided entry either became a no-op or ends the epoch, after
    /// which nothing more can be proposed.
    fn track_reconfig(&mut self, instance: Instance, value: &Value) {
        if value.is_reconfig() && !self.is_decided(instance) {
            self.pending_reconfigs.insert(instance);
        }
    }

    /// Per lane, the bound below which every instance is decided locally.
    fn committed_below(&self) -> Vec<u64> {
        self.lanes.iter().map(|lane| lane.committed_below).collect()
    }

    /// Per lane, one past the highest instance number known to this replica.
    fn known_below(&self) -> Vec<u64> {
        self.lanes.iter().map(|lane| lane.known_below).collect()
    }

    /// Per lane, the bound below which every instance is discarded locally.
    fn discarded_below(&self) -> Vec<u64> {
        (0..self.lanes.len()).map(|lane| self.discarded_instances.below(LaneId(lane as u8))).collect()
    }

    fn set_peer_health(&mut self, peer: ReplicaId, health: Health) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.is_down = health == Health::Down;
        }
    }

    fn record_contact(&mut self, from: ReplicaId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.ticks_since_contact = 0;
            peer.is_down = false;
        }
    }
}

/// The quorum that a pre-accept is sent to, for [`Context::solicit`].
const FAST_PHASE: Phase = Phase::Fast;
