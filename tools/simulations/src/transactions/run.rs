//! One seeded run: operations and faults for a while, then healing and the checks of liveness.

use super::clients::SESSION;
use super::reference::{EXPIRING, KEY_COUNT, marked};
use super::workload::WIDE_OPERATION_COUNT;
use super::world::{CLIENT_COUNT, Event, Group, MACHINE_COUNT, Phase, Sender, TransactionRun, World, store_id, store_of};
use crate::script::{Script, Turns};
use crate::suite::{ScriptOutcome, Suite};
use crate::transactions::clients::ClientsExt;
use crate::transactions::driver::DriverExt;
use crate::transactions::keyspace::KeyspaceExt;
use crate::transactions::workload::WorkloadExt;
use bytes::Bytes;
use concur_base::{Ordering as ApplyOrder, ReplicaId, Rng};
use concur_kv::cross_txn::{CrossCommand, ResolverOptions};
use concur_kv::{Account, Ordering};
use concur_peers::{Configuration, Member};
use concur_replica::Request;
use concur_simulator::{
    Cluster, Fault, Options, Outcome, Pending, Verdict, Violation, catch_panic, initial_incarnation, node_index, node_name,
};
use easy_ext::ext;
use std::sync::Arc;
use std::time::Duration;

/// How long the clients and the faults are active.
const ACTIVE_TIME: Duration = Duration::from_secs(3);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The time in which the clients must make their progress under each kind of contention.
const STARVATION_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const SUITE: Suite = Suite {
    flag: "--transactions",
    generate,
    run: |script, is_recorded| run_script(script, false, is_recorded),
    covering_seeds_min: 1000,
    has_disks: true,
    continuous_faults: &[(Fault::Loss, 2), (Fault::Duplicate, 2), (Fault::Stale, 16), (Fault::CrashLoop, 1)],
    episode_faults: &[
        Fault::Split,
        Fault::Kill,
        Fault::PowerLoss,
        Fault::PowerLossAll,
        Fault::Pause,
        Fault::ClockJump,
        Fault::Change,
        Fault::Switch,
    ],
    situations: &[
        "committed",
        "committed with a pending part",
        "condition failed",
        "outcome unknown",
        "transaction failed",
        "prepare after the commit",
        "commit after an abort",
        "commit below the floor",
        "commit met a lock",
        "resolver aborted a part",
        "resolver committed a part",
        "part overdue",
        "part refused for a lease",
        "part refused by the quota",
        "lease expired",
        "key with a TTL expired",
        "expiry met a lock",
        "large part prepared",
        "required lock lost",
        "erasure purged",
        "read waits for a lock",
        "command waits for a lock",
        "reservation proposed",
        "transaction reserved",
        "wide operations under contention",
        "snapshot read from the history",
        "snapshot of a leased key",
        "snapshot lock lost",
        "function ran again",
        "doomed while waiting",
        "commit not sent",
        "transaction cancelled",
        "reader paused",
        "cut made",
        "per-key store",
        "snapshot with a lock",
        "switch under a lock",
        "move under a lock",
    ],
    rare_situations: &[],
};

pub(crate) const KEYSPACE_SUITE: Suite = Suite {
    flag: "--keyspaces",
    generate: generate_with_moves,
    run: |script, is_recorded| run_script(script, true, is_recorded),
    situations: &[
        "committed",
        "foreign key refused",
        "range across routes",
        "range cut by its limit",
        "page at a past revision",
        "move during a range",
        "move under a lock",
        "watch resumed within a revision",
    ],
    ..SUITE
};

/// Runs one seed. Of the options, the faults apply, and the strategy to the first store.
pub fn run(options: &Options, seed: u64) -> Outcome {
    SUITE.run_seed(options, seed)
}

/// Like [`run`], but the stores are the shards of two routes, and clients use them as one map while they move.
pub fn run_keyspace(options: &Options, seed: u64) -> Outcome {
    KEYSPACE_SUITE.run_seed(options, seed)
}

fn generate_with_moves(options: &Options, seed: u64) -> Script {
    let (mut script, rng) = (generate(options, seed), &mut Rng::new(seed ^ 0x5eed_54a2_d500));
    for _ in (0..3).filter(|_| options.faults.contains(&Fault::Change)) {
        script.add_episode(Fault::Change, rng.between(200, 2000), 100, rng);
    }
    script.schedule.episodes.sort_by_key(|episode| episode.start);
    script
}

fn generate(options: &Options, seed: u64) -> Script {
    let rng = &mut Rng::new(seed ^ 0x5eed_2bc0_5c21);
    let mut script = Script::new(options, seed, MACHINE_COUNT, rng);
    script.set_timeouts(Duration::from_millis(120), Duration::from_millis(400));
    script.add_turns(CLIENT_COUNT, ACTIVE_TIME);
    for _ in 0..rng.between(1, 4) {
        let fault = SUITE.episode_faults[rng.below(SUITE.episode_faults.len() as u64) as usize];
        script.add_episode(fault, rng.between(200, ACTIVE_TIME.as_millis() as u64), rng.between(100, 2000), rng);
    }
    script.finish_faults(SUITE.continuous_faults, options, rng);
    script
}

fn run_script(script: &Script, is_keyspace: bool, is_recorded: bool) -> ScriptOutcome {
    let (mut rng, mut resolver_options) =
        (Rng::new(script.schedule.seed ^ 0x5eed_2bc0_0000), ResolverOptions::new(script.schedule.tuning.election));
    if rng.chance(500_000) {
        resolver_options.timeout = Duration::from_millis(rng.between(50, 300));
    }
    match rng.below(3) {
        0 => resolver_options.retention = Duration::from_millis(rng.between(100, 500)),
        1 => resolver_options.outcomes_max = rng.between(2, 8),
        _ => {}
    }
    let (groups, clients, requests, resolvers, ledger) = Default::default();
    let (turns, has_fixed_home, has_leases) = (Turns::of(script), rng.chance(300_000), rng.chance(300_000));
    let run = TransactionRun {
        turns,
        phase: Phase::Quiet,
        groups,
        clients,
        requests,
        resolvers,
        resolver_options,
        turn_waiters: Default::default(),
        has_fixed_home,
        has_leases,
        has_ttls: rng.chance(400_000),
        has_lost_disk: false,
        ledger,
        completed_count: 0,
        keyspace: Default::default(),
    };
    let mut world = Cluster::with_mode(run, &script.schedule);
    world.recorder = is_recorded.then(Box::default);
    let verdict = catch_panic(|| world.run_phases(is_keyspace)).flatten().map_or_else(Verdict::Violated, |()| Verdict::Valid);
    world.coverage.append(&mut world.run.ledger.coverage);
    let outcome = world.take_outcome(verdict, world.run.completed_count);
    ScriptOutcome {
        outcome,
        recorder: world.recorder,
        group_titles: (0..world.run.groups.len()).map(|group| format!("store {group}")).collect(),
    }
}

#[ext(RunExt)]
impl World<'_> {
    fn run_phases(&mut self, is_keyspace: bool) -> Result<(), Violation> {
        let has_contention_phase = !is_keyspace && self.rng.chance(200_000);
        let keys_of = |group| (0..KEY_COUNT).map(|number| marked(group, number)).collect();
        let stores = if is_keyspace { self.create_keyspace() } else { (0..self.rng.between(2, 3) as usize).map(keys_of).collect() };
        stores.into_iter().for_each(|keys| self.add_store(keys));
        self.run_for(Duration::from_millis(1))?;
        self.await_quiescence()?;

        self.run.phase = Phase::Active(self.now);
        (0..CLIENT_COUNT).try_for_each(|client| self.wake_client(client))?;
        self.schedule_after(Duration::ZERO, Event::LeaderTick);
        self.schedule_episodes();
        self.run_for(ACTIVE_TIME)?;

        self.heal_machines();
        self.await_quiescence()?;
        self.run_until(RECOVERY_TIMEOUT, |world| world.check_watch_complete())?;
        if has_contention_phase {
            self.run.resolver_options = ResolverOptions::new(self.schedule.tuning.election);
            self.run.resolvers.clear();
            self.await_progress(Phase::Contention, &[WIDE_OPERATION_COUNT])?;
            self.coverage.insert("wide operations under contention");
            self.await_progress(Phase::HotKeys, &[2; CLIENT_COUNT])?;

            self.await_quiescence()?;
            self.run.clients[0].operation = Some(self.enable_auth());
            self.await_progress(Phase::AbandonedReads, &[5])?;
        }
        Ok(())
    }

    /// Runs a phase until each of the first clients has its number of successful operations.
    fn await_progress(&mut self, phase: Phase, counts: &[usize]) -> Result<(), Violation> {
        self.await_quiescence()?;
        self.run.phase = phase;
        self.run.clients.iter_mut().for_each(|client| client.success_count = 0);

        self.run_until(STARVATION_TIMEOUT, |world| {
            let starved = world.run.clients.iter().zip(counts).position(|(client, &count)| client.success_count < count);
            starved.map_or(Ok(()), |client| Err(format!("c{client} starves in the phase {phase:?}")))
        })
    }

    /// Starts a store on three machines, opens its session, and puts it in the scope.
    fn add_store(&mut self, keys: Vec<Bytes>) {
        let group = self.add_group();
        let can_be_per_key =
            self.run.keyspace.shards.is_empty() && (group > 0 || self.schedule.strategy.traits.order == ApplyOrder::Partial);
        let ordering = if can_be_per_key && self.rng.chance(350_000) { Ordering::PerKey } else { Ordering::Total };
        let strategy = if group == 0 { self.schedule.strategy } else { self.choose_strategy(ordering) };
        self.note(group, |_| format!("store {group} runs {} with the ordering {ordering:?}", strategy.traits.name));
        self.coverage.extend((ordering == Ordering::PerKey).then_some("per-key store"));
        let (configuration, strategies, nodes_by_id) = Default::default();
        self.run.groups.push(Group { ordering, configuration, strategies, nodes_by_id });
        self.run.ledger.add_store(keys);
        let founder = |index: usize| {
            let node = (group + index) % MACHINE_COUNT;
            let (name, incarnation) = (node_name(node), initial_incarnation(node));
            Member { id: ReplicaId(index as u8), peer: name.clone(), name, weight: 1, incarnation, ..Member::default() }
        };
        self.enter_epoch(group, Arc::new(Configuration::initial(strategy.traits.name, (0..3).map(founder).collect())), false);
        let (body, timeout) =
            (CrossCommand::SetScope { scope: Some("all".into()) }.encode(&Account::Node, store_id(group)), RECOVERY_TIMEOUT);
        for request in [Request::OpenSession { session: SESSION, timeout }, Request::Command { session: None, body, timeout }] {
            self.schedule_after(Duration::from_millis(1), Event::Request { group, request: Box::new(request), sender: Sender::Nobody });
        }
    }

    /// Waits until every operation has ended, every TTL has passed, and every member has caught up and holds nothing for a transaction.
    fn await_quiescence(&mut self) -> Result<(), Violation> {
        self.run.phase = Phase::Quiet;
        self.run_until(RECOVERY_TIMEOUT, |world| {
            if let Some(client) = world.run.clients.iter().position(|client| client.operation.is_some()) {
                return Err(format!("the operation of c{client} has not ended"));
            }
            (0..world.run.groups.len()).try_for_each(|group| world.check_members(group))?;
            world.run.requests.values().next().map_or(Ok(()), |(node, sender)| Err(format!("n{node} has not answered {sender:?}")))
        })
    }

    fn check_members(&self, group: usize) -> Result<(), Pending> {
        if let Some((key, _)) = self.run.ledger.latest(group).0.iter().find(|(_, (_, lease))| *lease == EXPIRING) {
            return Err(format!("{key:?} has not expired"));
        }
        let (configuration, mut digest) = (&self.run.groups[group].configuration, None);
        for member in &configuration.members {
            let locate = |pending: String| format!("{} of store {group} {pending}", member.name);
            let replica = self.nodes[node_index(&member.name)].check_role(group, member, configuration.epoch).map_err(locate)?;
            let (kv, status) = (store_of(replica), store_of(replica).cross_status());
            if !self.run.ledger.chains[group].is_caught_up(replica.machine().chains()) || *digest.get_or_insert(kv.digest()) != kv.digest()
            {
                return Err(locate("has not converged".into()));
            }
            if status.scope.is_none() || kv.has_transaction_timers() {
                return Err(locate(format!("has {status:?}")));
            }
        }
        Ok(())
    }
}
