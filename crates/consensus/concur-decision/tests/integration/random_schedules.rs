//! Random schedules: messages are reordered, delayed, duplicated or lost; disks are slow; replicas crash; links are cut; failure hints are
//! wrong; checkpoints and snapshots occur. The world checks safety after every step.
//!
//! Once the faults stop, all replicas must converge, all reads must complete, and each replica's final proposal must be decided. A
//! leaderless protocol must then send no further messages.

use crate::common::{Setup, TestProtocol, World, batch_id, replica_id};
use concur_base::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number of the batch that every replica proposes last.
const FINAL_BATCH_NUMBER: u64 = 1 << 20;

/// Defines two tests for each protocol: a sample of seeds, and a long run.
macro_rules! schedule_tests {
    ($($module:ident::$protocol:ident, $sample_seeds:literal seeds, $plan:expr;)*) => {$(
        mod $module {
            use super::*;

            #[test]
            fn sample_is_safe_and_live() {
                $plan.check::<concur_decision::$module::$protocol>($sample_seeds);
            }

            #[test]
            #[ignore = "cargo xtask full matrix"]
            fn matrix_is_safe_and_live() {
                $plan.check::<concur_decision::$module::$protocol>(3_000);
            }
        }
    )*};
}

const WITH_LEADER: SchedulePlan = SchedulePlan { step_count: 500, coverage_divisor: 100, rare_transitions: &[] };
const LEADERLESS: SchedulePlan = SchedulePlan { step_count: 1_500, coverage_divisor: 1_000, rare_transitions: &[] };

schedule_tests! {
    raft::Raft, 500 seeds, WITH_LEADER;
    multipaxos::MultiPaxos, 300 seeds, WITH_LEADER;
    zab::Zab, 300 seeds, WITH_LEADER;
    paxos::Paxos, 50 seeds, SchedulePlan { rare_transitions: &["own value lost"], ..LEADERLESS };
    mencius::Mencius, 30 seeds, SchedulePlan { rare_transitions: &["revocation renewed"], ..LEADERLESS };
    fastpaxos::FastPaxos, 200 seeds, SchedulePlan { step_count: 600, rare_transitions: &["fast round closed for reconfiguration"], ..LEADERLESS };
    epaxos::EPaxos, 60 seeds, LEADERLESS;
}

/// The amount of random testing for a protocol.
struct SchedulePlan {
    /// The number of steps with faults.
    step_count: u64,
    /// More than one in this many seeds must cover each of the protocol's transitions.
    coverage_divisor: u64,
    /// Transitions that schedules need not cover, because a scenario tests each of them.
    rare_transitions: &'static [&'static str],
}

impl SchedulePlan {
    /// Runs `seed_count` seeds. The environment variable `NAME_SEEDS`, such as `RAFT_SEEDS`, overrides that number.
    fn check<P: TestProtocol>(&self, seed_count: u64) {
        let override_seeds = std::env::var(format!("{}_SEEDS", P::TRAITS.name.to_uppercase())).ok().and_then(|seeds| seeds.parse().ok());
        let seeds = override_seeds.unwrap_or(seed_count);
        let mut covering_seeds: BTreeMap<&'static str, u64> = BTreeMap::new();
        for seed in 0..seeds {
            let mut schedule = RandomSchedule::<P>::new(seed);
            (0..self.step_count).for_each(|_| schedule.step());
            schedule.end_faults_and_check();
            schedule.world.trace_note_counts.keys().for_each(|name| *covering_seeds.entry(name).or_default() += 1);
        }
        for name in P::TRAITS.transitions {
            let covering_seeds = covering_seeds.get(name).copied().unwrap_or(0);
            println!("{covering_seeds:>6} seeds  {name}");
            assert!(
                covering_seeds > seeds / self.coverage_divisor || self.rare_transitions.contains(name),
                "only {covering_seeds} seeds covered the transition `{name}`"
            );
        }
    }
}

struct RandomSchedule<P: TestProtocol> {
    world: World<P>,
    rng: Rng,
    /// Faults per million steps, which varies between schedules.
    faults_ppm: u32,
    submitted_count: u64,
    read_count: u64,
    /// The replicas that received `Input::Leave`.
    departed_replicas: BTreeSet<usize>,
    /// A sample of sent messages to replay much later, if this schedule replays messages.
    replay_pool: Option<Vec<InFlightMessage<P>>>,
}

/// A message with its sender and recipient.
type InFlightMessage<P> = (ReplicaId, ReplicaId, <P as Protocol>::Message);

/// The maximum number of messages kept for replay.
const REPLAY_POOL_MAX: usize = 128;

impl<P: TestProtocol> RandomSchedule<P> {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let voter_count = [3, 3, 3, 5, 5, 1, 2, 4, 6, 7][rng.below(10) as usize];
        let mut setup = Setup {
            seed,
            message_bytes_max: [1, 200, 1 << 20][rng.below(3) as usize],
            retained_bytes_max: [0, 200, 1 << 20][rng.below(3) as usize],
            window_max: 4,
            quorums: P::quorums(ReplicaSet::first(voter_count)),
            key_count: if P::TRAITS.order == Ordering::Partial { rng.below(4) } else { 0 },
            first_leader: rng.chance(300_000).then(|| replica_id(0)),
            is_first_boot: rng.chance(700_000),
            shortcuts: [Shortcuts::None, Shortcuts::QuorumReads, Shortcuts::DirectVotes][seed as usize % 3],
            ..Setup::with_voters(voter_count)
        };
        // A protocol with its own quorum sizes has no weights.
        if rng.chance(100_000) && setup.quorums == QuorumSystem::majority(setup.quorums.voters) {
            setup.quorums.rule = QuorumRule::Weighted { weights: (0..voter_count as u64).map(|i| 1 + i % 2).collect() };
        }
        let mut world = World::new(setup);
        world.nodes.iter_mut().for_each(|node| node.has_instant_sync = rng.chance(300_000));
        let faults_ppm = [50_000, 50_000, 150_000][rng.below(3) as usize];
        let replay_pool = rng.chance(500_000).then(Vec::new);
        Self { world, rng, faults_ppm, submitted_count: 0, read_count: 0, departed_replicas: BTreeSet::new(), replay_pool }
    }

    fn random_replica(&mut self) -> usize {
        self.rng.below(self.world.nodes.len() as u64) as usize
    }

    fn step(&mut self) {
        if self.rng.chance(self.faults_ppm) { self.inject_fault() } else { self.normal_step() }
    }

    fn normal_step(&mut self) {
        let i = self.random_replica();
        match self.rng.below(100) {
            // Most schedules drain a backlog. Without that, few recoveries get beyond their first phase.
            0..54 if self.world.setup.seed.is_multiple_of(4) => self.deliver(),
            0..54 => (0..=self.world.in_flight.len() / 8).for_each(|_| self.deliver()),
            54..64 => self.advance_time(),
            64..82 => self.world.sync(i),
            82..91 => self.submit(i),
            91..95 => self.read(i),
            95..97 => self.compact(i),
            97..99 => self.world.install_snapshot(i),
            _ if P::TRAITS.order == Ordering::Partial => self.request_dependencies(i),
            _ => self.world.step(i, Input::Wanted(Instance::slot(self.world.nodes[i].applied_count()))),
        }
    }

    fn inject_fault(&mut self) {
        let (i, j) = (self.random_replica(), self.random_replica());
        match self.rng.below(100) {
            0..20 => self.crash(i),
            20..45 => self.restart(i),
            45..51 if i != j => drop(self.world.cut_links.insert((replica_id(i), replica_id(j)))),
            45..51 => {}
            51..58 => self.world.isolate(&[i]),
            58..72 => self.world.cut_links.clear(),
            72..87 => self.world.step(i, Input::Peer(replica_id(j), if self.rng.chance(500_000) { Health::Down } else { Health::Up })),
            87..97 => self.world.nodes[i].has_instant_sync = self.rng.chance(300_000),
            _ => self.leave(i),
        }
    }

    /// Delivers a message, usually the oldest. Sometimes reorders, duplicates or drops one instead. A replica's messages to itself arrive
    /// exactly once.
    fn deliver(&mut self) {
        if self.world.in_flight.is_empty() {
            return self.advance_time();
        }
        let index = self.rng.below(self.world.in_flight.len() as u64) as usize;
        self.replay_old_message(index);
        let (from, to, _) = self.world.in_flight[index];
        match self.rng.below(100) {
            0..65 => self.world.deliver(0),
            90..95 if from != to => {
                let duplicate = self.world.in_flight[index].clone();
                self.world.in_flight.push(duplicate);
                self.world.deliver(index);
            }
            95.. if from != to => drop(self.world.in_flight.remove(index)),
            _ => self.world.deliver(index),
        }
    }

    /// Saves a message for replay, and sometimes replays an old one, such as the response to an earlier attempt.
    fn replay_old_message(&mut self, index: usize) {
        let Some(replay_pool) = &mut self.replay_pool else { return };
        let message_copy = self.world.in_flight[index].clone();
        if message_copy.0 != message_copy.1 {
            if replay_pool.len() < REPLAY_POOL_MAX {
                replay_pool.push(message_copy);
            } else {
                replay_pool[self.rng.below(REPLAY_POOL_MAX as u64) as usize] = message_copy;
            }
        }
        if !replay_pool.is_empty() && self.rng.chance(150_000) {
            let (from, to, message) = replay_pool[self.rng.below(replay_pool.len() as u64) as usize].clone();
            self.world.receive(from, to, &message);
        }
    }

    fn advance_time(&mut self) {
        let until = self.world.now + Duration::from_millis(self.rng.below(300));
        if !self.world.fire_timer(until) {
            self.world.now = until;
        }
    }

    /// Proposes a value, usually a new one, at the leader if there is one, and sometimes at any replica.
    fn submit(&mut self, i: usize) {
        let proposer = self.proposer().filter(|_| self.rng.chance(800_000)).unwrap_or(i);
        self.submitted_count += u64::from(self.rng.chance(900_000));
        let origin = self.random_replica();
        self.world.step(proposer, Input::Submit(self.world.setup.batch(origin, self.submitted_count)));
    }

    fn proposer(&self) -> Option<usize> {
        self.world.leader().filter(|_| P::TRAITS.has_leader)
    }

    fn read(&mut self, i: usize) {
        self.read_count += 1;
        self.world.read(i, self.read_count);
    }

    /// Reports the undecided instances that block decided ones, as a replica does.
    fn request_dependencies(&mut self, i: usize) {
        self.world.nodes[i].sequencer.missing_decisions().into_iter().for_each(|instance| self.world.step(i, Input::Wanted(instance)));
    }

    fn compact(&mut self, i: usize) {
        if self.world.nodes[i].protocol.is_some() {
            self.world.compact(i);
        }
        // The frontier of an earlier epoch must compact nothing.
        self.world.step(i, Input::Floor(Frontier::default()));
    }

    fn crash(&mut self, i: usize) {
        let surviving_records = self.rng.below(self.world.nodes[i].disk.unsynced.len() as u64 + 1) as usize;
        self.world.crash(i, surviving_records);
    }

    fn restart(&mut self, i: usize) {
        if self.world.nodes[i].protocol.is_none() {
            self.world.restart(i).expect("the replica recovers from its durable records");
        }
    }

    fn leave(&mut self, i: usize) {
        self.world.step(i, Input::Leave);
        self.departed_replicas.insert(i);
    }

    /// Ends all faults. Within a few election timeouts all replicas must have applied the same values, including a new one.
    fn end_faults_and_check(&mut self) {
        self.world.cut_links.clear();
        if !P::TRAITS.has_leader {
            // A replica that has left stays inactive until it restarts.
            std::mem::take(&mut self.departed_replicas).into_iter().for_each(|i| self.crash(i));
        }
        for i in 0..self.world.nodes.len() {
            self.restart(i);
            self.world.nodes[i].has_instant_sync = true;
            self.world.sync(i);
        }
        let (position_before, pause_ms) = (P::final_position(&self.world), P::ELECTION_TIMEOUT.as_millis() as u64 / 2);
        for _ in 0..20 {
            self.run_without_faults(pause_ms);
            self.submitted_count += 1;
            let i = self.random_replica();
            self.propose(i, self.submitted_count);
        }
        self.world.run_for_ms(pause_ms);
        if !P::TRAITS.has_leader {
            (0..20).for_each(|_| self.run_without_faults(1_000));
        }
        assert!(P::final_position(&self.world) > position_before, "{}: nothing new was decided", self.describe_state());
        self.check_final_state();
        self.propose_final_batches();
        self.check_final_state();
    }

    /// Advances time, and installs the snapshots that replicas request.
    fn run_without_faults(&mut self, duration_ms: u64) {
        self.world.run_for_ms(duration_ms);
        for i in 0..self.world.nodes.len() {
            self.world.install_snapshot(i);
            self.world.nodes[i].snapshot_requests.clear();
            if P::TRAITS.order == Ordering::Partial {
                self.request_dependencies(i);
            }
        }
    }

    /// Proposes at the leader if there is one, and follows one redirect.
    fn propose(&mut self, origin: usize, number: u64) {
        let proposer = self.proposer().unwrap_or(origin);
        self.world.step(proposer, Input::Submit(self.world.setup.batch(origin, number)));
        if let Some(&(rejected_id, Refusal::Redirect(Some(to)))) = self.world.nodes[proposer].rejections.last()
            && rejected_id == batch_id(origin, number)
        {
            self.world.nodes[proposer].rejections.pop();
            self.world.step(usize::from(to.0), Input::Submit(self.world.setup.batch(origin, number)));
        }
    }

    /// Every replica proposes once more. A rejected proposal is retried once, following any redirect.
    fn propose_final_batches(&mut self) {
        self.world.nodes.iter_mut().for_each(|node| node.rejections.clear());
        (0..self.world.nodes.len()).for_each(|i| self.propose(i, FINAL_BATCH_NUMBER));
        (0..10).for_each(|_| self.run_without_faults(1_000));
        let rejections: Vec<_> = self.world.nodes.iter_mut().flat_map(|node| std::mem::take(&mut node.rejections)).collect();
        if !rejections.is_empty() {
            rejections.into_iter().for_each(|(id, reason)| self.retry_proposal(id, reason));
            (0..10).for_each(|_| self.run_without_faults(1_000));
        }
        let decided_ids: BTreeSet<BatchId> = self.world.decisions.values().filter_map(|(value, _)| value.id()).collect();
        for i in 0..self.world.nodes.len() {
            assert!(
                decided_ids.contains(&batch_id(i, FINAL_BATCH_NUMBER)),
                "{}: the final proposal of replica {i} is not decided",
                self.describe_state()
            );
        }
    }

    fn retry_proposal(&mut self, id: BatchId, reason: Refusal) {
        let origin = usize::from(id.origin.0);
        match reason {
            Refusal::Redirect(Some(to)) => self.world.step(usize::from(to.0), Input::Submit(self.world.setup.batch(origin, id.number))),
            _ => self.propose(origin, id.number),
        }
    }

    fn check_final_state(&self) {
        let end = self.world.nodes[0].applied_count();
        assert!(end >= P::final_position(&self.world), "{}: not all decided values are applied", self.describe_state());
        assert!(
            self.world.nodes.iter().all(|node| node.applied_count() == end),
            "{}: the replicas have applied different prefixes",
            self.describe_state()
        );
        assert!(self.world.pending_reads.is_empty(), "{}: reads without a response {:?}", self.describe_state(), self.world.pending_reads);
        assert!(P::TRAITS.has_leader || self.world.is_idle(), "{}: not idle {:?}", self.describe_state(), self.world.in_flight);
    }

    fn describe_state(&self) -> String {
        let descriptions =
            self.world.nodes.iter().map(|node| format!("\n{} applied, {:?}", node.applied_count(), node.protocol.as_ref().map(P::inspect)));
        format!("seed {}:{}\n", self.world.setup.seed, descriptions.collect::<String>())
    }
}
