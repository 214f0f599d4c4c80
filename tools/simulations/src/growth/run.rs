//! One seeded run: growths under load and faults for a while, then healing and the checks of the final state.

use super::clients::ROLES;
use super::keys::KeyKind;
use super::ledger::{Ledger, require};
use super::shard::{FOLLOWER, LEADER};
use super::world::{Client, Directories, Event, MACHINE_COUNT, Operator, Variant, Watcher, World};
use crate::script::{Script, Turns};
use crate::suite::{ScriptOutcome, Suite};
use concur_base::{Rng, Time};
use concur_kv::keyspace::WatchCursor;
use concur_kv::{LeaseId, RangeQuery, Revision};
use concur_peers::{Configuration, FEATURE_LEVEL, FIRST_STRATEGIES, Member};
use concur_simulator::{Fault, Options, Outcome, Pending, Verdict, Violation, catch_panic, mix_u64, node_name};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// How long the clients and the faults are active.
const ACTIVE_TIME: Duration = Duration::from_secs(5);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const TICK_INTERVAL: Duration = Duration::from_millis(25);
/// The operator's turns follow those of the clients.
const OPERATOR: usize = ROLES.len();

pub(crate) const SUITE: Suite = Suite {
    flag: "--growth",
    generate,
    run: run_script,
    covering_seeds_min: 1000,
    has_disks: false,
    continuous_faults: &[
        (Fault::Loss, 1),
        (Fault::Duplicate, 1),
        (Fault::Stale, 1),
        (Fault::CrashLoop, 1),
        (Fault::Kill, 1),
        (Fault::LostState, 1),
    ],
    episode_faults: &[Fault::Split],
    situations: &[
        "second growth under load",
        "growth cancelled",
        "copy in several pages",
        "import repeated",
        "import after the opening",
        "compaction held back",
        "full shard sealed",
        "write refused by a sealed parent",
        "write refused by a closed child",
        "part resolved after the seal",
        "commit repeated after the seal",
        "renewal at a sealed parent",
        "child opened with a held lock",
        "child opened with a TTL",
        "lease expired in a child",
        "watch continued in a child",
        "lagging cursor compacted",
        "cut during a growth",
        "snapshot during a growth",
        "closed child restarted",
        "sealed parent restarted",
        "parent recovered before the switch",
        "parent recovered after the switch",
        "child recovered",
        "child recovered without a copy",
        "recovered child opened",
        "switch forgotten",
    ],
    rare_situations: &["cancellation forgotten"],
};

/// Runs one seed. Of the options, only the faults apply.
pub fn run(options: &Options, seed: u64) -> Outcome {
    SUITE.run_seed(options, seed)
}

fn generate(options: &Options, seed: u64) -> Script {
    let rng = &mut Rng::new(seed ^ 0x5eed_6207_0000);
    let mut script = Script::new(options, seed, MACHINE_COUNT, rng);
    script.add_turns(OPERATOR + 1, ACTIVE_TIME);
    for _ in 0..rng.below(4) {
        script.add_episode(Fault::Split, rng.between(200, ACTIVE_TIME.as_millis() as u64), rng.between(100, 1500), rng);
    }
    script.add_continuous_faults(SUITE.continuous_faults, options, rng);
    script
}

fn run_script(script: &Script, is_recorded: bool) -> ScriptOutcome {
    let mut world = World::new(script);
    world.recorder = is_recorded.then(Box::default);
    let verdict = catch_panic(|| world.run_phases()).flatten().map_or_else(Verdict::Violated, |()| Verdict::Valid);

    let lasted = world.elapsed();
    let World { fingerprint, coverage, completed_count, event_count, recorder, .. } = world;
    let outcome = Outcome { verdict, fingerprint, met: coverage, completed: completed_count, events: event_count, lasted };
    ScriptOutcome { outcome, recorder, group_titles: Vec::new() }
}

fn choose_variant(rng: &mut Rng) -> Variant {
    Variant {
        shard_counts: [[2, 4, 8], [1, 3, 6], [1, 2, 4]][rng.below(3) as usize],
        parent_retention: Duration::from_millis(rng.between(0, 1200)),
        cache_bytes_max: if rng.chance(500_000) { 1 << 10 } else { 1 << 30 },
        has_ballast: rng.chance(100_000),
        has_compactions: rng.chance(500_000),
        has_full_shards: rng.chance(200_000),
        has_deposed_leaders: rng.chance(400_000),
        has_opening_reports: rng.chance(300_000),
    }
}

impl<'a> World<'a> {
    fn new(script: &'a Script) -> Self {
        let mut rng = Rng::new(script.schedule.seed ^ 0x5eed_6207_0001);
        let founder = Member { name: node_name(0), weight: 1, ..Member::default() };
        let configuration = Configuration { level: FEATURE_LEVEL, ..Configuration::initial(FIRST_STRATEGIES[0], vec![founder]) };
        let states = vec![(Time::default(), Rc::default())];
        Self {
            schedule: &script.schedule,
            turns: Turns::of(script),
            variant: choose_variant(&mut rng),
            operator: Operator { remaining_cancellations: rng.below(3) as u32, remaining_disasters: 2, has_had_disaster: false },
            now: Time::default(),
            rng,
            is_healed: false,
            queue: BTreeMap::new(),
            last_id: 0,
            coverage: BTreeSet::new(),
            recorder: None,
            fingerprint: script.schedule.seed,
            event_count: 0,
            completed_count: 0,
            directories: Directories { states, recoverable_from: 0, configuration, switched_at: BTreeMap::new() },
            shards: BTreeMap::new(),
            driver_calls: BTreeMap::new(),
            clients: Vec::new(),
            watchers: Vec::new(),
            ledger: Ledger::default(),
        }
    }

    fn run_phases(&mut self) -> Result<(), Violation> {
        self.build_cluster()?;
        self.start_clients();
        self.schedule_after(Duration::ZERO, Event::Tick);
        self.run_for(ACTIVE_TIME)?;

        let has_second_growth = self.shards.values().any(|shard| shard.is_serving && shard.place.count == self.variant.shard_counts[2]);
        self.cover(has_second_growth, "second growth under load");
        self.is_healed = true;

        let deadline = self.now + RECOVERY_TIMEOUT;
        while let Err(pending) = self.check_quiescence() {
            require(self.now < deadline, "liveness", || format!("after {RECOVERY_TIMEOUT:?} without faults, {pending}"))?;
            self.run_for(TICK_INTERVAL * 4)?;
        }
        self.check_final_state()
    }

    fn start_clients(&mut self) {
        let map = Self::keyspace_map(&self.directory());
        for client in 0..ROLES.len() {
            self.clients.push(Client { map: map.clone(), ..Client::default() });
            self.schedule_after(Duration::ZERO, Event::WakeClient { client, round: 0 });
        }

        let mut cursor = WatchCursor::default();
        for shard in map.shards() {
            cursor.advance(shard, Revision::EMPTY);
        }
        for lag in [0, 1] {
            self.watchers.push(Watcher { cursor: cursor.to_string(), lag, revisions: BTreeMap::new(), has_missed_end: false });
        }
    }

    fn run_for(&mut self, duration: Duration) -> Result<(), Violation> {
        let end = self.now + duration;
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, id), event) = entry.remove_entry();
            self.now = at;
            self.event_count += 1;
            self.fingerprint = mix_u64(self.fingerprint, at.0 ^ id);
            self.handle_event(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Tick => self.tick()?,
            Event::Message(message) => self.deliver(message)?,
            Event::DirectoryCommand(history, command) => {
                if history == self.directories.configuration.history && self.current_directory().is_some() {
                    self.execute_in_directory(*command)?;
                }
            }
            Event::WakeClient { client, round } if self.clients[client].round == round => self.wake_client(client)?,
            Event::WakeClient { .. } => {}
            Event::DriverTimeout { call } => self.answer_driver(call, None),
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Violation> {
        for id in self.running_ids() {
            // An earlier shard's report may have removed this one.
            if self.shards[&id].is_running {
                self.tick_shard(id)?;
            }
        }
        self.lead_directory();
        self.advance_recoveries()?;
        self.advance_watchers()?;

        let elapsed = self.elapsed();
        if self.is_healed || self.turns.take(OPERATOR, elapsed, &mut self.rng) {
            self.operate();
        }
        self.schedule_after(TICK_INTERVAL, Event::Tick);
        Ok(())
    }

    /// Checks that both growths have ended, and that no operation, lock, TTL or undelivered change remains.
    fn check_quiescence(&self) -> Result<(), Pending> {
        if let Some(growth) = self.growth() {
            return Err(format!("the growth has not ended: {growth:?}"));
        }
        if self.shard_count() < self.variant.shard_counts[2] || !self.lost_groups().is_empty() {
            return Err(format!("the route has {} shards, and {:?} are lost", self.shard_count(), self.lost_groups()));
        }
        if let Some(client) = self.clients.iter().position(|client| client.operation.is_some()) {
            return Err(format!("the operation of c{client} has not ended"));
        }

        for shard in self.shards.values().filter(|shard| shard.is_running) {
            let has_lease = shard.reference.values().any(|entry| entry.lease != LeaseId::NONE);
            if !shard.is_serving || has_lease || shard.kv().prepared_parts().next().is_some() {
                return Err(format!("{} is closed, or has a lease or a part: {:?}", shard.place.name, shard.kv().growth_status()));
            }
        }
        self.check_watches_complete()
    }

    fn check_final_state(&mut self) -> Result<(), Violation> {
        let mut accounts = Vec::new();
        for shard in self.shards.values_mut().filter(|shard| shard.is_running) {
            shard.catch_up(FOLLOWER, usize::MAX);
            let name = &shard.place.name;
            let [leader, follower] = [LEADER, FOLLOWER].map(|member| shard.replicas[member].kv.digest());
            require(leader == follower, "agreement", || format!("the replicas of {name} differ"))?;

            let has_reference = shard.read_keys(RangeQuery::range([0], [0])) == shard.reference;
            require(has_reference, "state", || format!("the keys of {name} are not those of its writes"))?;
            accounts.extend(shard.read_keys(RangeQuery::prefix(KeyKind::Account.prefix(shard.place.route))).into_values());
        }
        self.ledger.check_accounts("the final state", accounts.iter())
    }
}
