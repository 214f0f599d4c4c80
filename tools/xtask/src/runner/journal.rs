//! The *journal* records which checks passed with which inputs, so that a run can be resumed and can fit a time budget.
//!
//! It is a file of JSON lines in the cache, to which all work trees append.

use super::IncompleteError;
use crate::shell::{CommandExt, cache_path, command_line};
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

/// One check's access to the journal, and its time budget.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    path: PathBuf,
    inputs_hash: u64,
    commit: String,
    /// When the inputs were hashed.
    pub(super) hashed_at: Option<SystemTime>,
    /// Whether work that has passed with these inputs is skipped.
    pub(crate) resume: bool,
    pub(crate) deadline: Option<SystemTime>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    name: String,
    inputs_hash: u64,
    commit: String,
    /// `None` withdraws an earlier pass with these inputs.
    passed_in_s: Option<u64>,
}

impl Progress {
    /// Runs an item of a long check and records its result, unless it can be skipped or the budget has ended.
    pub(crate) fn run_item(&self, name: &str, item: impl FnOnce() -> Result<()>) -> Result<()> {
        if self.can_skip(name) {
            return Ok(());
        }
        self.require_time(Duration::ZERO)?;
        self.record(name, item)
    }

    pub(crate) fn can_skip(&self, name: &str) -> bool {
        self.resume && self.current_entry(name).is_some_and(|entry| entry.passed_in_s.is_some())
    }

    pub(super) fn attach(&mut self, inputs_hash: u64, commit: &str) {
        self.path = cache_path("checks.jsonl");
        self.inputs_hash = inputs_hash;
        self.commit = commit.into();
    }

    pub(super) fn has_inputs(&self, inputs_hash: u64) -> bool {
        self.inputs_hash == inputs_hash
    }

    pub(super) fn record(&self, name: &str, check: impl FnOnce() -> Result<()>) -> Result<()> {
        // A failure or an interruption must not leave an earlier success behind.
        self.discard(name)?;
        let start = Instant::now();
        check()?;
        self.append(name, Some(start.elapsed().as_secs()))
    }

    fn discard(&self, name: &str) -> Result<()> {
        self.append(name, None)
    }

    /// Fails with an [`IncompleteError`] unless the budget has this much time left.
    pub(super) fn require_time(&self, duration: Duration) -> Result<()> {
        let has_time = self.deadline.is_none_or(|deadline| SystemTime::now() + duration < deadline);
        ensure!(has_time, IncompleteError("it does not fit the budget".into()));
        Ok(())
    }

    /// The duration of the latest pass with any inputs, or zero.
    pub(super) fn last_duration(&self, name: &str) -> Duration {
        Duration::from_secs(self.newest_entries(name).iter().find_map(|entry| entry.passed_in_s).unwrap_or(0))
    }

    pub(super) fn describe(&self, name: &str) -> String {
        let describe_pass = |entry: &Entry| Some(format!("passed at {} in {} s", entry.commit, entry.passed_in_s?));
        if let Some(entry) = self.current_entry(name) {
            return describe_pass(&entry).unwrap_or_else(|| format!("failed or did not finish at {}", entry.commit));
        }
        let earlier_pass = self.newest_entries(name).iter().find_map(describe_pass);
        earlier_pass.map_or("has not passed".into(), |pass| format!("its inputs have changed since it {pass}"))
    }

    fn current_entry(&self, name: &str) -> Option<Entry> {
        self.newest_entries(name).into_iter().find(|entry| entry.inputs_hash == self.inputs_hash)
    }

    /// A missing file or a torn line only makes a check run again.
    fn newest_entries(&self, name: &str) -> Vec<Entry> {
        let text = std::fs::read_to_string(&self.path).unwrap_or_default();
        let prefix = format!("{{\"name\":{},", serde_json::Value::from(name));
        text.lines().rev().filter(|line| line.starts_with(&prefix)).filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn append(&self, name: &str, passed_in_s: Option<u64>) -> Result<()> {
        let entry = Entry { name: name.into(), inputs_hash: self.inputs_hash, commit: self.commit.clone(), passed_in_s };
        // The line break comes first, so that a torn line cannot damage the next one.
        let line = format!("\n{}", serde_json::to_string(&entry)?);
        let write = || {
            std::fs::create_dir_all(self.path.with_file_name(""))?;
            std::fs::File::options().create(true).append(true).open(&self.path)?.write_all(line.as_bytes())
        };
        write().with_context(|| format!("cannot write {}", self.path.display()))
    }
}

pub(super) fn describe_commit() -> Result<String> {
    let commit = command_line("git rev-parse --short=8 HEAD").read_stdout()?;
    let is_clean = command_line("git status --porcelain").read_stdout()?.is_empty();
    Ok(format!("{}{}", commit.trim(), if is_clean { "" } else { ".modified" }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(dir: &tempfile::TempDir, inputs_hash: u64, commit: &str) -> Progress {
        Progress { path: dir.path().join("journal"), inputs_hash, hashed_at: None, commit: commit.into(), resume: true, deadline: None }
    }

    #[test]
    fn pass_counts_for_the_same_inputs_at_any_commit() {
        let dir = tempfile::tempdir().unwrap();
        progress(&dir, 1, "a").run_item("check", || Ok(())).unwrap();

        assert!(progress(&dir, 1, "b").can_skip("check"));
        assert!(!progress(&dir, 1, "b").can_skip("chec"));
        assert!(!progress(&dir, 2, "a").can_skip("check"));
        assert!(!Progress { resume: false, ..progress(&dir, 1, "a") }.can_skip("check"));
    }

    #[test]
    fn failure_withdraws_a_pass_even_after_a_torn_line() {
        let dir = tempfile::tempdir().unwrap();
        let progress = progress(&dir, 1, "a");
        progress.record("check", || Ok(())).unwrap();
        std::fs::write(&progress.path, std::fs::read_to_string(&progress.path).unwrap() + "\n{\"name\":\"check\",").unwrap();
        assert!(progress.can_skip("check"));

        progress.record("check", || anyhow::bail!("failed")).unwrap_err();
        assert!(!progress.can_skip("check"));
    }

    #[test]
    fn budget_uses_the_recorded_duration_of_earlier_inputs() {
        let dir = tempfile::tempdir().unwrap();
        progress(&dir, 1, "a").append("long", Some(7200)).unwrap();
        let limited = Progress { deadline: Some(SystemTime::now() + Duration::from_secs(3600)), ..progress(&dir, 2, "b") };

        assert!(limited.require_time(limited.last_duration("long")).unwrap_err().is::<IncompleteError>());
        limited.require_time(limited.last_duration("new")).unwrap();
    }
}
