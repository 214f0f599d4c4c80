//! `Schedule` decides which job may start, by the builds that it needs and the load of the running jobs.

use super::Job;
use crate::check::{Check, Load, WAITING_SLOTS};
use std::collections::BTreeMap;

pub(super) struct Schedule {
    pending: Vec<Job>,
    running: Vec<&'static Check>,
    /// Whether each finished job has passed.
    results: BTreeMap<&'static str, bool>,
}

impl Schedule {
    /// Puts the builds that the jobs need before them. A build may need only earlier ones.
    pub(super) fn new(mut jobs: Vec<Job>, builds: &'static [Check]) -> Self {
        for build in builds.iter().rev() {
            let is_selected = jobs.iter().any(|job| job.check.name == build.name);
            if !is_selected && let Some(dependent) = jobs.iter().find(|job| job.check.needs.contains(&build.name)) {
                jobs.insert(0, Job { check: build, options: dependent.options.clone() });
            }
        }
        Self { pending: jobs, running: Vec::new(), results: BTreeMap::new() }
    }

    /// Takes the first job that can start now. If a build that it needs has not passed, also returns that build's name.
    pub(super) fn start_next(&mut self) -> Option<(Job, Option<&'static str>)> {
        // Waiting jobs keep their order. Otherwise, small ones would keep overtaking a job that needs all slots.
        let waits = |check: &Check| matches!(check.load, Load::Waits(_));
        let next_waiting = self.pending.iter().map(|job| job.check).find(|check| waits(check) && self.is_ready(check));
        let is_next = |check: &Check| !waits(check) || next_waiting.is_some_and(|next| next.name == check.name);
        let position = self.pending.iter().position(|job| is_next(job.check) && self.is_ready(job.check) && self.has_room(job.check))?;

        let job = self.pending.remove(position);
        self.running.push(job.check);
        let missing_build = job.check.needs.iter().copied().find(|build| !self.results[build]);
        Some((job, missing_build))
    }

    pub(super) fn finish(&mut self, check: &Check, has_passed: bool) {
        self.running.retain(|other| other.name != check.name);
        self.results.insert(check.name, has_passed);
    }

    pub(super) fn is_finished(&self) -> bool {
        self.pending.is_empty() && self.running.is_empty()
    }

    fn is_ready(&self, check: &Check) -> bool {
        check.needs.iter().all(|build| self.results.contains_key(build))
    }

    fn has_room(&self, check: &Check) -> bool {
        let slots = |check: &Check| if let Load::Waits(slots) = check.load { slots } else { 0 };
        match check.load {
            Load::Waits(needed) => self.running.iter().copied().map(slots).sum::<usize>() + needed <= WAITING_SLOTS,
            Load::Computes => self.running.iter().all(|other| other.load != Load::Computes),
            Load::Measures => self.running.is_empty() && self.pending.iter().all(|job| job.check.load == Load::Measures),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Load::{Computes, Measures, Waits};

    const fn check(name: &'static str, load: Load) -> Check {
        Check::new(name, load, |_| Ok(()))
    }

    const BUILDS: &[Check] = &[check("debug", Computes), check("unused", Computes), check("shipped", Computes).needs(&["debug"])];
    const CHECKS: &[Check] = &[
        check("latency", Measures),
        check("throughput", Measures),
        check("lint", Waits(1)),
        check("large", Waits(3)).needs(&["shipped"]),
        check("medium", Waits(2)).needs(&["shipped"]),
        check("small", Waits(1)).needs(&["shipped"]),
        check("search", Computes),
    ];

    /// The jobs of each round, if all take the same time. Those that cannot run are in parentheses.
    fn rounds(failing: &str) -> Vec<String> {
        let mut schedule = Schedule::new(CHECKS.iter().map(|check| Job { check, options: Default::default() }).collect(), BUILDS);
        let mut rounds = Vec::new();
        while !schedule.is_finished() {
            let mut names = Vec::new();
            for (Job { check, .. }, missing_build) in Vec::from_iter(std::iter::from_fn(|| schedule.start_next())) {
                schedule.finish(check, missing_build.is_none() && check.name != failing);
                names.push(if missing_build.is_some() { format!("({})", check.name) } else { check.name.into() });
            }
            assert!(!names.is_empty(), "no job can start after {rounds:?}");
            rounds.push(names.join(" "));
        }
        rounds
    }

    #[test]
    fn waiting_jobs_run_beside_one_computing_job_and_measurements_run_alone() {
        assert_eq!(rounds(""), ["debug lint", "shipped", "large search", "medium small", "latency", "throughput"]);
    }

    #[test]
    fn failure_stops_only_the_jobs_that_need_it() {
        assert_eq!(rounds("lint"), rounds(""));
        assert_eq!(rounds("debug"), ["debug lint", "(shipped)", "(large) search", "(medium) (small)", "latency", "throughput"]);
    }
}
