//! Runs in which operators apply random systems to a cluster with a list of nodes, while clients write and faults occur.
//!
//! The planner and the rollout are the product's. `systems` generates what is applied, and `operator` applies it as `concur apply` does.
//! The checkers use none of the planner's arithmetic: `tolerance` and `residency` check every epoch, `goal` checks the result, and
//! `forecast` checks the moves that a plan announces for a retired and a new node.

mod forecast;
mod goal;
pub(super) mod operator;
mod residency;
mod systems;
pub(super) mod tolerance;
mod zones;

use crate::namespaces::apply::forecast::ForecastExt;
use crate::namespaces::apply::goal::GoalExt;
use crate::namespaces::apply::operator::ApplyOperatorExt;
use crate::namespaces::apply::residency::ConsentExt;
use crate::namespaces::apply::tolerance::ToleranceExt;
use crate::namespaces::apply_state::{Consenting, Operator, Progress};
use crate::namespaces::clients::ClientsExt;
use crate::namespaces::convergence::CONVERGENCE_TIMEOUT;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::faults::FaultsExt;
use crate::namespaces::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::process::ProcessExt;
use crate::namespaces::residency::ResidencyExt;
use crate::namespaces::run::RunExt;
use crate::namespaces::run::{CLIENT, LONG_TIMEOUT, QUORUM_LOST, new_script, run_world, short_or_long_timeout};
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{FOUNDER_COUNT, PRIMARY_ID, World};
use crate::script::{Script, TURN_DURATION, Turns};
use crate::suite::Suite;
use concur_base::{GroupId, Rng};
use concur_directory::apply::ClusterSpec;
use concur_directory::{AdminRequest, Command};
use concur_peers::Configuration;
use concur_simulator::kind::Ordering;
use concur_simulator::{Options, Outcome, Violation, node_index, node_name};
use easy_ext::ext;
use std::sync::Arc;
use std::time::Duration;
use systems::SystemGenerator;

/// The faults end after this long, or once the operators have finished.
const ACTIVE_TIME: Duration = Duration::from_secs(14);
/// Most plans take a few seconds, so the episodes begin early.
const EPISODE_START_MS_MAX: u64 = 6000;
/// The interval at which the operators act.
const TICK: Duration = Duration::from_millis(50);

pub(crate) const SUITE: Suite = Suite {
    flag: "--apply",
    generate,
    run: |script, is_recorded| run_world(script, is_recorded, 1_000_000, |world| world.run_systems(Turns::of(script))),
    covering_seeds_min: 500,
    has_disks: true,
    continuous_faults: &CONTINUOUS_FAULTS,
    episode_faults: &EPISODE_FAULTS,
    situations: &[
        "second system reached",
        "refused as invalid",
        "refused for lack of consent",
        "consent to residency used",
        "consent to tolerance used",
        "consent to clients used",
        "operator killed",
        "apply repeated",
        "step delayed",
        "step lost",
        "stale step refused",
        "stale listing",
        "operators raced",
        "rival noticed",
        "region declared",
        "namespace created",
        "namespace left unmanaged",
        "route added",
        "route changed",
        "scope changed",
        "observers changed",
        "voters preferred",
        "strategy switched",
        "quorums changed",
        "rule changed",
        "member replaced",
        "voters swapped",
        "voters swapped under fixed sizes",
        "voters moved at equal count",
        "preferred voter replaced",
        "voter rebuilt",
        "rebuild excused",
        "zone stated",
        "zone survived",
        "region survived",
        "either region survived",
        "voter placed in lead",
        "moves of a retirement forecast",
        "moves to a new node forecast",
    ],
    rare_situations: &["substitute excused", "valid system refused", "other moves than forecast", QUORUM_LOST],
};

/// Runs one seed. Of the options, the ordering and the faults apply. The systems choose the strategy more often than any other.
pub fn run(options: &Options, seed: u64) -> Outcome {
    SUITE.run_seed(options, seed)
}

fn generate(options: &Options, seed: u64) -> Script {
    let rng = &mut Rng::new(seed ^ 0x5eed_a991_7000);
    let mut script = new_script(options, seed, rng.between(5, 9) as usize, rng);
    script.schedule.ordering = options.ordering.unwrap_or(if rng.chance(500_000) { Ordering::PerKey } else { Ordering::Total });
    script.schedule.tuning.absence_max = Some(short_or_long_timeout(5, rng));
    script.add_turns(CLIENT + 1, ACTIVE_TIME);

    for _ in 0..rng.between(1, 5) {
        let fault = EPISODE_FAULTS[rng.below(EPISODE_FAULTS.len() as u64) as usize];
        script.add_episode(fault, rng.below(EPISODE_START_MS_MAX), rng.between(250, 6000), rng);
    }
    script.finish_faults(&CONTINUOUS_FAULTS, options, rng);
    script
}

#[ext(ApplyExt)]
pub(super) impl World<'_> {
    fn run_systems(&mut self, turns: Turns) -> Result<(), Violation> {
        // The systems have random numbers of their own, so that they stay the same while a failure is shrunk.
        let mut rng = Rng::new(self.schedule.seed ^ 0x5eed_a991_5157);
        let is_first_under_faults = rng.chance(300_000);
        let has_rival = rng.chance(300_000);
        let changes_nodes = rng.chance(400_000);
        let mut generator = SystemGenerator::new(self.schedule, self.is_per_key(), rng);
        let first = generator.first_system();
        let mut second = generator.next_system(&first);
        let is_second_valid = !generator.maybe_invalidate(&mut second);

        self.run.apply.turns = turns;
        self.found_listed_cluster(generator.node_regions())?;
        if is_first_under_faults {
            self.begin_faults();
        }
        let mut goal = None;
        if self.apply_alone(&first, true, Consenting::Always)? {
            goal = Some(first.clone());
        }
        if !is_first_under_faults {
            self.await_goal(goal.as_ref())?;
            self.begin_faults();
        }

        let is_second_applied = if has_rival {
            self.race([second.clone(), generator.rival_system(&first, &second)])?;
            goal = None;
            self.await_goal(None)?;
            self.apply_alone(&second, is_second_valid, Consenting::Always)?
        } else {
            self.apply_alone(&second, is_second_valid, Consenting::Mostly)?
        };
        if is_second_applied {
            goal = Some(systems::with_unmanaged(second, goal));
        }

        self.end_faults();
        self.await_goal(goal.as_ref())?;
        if !self.depends_on_lost_disk() {
            self.coverage.extend(is_second_applied.then_some("second system reached"));
            self.lose_preferred_voter(goal.as_ref())?;
            if changes_nodes {
                self.retire_and_add_node()?;
            }
        }
        self.check_recovery()?;
        self.check_audit_log()?;
        self.run.ledger.groups.values().try_for_each(|history| history.decisions.check_conflicts_ordered())
    }

    /// Starts every machine with a list of the others, and waits until all hold the primary namespace.
    fn found_listed_cluster(&mut self, regions: &[&str]) -> Result<(), Violation> {
        self.run.has_node_list = true;
        for (host, region) in self.run.hosts.iter_mut().zip(regions) {
            host.identity.region = (*region).into();
        }
        self.found_cluster()?;

        self.run_until(CONVERGENCE_TIMEOUT, |world| {
            let Some(node) = (FOUNDER_COUNT..world.nodes.len()).find(|&node| !world.run.hosts[node].was_listed) else {
                return world.check_converged().and_then(|()| world.check_primary_is_settled());
            };
            world.send_request(AdminRequest::AddNode(world.run.hosts[node].identity.clone()));
            Err(format!("{} is not listed", node_name(node)))
        })?;
        self.reset_bounds();
        self.run.apply.is_enabled = true;
        Ok(())
    }

    /// Lets one operator apply a system. Returns whether it has been applied, and not refused.
    fn apply_alone(&mut self, system: &ClusterSpec, is_valid: bool, consenting: Consenting) -> Result<bool, Violation> {
        self.reset_bounds();
        let operator = self.run.apply.operators.len();
        self.run.apply.operators.push(Operator::new(system.clone(), consenting, self.now));
        self.run_operators()?;

        match &self.run.apply.operators[operator].progress {
            Progress::Done if !is_valid && self.run.apply.operators[0].has_started => {
                Err(Violation::new("refusal", "a system that changes an immutable field or breaks its own rule was applied"))
            }
            Progress::Done => Ok(true),
            Progress::Invalid => {
                self.coverage.insert(if is_valid { "valid system refused" } else { "refused as invalid" });
                Ok(false)
            }
            _ => Ok(false),
        }
    }

    /// Lets two operators apply different systems at about the same time. The faults end with the race.
    fn race(&mut self, systems: [ClusterSpec; 2]) -> Result<(), Violation> {
        self.reset_bounds();
        for system in systems {
            let delay = if self.rng.chance(500_000) { Duration::ZERO } else { self.random_millis(0, 1500) };
            let mut operator = Operator::new(system, Consenting::Mostly, self.now + delay);
            operator.has_rival = true;
            self.run.apply.operators.push(operator);
        }
        self.run_operators()?;
        self.end_faults();
        // The last requests may still be on their way.
        self.run_for(operator::STEP_DELAY_MAX)
    }

    /// Runs until every operator has finished.
    fn run_operators(&mut self) -> Result<(), Violation> {
        let deadline = self.now + ACTIVE_TIME + CONVERGENCE_TIMEOUT;
        while let Some(busy) = self.run.apply.operators.iter().find(|operator| operator.is_busy()) {
            if self.now >= deadline {
                return Err(Violation::new("liveness", format!("an apply does not end: {}", busy.status)));
            }
            if self.is_healed && self.depends_on_lost_disk() {
                return Ok(());
            }
            for operator in 0..self.run.apply.operators.len() {
                self.advance_operator(operator)?;
            }
            self.tick()?;
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Violation> {
        if let Some(start) = self.run.apply.fault_start.filter(|_| !self.is_healed) {
            let elapsed = self.now.since(start);
            let is_new_turn = elapsed.as_millis() % TURN_DURATION.as_millis() < TICK.as_millis();
            if is_new_turn && self.run.apply.turns.take(CLIENT, elapsed, &mut self.rng) {
                self.write_to_any_namespace();
                self.check_audit_log()?;
            }
            if elapsed >= ACTIVE_TIME {
                self.end_faults();
            }
        }
        self.confirm_txn_scopes();
        self.run_for(TICK)?;

        match self.run.ledger.groups.values().find(|history| history.is_removed) {
            Some(history) => Err(Violation::new("removed", format!("the namespace {} was removed", history.name))),
            None => Ok(()),
        }
    }

    fn begin_faults(&mut self) {
        // Otherwise the namespaces that the first system has created would move without data.
        for name in self.namespace_names() {
            self.write_to(&name);
        }
        self.run.apply.fault_start = Some(self.now);
        self.schedule_episodes();
    }

    fn end_faults(&mut self) {
        if !self.is_healed {
            self.heal_machines();
        }
    }

    /// Whether a change that was in progress has made a group depend on the disk that was then lost. Only safety is checked then.
    fn depends_on_lost_disk(&mut self) -> bool {
        let depends_on_lost_disk = self.run.lost_disk.is_some_and(|disk| !self.can_survive_without(disk));
        self.coverage.extend(depends_on_lost_disk.then_some(QUORUM_LOST));
        depends_on_lost_disk
    }

    fn namespace_names(&self) -> Vec<String> {
        self.run.ledger.directory.live_namespaces().map(|(_, namespace)| namespace.name.clone()).collect()
    }

    fn write_to_any_namespace(&mut self) {
        if let Some(name) = self.choose(&self.namespace_names()) {
            self.write_to(&name);
        }
    }

    /// Stands in for the leaders of stores, which confirm a scope once no transaction needs the previous one. These runs have none.
    fn confirm_txn_scopes(&mut self) {
        let directory = &self.run.ledger.directory;
        let pending = directory.live_namespaces().filter(|(id, _)| directory.is_txn_scope_pending(*id));
        let orders = Vec::from_iter(pending.filter_map(|(id, _)| Some((id, directory.scope_order(id)?.version))));
        for (id, version) in orders {
            if self.run.apply.scope_reports.get(&id).is_some_and(|at| self.now.since(*at) < TURN_DURATION) {
                continue;
            }
            if let Some(node) = self.choose_node(|world, node| world.replica(node, id).is_some()) {
                self.run.apply.scope_reports.insert(id, self.now);
                self.execute(node, Command::ReportTxnScope { id, version, is_applied: true });
            }
        }
    }

    /// Stops a preferred voter of the primary namespace until an observer has its vote, and then lets it take the vote back.
    fn lose_preferred_voter(&mut self, goal: Option<&ClusterSpec>) -> Result<(), Violation> {
        let before = self.latest_configuration(PRIMARY_ID);
        let voters = voter_names(&before);
        let has_spare_node = voters.len() < self.nodes.len();
        let can_be_replaced = self.run.absence_timeout < LONG_TIMEOUT && has_spare_node && self.tolerance_of(&before).nodes > 0;
        if !can_be_replaced || !goal.is_some_and(systems::has_preferred_voters) {
            return Ok(());
        }

        self.reset_bounds();
        let lost = self.choose(&voters).expect("a group has voters");
        let node = node_index(&lost);
        self.kill_process(node, self.now + LONG_TIMEOUT);
        self.run_until(CONVERGENCE_TIMEOUT, |world| {
            let present = voter_names(&world.latest_configuration(PRIMARY_ID));
            if present.contains(&lost) || present.len() < voters.len() {
                return Err(format!("the primary namespace has the voters {present:?}, and has not replaced {lost}"));
            }
            Ok(())
        })?;
        self.coverage.insert("preferred voter replaced");

        self.nodes[node].down_until = self.now;
        self.restart_node(node)?;
        self.await_goal(goal)
    }

    /// Makes the present state the start against which later epochs are checked.
    fn reset_bounds(&mut self) {
        self.reset_tolerance_bounds();
        self.reset_residency_bounds();
    }

    /// Checks a namespace's new epoch against the start and the consents.
    fn check_applied_epoch(&mut self, group: GroupId, next: &Configuration) -> Result<(), Violation> {
        self.check_epoch_residency(group, next)?;
        self.check_epoch_tolerance(group, next)
    }

    fn latest_configuration(&self, group: GroupId) -> Arc<Configuration> {
        self.run.ledger.groups[&group].latest().expect("the namespace has started").clone()
    }
}

fn voter_names(configuration: &Configuration) -> Vec<String> {
    configuration.members.iter().filter(|member| member.role.votes()).map(|member| member.name.clone()).collect()
}
