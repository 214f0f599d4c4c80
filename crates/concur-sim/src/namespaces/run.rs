//! One seeded run: requests, writes and faults for a while, then healing and the final checks.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::kind::Ordering;
use crate::load::Cost;
use crate::namespaces::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::namespaces::operator::NAMES;
use crate::namespaces::residency::REGIONS;
use crate::namespaces::world::{Event, FOUNDER_COUNT, PRIMARY_NAME, Parameters, World};
use crate::outcome::{Outcome, Verdict};
use crate::panic_guard::catch_panic;
use crate::schedule::Options;
use concur_core::Rng;
use std::time::Duration;

/// How long the operator and the faults are active.
const ACTIVE_TIME: Duration = Duration::from_secs(14);
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// A run with this transition is checked only for safety.
pub(super) const QUORUM_LOST: &str = "quorum lost with a disk";

/// Runs one seed. Of the options, the strategy, the ordering and the faults apply.
pub fn run(options: &Options, seed: u64) -> Outcome {
    run_traced(options, seed, false).0
}

/// Like [`run`], and returns the trace if `is_traced`.
pub(super) fn run_traced(options: &Options, seed: u64, is_traced: bool) -> (Outcome, Vec<String>) {
    let mut rng = Rng::new(seed);
    let mut world = World::new(generate_parameters(options, &mut rng), rng, is_traced);
    let started_at = world.now;
    let result = catch_panic(|| world.run_phases(&options.faults)).and_then(|result| result);
    let outcome = Outcome {
        verdict: result.map_or_else(Verdict::Violated, |()| Verdict::Valid),
        fingerprint: world.fingerprint,
        met: world.coverage,
        completed: world.ledger.acknowledged_count,
        events: world.event_count,
        lasted: world.now.since(started_at),
    };
    (outcome, world.trace.unwrap_or_default())
}

fn generate_parameters(options: &Options, rng: &mut Rng) -> Parameters {
    let prefers_per_key = rng.chance(500_000);
    let is_per_key = options.ordering.map_or(prefers_per_key, |ordering| ordering == Ordering::PerKey);
    let mut short_or_never = |min| Duration::from_secs(if rng.chance(500_000) { rng.between(min, min + 2) } else { 600 });
    // An idle voter reports only every four seconds, and must not count as absent in between.
    let (absence_timeout, demotion_timeout) = (short_or_never(2), short_or_never(5));
    let node_count = rng.between(4, 7) as usize;
    let region_count = if rng.chance(600_000) { node_count } else { 0 };
    // Half of the machines are in each jurisdiction.
    let regions = (0..region_count).map(|_| REGIONS[rng.below(4).min(2) as usize].0).collect();
    Parameters {
        strategy: options.strategy,
        find_strategy: options.strategies,
        is_per_key: is_per_key && options.strategy.traits.order == concur_core::Ordering::Partial,
        node_count,
        regions,
        cost: Cost { sync: rng.between(200_000, 8_000_000), ..Cost::default() },
        delay: (Duration::from_micros(200), Duration::from_millis(rng.between(1, 20))),
        absence_timeout,
        demotion_timeout,
        feed_bytes_max: if rng.chance(500_000) { 1 << 10 } else { 1 << 20 },
    }
}

impl World {
    fn run_phases(&mut self, enabled_faults: &[Fault]) -> Result<(), Violation> {
        self.run_until(|world| world.check_converged())?;
        for node in FOUNDER_COUNT..self.rng.between(4, 5).min(self.nodes.len() as u64) as usize {
            let request = self.addition(node);
            self.send_request(request);
            self.run_for(WRITE_INTERVAL)?;
        }
        self.schedule_faults(enabled_faults);
        let end = self.now + ACTIVE_TIME;
        while self.now < end {
            if let Some(request) = self.rng.chance(400_000).then(|| self.random_request()).flatten() {
                self.send_request(request);
            }
            if self.rng.chance(100_000) {
                self.change_members_by_hand();
            }
            let name = self.choose(&[PRIMARY_NAME, NAMES[0], NAMES[1]]).unwrap_or(PRIMARY_NAME);
            self.write_to(name);
            self.run_for(WRITE_INTERVAL)?;
            self.check_audit_log()?;
        }
        self.heal();
        self.check_recovery()?;
        self.check_audit_log()?;
        self.ledger.groups.values().try_for_each(|history| history.decisions.check_conflicts_ordered())
    }

    /// Chooses about half of the continuous faults, and a few episodes.
    fn schedule_faults(&mut self, enabled_faults: &[Fault]) {
        let is_chosen = |fault: &Fault| (EPISODE_FAULTS.contains(fault) || self.rng.chance(500_000)) && enabled_faults.contains(fault);
        self.faults = EPISODE_FAULTS.into_iter().chain(CONTINUOUS_FAULTS).filter(is_chosen).collect();
        for _ in 0..self.rng.between(2, 7) {
            let delay = self.random_millis(0, ACTIVE_TIME.as_millis() as u64);
            self.choose(&EPISODE_FAULTS).into_iter().for_each(|fault| self.schedule(delay, Event::BeginFault(fault)));
        }
    }

    /// Waits until the cluster has converged, and every namespace has acknowledged a new write.
    fn check_recovery(&mut self) -> Result<(), Violation> {
        let first_write = self.ledger.next_write();
        self.run_until(|world| {
            // A change that was in progress may have made a group depend on the disk that was then lost.
            if world.lost_disk.is_some_and(|disk| !world.can_survive_without(disk)) {
                world.coverage.insert(QUORUM_LOST);
                return Ok(());
            }
            world.check_converged()?;
            let is_silent = |group| world.ledger.groups[&group].last_acknowledged.is_none_or(|write| write.0 < first_write.0);
            let silent_namespaces = world.ledger.directory.live_namespaces().filter(|(group, _)| is_silent(*group));
            let names: Vec<String> = silent_namespaces.map(|(_, namespace)| namespace.name.clone()).collect();
            names.iter().for_each(|name| world.write_to(name));
            if names.is_empty() { Ok(()) } else { Err(format!("{names:?} acknowledge no write")) }
        })
    }
}
