//! Smoke tests of the benchmark suites, at tiny sizes and with the program under test as the baseline. Performance is not asserted.

use crate::binary;
use concur_testkit::{CommandExt, TempDir, clean_command, text};
use serde_json::Value;
use std::process::Command;

/// The command that runs a suite on the program under test. The arguments begin with the suite's name.
pub(crate) fn suite(arguments: &str) -> Command {
    let mut command = clean_command(env!("CARGO_BIN_EXE_bench-suites-under-test"), "bench");
    command.args(arguments.split(' ')).args(["--concur", binary()]);
    command
}

fn run_bench(arguments: &str) -> Value {
    let mut command = suite(arguments);
    command.args(["--against", binary(), "--dir", env!("CARGO_TARGET_TMPDIR")]);
    command.env("CONCUR_LOG_SEGMENT_BYTES", "4MiB").json_output()
}

#[test]
fn compare_suite_pairs_strategies_and_derives_the_open_loop_rate_from_the_baseline() {
    let report = run_bench("compare --strategy raft,multipaxos --rounds 1 -c 3 -d 300ms --warm-up 0s --no-syncs");
    let names = |pairing: &Value| ["ours", "theirs"].map(|side| pairing[side]["name"].clone());
    assert_eq!(names(&report), ["Concur (raft)", "Concur (baseline)"]);
    assert_eq!(names(&report["others"][0]), ["Concur (multipaxos)", "Concur (raft)"]);
    let peak_throughput = report["cases"][0]["theirs"][0]["throughput"].as_f64().unwrap();
    let rate = report["open_loop"][0]["ours"][0]["rate"].as_f64().unwrap();
    assert!((rate - 0.7 * peak_throughput).abs() <= 1.0, "the open-loop rate {rate} is not 70% of the peak throughput {peak_throughput}");
}

#[test]
fn native_client_reads_the_keys_that_it_wrote() {
    let report = run_bench("compare --native --workloads get --keys 20 --rounds 1 -c 3 -d 300ms --warm-up 0s --no-syncs --no-open-loop");
    let run = &report["cases"][0]["ours"][0];
    assert!(run["connections"] == 1 && run["missing"] == 0 && report["cases"][0]["errors"]["ours"] == 0, "{report}");
    assert_eq!(report["open_loop"].as_array().unwrap().len(), 0);
}

#[test]
fn leases_suite_measures_each_system() {
    let report = run_bench("leases --leases 70 --warm-up 0s -d 10ms");
    assert_eq!([0, 1].map(|index| report["systems"][index]["system"]["name"].clone()), ["Concur", "Concur (baseline)"]);
}

#[test]
fn list_suite_counts_every_key_with_a_partial_last_page() {
    let report = run_bench("paging --keys 25 --page-keys 10");
    assert_eq!([0, 1].map(|index| report["listings"][index]["keys"].clone()), [25, 25]);
}

#[test]
fn distances_suite_delays_every_link_and_tells_the_leader_from_a_follower() {
    let report = run_bench("distances --voters 3 --round-trips 20ms --rate 100 -d 500ms --warm-up 0s");
    let cases = report["cases"].as_array().unwrap();
    let names: Vec<&Value> = cases.iter().map(|case| &case["system"]["name"]).collect();
    assert_eq!(names, ["Concur", "Concur (baseline)"]);

    for case in cases {
        let round_trips = |member: &str, operation: &str| case[member][operation]["p50_us"].as_f64().unwrap() / 20e3;
        assert!(round_trips("leader", "put") >= 1.0, "{case}");
        assert!(round_trips("leader", "read") >= 1.0, "{case}");
        assert!(round_trips("follower", "read") >= 1.0, "{case}");
        assert!(round_trips("follower", "put") >= 2.0 || case["has_leader_changed"] == true, "{case}");
    }
}

#[test]
fn large_suite_finds_every_key_and_previous_value_after_the_restart() {
    let report = run_bench("large --keys 2500 --reads 500");
    let steps = report["ours"]["steps"].as_array().unwrap();
    assert_eq!(steps.len(), 6);
    assert!(steps.iter().all(|step| step["peak_resident_mib"].as_f64() > Some(1.0)), "{report}");
    assert!(steps[2..].iter().all(|step| step["errors"] == 0), "{report}");
}

#[test]
fn pauses_suite_with_steady_only_measures_one_event() {
    let report = run_bench("pauses --keys 300 --rate 10 --calm 1ms --steady 100ms --steady-only");
    assert_eq!(report["ours"]["moments"].as_array().unwrap().len(), 1);
    assert!(report["ours"]["moments"][0]["disk_max_us"].as_f64().unwrap() > 0.0);
}

#[test]
fn join_is_timed_until_the_new_member_serves() {
    let report = run_bench("pauses --keys 300 --rate 10 --calm 1ms --steady 1ms --joins 1 --restarts 0 --busy 0");
    let join = &report["ours"]["moments"][1];
    assert_eq!(join["given_up"], false);
    assert!(join["promoted_seconds"].as_f64().unwrap() < join["took_seconds"].as_f64().unwrap());
    assert!((1.0..=join["latency"]["max_us"].as_f64().unwrap()).contains(&join["unstalled_max_us"].as_f64().unwrap()));
}

#[test]
fn missing_output_directory_is_reported_before_the_run() {
    let output = suite("flood --dir /nonexistent --out /nonexistent/report.json").output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "error: /nonexistent/report.json: its directory does not exist\n");
}

#[test]
fn flood_suite_follows_its_schedule_and_draws_both_systems() {
    let dir = TempDir::new("flood");
    let svg_file = dir.join("goodput.svg");
    let report = run_bench(&format!("flood --capacity 100 --phase 200ms --recovery-max 0s --timeout 1m --svg-file {}", svg_file.display()));
    let phases = report["ours"]["phases"].as_array().unwrap();
    assert_eq!(phases.iter().map(|phase| phase["target_rate"].as_f64().unwrap()).collect::<Vec<_>>(), [10.0, 50.0, 500.0, 10.0]);
    assert_eq!(report["ours"]["leases"]["held"], 12);
    let svg = std::fs::read_to_string(svg_file).unwrap();
    assert!(svg.contains("Concur (baseline)") && svg.contains("50 times the plan"), "{svg}");
}

#[test]
fn flood_suite_reports_a_limit_that_it_cannot_set_up() {
    let mut command = suite("flood --alone --limit link");
    command.args(["--dir", env!("CARGO_TARGET_TMPDIR")]).env("PATH", "/nonexistent");
    let output = command.output().unwrap();
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("cannot limit each member to 20 Mbit/s of peer traffic: cannot start unshare"), "{output:?}");
}
