//! An adversarial schedule as data, and its generator.
//!
//! Each schedule uses only some kinds of fault and favours one milestone ("swarm testing", Groce and others, 2012). A bug that needs the
//! same move three times in a row is then far likelier to appear than under one fixed mix.

use super::AdversaryOptions;
use crate::core_cluster::{ClusterConfig, replica_id};
use crate::schedule::generate_quorum_sizes;
use concur_base::{Ordering, Pieces, QuorumRule, Rng, Shortcuts};
use concur_decision::DecisionMaking;

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) cluster: ClusterConfig,
    pub(super) key_count: u8,
    pub(super) rounds: Vec<Round>,
    /// Whether the target and some others stay down until the healed group has made progress.
    pub(super) keeps_nodes_down: bool,
}

/// One partition with its faults and requests, which lasts until a milestone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Round {
    /// The seed of the round's own random choices, so that it keeps them when other rounds are removed.
    pub(super) seed: u64,
    pub(super) partition: Partition,
    pub(super) suspicion: Suspicion,
    /// Whether the clocks outside the quorum stop, so that a deposed leader never doubts its role.
    pub(super) stops_clocks: bool,
    /// Whether the disks of some nodes stall.
    pub(super) stalls_disks: bool,
    /// Whether nodes store their applied state, and so truncate their logs.
    pub(super) stores_state: bool,
    /// Whether links lose, duplicate and delay messages.
    pub(super) is_lossy: bool,
    /// The probability that a request is answered by the replies to an earlier request of its kind.
    pub(super) old_replies_per_million: u32,
    /// Whether a node gets old messages when it restarts, raises its ballot or begins a read.
    pub(super) has_late_messages: bool,
    /// Whether voters restart just after they have replied, and so forget whatever they did not persist before a rival asks them.
    pub(super) restarts_voters: bool,
    /// Whether each acknowledged write and each new leader is followed by reads.
    pub(super) has_reads: bool,
    /// Whether clients write at all nodes that may propose, instead of one.
    pub(super) has_rival_writes: bool,
    pub(super) milestone: Milestone,
    /// The steps from the milestone to the end of the round.
    pub(super) extra_steps: u64,
    pub(super) crash: Crash,
}

/// The links that work during a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Partition {
    None,
    /// A minimal quorum that avoids the target, and overlaps the previous quorum as little as possible.
    WithoutTarget,
    /// A minimal quorum of the target and the nodes that were outside the previous quorum.
    WithTarget,
    /// Like `WithoutTarget`, but the messages of the other side still reach some nodes of the quorum, whose replies are lost.
    OneWay,
    /// Two random sides, of which neither may be a quorum.
    Sides,
    /// Two sides that are connected only through one node.
    Bridge,
    /// Each direction of each link is cut at random.
    Links,
}

const IRREGULAR_PARTITIONS: [Partition; 6] =
    [Partition::None, Partition::WithTarget, Partition::OneWay, Partition::Sides, Partition::Bridge, Partition::Links];

/// How the nodes of the quorum come to suspect the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspicion {
    /// Their timers expire in due course.
    Timeouts,
    /// Their connections report the others as down.
    Hints,
    /// All their clocks leap ahead, so that their recoveries compete.
    Simultaneous,
    /// Clocks leap ahead throughout the round, so that one recovery interrupts another.
    Repeated,
    /// The leader is told to hand over its role, and stops at the end of the round.
    Handover,
}

/// The event that ends a round. Any round ends once a write is acknowledged, or once a late message makes a node lead or decide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Milestone {
    /// A node begins to lead, or else decides.
    Leader,
    /// This many steps have persisted records. Every phase of a protocol persists, so some count falls into each.
    Records(u64),
    /// A node makes one of its transitions; a rare one is likelier to count.
    Transition,
    /// A node is the first to decide an instance.
    Decision,
    Acknowledgement,
}

/// The nodes that lose power at the end of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    None,
    Target,
    /// The nodes that are between a write and its sync.
    Syncing,
    /// All nodes but the target.
    Others,
    All,
}

impl Plan {
    pub(super) fn generate(options: &AdversaryOptions, number: u64) -> Self {
        let mut rng = Rng::new(number ^ 0xadfe_5a21_0000_0000);
        let cluster = generate_cluster(options, &mut rng);
        let key_count = if options.strategy.traits.order == Ordering::Partial { pick(&mut rng, &[1, 1, 2, 3]) } else { 1 };
        let mix = Mix::generate(&mut rng);
        let rounds = (0..rng.between(4, 12)).map(|_| mix.generate_round(&mut rng, cluster.quorums.voters.len() as u64)).collect();
        Self { cluster, key_count, rounds, keeps_nodes_down: rng.chance(500_000) }
    }
}

impl Round {
    /// The ways to remove one fault from a round.
    pub(super) const SIMPLIFICATIONS: [fn(&mut Self); 10] = [
        |round| round.crash = Crash::None,
        |round| round.restarts_voters = false,
        |round| round.is_lossy = false,
        |round| round.stalls_disks = false,
        |round| round.old_replies_per_million = 0,
        |round| round.has_late_messages = false,
        |round| round.has_reads = false,
        |round| round.has_rival_writes = false,
        |round| round.stops_clocks = false,
        |round| round.partition = Partition::None,
    ];
}

fn generate_cluster(options: &AdversaryOptions, rng: &mut Rng) -> ClusterConfig {
    let strategy = options.strategy;
    let random_count = pick(rng, &[3, 3, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 5, 5, 5, 5, 7]);
    let replica_count = options.replicas.unwrap_or(random_count);
    let mut config = ClusterConfig::new(strategy, replica_count, rng.next_u64());

    if let Some((prepare, accept, fast)) = generate_quorum_sizes(rng, &strategy, replica_count) {
        config.quorums.rule = QuorumRule::Counts { prepare: prepare as usize, accept: accept as usize, fast: fast as usize };
    }
    config.window_max = pick(rng, &[4, 64]);
    // The smallest size fits one value, so that a log can be copied in part.
    config.message_bytes_max = pick(rng, &[192, 2_048]);
    config.retained_bytes_max = pick(rng, &[0, 300, 1 << 20, 1 << 20]);
    if rng.chance(20_000) {
        (config.command_bytes, config.message_bytes_max) = (Pieces::SHARED_BYTES_MIN, 4 * Pieces::SHARED_BYTES_MIN);
    }
    let first_leader = rng.chance(300_000).then(|| replica_id(rng.below(replica_count as u64) as usize));
    config.first_leader = first_leader.filter(|_| strategy.traits.has_leader);
    let all_shortcuts = match DecisionMaking(strategy).with_direct_votes() {
        Some(_) => Shortcuts::DirectVotes,
        None => Shortcuts::QuorumReads,
    };
    config.shortcuts = pick(rng, &[Shortcuts::None, Shortcuts::QuorumReads, all_shortcuts]);
    config
}

/// The probabilities, per million, with which one schedule's rounds have each fault.
struct Mix {
    favourite_milestone: Option<Milestone>,
    irregular_partitions: u32,
    late_steps: u32,
    stalled_disks: u32,
    stored_state: u32,
    lossy_links: u32,
    old_replies: u32,
    late_messages: u32,
    voter_restarts: u32,
    reads: u32,
    crashes: u32,
}

impl Mix {
    fn generate(rng: &mut Rng) -> Self {
        let rate = |rng: &mut Rng| pick(rng, &[0, 0, 300_000, 800_000]);
        Self {
            favourite_milestone: pick(rng, &[None, None, Some(Milestone::Leader), Some(Milestone::Decision), Some(Milestone::Records(0))]),
            irregular_partitions: pick(rng, &[100_000, 300_000, 700_000]),
            late_steps: pick(rng, &[100_000, 500_000]),
            stalled_disks: rate(rng) / 2,
            stored_state: rate(rng),
            lossy_links: rate(rng),
            old_replies: rate(rng),
            late_messages: rate(rng),
            voter_restarts: rate(rng),
            reads: rate(rng),
            crashes: rate(rng),
        }
    }

    fn generate_round(&self, rng: &mut Rng, replica_count: u64) -> Round {
        use Milestone::{Acknowledgement, Decision, Leader, Records, Transition};
        let any_milestone = pick(rng, &[Leader, Leader, Records(0), Records(0), Transition, Decision, Decision, Acknowledgement]);
        let milestone = match self.favourite_milestone.filter(|_| rng.chance(500_000)).unwrap_or(any_milestone) {
            Records(_) => Records(rng.between(1, 3 * replica_count)),
            milestone => milestone,
        };
        let partition = match rng.chance(self.irregular_partitions) {
            true => pick(rng, &IRREGULAR_PARTITIONS),
            false => Partition::WithoutTarget,
        };
        let suspicion = match rng.below(20) {
            0..8 => Suspicion::Timeouts,
            8..11 => Suspicion::Hints,
            11..16 => Suspicion::Simultaneous,
            16..19 => Suspicion::Repeated,
            _ => Suspicion::Handover,
        };
        let extra_steps_max = pick(rng, &[1, 2, 8]) * replica_count;
        let crash = pick(rng, &[Crash::Target, Crash::Target, Crash::Syncing, Crash::Others, Crash::All]);
        Round {
            seed: rng.next_u64(),
            partition,
            suspicion,
            stops_clocks: rng.chance(500_000),
            stalls_disks: rng.chance(self.stalled_disks),
            stores_state: rng.chance(self.stored_state),
            is_lossy: rng.chance(self.lossy_links),
            old_replies_per_million: if rng.chance(self.old_replies) { pick(rng, &[200_000, 900_000]) } else { 0 },
            has_late_messages: rng.chance(self.late_messages),
            restarts_voters: rng.chance(self.voter_restarts),
            has_reads: rng.chance(self.reads),
            has_rival_writes: rng.chance(700_000),
            milestone,
            extra_steps: if rng.chance(self.late_steps) { rng.between(1, extra_steps_max) } else { 0 },
            crash: if rng.chance(self.crashes) { crash } else { Crash::None },
        }
    }
}

pub(super) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}
