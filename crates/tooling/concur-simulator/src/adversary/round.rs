//! `Adversary` plays the rounds of a schedule on a cluster, and reacts to each step of its cores.

use super::plan::{Crash, Milestone, Partition, Round, Suspicion, pick};
use crate::cluster::trace::list_replicas;
use crate::core_cluster::{Activity, Conditions, CoreCluster, ELECTION_TIMEOUT, MessageKind, SentMessage, nodes_of, replica_id};
use concur_base::{AnyInput, Health, Phase, ReplicaSet, Rng};
use std::collections::{BTreeMap, BTreeSet};

/// A round that misses its milestone ends after this many election timeouts, or this many steps per replica.
const ROUND_ELECTIONS_MAX: u32 = 5;
const ROUND_STEPS_MAX: usize = 60;
/// The most restarts of voters in a round. More would keep it from reaching its milestone.
const VOTER_RESTARTS_MAX: usize = 2;
/// The most old replies that answer one request from one peer, and that are delivered in one round.
const OLD_REPLIES_MAX: usize = 4;
const ROUND_OLD_REPLIES_MAX: usize = 80;
/// The number of the latest messages among which a late one is usually chosen.
const RECENT_MESSAGES_MAX: usize = 8;

pub(super) struct Adversary<'a> {
    cluster: &'a mut CoreCluster,
    rng: Rng,
    key_count: u8,
    /// The node that reached the last milestone.
    target: usize,
    /// The nodes that are meant to make progress in this round.
    quorum: ReplicaSet,
    transition_counts: BTreeMap<&'static str, u64>,
    /// The nodes that were told that a peer is down, each with that peer.
    suspicions: BTreeSet<(usize, usize)>,
    progress: RoundProgress,
}

/// The counts of one round.
#[derive(Default)]
struct RoundProgress {
    /// The index of the round's first message.
    first_message: usize,
    record_count: u64,
    voter_restart_count: usize,
    old_reply_count: usize,
    reply_counts: BTreeMap<MessageKind, u64>,
}

impl<'a> Adversary<'a> {
    pub(super) fn new(cluster: &'a mut CoreCluster, key_count: u8) -> Self {
        Self {
            rng: Rng::new(0),
            key_count,
            target: cluster.cluster_config.first_leader.map_or(0, |id| usize::from(id.0)),
            quorum: cluster.cluster_config.quorums.voters,
            transition_counts: BTreeMap::new(),
            suspicions: BTreeSet::new(),
            progress: RoundProgress::default(),
            cluster,
        }
    }

    pub(super) fn play_round(&mut self, round: &Round) {
        self.rng = Rng::new(round.seed);
        self.cluster.rng = self.rng.fork();
        self.progress = RoundProgress { first_message: self.cluster.sent_messages.len(), ..RoundProgress::default() };

        let conditions = self.choose_conditions(round);
        self.cluster.set_conditions(conditions);
        for node in nodes_of(self.voters()) {
            let is_needed = self.quorum.contains(replica_id(node)) || self.rng.chance(700_000);
            if is_needed && !self.cluster.is_running(node) {
                self.restart(node, round);
            }
        }
        let leaving_node = self.raise_suspicion(round.suspicion);
        self.submit_writes(round);

        self.run_to_milestone(round);

        let crashing_nodes = match round.crash {
            Crash::None => ReplicaSet::EMPTY,
            Crash::Target => ReplicaSet::one(replica_id(self.target)),
            Crash::Syncing => self.cluster.syncing_nodes(),
            Crash::Others => self.voters().without(replica_id(self.target)),
            Crash::All => self.voters(),
        };
        self.cluster.crash_with_clients(crashing_nodes.union(leaving_node.map(replica_id).into_iter().collect()));
    }

    /// Ends all faults, and checks that the group makes progress and converges. With `keeps_nodes_down` it must first make progress without
    /// the target, and without as many others as its quorums tolerate.
    pub(super) fn heal_and_check(&mut self, keeps_nodes_down: bool, elections: u32) {
        let replica_count = self.cluster.replica_count();
        self.cluster.set_conditions(Conditions::healthy(replica_count));
        self.clear_suspicions();

        let absent_count = if keeps_nodes_down { self.cluster.cluster_config.quorums.tolerated_failures() } else { 0 };
        let absent_nodes: ReplicaSet = (0..absent_count).map(|offset| replica_id((self.target + offset) % replica_count)).collect();
        self.cluster.crash_with_clients(absent_nodes);
        self.cluster.start_all_except(absent_nodes);
        let survivor = (self.target + absent_count) % replica_count;
        if absent_count > 0 {
            self.cluster.submit_write(survivor, 0);
            self.cluster.expect_progress(elections, &format!("with all links up and only {} down", list_replicas(absent_nodes)));
            self.cluster.start_all();
        }

        self.cluster.submit_write(survivor, 0);
        self.cluster.expect_progress(elections, "after all faults ended");
        self.cluster.expect_convergence(elections, "after all faults ended");
    }

    fn run_to_milestone(&mut self, round: &Round) {
        let deadline = self.cluster.now + ELECTION_TIMEOUT * ROUND_ELECTIONS_MAX;
        let mut last_step = ROUND_STEPS_MAX * self.cluster.replica_count();
        let mut is_reached = false;
        let mut step = 0;
        while step <= last_step && self.cluster.now < deadline {
            let first_message = self.cluster.sent_messages.len();
            if let Some(node) = self.cluster.step() {
                let activity = std::mem::take(&mut self.cluster.activity);
                // A correct protocol ignores most late messages, so one that causes such progress deserves the next fault at once.
                let is_suspect = activity.is_late && (activity.has_decided || activity.has_begun_leading);
                if is_suspect && self.rng.chance(700_000) {
                    (is_reached, last_step, self.target) = (true, step, node);
                } else if !is_reached && self.is_milestone(round.milestone, &activity) {
                    is_reached = true;
                    last_step = step + round.extra_steps as usize;
                    // A voter's record is the work of the proposer that asked for it.
                    let is_proposers_work = matches!(round.milestone, Milestone::Records(_)) && self.rng.chance(800_000);
                    self.target = activity.sender.filter(|_| is_proposers_work).unwrap_or(node);
                }
                self.react_to_step(round, node, &activity, first_message);
            }
            step += 1;
        }
    }

    fn is_milestone(&mut self, milestone: Milestone, activity: &Activity) -> bool {
        self.progress.record_count += u64::from(activity.has_persisted);
        let transition_count = activity.transition.map(|name| {
            let count = self.transition_counts.entry(name).or_default();
            *count += 1;
            *count
        });
        activity.has_acknowledged
            || match milestone {
                Milestone::Leader => activity.has_begun_leading || activity.has_decided,
                Milestone::Records(count) => self.progress.record_count >= count,
                Milestone::Transition => transition_count.is_some_and(|count| self.rng.below(count + 1) == 0),
                Milestone::Decision => activity.has_decided,
                Milestone::Acknowledgement => false,
            }
    }

    /// Aims requests and faults at a step of `node`, which has sent the messages from `first_message` on.
    fn react_to_step(&mut self, round: &Round, node: usize, activity: &Activity, first_message: usize) {
        if activity.has_begun_leading && round.has_rival_writes {
            self.write(node);
        }
        if round.has_reads {
            self.submit_reads(round, node, activity);
        }
        if activity.has_raised_ballot && round.has_late_messages {
            self.deliver_late_messages(node);
        }
        if round.suspicion == Suspicion::Repeated && activity.has_persisted && self.rng.chance(200_000) {
            let rival = self.random_node(self.voters());
            self.cluster.advance_clock(rival, ELECTION_TIMEOUT * 2);
        }
        if round.stores_state && self.rng.chance(50_000) {
            self.cluster.write_checkpoint(node);
        }

        let mut forgetful_reply = None;
        let mut answers_requests = None;
        for index in first_message..self.cluster.sent_messages.len() {
            let SentMessage { from, to, replies_to, .. } = self.cluster.sent_messages[index];
            if from == to {
                continue;
            }
            if *answers_requests.get_or_insert_with(|| self.rng.chance(round.old_replies_per_million)) {
                self.answer_with_old_replies(index);
            }
            forgetful_reply = forgetful_reply.or(replies_to.filter(|_| from == node && round.restarts_voters));
        }
        if let Some(request_kind) = forgetful_reply {
            self.maybe_restart_voter(round, node, request_kind);
        }
    }

    /// Reads where a stale result is likeliest: at every other node once a write is acknowledged, and at a leader that has only just
    /// begun. Reads at other moments leave rounds in flight that a later read must not join.
    fn submit_reads(&mut self, round: &Round, node: usize, activity: &Activity) {
        let readers = if activity.has_acknowledged {
            self.voters().without(replica_id(node))
        } else if activity.has_begun_leading || self.rng.chance(if activity.has_persisted { 200_000 } else { 30_000 }) {
            ReplicaSet::one(replica_id(node))
        } else {
            return;
        };
        for reader in nodes_of(readers) {
            let key = self.random_key();
            self.cluster.submit_read(reader, key);
            if round.has_late_messages {
                self.deliver_late_messages(reader);
            }
        }
    }

    /// Answers a request with its receiver's old replies to requests of the same kind. Often the request itself is lost.
    fn answer_with_old_replies(&mut self, request_index: usize) {
        let messages = &self.cluster.sent_messages;
        let request = &messages[request_index];
        let end = if self.rng.chance(800_000) { self.progress.first_message } else { request_index };
        let mut distinct_replies = BTreeSet::new();
        let mut replies: Vec<usize> = (0..end).rev().collect();
        replies.retain(|&index| {
            let SentMessage { from, to, replies_to, ref bytes, .. } = messages[index];
            (from, to) == (request.to, request.from) && replies_to == Some(request.kind()) && distinct_replies.insert(bytes)
        });
        if replies.is_empty() || self.progress.old_reply_count >= ROUND_OLD_REPLIES_MAX {
            return;
        }

        self.cluster.sent_messages[request_index].is_lost = self.rng.chance(500_000);
        for _ in 0..replies.len().min(OLD_REPLIES_MAX) {
            let choice_count = pick(&mut self.rng, &[1, usize::MAX]).min(replies.len());
            let index = replies.remove(self.rng.below(choice_count as u64) as usize);
            self.progress.old_reply_count += 1;
            self.cluster.deliver_late(index);
        }
    }

    /// Delivers a few old messages to a node. Those that it has never received are preferred.
    fn deliver_late_messages(&mut self, node: usize) {
        for _ in 0..self.rng.between(1, 3) {
            let allows_duplicates = self.rng.chance(300_000);
            let is_candidate = |index: &usize| {
                let message = &self.cluster.sent_messages[*index];
                message.to == node && message.from != node && (allows_duplicates || !message.is_delivered)
            };
            let candidates: Vec<usize> = (0..self.cluster.sent_messages.len()).filter(is_candidate).collect();
            let choice_count = pick(&mut self.rng, &[1, RECENT_MESSAGES_MAX, usize::MAX]).min(candidates.len());
            if choice_count > 0 {
                let index = pick(&mut self.rng, &candidates[candidates.len() - choice_count..]);
                self.cluster.deliver_late(index);
            }
        }
    }

    /// May restart a node that has just replied to a request, and then delivers each peer's last request of that kind. The first replies
    /// of each kind, such as a promise, are the likeliest to be forgotten.
    fn maybe_restart_voter(&mut self, round: &Round, node: usize, request_kind: MessageKind) {
        let count = self.progress.reply_counts.entry(request_kind).or_default();
        *count += 1;
        let is_chosen = self.rng.below(*count + 2) == 0;
        if !is_chosen || self.progress.voter_restart_count >= VOTER_RESTARTS_MAX || self.cluster.is_leading(node) {
            return;
        }
        self.progress.voter_restart_count += 1;
        self.cluster.crash_with_clients(ReplicaSet::one(replica_id(node)));
        self.restart(node, round);

        for peer in nodes_of(self.voters().without(replica_id(node))) {
            let is_request = |message: &SentMessage| (message.from, message.to) == (peer, node) && message.kind() == request_kind;
            if let Some(index) = self.cluster.sent_messages.iter().rposition(is_request) {
                self.cluster.deliver_late(index);
            }
        }
    }

    fn restart(&mut self, node: usize, round: &Round) {
        self.cluster.start(node);
        if round.has_reads {
            let key = self.random_key();
            self.cluster.submit_read(node, key);
        }
        if round.has_late_messages {
            self.deliver_late_messages(node);
        }
    }

    /// Writes at a node of the quorum, preferably its leader. Rival writes go to every node that may propose them.
    fn submit_writes(&mut self, round: &Round) {
        let leaders: ReplicaSet = nodes_of(self.voters()).filter(|&node| self.cluster.is_leading(node)).map(replica_id).collect();
        let own_leaders = leaders.intersection(self.quorum);
        let is_at_leader = !own_leaders.is_empty() && self.rng.chance(700_000);
        let writer = self.random_node(if is_at_leader { own_leaders } else { self.quorum });
        self.write(writer);
        if !round.has_rival_writes {
            return;
        }

        let has_leader = self.cluster.cluster_config.strategy.traits.has_leader;
        for node in nodes_of(if has_leader { leaders } else { self.voters() }) {
            for _ in 0..pick(&mut self.rng, if has_leader { &[0, 1, 1, 2] } else { &[0, 0, 1, 1] }) {
                self.write(node);
            }
        }
    }

    fn write(&mut self, node: usize) {
        let key = self.random_key();
        if self.cluster.is_running(node) {
            self.cluster.submit_write(node, key);
        }
    }

    /// Begins the quorum's suspicion of the other nodes. Returns the node that hands over its role, if there is one.
    fn raise_suspicion(&mut self, suspicion: Suspicion) -> Option<usize> {
        self.clear_suspicions();
        if suspicion == Suspicion::Handover {
            let leader = nodes_of(self.quorum).find(|&node| self.cluster.is_leading(node));
            let node = leader.unwrap_or_else(|| self.random_node(self.quorum));
            self.cluster.trace_note(node, || "is about to stop".to_owned());
            self.cluster.step_core(node, AnyInput::Leave);
            return Some(node);
        }
        for node in nodes_of(self.quorum) {
            if suspicion == Suspicion::Hints {
                for peer in nodes_of(self.voters().minus(self.quorum)) {
                    self.suspicions.insert((node, peer));
                    self.cluster.step_core(node, AnyInput::Peer(replica_id(peer), Health::Down));
                }
            } else if suspicion != Suspicion::Timeouts {
                self.cluster.advance_clock(node, ELECTION_TIMEOUT * 2);
            }
        }
        None
    }

    fn clear_suspicions(&mut self) {
        for (node, peer) in std::mem::take(&mut self.suspicions) {
            self.cluster.step_core(node, AnyInput::Peer(replica_id(peer), Health::Up));
        }
    }

    /// Chooses the round's quorum, and the state of the links, disks and clocks.
    fn choose_conditions(&mut self, round: &Round) -> Conditions {
        let (voters, replica_count) = (self.voters(), self.cluster.replica_count());
        let mut conditions =
            if round.is_lossy { Conditions::lossy(replica_count, 150_000, 150_000) } else { Conditions::healthy(replica_count) };
        let side = match round.partition {
            Partition::None | Partition::Links => voters,
            Partition::WithoutTarget | Partition::OneWay | Partition::Bridge => self.choose_quorum(false),
            Partition::WithTarget => self.choose_quorum(true),
            Partition::Sides => {
                let node = self.random_node(voters);
                self.random_subset(voters).with(replica_id(node))
            }
        };
        let bridge = (round.partition == Partition::Bridge).then(|| replica_id(self.random_node(side)));
        for (node, reachable) in conditions.reachable.iter_mut().enumerate() {
            let id = replica_id(node);
            *reachable = match round.partition {
                Partition::Links => self.random_subset(voters).union(self.random_subset(voters)).with(id),
                _ if bridge == Some(id) => voters,
                _ if side.contains(id) => side,
                Partition::OneWay => voters.minus(side).union(self.random_subset(side)),
                _ => voters.minus(side).union(bridge.into_iter().collect()),
            };
        }

        self.quorum = if bridge.is_some() { voters } else { side };
        conditions.stores_state = round.stores_state;
        if round.stops_clocks {
            conditions.stopped_clocks = voters.minus(side);
        }
        if round.stalls_disks {
            conditions.stalled_disks = ReplicaSet::one(replica_id(self.random_node(side)));
        }
        conditions
    }

    /// A minimal quorum that prefers the nodes outside the previous one. Usually it suffices for both phases, and sometimes only for one.
    fn choose_quorum(&mut self, includes_target: bool) -> ReplicaSet {
        let mut candidates = Vec::new();
        for node in nodes_of(self.voters()) {
            let rank = match node == self.target {
                true if includes_target => 0,
                true => 3,
                false => 1 + u8::from(self.quorum.contains(replica_id(node)) || self.rng.chance(200_000)),
            };
            candidates.push((rank, self.rng.next_u64(), node));
        }
        candidates.sort_unstable();

        let phases: &[Phase] = match self.rng.below(10) {
            0 => &[Phase::Prepare],
            1 => &[Phase::Accept],
            2 => &[Phase::Fast],
            _ => &[Phase::Prepare, Phase::Accept],
        };
        let mut quorum = ReplicaSet::EMPTY;
        for (_, _, node) in candidates {
            quorum.insert(replica_id(node));
            if phases.iter().all(|&phase| self.cluster.cluster_config.quorums.is_quorum(phase, quorum)) {
                break;
            }
        }
        quorum
    }

    fn voters(&self) -> ReplicaSet {
        self.cluster.cluster_config.quorums.voters
    }

    fn random_key(&mut self) -> u8 {
        self.rng.below(u64::from(self.key_count)) as u8
    }

    fn random_node(&mut self, nodes: ReplicaSet) -> usize {
        nodes_of(nodes).nth(self.rng.below(nodes.len() as u64) as usize).expect("the set is not empty")
    }

    fn random_subset(&mut self, nodes: ReplicaSet) -> ReplicaSet {
        ReplicaSet(self.rng.next_u64()).intersection(nodes)
    }
}
