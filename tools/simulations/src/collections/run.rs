//! One seeded run: requests and faults for a while, then healing and the checks of liveness.

use super::clients::CLIENT_COUNT;
use super::driver::{CollectionsRun, Event, World, machines_of};
use crate::collections::clients::ClientsExt;
use crate::script::{Script, Turns};
use crate::single_group::GROUP;
use crate::single_group::SingleGroupExt;
use crate::suite::{ScriptOutcome, Suite};
use concur_base::{Rng, StateMachine};
use concur_simulator::Fault::*;
use concur_simulator::{Cluster, Options, Pending, Verdict, Violation, catch_panic, node_index};
use easy_ext::ext;
use std::time::Duration;

const ACTIVE_TIME: Duration = Duration::from_secs(6);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Moves the wall clocks beyond 2026, from which a restore counts its epochs.
const WALL_OFFSET_MS: i64 = 100_000_000_000;
const DRIFT_PERCENT_MAX: u64 = 10;

pub(crate) const SUITE: Suite = Suite {
    flag: "--collections",
    generate,
    run: run_script,
    covering_seeds_min: 1000,
    has_disks: true,
    continuous_faults: &[(Loss, 4), (Duplicate, 2), (Stale, 16)],
    episode_faults: &[
        Reorder,
        Delay,
        Split,
        OneWay,
        Bridge,
        Chain,
        Kill,
        PowerLoss,
        PowerLossAll,
        Pause,
        Suspend,
        Stop,
        SlowDisk,
        StalledDisk,
        FullDisk,
        FlippedState,
        LostState,
        SlowEngine,
        ClockJump,
        Drift,
        Change,
        Switch,
        Observer,
        LostDisk,
        OldCopy,
    ],
    situations: &[
        "timer parked",
        "cursor compacted",
        "cursor of another history",
        "outbox full",
        "effect claimed again",
        "claim lost",
        "snapshot installed",
        "strategy switched",
        "second restore",
    ],
    rare_situations: &[],
};

fn generate(options: &Options, seed: u64) -> Script {
    let rng = &mut Rng::new(seed ^ 0x5eed_c011_ec75);
    let mut script = Script::new(options, seed, if rng.chance(750_000) { 4 } else { 6 }, rng);
    script.set_timeouts(Duration::from_millis(150), Duration::from_millis(500));
    script.add_turns(CLIENT_COUNT, ACTIVE_TIME);
    for _ in 0..rng.between(3, 7) {
        let fault = if rng.chance(100_000) { OldCopy } else { SUITE.episode_faults[rng.below(SUITE.episode_faults.len() as u64) as usize] };
        script.add_episode(fault, rng.between(700, ACTIVE_TIME.as_millis() as u64), rng.between(200, 3000), rng);
    }
    script.finish_faults(SUITE.continuous_faults, options, rng);

    // Only the wall clock can order two restores of one backup.
    let restore_count = script.schedule.episodes.iter().filter(|episode| episode.fault == OldCopy).count();
    script.schedule.episodes.retain(|episode| episode.fault != ClockJump || restore_count < 2);
    script
}

fn run_script(script: &Script, is_recorded: bool) -> ScriptOutcome {
    let mut world = Cluster::with_mode(CollectionsRun::default(), &script.schedule);
    world.recorder = is_recorded.then(Box::default);
    world.nodes.iter_mut().for_each(|node| node.wall_offset_ms = WALL_OFFSET_MS);
    world.run.turns = Turns::of(script);
    if script.schedule.episodes.iter().any(|episode| episode.fault == Drift) {
        world.run.ledger.drift_percent = DRIFT_PERCENT_MAX;
    }

    let verdict = catch_panic(|| world.run_phases()).flatten().map_or_else(Verdict::Violated, |()| Verdict::Valid);
    let outcome = world.take_outcome(verdict, world.run.ledger.journal.len() as u64);
    ScriptOutcome { outcome, recorder: world.recorder, group_titles: vec![String::new()] }
}

#[ext(RunExt)]
impl World<'_> {
    fn run_phases(&mut self) -> Result<(), Violation> {
        self.found_group();
        (0..CLIENT_COUNT).for_each(|client| self.wake_client(client));
        let backup_delay = self.random_millis(700, 2500);
        self.schedule_after(backup_delay, Event::Backup);
        self.schedule_episodes();
        self.run_for(ACTIVE_TIME)?;

        self.heal_machines();
        self.run_until(RECOVERY_TIMEOUT, |world| world.run.ledger.check_complete().and_then(|()| world.check_converged()))
    }

    /// All members have the same state, and all subscribers have its events.
    fn check_converged(&self) -> Result<(), Pending> {
        let (configuration, mut first_digest) = (&self.run.group.configuration, None);
        for member in &configuration.members {
            let (name, node) = (&member.name, &self.nodes[node_index(&member.name)]);
            node.check_role(GROUP, member, configuration.epoch).map_err(|pending| format!("{name} {pending}"))?;
            let digest = machines_of(node).1.digest();
            if *first_digest.get_or_insert(digest) != digest {
                return Err(format!("the state of {name} differs from that of the first member"));
            }
        }

        let seen_count = self.run.subscriptions.values().map(|subscription| subscription.entry_count).min();
        if seen_count == Some(self.run.ledger.journal.len()) { Ok(()) } else { Err("a subscriber lacks the last events".into()) }
    }
}
