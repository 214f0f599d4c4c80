//! Runs in which a cluster loses quorums, regions or all its disks, and an operator recovers and restores it.
//!
//! The invariant is that recovering or restoring one namespace never harms another. Every disaster must also have a way back: first
//! without the lost nodes, and then with them. `losses` takes nodes away and returns them, and `remedies` is the operator.
//! [`two_regions`] takes namespaces that survive either of two regions through the same disasters.

mod losses;
mod remedies;
mod survey;
pub mod two_regions;

use crate::namespaces::capacity::CapacityExt;
use crate::namespaces::clients::ClientsExt;
use crate::namespaces::convergence::CONVERGENCE_TIMEOUT;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::disasters::losses::LossesExt;
use crate::namespaces::disasters::remedies::RemediesExt;
use crate::namespaces::faults::CONTINUOUS_FAULTS;
use crate::namespaces::local_reads::LocalReadsExt;
use crate::namespaces::operator::NAMES;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::process::ProcessExt;
use crate::namespaces::residency::ResidencyExt;
use crate::namespaces::run::{CLIENT, OPERATOR, new_script, run_world, short_or_long_timeout};
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{FOUNDER_COUNT, PRIMARY_NAME, World};
use crate::script::{Script, TURN_DURATION, Turns};
use crate::suite::Suite;
use concur_base::{GroupId, Rng};
use concur_directory::{AdminRequest, Lifecycle};
use concur_simulator::kind::Ordering;
use concur_simulator::{Fault, Options, Outcome, Pending, Violation};
use easy_ext::ext;
use std::time::Duration;

/// How long disasters and faults occur.
const ACTIVE_TIME: Duration = Duration::from_secs(6);
/// The actor that takes nodes away and returns them.
const DISASTER: usize = 2;
const EPISODE_FAULTS: [Fault; 5] = [Fault::Split, Fault::PowerLoss, Fault::PowerLossAll, Fault::Delay, Fault::SlowEngine];
/// Moves the clocks past the date from which they give epochs.
const WALL_OFFSET_MS: u64 = 100_000_000_000;
const CLOCK_SKEW_MS_MAX: u64 = 500;

pub(crate) const SUITE: Suite = Suite {
    flag: "--disasters",
    generate,
    run: |script, is_recorded| run_world(script, is_recorded, 1_000_000, |world| world.run_disasters(Turns::of(script))),
    covering_seeds_min: 1000,
    has_disks: true,
    continuous_faults: &CONTINUOUS_FAULTS,
    episode_faults: &EPISODE_FAULTS,
    situations: &[
        "namespace's quorum lost",
        "directory's quorum lost",
        "region lost",
        "everything lost",
        "recovery refused",
        "namespace recovered",
        "namespace restored",
        "namespace restored under a free name",
        "succession withdrawn",
        "bystander written during a succession",
        "replaced namespace written",
        "former copies released",
        "directory recovered",
        "directory recovered from an old copy",
        "directory followed on order",
        "directory followed unasked",
        "stale node returned",
        "node returned during a succession",
        "copied disk refused",
        "other history refused",
        "crash before sealing",
        "crash before reporting a position",
        "crash before seeding",
        "crash before a succession's command",
        "crash while switching directories",
    ],
    rare_situations: &["former directory continued"],
};

/// Runs one seed. Of the options, the strategy, the ordering and the faults apply; disasters occur whatever the faults are.
pub fn run(options: &Options, seed: u64) -> Outcome {
    SUITE.run_seed(options, seed)
}

fn generate(options: &Options, seed: u64) -> Script {
    let rng = &mut Rng::new(seed ^ 0x5eed_d15a_57e2);
    let mut script = new_script(options, seed, rng.between(4, 5) as usize, rng);
    script.schedule.ordering = options.ordering.unwrap_or(if rng.chance(500_000) { Ordering::PerKey } else { Ordering::Total });
    script.schedule.tuning.absence_max = Some(short_or_long_timeout(5, rng));
    script.add_turns([OPERATOR, CLIENT, DISASTER].len(), ACTIVE_TIME);
    for _ in 0..rng.below(4) {
        let fault = EPISODE_FAULTS[rng.below(EPISODE_FAULTS.len() as u64) as usize];
        script.add_episode(fault, rng.below(ACTIVE_TIME.as_millis() as u64), rng.between(250, 2500), rng);
    }
    script.finish_faults(&CONTINUOUS_FAULTS, options, rng);
    script
}

#[ext(DisastersExt)]
impl World<'_> {
    fn run_disasters(&mut self, mut turns: Turns) -> Result<(), Violation> {
        self.run.has_disasters = true;
        self.populate_cluster()?;
        self.enable_local_reads()?;
        if self.rng.chance(100_000) {
            self.lose_everything()?;
        }
        self.schedule_episodes();
        let start = self.now;
        while self.now < start + ACTIVE_TIME {
            if turns.take(DISASTER, self.now.since(start), &mut self.rng) {
                self.take_disaster_turn()?;
            }
            if turns.take(OPERATOR, self.now.since(start), &mut self.rng) {
                self.take_operator_turn()?;
            }
            if turns.take(CLIENT, self.now.since(start), &mut self.rng) {
                let name = self.choose(&[PRIMARY_NAME, NAMES[0], NAMES[1]]).unwrap_or(PRIMARY_NAME);
                self.write_to(name);
            }
            self.read_from_lease_holders();
            self.run_for(TURN_DURATION)?;
        }
        self.repair_everything()?;
        self.check_audit_log()?;
        self.run.ledger.groups.values().try_for_each(|history| history.decisions.check_conflicts_ordered())
    }

    /// Starts all nodes, and creates, writes and backs up the namespaces.
    fn populate_cluster(&mut self) -> Result<(), Violation> {
        self.start_all_nodes()?;
        let nodes = Vec::from_iter(self.run.ledger.directory.nodes.keys().cloned());
        for name in NAMES {
            let (rule, replicas) = self.random_rule(&nodes);
            let request = if replicas == 0 { self.creation(name, 3) } else { self.restricted_creation(name, replicas.min(3), rule) };
            self.carry_out(&request, |directory| directory.namespace(name).is_some())?;
        }
        self.repair_until(|_| Ok(()), |_, _| true)?;
        [PRIMARY_NAME, NAMES[0], NAMES[1]].into_iter().for_each(|name| _ = self.back_up(name));
        Ok(())
    }

    fn start_all_nodes(&mut self) -> Result<(), Violation> {
        for node in &mut self.nodes {
            node.wall_offset_ms = (WALL_OFFSET_MS + self.rng.below(CLOCK_SKEW_MS_MAX)) as i64;
        }
        self.found_cluster()?;
        for node in FOUNDER_COUNT..self.nodes.len() {
            let identity = self.run.hosts[node].identity.clone();
            self.carry_out(&AdminRequest::AddNode(identity.clone()), |directory| directory.nodes.contains_key(&identity.name))?;
        }
        self.run_until(CONVERGENCE_TIMEOUT, |world| world.check_converged())
    }

    /// Heals the faults, and repairs the cluster: first without the lost nodes, and then with them.
    fn repair_everything(&mut self) -> Result<(), Violation> {
        self.heal_machines();
        self.repair_until(|_| Ok(()), |world, group| !world.survivors(group).is_empty())?;
        (0..self.nodes.len()).try_for_each(|node| self.return_node(node))?;
        self.repair_until(Self::check_nothing_missing, |_, _| true)
    }

    /// Applies the remedies until the directory works, `check` passes, and each namespace that must serve has acknowledged a new write.
    fn repair_until(&mut self, check: fn(&Self) -> Result<(), Pending>, must_serve: fn(&Self, GroupId) -> bool) -> Result<(), Violation> {
        let (first_write, deadline) = (self.run.ledger.next_write(), self.now + CONVERGENCE_TIMEOUT);
        loop {
            self.apply_remedies()?;
            let ledger = &self.run.ledger;
            let is_silent = |group| ledger.groups[&group].last_acknowledged.is_none_or(|write| write.0 < first_write.0);
            let silent = ledger.directory.live_namespaces().filter(|(group, _)| is_silent(*group) && must_serve(self, *group));
            let names = Vec::from_iter(silent.map(|(_, namespace)| namespace.name.clone()));
            let pending = match check(self) {
                _ if ledger.directory.is_paused() || self.has_lost_quorum(ledger.directory_id()) => "the directory is not recovered".into(),
                _ if !names.is_empty() => format!("{names:?} acknowledge no write"),
                Err(pending) => pending,
                Ok(()) => return Ok(()),
            };
            if self.now >= deadline {
                self.note_state();
                return Err(Violation::new("liveness", format!("after {CONVERGENCE_TIMEOUT:?} without faults, {pending}")));
            }
            names.iter().for_each(|name| self.write_to(name));
            self.run_for(TURN_DURATION)?;
        }
    }

    /// Checks that the cluster has converged, and lists every intact namespace that the operator has neither removed nor replaced.
    fn check_nothing_missing(&self) -> Result<(), Pending> {
        let directory = &self.run.ledger.directory;
        if let Some(name) = self.run.unrestored_names.iter().chain(directory.successions.pending.values().map(|order| &order.name)).next() {
            return Err(format!("{name} is not restored or recovered"));
        }
        for (&group, history) in self.run.ledger.groups.iter().filter(|(_, history)| history.last_acknowledged.is_some()) {
            let is_listed = directory.namespaces.get(&group).is_some_and(|namespace| namespace.lifecycle == Lifecycle::Ready);
            if !is_listed && !history.is_removed && !self.has_lost_quorum(group) {
                return Err(format!("{} is intact, but the directory does not list it", self.describe(group)));
            }
        }
        self.check_converged()
    }

    /// Ends the trace with what each node runs and what the directory lists.
    fn note_state(&mut self) {
        for node in 0..self.nodes.len() {
            self.note(node, |world| {
                let replicas = world.configurations(node).filter_map(|(group, configuration)| {
                    Some(format!("{} ({} in epoch {})", world.describe(group), world.replica(node, group)?.role(), configuration.epoch.0))
                });
                let seals = world.run.hosts[node].hosting.as_ref().map(|hosting| &hosting.seals);
                format!("runs [{}] on disk {}, with the seals {seals:?}", Vec::from_iter(replicas).join(", "), world.incarnation(node))
            });
        }
        for (group, listed) in self.run.ledger.directory.namespaces.clone() {
            let (lifecycle, epoch, target, holders) = (listed.lifecycle, listed.configuration.epoch.0, listed.target, listed.holders);
            self.note(0, |world| format!("{} is {lifecycle:?} in epoch {epoch}: target {target:?}, {holders:?}", world.describe(group)));
        }
    }
}
