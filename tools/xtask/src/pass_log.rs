//! `PassLog` records which long checks passed at which commit, so that a run can be resumed and can fit a time budget.

use crate::shell::{CommandExt, command_line, read_file, target_path, write_if_changed};
use crate::summary::IncompleteError;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PassLog {
    path: PathBuf,
    /// The commit at the start of the run, unless the work tree differed from it.
    commit: Option<String>,
    /// Whether checks that passed at this commit are skipped.
    pub(crate) resume: bool,
    pub(crate) deadline: Option<Instant>,
}

/// The latest successful run of a check.
#[derive(Serialize, Deserialize)]
struct Pass {
    commit: Option<String>,
    duration_s: u64,
}

impl PassLog {
    /// Selects the file in the target directory, and the current commit.
    pub(crate) fn attach_to_work_tree(&mut self) -> Result<()> {
        let is_clean = command_line("git status --porcelain").read_stdout()?.is_empty();
        let commit = command_line("git rev-parse --short=8 HEAD").read_stdout()?;
        (self.path, self.commit) = (target_path("passed.json"), is_clean.then(|| commit.trim().to_owned()));
        Ok(())
    }

    pub(crate) fn commit(&self) -> Option<&str> {
        self.commit.as_deref()
    }

    /// Runs a check and records its success, unless it has passed already or would exceed the budget.
    ///
    /// The `estimate` counts until the check has a recorded duration. A check that stops at the deadline by itself has none.
    pub(crate) fn run(&self, name: &str, estimate: Option<Duration>, check: impl FnOnce() -> Result<()>) -> Result<()> {
        let previous = self.read()?.remove(name);
        if self.resume && self.commit.is_some() && previous.as_ref().is_some_and(|pass| pass.commit == self.commit) {
            println!("already passed at this commit: {name}");
            return Ok(());
        }
        let expected = estimate.map(|estimate| previous.map_or(estimate, |pass| Duration::from_secs(pass.duration_s)));
        self.require_time(expected.unwrap_or_default())?;
        // A failure or an interruption must not leave an earlier success behind.
        self.update(|passes| passes.remove(name))?;
        let start = Instant::now();
        check()?;
        self.update(|passes| passes.insert(name.into(), Pass { commit: self.commit.clone(), duration_s: start.elapsed().as_secs() }))
    }

    /// Fails with an [`IncompleteError`] unless the budget has this much time left.
    pub(crate) fn require_time(&self, duration: Duration) -> Result<()> {
        match self.deadline {
            Some(deadline) if Instant::now() + duration >= deadline => {
                Err(IncompleteError("over budget; --resume continues".into()).into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn describe(&self, name: &str) -> Result<String> {
        let Some(Pass { commit, duration_s }) = self.read()?.remove(name) else { return Ok("has not passed".into()) };
        Ok(match &commit {
            None => format!("passed with uncommitted changes, in {duration_s} s"),
            Some(_) if commit == self.commit => format!("passed at this commit, in {duration_s} s"),
            Some(commit) => format!("passed at {commit}, in {duration_s} s"),
        })
    }

    fn read(&self) -> Result<BTreeMap<String, Pass>> {
        if !self.path.exists() {
            return Ok(BTreeMap::new());
        }
        serde_json::from_str(&read_file(&self.path)?).with_context(|| format!("{} is malformed; delete it", self.path.display()))
    }

    fn update(&self, change: impl FnOnce(&mut BTreeMap<String, Pass>) -> Option<Pass>) -> Result<()> {
        let mut passes = self.read()?;
        change(&mut passes);
        write_if_changed(&self.path, &serde_json::to_vec_pretty(&passes)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn runs_check(log: &PassLog) -> bool {
        let mut has_run = false;
        let result = log.run("check", Some(2 * HOUR), || {
            has_run = true;
            Ok(())
        });
        assert!(result.err().is_none_or(|error| error.is::<IncompleteError>()));
        has_run
    }

    #[test]
    fn only_a_success_at_the_same_commit_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let at =
            |commit: Option<&str>| PassLog { path: dir.path().join("log"), commit: commit.map(Into::into), resume: true, deadline: None };
        assert_eq!([None, None, Some("a"), Some("a"), Some("b")].map(|commit| runs_check(&at(commit))), [true, true, true, false, true]);
        assert!(PassLog { resume: false, ..at(Some("b")) }.run("check", None, || anyhow::bail!("failed")).is_err());
        assert!(runs_check(&at(Some("b"))));
    }

    #[test]
    fn budget_uses_the_estimate_until_a_duration_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let unlimited = PassLog { path: dir.path().join("log"), ..PassLog::default() };
        let limited = PassLog { deadline: Some(Instant::now() + HOUR), ..unlimited.clone() };
        assert_eq!([&limited, &unlimited, &limited].map(runs_check), [false, true, true]);
    }
}
