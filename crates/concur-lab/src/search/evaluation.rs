//! `Evaluation` predicts and simulates one given system, without a search.

use crate::model::candidate::Candidate;
use crate::model::closed_forms::QuorumShape;
use crate::model::objective::objective_value;
use crate::model::parallel::{Progress, parallel_map};
use crate::model::placements::RankedCandidate;
use crate::model::search_space::SearchSpace;
use crate::model::text::infeasible_error;
use crate::model::trial::{Conditions, Trial, run_trial};
use crate::search::candidate_result::CandidateResult;
use crate::search::comparison::Comparison;
use crate::search::curve::{AXES, Axis, RUNS_PER_STRATEGY};
use crate::search::namespaces::check_feasible;
use crate::search::successive_halving::{Runner, SearchError};
use concur::{FailureScenario, Scenario, System, ValidationError};
use concur_simulator::load::LoadError;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A scenario's [baseline](Scenario::baseline) under its workload.
#[derive(Debug, Clone)]
pub struct Evaluation<'s> {
    space: SearchSpace<'s>,
    candidate: Candidate,
}

impl<'s> Evaluation<'s> {
    /// Resolves the baseline of a scenario.
    ///
    /// # Errors
    ///
    /// Fails if the scenario is invalid, or its baseline is missing or invalid.
    pub fn new(scenario: &'s Scenario) -> Result<Self, ValidationError> {
        let missing = || infeasible_error("baseline", "the scenario has no system to evaluate".into(), "add a `[baseline]`");
        let (space, candidate) = SearchSpace::new(scenario)?.resolve(scenario.baseline.as_ref().ok_or_else(missing)?)?;
        Ok(Self { space, candidate })
    }

    /// The runnable system, with the scenario's settings and goals.
    ///
    /// # Errors
    ///
    /// C082 if one of the scenario's namespaces cannot be placed.
    pub fn system(&self) -> Result<System, ValidationError> {
        check_feasible(&self.space)?;
        Ok(System { goals: self.space.goals, ..self.candidate.system(&self.space) })
    }

    /// Checks the losses that the scenario states, which a [`System`] does not know.
    ///
    /// # Errors
    ///
    /// C082 if one of them leaves no quorum.
    pub fn check_losses(&self) -> Result<(), ValidationError> {
        let (space, scenario) = (&self.space, self.space.scenario);
        let states_losses = space.goals.regions_lost > 0
            || scenario.candidates.survive.is_some()
            || scenario.failures.iter().any(|it| matches!(it, FailureScenario::Lose(_)));
        if !states_losses || space.survives_losses(&self.candidate.replicas, QuorumShape::of(&self.candidate)) {
            return Ok(());
        }
        let fatal_loss = space.losses.iter().find(|regions| !self.candidate.survives(regions));
        let loss = fatal_loss.map_or("one zone or region".into(), |regions| space.places.join_names(regions, "and"));
        Err(infeasible_error("baseline.regions", format!("the loss of {loss} leaves no quorum"), "spread the voters more widely"))
    }

    /// The names of the regions, by [`Sample::place`](crate::Sample::place).
    pub fn regions(&self) -> &[String] {
        &self.space.places.names
    }

    /// Each region with clients, and its write and read latency in ms by the closed forms.
    pub fn predict(&self) -> Vec<(&str, f64, f64)> {
        let Self { space, candidate } = self;
        let latencies = |&(region, _): &(usize, f64)| {
            (self.regions()[region].as_str(), space.write_ms(candidate, region, &[]), space.read_ms(candidate, region, &[]))
        };
        space.clients.iter().map(latencies).collect()
    }

    /// Simulates one run without faults.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects the run.
    pub fn simulate(&self, seed: u64) -> Result<Trial, LoadError> {
        run_trial(&self.space, &self.candidate, &Conditions::of(&self.space), seed)
    }

    /// Simulates named systems, healthy and under faults, and along the curves of `axes`. The result draws a report's figures, with the
    /// first system in place of the recommended one.
    ///
    /// # Errors
    ///
    /// Fails if there is no system, the scenarios differ in their regions or round trips, or the simulator rejects a run.
    pub fn compare(
        systems: Vec<(String, Self)>,
        first_seed: u64,
        seed_count: usize,
        axes: &[Axis],
        on_progress: impl Fn(Progress) + Sync + 's,
    ) -> Result<Comparison<'s>, SearchError> {
        let is_shared = |space: &SearchSpace<'_>| systems.iter().all(|(_, system)| system.space.places == space.places);
        let Some(space) = systems.first().map(|(_, first)| first.space.clone()).filter(is_shared) else {
            let problem = "a comparison needs systems with the same regions and round trips".into();
            return Err(infeasible_error("link", problem, "state them in the scenario").into());
        };
        let mut runner = Runner::new();
        (runner.first_seed, runner.on_progress) = (first_seed, Box::new(on_progress));
        runner.seed_count = seed_count.max(1) as u64;
        runner.expect_runs(systems.len() * (2 * seed_count + RUNS_PER_STRATEGY * axes.len() / AXES.len()));

        let (mut standings, mut given_systems) = (Vec::new(), Vec::new());
        for (name, Self { space, candidate }) in systems {
            let mut result = CandidateResult::new(RankedCandidate::new(&space, candidate));
            runner.run_round(&space, std::slice::from_mut(&mut result), 0..seed_count.max(1) as u64)?;
            runner.run_remaining_losses(&space, &mut result)?;
            standings.push(result);
            given_systems.push((name, space));
        }

        let mut comparison = Comparison {
            seen: standings.len(),
            candidates: standings.iter().map(|result| result.ranked.clone()).collect(),
            standings,
            given_systems,
            space,
            runner,
            close: false,
            curves: Vec::new(),
            crossovers: Vec::new(),
            baseline: None,
            assignments: Vec::new(),
            within_named_regions: None,
            with_other_regions: None,
            without_observers: None,
            sized_keyspaces: Vec::new(),
            keyspace_nodes: Vec::new(),
            suggestions: Default::default(),
        };
        comparison.add_curves(&comparison.contenders(), |axis| axes.contains(axis))?;
        Ok(comparison)
    }

    /// Simulates each evaluation with each seed, on every core, and returns the values of its scenario's objective. A throughput is that
    /// under the scenario's load, and not at saturation.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects a run.
    pub fn score_all(evaluations: &[Self], seeds: &[u64], on_progress: impl Fn(Progress) + Sync) -> Result<Vec<Vec<f64>>, LoadError> {
        let (done_count, total) = (AtomicUsize::new(0), evaluations.len() * seeds.len());
        let score = |evaluation: &Self, seed: u64| -> Result<f64, LoadError> {
            let trial = evaluation.simulate(seed)?;
            on_progress(Progress { done: done_count.fetch_add(1, Ordering::Relaxed) + 1, of: total });
            Ok(objective_value(evaluation.space.scenario.candidates.objective, &[trial]))
        };
        let scores = |evaluation: &Self| seeds.iter().map(|&seed| score(evaluation, seed)).collect::<Result<Vec<_>, _>>();
        parallel_map(std::thread::available_parallelism().map_or(1, usize::from), evaluations, scores).into_iter().collect()
    }
}
