//! One seeded run: requests, writes and faults for a while, then healing and the final checks.

use crate::namespaces::clients::ClientsExt;
use crate::namespaces::convergence::CONVERGENCE_TIMEOUT;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::faults::FaultsExt;
use crate::namespaces::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::namespaces::host::Host;
use crate::namespaces::node_list::NodeListExt;
use crate::namespaces::operator::NAMES;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::process::ProcessExt;
use crate::namespaces::residency::REGIONS;
use crate::namespaces::residency::ResidencyExt;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{FOUNDER_COUNT, NamespaceRun, PRIMARY_NAME, World};
use crate::script::{Script, TURN_DURATION, Turns};
use crate::suite::ScriptOutcome;
use concur_base::Rng;
use concur_simulator::kind::Ordering;
use concur_simulator::{Cluster, Fault, Options, Verdict, Violation, catch_panic};
use easy_ext::ext;
use std::time::Duration;

/// How long the operator and the faults are active.
const ACTIVE_TIME: Duration = Duration::from_secs(14);
/// The actors of a script.
pub(super) const OPERATOR: usize = 0;
pub(super) const CLIENT: usize = 1;
/// A timeout that no run reaches.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(600);
/// A run with this transition is checked only for safety.
pub(super) const QUORUM_LOST: &str = "quorum lost with a disk";

/// A script with a real node's timeouts.
pub(super) fn new_script(options: &Options, seed: u64, machine_count: usize, rng: &mut Rng) -> Script {
    let mut script = Script::new(options, seed, machine_count, rng);
    script.set_timeouts(Duration::from_millis(250), Duration::from_millis(750));
    script
}

pub(super) fn generate(options: &Options, seed: u64) -> Script {
    let rng = &mut Rng::new(seed ^ 0x5eed_d12e_5c21);
    let mut script = new_script(options, seed, rng.between(4, 7) as usize, rng);
    script.schedule.ordering = options.ordering.unwrap_or(if rng.chance(500_000) { Ordering::PerKey } else { Ordering::Total });
    // An idle voter reports only every four seconds, and must not count as absent in between.
    script.schedule.tuning.absence_max = Some(short_or_long_timeout(5, rng));
    script.add_turns([OPERATOR, CLIENT].len(), ACTIVE_TIME);
    for _ in 0..rng.between(2, 7) {
        let fault = EPISODE_FAULTS[rng.below(EPISODE_FAULTS.len() as u64) as usize];
        let duration_ms = match fault {
            Fault::Kill => rng.between(3000, 8000),
            Fault::PowerLoss => rng.between(250, 2500),
            _ => rng.between(500, 5000),
        };
        script.add_episode(fault, rng.below(ACTIVE_TIME.as_millis() as u64), duration_ms, rng);
    }
    script.finish_faults(&CONTINUOUS_FAULTS, options, rng);
    script
}

pub(super) fn run_script(script: &Script, is_recorded: bool) -> ScriptOutcome {
    run_world(script, is_recorded, 600_000, |world| world.run_phases(Turns::of(script)))
}

/// Runs phases on a script's machines, which have regions with this probability.
pub(super) fn run_world(
    script: &Script,
    is_recorded: bool,
    regions_per_million: u32,
    phases: impl FnOnce(&mut World) -> Result<(), Violation>,
) -> ScriptOutcome {
    let rng = &mut Rng::new(script.schedule.seed ^ 0x5eed_d12e_0000);
    let (absence_timeout, has_regions) = (short_or_long_timeout(2, rng), rng.chance(regions_per_million));
    // Half of the machines are in each jurisdiction.
    let host = |node| Host::new(node, if has_regions { REGIONS[rng.below(4).min(2) as usize].0 } else { "" });
    let has_node_list = script.schedule.seed % 4 == 3;
    // A retired node is removed after a tenth of the timeout.
    let absence_timeout = if has_node_list { absence_timeout.min(CONVERGENCE_TIMEOUT / 2) } else { absence_timeout };
    let run = NamespaceRun {
        has_node_list,
        hosts: (0..script.schedule.replicas).map(host).collect(),
        absence_timeout,
        ..NamespaceRun::default()
    };
    let mut world = Cluster::with_mode(run, &script.schedule);
    world.recorder = is_recorded.then(Box::default);
    let verdict = catch_panic(|| phases(&mut world)).flatten().map_or_else(Verdict::Violated, |()| Verdict::Valid);
    world.coverage.append(&mut world.run.ledger.coverage);
    let title = |group| if world.run.ledger.groups.contains_key(&group) { world.describe(group) } else { String::new() };
    let group_titles = (0..world.nodes[0].groups.len()).map(|index| world.run.id_of(index)).map(title).collect();
    ScriptOutcome { outcome: world.take_outcome(verdict, world.run.ledger.acknowledged_count), recorder: world.recorder, group_titles }
}

pub(super) fn short_or_long_timeout(seconds_min: u64, rng: &mut Rng) -> Duration {
    if rng.chance(500_000) { Duration::from_secs(rng.between(seconds_min, seconds_min + 2)) } else { LONG_TIMEOUT }
}

#[ext(RunExt)]
pub(super) impl World<'_> {
    fn run_phases(&mut self, mut turns: Turns) -> Result<(), Violation> {
        self.found_cluster()?;
        for node in FOUNDER_COUNT..self.rng.between(4, 6).min(self.nodes.len() as u64) as usize {
            let request = self.addition(node);
            self.send_request(request);
            self.run_for(TURN_DURATION)?;
        }
        self.schedule_episodes();
        let start = self.now;
        while self.now < start + ACTIVE_TIME {
            if turns.take(OPERATOR, self.now.since(start), &mut self.rng) {
                if let Some(request) = self.rng.chance(400_000).then(|| self.random_request()).flatten() {
                    self.send_request(request);
                }
                if self.rng.chance(100_000) {
                    self.change_members_by_hand();
                }
                if self.run.has_node_list && self.rng.chance(50_000) {
                    self.edit_node_list();
                }
                self.switch_off_retired_nodes();
            }
            if turns.take(CLIENT, self.now.since(start), &mut self.rng) {
                let name = self.choose(&[PRIMARY_NAME, NAMES[0], NAMES[1]]).unwrap_or(PRIMARY_NAME);
                self.write_to(name);
            }
            self.run_for(TURN_DURATION)?;
            self.check_audit_log()?;
        }
        self.heal_machines();
        self.check_recovery()?;
        self.check_audit_log()?;
        self.run.ledger.groups.values().try_for_each(|history| history.decisions.check_conflicts_ordered())
    }

    /// Waits until the cluster has converged, and every namespace has acknowledged a new write.
    fn check_recovery(&mut self) -> Result<(), Violation> {
        let first_write = self.run.ledger.next_write();
        self.run_until(CONVERGENCE_TIMEOUT, |world| {
            // A change that was in progress may have made a group depend on the disk that was then lost.
            if world.run.lost_disk.is_some_and(|disk| !world.can_survive_without(disk)) {
                world.coverage.insert(QUORUM_LOST);
                return Ok(());
            }
            world.switch_off_retired_nodes();
            world.check_converged()?;
            let is_silent = |group| world.run.ledger.groups[&group].last_acknowledged.is_none_or(|write| write.0 < first_write.0);
            let silent_namespaces = world.run.ledger.directory.live_namespaces().filter(|(group, _)| is_silent(*group));
            let names: Vec<String> = silent_namespaces.map(|(_, namespace)| namespace.name.clone()).collect();
            names.iter().for_each(|name| world.write_to(name));
            if names.is_empty() { Ok(()) } else { Err(format!("{names:?} acknowledge no write")) }
        })
    }
}
