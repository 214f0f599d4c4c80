//! `cargo xtask full overload`: floods each strategy under each resource limit, and runs the overload tests of `tests/system`.
//!
//! A flood fails if it costs a renewed lease or a leader, or if the cluster does not recover. Rates and latencies are only printed.

use crate::builds::{self, bench_suites_program, system_tests};
use crate::shell::{CommandExt, command, read_file, target_path};
use anyhow::{Result, ensure};
use serde_json::Value;

const LIMITS: [&str; 3] = ["cpu", "disk", "link"];
/// The filter that selects the system tests instead of floods.
const TESTS_FILTER: &str = "tests";
/// `--quick` runs every fourth flood, which varies both the strategy and the limit.
const QUICK_STRIDE: usize = 4;

pub(crate) fn run(filter: Option<&str>, phase_s: u64, is_quick: bool) -> Result<()> {
    let strategies = builds::strategies()?;
    let floods = select_floods(&strategies, filter, is_quick);
    let runs_tests = filter.is_none_or(|filter| filter == TESTS_FILTER);
    ensure!(
        runs_tests || !floods.is_empty(),
        "--only must be a strategy ({}), a limit ({}), STRATEGY/LIMIT or `{TESTS_FILTER}`",
        strategies.join(", "),
        LIMITS.join(", ")
    );
    let mut failures = Vec::new();
    if runs_tests && system_tests("overload:: --ignored --nocapture --test-threads 3")?.run().is_err() {
        failures.push(format!("{TESTS_FILTER}: see above"));
    }
    if !floods.is_empty() {
        std::fs::create_dir_all(target_path("overload"))?;
    }
    let mut summary = String::new();
    for (strategy, limit) in floods {
        let name = format!("{strategy}/{limit}");
        println!("\n-- {name}");
        match run_flood(strategy, limit, phase_s) {
            Ok(results) => {
                summary += &format!("{name:<18}{}\n", summarize(&results));
                failures.extend(violations(&results).iter().map(|violation| format!("{name}: {violation}")));
            }
            Err(error) => failures.push(format!("{name}: {error:#}")),
        }
    }
    if !summary.is_empty() {
        println!("\nat 50 times the planned load (reports and charts are in {}):\n{summary}", target_path("overload").display());
    }
    ensure!(failures.is_empty(), "these checks failed; `--only NAME` repeats one:\n  {}", failures.join("\n  "));
    Ok(())
}

fn select_floods<'a>(strategies: &'a [String], filter: Option<&str>, is_quick: bool) -> Vec<(&'a str, &'static str)> {
    let floods = strategies.iter().flat_map(|strategy| LIMITS.map(|limit| (strategy.as_str(), limit)));
    match filter {
        Some(filter) => floods.filter(|(strategy, limit)| filter.split('/').all(|name| name == *strategy || name == *limit)).collect(),
        None => floods.step_by(if is_quick { QUICK_STRIDE } else { 1 }).collect(),
    }
}

/// Runs one flood, and returns Concur's results.
fn run_flood(strategy: &str, limit: &str, phase_s: u64) -> Result<Value> {
    let [json_file, svg_file] = ["json", "svg"].map(|extension| target_path(&format!("overload/{strategy}-{limit}.{extension}")));
    let arguments = format!("flood --alone --strategy {strategy} --limit {limit} --phase {phase_s}s --recovery-max 30s");
    let mut flood = command(bench_suites_program());
    flood.args(arguments.split(' ')).arg("--dir").arg(target_path("")).arg("--out").arg(&json_file).arg("--svg-file").arg(svg_file);
    flood.run()?;
    Ok(serde_json::from_str::<Value>(&read_file(&json_file)?)?["ours"].take())
}

fn violations(results: &Value) -> Vec<String> {
    let counts = [
        ("renewed leases lost", &results["leases"]["lost"]),
        ("leases that could not be renewed after the flood", &results["leases"]["unconfirmed"]),
        ("leader changes", &results["leader_changes"]),
    ];
    let nonzero_counts = counts.into_iter().filter(|(_, count)| **count != 0).map(|(name, count)| format!("{name}: {count}"));
    nonzero_counts.chain(results["recovery_seconds"].is_null().then(|| "the latency did not return to normal".into())).collect()
}

fn summarize(results: &Value) -> String {
    let (number, flood) = (|value: &Value| value.as_f64().unwrap_or(f64::NAN), &results["phases"][2]);
    let quiet_failures = number(&flood["quiet_failures"]);
    format!(
        "offered {:3.0}% of the target, goodput {:3.0}% of {:5.0}/s, quiet p99 {:4.0} ms with {:4.1}% failures, {:4.0} MiB, {}",
        100.0 * number(&flood["offered_rate"]) / number(&flood["target_rate"]),
        100.0 * number(&flood["goodput"]) / number(&results["capacity"]),
        number(&results["capacity"]),
        number(&flood["quiet_latency"]["p99_us"]) / 1e3,
        100.0 * quiet_failures / (quiet_failures + number(&flood["quiet_latency"]["count"])),
        number(&results["peak_resident_mib"]),
        results["recovery_seconds"].as_f64().map_or("no recovery".into(), |seconds| format!("normal after {seconds:.1} s")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn filter_matches_whole_names() {
        let strategies = ["paxos", "epaxos"].map(String::from);
        assert_eq!(select_floods(&strategies, Some("paxos/link"), true), [("paxos", "link")]);
        assert_eq!(select_floods(&strategies, Some("disk"), false), [("paxos", "disk"), ("epaxos", "disk")]);
        assert_eq!(select_floods(&strategies, None, true), [("paxos", "cpu"), ("epaxos", "disk")]);
        assert!(select_floods(&strategies, Some(TESTS_FILTER), false).is_empty());
    }

    #[test]
    fn nonzero_or_unknown_count_is_a_violation() {
        let clean = json!({ "leases": { "lost": 0, "unconfirmed": 0 }, "leader_changes": 0, "recovery_seconds": 0.0 });
        assert!(violations(&clean).is_empty());
        assert_eq!(violations(&json!({ "leases": { "lost": 1, "unconfirmed": 0 } })).len(), 3);
    }
}
