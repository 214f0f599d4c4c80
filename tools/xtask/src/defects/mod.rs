//! Seeded defects: known mistakes are applied to a copy of the sources, one at a time, and the named check must fail.
//!
//! All defects are compiled into one build, in `target/defects`, and selected at run time (*mutant schemata*). `tools/defects/README.md`
//! describes the format.

mod catalog;
mod snippet;
#[cfg(test)]
mod textbook_bugs;

use crate::runner::{self, IncompleteError, Input, Progress};
use crate::shell::{
    CommandExt, command, command_line, files_below, read_file, repository_files, repository_root, target_path, write_if_changed,
};
use crate::test_programs::TestPrograms;
use anyhow::{Error, Result, ensure};
use catalog::{Check, DEFECT_VARIABLE, Defect, Sources, TestSelection};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

pub(crate) const INPUTS: &[Input] = &[
    Input::Code(&["crates", "examples", "tests/system", "tools/defects", "tools/simulations"]),
    Input::Files(&["crates/tooling/concur-simulator/tests"]),
];

/// The seed that last caught each defect. It is only a hint, because any change to the simulator can change a seed's meaning.
const SEEDS_FILE: &str = "tools/defect-seeds.json";
/// The simulator spends its time in these crates too, which the dev profile does not optimise.
const OPTIMISED_CRATES: [&str; 4] = ["concur-directory", "concur-tree", "concur-typed", "concur-zookeeper"];
/// A defect that makes its check hang counts as not caught.
const CHECK_TIMEOUT: &str = "30m";
/// The maximum number of seeds that a defect must survive, if it is expected to.
const SURVIVAL_SEEDS_MAX: u64 = 500;

/// The `defects` step of `cargo xtask ci`: every snippet occurs exactly once in its crate, inside a function, and every named test exists.
pub(crate) fn check_snippets() -> Result<()> {
    let defects = catalog::load()?;
    let sources = Sources::read(&repository_root(), &defects)?;
    let errors: Vec<String> = defects
        .iter()
        .filter_map(|defect| sources.switches(defect).and_then(|_| sources.validate_check(defect)).err())
        .map(|error| format!("{error:#}"))
        .collect();
    ensure!(errors.is_empty(), "{}\nupdate these defects in tools/defects", errors.join("\n"));
    println!("{} defects apply", defects.len());
    Ok(())
}

/// Runs the defects whose name contains one of the comma-separated texts of `name_filter`, or all.
pub(crate) fn run(name_filter: Option<&str>, seed_count: u64, progress: &Progress) -> Result<()> {
    let mut defects = catalog::load()?;
    copy_sources(Sources::read(&repository_root(), &defects)?.with_switches(&defects)?)?;
    runner::require_unchanged(INPUTS, progress)?;
    retain_matching(&mut defects, name_filter.unwrap_or_default())?;
    let programs = build(&defects)?;

    let learned_seeds_path = target_path("defects/seeds.json");
    let mut seeds = read_seeds(&repository_root().join(SEEDS_FILE))?;
    seeds.extend(read_seeds(&learned_seeds_path).unwrap_or_default());

    let mut passing_tests = BTreeSet::new();
    let mut failures = Vec::new();
    for (number, defect) in defects.iter().enumerate() {
        let result = progress.run_item(&format!("defect {} within {seed_count} seeds", defect.name), || {
            let start = Instant::now();
            let verdict = match &defect.caught_by {
                Check::Test(arguments) => catch_by_test(defect, arguments, &programs, &mut passing_tests)?,
                Check::Sweep(flags) => catch_by_sweep(defect, flags, seed_count, &mut seeds)?,
                Check::Nothing(flags) => check_survival(defect, flags, seed_count.min(SURVIVAL_SEEDS_MAX))?,
            };
            println!("{}/{} {}: {verdict} ({} s)", number + 1, defects.len(), defect.name, start.elapsed().as_secs());
            write_if_changed(&learned_seeds_path, (serde_json::to_string_pretty(&seeds)? + "\n").as_bytes())
        });
        match result {
            Ok(()) => {}
            Err(error) if error.is::<IncompleteError>() && failures.is_empty() => return Err(error),
            Err(error) if error.is::<IncompleteError>() => break,
            Err(error) => {
                println!("{}/{} {}: FAILED: {error:#}", number + 1, defects.len(), defect.name);
                failures.push(format!("{}: {} ({})", defect.name, defect.description, log_path(defect).display()));
            }
        }
    }

    if seeds != read_seeds(&repository_root().join(SEEDS_FILE))? {
        println!("to spare other clones the search, copy {} to {SEEDS_FILE}", learned_seeds_path.display());
    }
    ensure!(failures.is_empty(), "these defects were not caught, or did not survive as expected:\n  {}", failures.join("\n  "));
    println!("{} passed, 0 failed", defects.len());
    Ok(())
}

fn read_seeds(path: &Path) -> Result<BTreeMap<String, u64>> {
    Ok(serde_json::from_str(&read_file(path)?)?)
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

fn log_path(defect: &Defect) -> PathBuf {
    target_path(&format!("defects/logs/{}.log", defect.name))
}

/// Makes the copy equal to the work tree, except for the changed files.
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

/// Builds the simulator and the defects' tests. Both commands select the same packages, so each crate is compiled with one set of features.
fn build(defects: &[Defect]) -> Result<TestPrograms> {
    let mut packages = BTreeSet::from(["concur-simulations"]);
    let mut target_flags = BTreeSet::new();
    for defect in defects {
        let Check::Test(arguments) = &defect.caught_by else { continue };
        let selection = TestSelection::parse(arguments)?;
        packages.insert(selection.package);
        target_flags.insert(if selection.target == "lib" { "--lib".into() } else { format!("--test={}", selection.target) });
    }

    let cargo = |arguments: &str| {
        let mut cargo = command_line(&format!("cargo {arguments} --locked -q"));
        cargo.args(packages.iter().map(|package| format!("--package={package}")));
        cargo.args(OPTIMISED_CRATES.map(|name| format!("--config=profile.dev.package.{name}.opt-level='s'")));
        // A defect often leaves a variable unused.
        cargo.current_dir(copy_dir()).env("CARGO_TARGET_DIR", target_path("defects/build")).env("RUSTFLAGS", "--cap-lints allow");
        cargo
    };
    cargo("build --bin concur-simulations").run()?;
    if target_flags.is_empty() { Ok(TestPrograms::default()) } else { TestPrograms::build(cargo("test --no-run").args(target_flags)) }
}

/// `passing_tests` has the arguments of the tests that are known to pass without a defect. Many defects share one slow test.
fn catch_by_test(defect: &Defect, arguments: &str, programs: &TestPrograms, passing_tests: &mut BTreeSet<String>) -> Result<String> {
    let selection = TestSelection::parse(arguments)?;
    let mut tests = programs.command(selection.package, selection.target)?;
    tests.args(&selection.harness_arguments);

    // A test that already fails, or a filter that matches nothing, would prove nothing.
    if !passing_tests.contains(arguments) {
        let (code, output) = with_timeout(&tests).capture()?;
        ensure!(code == Some(0), "the test fails without the defect:\n{output}");
        ensure!(output.lines().any(|line| line.starts_with("test ") && line.ends_with(" ... ok")), "the filter matches no test");
        passing_tests.insert(arguments.to_owned());
    }

    let (code, output) = run_with_defect(defect, &tests)?;
    Ok(format!("caught by {}", parse_verdict(code, &output).map_err(Error::msg)?))
}

/// Tries the defect's last catching seed, and then searches.
fn catch_by_sweep(defect: &Defect, flags: &str, seed_count: u64, seeds: &mut BTreeMap<String, u64>) -> Result<String> {
    let replay = |seed: u64| simulator(&format!("{flags} --first {seed} --seeds 1"));
    let hinted_run = seeds.get(&defect.name).map(|&seed| run_with_defect(defect, &replay(seed))).transpose()?;
    let (code, output) = match hinted_run {
        Some(violating_run @ (Some(1), _)) => violating_run,
        _ => run_with_defect(defect, &simulator(&format!("{flags} --seeds {seed_count}")))?,
    };
    let violation = parse_verdict(code, &output).map_err(Error::msg)?;

    let seed = violation.rsplit(' ').next().unwrap_or_default().parse()?;
    let (code, output) = with_timeout(&replay(seed)).capture()?;
    ensure!(code == Some(0), "`cargo xtask check {flags} --seed {seed}` fails without a defect:\n{output}");
    seeds.insert(defect.name.clone(), seed);
    Ok(format!("caught by {violation}"))
}

fn check_survival(defect: &Defect, flags: &str, seed_count: u64) -> Result<String> {
    let (code, output) = run_with_defect(defect, &simulator(&format!("{flags} --seeds {seed_count}")))?;
    ensure!(code == Some(0), "it did not survive: {}", parse_verdict(code, &output).unwrap_or_else(|reason| reason));
    Ok(format!("survived {seed_count} seeds"))
}

fn simulator(flags: &str) -> Command {
    let mut simulator = command(target_path("defects/build/debug/concur-simulations"));
    simulator.args(flags.split_whitespace()).arg("--first-violation");
    simulator
}

fn run_with_defect(defect: &Defect, check: &Command) -> Result<(Option<i32>, String)> {
    let (code, output) = with_timeout(check).env(DEFECT_VARIABLE, &defect.name).capture()?;
    write_if_changed(&log_path(defect), output.as_bytes())?;
    Ok((code, output))
}

fn with_timeout(check: &Command) -> Command {
    let mut limited = command_line(&format!("timeout --foreground {CHECK_TIMEOUT}"));
    limited.arg(check.get_program()).args(check.get_args()).current_dir(check.get_current_dir().expect("every command has a directory"));
    limited
}

fn parse_verdict(code: Option<i32>, output: &str) -> Result<String, String> {
    let violation = output.lines().find_map(|line| line.strip_prefix("violated: "));
    let failed_test = output.lines().find_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
    match (code, violation, failed_test) {
        (Some(1), Some(check), _) | (Some(101), _, Some(check)) => Ok(check.to_owned()),
        (Some(0), ..) => Err("the check passed".into()),
        (Some(124), ..) => Err(format!("the check did not end within {CHECK_TIMEOUT}")),
        _ => Err("the check ended without a verdict".into()),
    }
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
    }
}
