//! The runner of all checks. It adds the builds that they need, runs them side by side, and reports every failure at the end.
//!
//! Each check is a [`worker`] process with its own log. The [`schedule`] chooses the next check, and the [`journal`] records each result
//! against a hash of the check's [`inputs`].

mod inputs;
mod journal;
mod schedule;
mod summary;
pub(crate) mod worker;

pub(crate) use inputs::Input;
pub(crate) use journal::Progress;
pub(crate) use summary::IncompleteError;

use crate::check::{Check, Options, Resumption};
use crate::shell::{lock_file, target_path};
use anyhow::{Result, ensure};
use inputs::InputHasher;
use schedule::Schedule;
use std::io::Write;
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime};
use summary::{Outcome, Summary};

/// A check with its arguments.
pub(crate) struct Job {
    pub(crate) check: &'static Check,
    pub(crate) options: Options,
}

impl Job {
    fn can_skip(&self) -> bool {
        self.check.resumption != Resumption::Never && self.options.progress.can_skip(&self.command())
    }

    /// The command that runs only this job. It is also the job's name in the journal.
    fn command(&self) -> String {
        let variables = ["CONCUR_SEED", "CONCUR_TEST_WRITE"].map(|name| Some(format!("{name}={} ", std::env::var(name).ok()?)));
        let variables: String = variables.into_iter().flatten().collect();
        if self.check.is_build() || self.check.name.starts_with("ci/") {
            return format!("{variables}cargo xtask ci {}", self.check.name.trim_start_matches("ci/"));
        }

        let count = self.check.count.map(|_| format!("={}", self.options.count)).unwrap_or_default();
        let filter = self.options.filter.as_ref().map(|only| format!(" --only {only}")).unwrap_or_default();
        let quick = if self.options.is_quick { " --quick" } else { "" };
        let debug = if self.options.is_debug { " --debug" } else { "" };
        format!("{variables}cargo xtask full {}{count}{filter}{quick}{debug}", self.check.name)
    }
}

/// Runs the jobs, and those of `builds` that they need. A failure stops only the jobs that need the failed build.
pub(crate) fn run(mut jobs: Vec<Job>, builds: &'static [Check]) -> Result<()> {
    // Two runs would overwrite each other's logs and programs.
    let _lock = lock_file(&target_path("checks/lock"))?;
    let mut summary = Summary::new();
    attach_journal(&mut jobs)?;
    for job in jobs.extract_if(.., |job| job.can_skip()) {
        summary.add(&job, Outcome::Unchanged, Duration::ZERO);
    }

    let mut schedule = Schedule::new(jobs, builds);
    let (sender, results) = mpsc::channel();
    loop {
        while let Some((job, missing_build)) = schedule.start_next() {
            let sender = sender.clone();
            std::thread::spawn(move || {
                let start = Instant::now();
                let outcome = match missing_build {
                    Some(build) => Outcome::Incomplete(format!("it needs `{build}`")),
                    None => run_job(&job).into(),
                };
                sender.send((job, outcome, start.elapsed())).expect("the runner waits for every job");
            });
        }
        if schedule.is_finished() {
            return summary.finish();
        }

        let (job, outcome, duration) = results.recv()?;
        schedule.finish(job.check, outcome == Outcome::Passed);
        summary.add(&job, outcome, duration);
    }
}

/// Prints whether each job has passed with its current inputs, and how long it took.
pub(crate) fn print_status(mut jobs: Vec<Job>) -> Result<()> {
    attach_journal(&mut jobs)?;
    for job in jobs {
        if writeln!(std::io::stdout(), "{:<18}{}", job.check.name, job.options.progress.describe(&job.command())).is_err() {
            break;
        }
    }
    Ok(())
}

/// Fails if the inputs were edited since the run began. A check that records items calls this once it has copied or built its sources.
pub(crate) fn require_unchanged(inputs: &[Input], progress: &Progress) -> Result<()> {
    let is_unchanged = progress.has_inputs(InputHasher::for_repository(progress.hashed_at)?.hash(inputs)?);
    ensure!(is_unchanged, IncompleteError("its sources were edited during the run".into()));
    Ok(())
}

fn attach_journal(jobs: &mut [Job]) -> Result<()> {
    let hashed_at = SystemTime::now();
    let mut hasher = InputHasher::for_repository(None)?;
    let commit = journal::describe_commit()?;
    for job in jobs {
        job.options.progress.attach(hasher.hash(job.check.inputs)?, &commit);
        job.options.progress.hashed_at = Some(hashed_at);
    }
    Ok(())
}

fn run_job(job: &Job) -> Result<()> {
    let progress = &job.options.progress;
    if job.check.is_build() {
        progress.require_time(Duration::ZERO)?;
        return worker::run(job);
    }

    let command = job.command();
    let can_stop_early = job.check.resumption == Resumption::ByItem;
    progress.require_time(if can_stop_early { Duration::ZERO } else { progress.last_duration(&command) })?;

    // After an edit during the run, it is unknown which version has passed. The pass is then reported, but not recorded.
    let mut is_edited = false;
    let result = progress.record(&command, || {
        worker::run(job)?;
        require_unchanged(job.check.inputs, progress).inspect_err(|_| is_edited = true)
    });
    if is_edited { Ok(()) } else { result }
}
