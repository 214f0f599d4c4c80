//! The part `delays`: the tests on real processes, with random delays of their starts and beside a busy thread.
//!
//! A test that lacks a wait fails about once in 600 ordinary runs. Under these conditions it usually fails within a few seeds.

use crate::builds;
use crate::shell::CommandExt;
use anyhow::{Result, ensure};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The testkit delays starts if this variable is set.
const SEED_VARIABLE: &str = "CONCUR_TEST_DELAY_SEED";

/// The package, the target and the filter of each group of tests that starts processes.
const SUITES: [(&str, &str, &str); 2] = [("concur-system-tests", "system", ""), ("concur-cli", "integration", "smoke::")];

/// Runs every test once for each seed, and names each failure with the command that repeats its delays.
pub(crate) fn run(seeds: Range<u64>) -> Result<()> {
    let is_done = AtomicBool::new(false);
    let failures = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                std::hint::spin_loop();
            }
        });
        let failures = collect_failures(seeds);
        is_done.store(true, Relaxed);
        failures
    })?;

    ensure!(failures.is_empty(), "these tests have failed; each command repeats the same delays:\n  {}", failures.join("\n  "));
    Ok(())
}

fn collect_failures(seeds: Range<u64>) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    for seed in seeds {
        for (package, target, filter) in SUITES {
            let (exit_code, output) = builds::tests(package, target, filter)?.env(SEED_VARIABLE, seed.to_string()).capture()?;
            println!("{output}");

            let replay = format!("{SEED_VARIABLE}={seed} cargo test -p {package} --test {target}");
            let failed_tests = find_failed_tests(&output);
            if exit_code != Some(0) && failed_tests.is_empty() {
                // The test program itself has crashed.
                failures.push(format!("{replay} {filter}"));
            }
            failures.extend(failed_tests.iter().map(|test| format!("{replay} -- --exact {test}")));
        }
    }
    Ok(failures)
}

/// Reads the list at the end of the harness's output. The lines before it can be torn by the output of other threads.
fn find_failed_tests(output: &str) -> Vec<&str> {
    let Some((_, list)) = output.rsplit_once("\nfailures:\n") else { return Vec::new() };
    list.lines().map_while(|line| line.strip_prefix("    ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failed_test_is_named() {
        let output =
            "test a::b ... FAILED\n\nfailures:\n\n---- a::b stdout ----\n    indented\n\nfailures:\n    a::b\n    c\n\ntest result: FAILED";
        assert_eq!(find_failed_tests(output), ["a::b", "c"]);
        assert!(find_failed_tests("test a::b ... ok\n\ntest result: ok").is_empty());
    }
}
