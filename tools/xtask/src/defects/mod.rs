//! Seeded defects: known mistakes are applied to a copy of the sources, one at a time, and the named check must fail.
//!
//! All defects share one copy and one build, in `target/defects`. Those inside functions are compiled in together, and selected at run time
//! (*mutant schemata*), so only the others need a rebuild. `tools/defects/README.md` describes the format.

mod catalog;
mod snippet;

use crate::pass_log::PassLog;
use crate::shell::{CommandExt, command, files_below, read_file, repository_files, repository_root, target_path, write_if_changed};
use anyhow::{Context, Result, ensure};
use catalog::{Check, DEFECT_VARIABLE, Defect, Sources};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// A defect that makes its check hang counts as not caught.
const CHECK_TIMEOUT: &str = "30m";
/// The maximum number of seeds that a defect must survive, if it is expected to.
const SURVIVAL_SEEDS_MAX: u64 = 500;

/// The `defects` step of `cargo xtask ci`: every snippet occurs exactly once in its crate, and every named test exists.
pub(crate) fn check_snippets() -> Result<()> {
    let (defects, sources) = (catalog::load()?, Sources::read(&repository_root())?);
    let errors: Vec<String> = defects
        .iter()
        .filter_map(|defect| sources.apply(defect).and_then(|_| sources.validate_check(defect)).err())
        .map(|error| format!("{error:#}"))
        .collect();
    ensure!(errors.is_empty(), "{}\nupdate these defects in tools/defects", errors.join("\n"));
    println!("{} defects apply", defects.len());
    Ok(())
}

/// Runs the defects whose name contains one of the comma-separated texts of `name_filter`, or all.
pub(crate) fn run(name_filter: Option<&str>, seeds: u64, pass_log: &PassLog) -> Result<()> {
    let (mut defects, sources) = (catalog::load()?, Sources::read(&repository_root())?);
    let (mut switches, mut rebuilt_defects) = (Vec::new(), BTreeSet::new());
    for defect in &defects {
        match sources.switches(defect)? {
            Some(splices) => switches.extend(splices),
            None => rebuilt_defects.extend([defect.name.clone()]),
        }
    }
    let needs_rebuild = |defect: &Defect| rebuilt_defects.contains(&defect.name);
    retain_matching(&mut defects, name_filter.unwrap_or_default())?;
    // Grouping the defects by crate minimises rebuilds.
    defects.sort_by_key(|defect| (needs_rebuild(defect), defect.edits[0].package.clone(), matches!(defect.caught_by, Check::Test(_))));

    std::fs::create_dir_all(target_path("defects/logs"))?;
    let lock = File::create(target_path("defects/lock"))?;
    lock.try_lock().context("another run of the defects uses target/defects")?;
    copy_sources(catalog::splice_files(switches)?.into_iter().collect())?;

    let journal_path = target_path("defects/caught.txt");
    let journal = std::fs::read_to_string(&journal_path).unwrap_or_default();
    let was_caught = |defect: &Defect| journal.lines().any(|line| line.starts_with(&journal_key(defect, pass_log)));
    let (already_caught, pending): (Vec<_>, Vec<_>) = defects.iter().partition(|defect| pass_log.resume && was_caught(defect));
    // A run of some defects leaves the results of the others for a later `--resume`.
    let is_kept = |line: &&str| pending.iter().all(|defect| line.split(' ').next() != Some(&defect.name));
    std::fs::write(&journal_path, journal.split_inclusive('\n').filter(is_kept).collect::<String>())?;
    let mut journal = File::options().append(true).open(&journal_path)?;
    if pass_log.resume {
        println!("{} defects were caught before, {} remain", already_caught.len(), pending.len());
    }

    check_baseline(&pending)?;
    if pending.iter().any(|defect| matches!(defect.caught_by, Check::Sweep(_))) {
        cargo("build -q -p concur-sim --example check").run()?;
        std::fs::copy(target_path("defects/build/debug/examples/check"), baseline_simulator())?;
    }
    let mut missed_defects = Vec::new();
    for (number, defect) in pending.iter().enumerate() {
        if let Err(over_budget) = pass_log.require_time(Duration::ZERO) {
            ensure!(missed_defects.is_empty(), "{over_budget}. These defects failed:\n  {}", missed_defects.join("\n  "));
            return Err(over_budget);
        }
        let start = Instant::now();
        let mut files = if needs_rebuild(defect) { sources.apply(defect)? } else { Vec::new() };
        swap_with_copy(&mut files)?;
        let result = try_defect(defect, seeds)?;
        swap_with_copy(&mut files)?;
        let (failure, success) =
            if matches!(defect.caught_by, Check::Nothing(_)) { ("NOT SURVIVED", "survived") } else { ("NOT CAUGHT", "caught by") };
        let text = result.as_ref().map_or_else(|reason| format!("{failure}: {reason}"), |check| format!("{success} {check}"));
        println!("{}/{} {}: {text} ({} s)", number + 1, pending.len(), defect.name, start.elapsed().as_secs());
        match result {
            Ok(check) => writeln!(journal, "{} {check}", journal_key(defect, pass_log))?,
            Err(_) => missed_defects.push(format!("{}: {} ({})", defect.name, defect.description, log_path(defect).display())),
        }
    }
    println!("{} passed, {} failed", defects.len() - missed_defects.len(), missed_defects.len());
    ensure!(missed_defects.is_empty(), "these defects were not caught, or did not survive as expected:\n  {}", missed_defects.join("\n  "));
    Ok(())
}

fn retain_matching(defects: &mut Vec<Defect>, name_filter: &str) -> Result<()> {
    let texts = Vec::from_iter(name_filter.split(',').map(str::trim).filter(|text| !text.is_empty()));
    for text in &texts {
        ensure!(defects.iter().any(|defect| defect.name.contains(text)), "no defect's name contains {text:?}");
    }
    defects.retain(|defect| texts.is_empty() || texts.iter().any(|text| defect.name.contains(text)));
    Ok(())
}

fn copy_dir() -> PathBuf {
    target_path("defects/tree")
}

/// The simulator without any defect.
fn baseline_simulator() -> PathBuf {
    target_path("defects/baseline-check")
}

fn log_path(defect: &Defect) -> PathBuf {
    target_path(&format!("defects/logs/{}.log", defect.name))
}

/// Identifies a defect's definition and the commit, so that `--resume` repeats the defect if either has changed.
fn journal_key(defect: &Defect, pass_log: &PassLog) -> String {
    let mut hasher = DefaultHasher::new();
    format!("{:?}", (&defect.caught_by, &defect.edits, pass_log.commit())).hash(&mut hasher);
    format!("{} {:016x}", defect.name, hasher.finish())
}

/// Makes the copy equal to the work tree, except for the changed files. This also removes a defect that an interrupted run left in it.
fn copy_sources(changed_files: BTreeMap<&Path, String>) -> Result<()> {
    let files: BTreeSet<PathBuf> = repository_files()?.into_iter().collect();
    for file in &files {
        let path = repository_root().join(file);
        write_if_changed(&copy_dir().join(file), changed_files.get(&*path).map(String::as_bytes).unwrap_or(&std::fs::read(&path)?))?;
    }
    for path in files_below(&copy_dir())? {
        if !files.contains(path.strip_prefix(copy_dir())?) {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Exchanges these texts with those of the files' copies.
fn swap_with_copy(files: &mut [(&Path, String)]) -> Result<()> {
    for (path, text) in files {
        let path = copy_dir().join(path.strip_prefix(repository_root())?);
        std::fs::write(&path, std::mem::replace(text, read_file(&path)?))?;
    }
    Ok(())
}

/// Checks that each test passes without its defect. A test that already fails, or a filter that matches nothing, would prove nothing.
fn check_baseline(defects: &[&Defect]) -> Result<()> {
    let tests = defects.iter().filter_map(|defect| if let Check::Test(arguments) = &defect.caught_by { Some(arguments) } else { None });
    let tests: BTreeSet<&String> = tests.collect();
    if !tests.is_empty() {
        println!("running {} tests without their defects", tests.len());
    }
    for arguments in tests {
        let (code, output) = cargo(&format!("test {arguments}")).capture()?;
        ensure!(code == Some(0), "`cargo test {arguments}` fails without a defect:\n{output}");
        let has_passed_tests = output.lines().any(|line| line.starts_with("test ") && line.ends_with(" ... ok"));
        ensure!(has_passed_tests, "`cargo test {arguments}` matches no test");
    }
    Ok(())
}

/// Returns the check that caught the defect, or that it survived as expected. Otherwise returns what happened instead.
fn try_defect(defect: &Defect, seeds: u64) -> Result<Result<String, String>> {
    let seeds = if matches!(defect.caught_by, Check::Nothing(_)) { seeds.min(SURVIVAL_SEEDS_MAX) } else { seeds };
    let mut check = match &defect.caught_by {
        Check::Sweep(flags) | Check::Nothing(flags) => {
            cargo(&format!("run -q -p concur-sim --example check -- {flags} --seeds {seeds} --first-violation"))
        }
        Check::Test(arguments) => cargo(&format!("test {arguments}")),
    };
    let (code, output) = check.env(DEFECT_VARIABLE, &defect.name).capture()?;
    std::fs::write(log_path(defect), &output)?;
    let verdict = parse_verdict(code, &output);
    if matches!(defect.caught_by, Check::Nothing(_)) {
        return Ok(if code == Some(0) { Ok(format!("{seeds} seeds")) } else { Err(verdict.unwrap_or_else(|reason| reason)) });
    }
    if let (Check::Sweep(flags), Ok(violation)) = (&defect.caught_by, &verdict) {
        let seed = violation.rsplit(' ').next().unwrap_or_default();
        let replay = format!("{flags} --first {seed} --seeds 1 --first-violation");
        let (code, output) = command(baseline_simulator()).args(replay.split_whitespace()).capture()?;
        ensure!(code == Some(0), "`concur check {flags} --seed {seed}` fails without a defect:\n{output}");
    }
    Ok(verdict)
}

fn parse_verdict(code: Option<i32>, output: &str) -> Result<String, String> {
    let violation = output.lines().find_map(|line| line.strip_prefix("violated: "));
    let failed_test = output.lines().find_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
    match (code, violation, failed_test) {
        (Some(1), Some(check), _) | (Some(101), _, Some(check)) => Ok(check.to_owned()),
        (Some(0), ..) => Err("the check passed".into()),
        (Some(124), ..) => Err(format!("the check did not end within {CHECK_TIMEOUT}")),
        _ if output.contains("could not compile") => Err("it does not compile".into()),
        _ => Err("the check ended without a verdict".into()),
    }
}

fn cargo(arguments: &str) -> Command {
    let mut command = command("cargo");
    // As Cargo's runner, `timeout` ends the test binary itself. Around Cargo, it would leave that binary running.
    command.args(["--config", &format!("target.'cfg(all())'.runner = 'timeout --foreground {CHECK_TIMEOUT}'")]);
    command.args(arguments.split_whitespace());
    command.current_dir(copy_dir()).env("CARGO_TARGET_DIR", target_path("defects/build")).env("CARGO_INCREMENTAL", "1");
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_selects_several_defects_and_rejects_a_mistyped_one() {
        let mut defects = catalog::load().unwrap();
        assert!(retain_matching(&mut defects, "raft,rfat").is_err());
        retain_matching(&mut defects, "raft-old-term-committed, epaxos-noop-forgets-conflict,").unwrap();
        retain_matching(&mut defects, "").unwrap();
        assert_eq!(defects.len(), 2);
    }

    #[test]
    fn only_a_violation_or_a_failed_test_catches_a_defect() {
        assert_eq!(parse_verdict(Some(1), "violated: agreement at seed 3\ndetails").unwrap(), "agreement at seed 3");
        assert_eq!(parse_verdict(Some(101), "test a::b ... ok\ntest a::c ... FAILED").unwrap(), "a::c");
        assert!(parse_verdict(Some(0), "valid: 100 seeds").is_err());
        assert!(parse_verdict(Some(2), "unknown: out of budget at seed 3").is_err());
        assert_eq!(parse_verdict(Some(101), "error: could not compile `concur-kv`").unwrap_err(), "it does not compile");
    }
}
