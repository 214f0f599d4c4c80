//! Tests of the plans that turn local reads on and off.

use super::{cluster, consents, system};
use crate::apply::{Action, Plan, Subject, plan};
use std::time::Duration;

/// The topology of `cargo xtask bench regions`, with one node in each region.
fn file(local_reads: &str) -> String {
    format!(
        r#"
members = [
    {{ name = "a", region = "virginia", peer = "127.0.0.1:2380" }},
    {{ name = "b", region = "ireland", peer = "127.0.0.1:2382" }},
    {{ name = "c", region = "tokyo", peer = "127.0.0.1:2384" }},
]
link = [
    {{ between = ["virginia", "ireland"], round_trip = "68 ms" }},
    {{ between = ["virginia", "tokyo"], round_trip = "148 ms" }},
    {{ between = ["ireland", "tokyo"], round_trip = "202 ms" }},
]
system = {{ node_list = true, decision_making = "raft" }}
timeouts = {{ election = "2 s" }}

[[namespace]]
name = "flags"
lead = "virginia"
{local_reads}
"#
    )
}

const ON: &str = "local_reads = \"300 ms\"";

fn plan_change(from: &str, to: &str) -> Plan {
    plan(&system(&file(to)), &cluster(&file(from))).unwrap()
}

fn milliseconds<'a>(latencies: impl IntoIterator<Item = &'a Duration>) -> Vec<u128> {
    latencies.into_iter().map(Duration::as_millis).collect()
}

#[test]
fn plan_shows_the_reads_and_writes_of_each_region() {
    let plan = plan_change("", ON);

    // The regions are Ireland, Tokyo and Virginia.
    let latency = plan.latency(&Subject::Namespace("flags".into())).unwrap();
    let (before, after) = (latency.before.as_ref().unwrap(), latency.after.as_ref().unwrap());
    assert_eq!(milliseconds(before.regions.values()), [136, 216, 68]);
    assert_eq!(milliseconds(after.regions.values()), [511, 591, 443]);
    assert_eq!(milliseconds(before.strong_reads.values()), [68, 148, 68]);
    assert_eq!(milliseconds(after.strong_reads.values()), [0, 0, 0]);

    let text = plan.to_string();
    for fragment in ["local_reads: (none) -> 300ms", "strong reads in tokyo", "--allow clients:flags", "375 ms longer", "clocks"] {
        assert!(text.contains(fragment), "{text}");
    }
    let json = serde_json::to_value(&plan).unwrap();
    assert_eq!(json["changes"][0]["before"]["strong_read_ms"]["tokyo"], 148.0);
}

#[test]
fn plan_names_a_short_lease_and_the_stall_of_the_change() {
    let short = plan_change("", "local_reads = \"5 ms\"");
    assert_eq!(short.warnings, ["`local_reads` of `flags` is 5 ms, but c needs 148 ms to renew a lease; use at least \"222 ms\""]);
    assert!(plan_change("", ON).warnings.is_empty());

    for plan in [short, plan_change(ON, "")] {
        let text = plan.to_string().replace('\n', " ");
        assert!(text.contains("stalls reads and writes for up to 2.5 leases"), "{text}");
    }
}

#[test]
fn wrong_spellings_are_led_to_a_valid_lease() {
    for line in ["local_reads = true", "local_reads = \"off\"", "local_reads = \"300\"", "reads = \"local\""] {
        let message = crate::System::from_toml(&file(line)).unwrap_err().to_string();
        assert!(message.contains(ON) && !message.contains(" s\""), "{message}");
    }
}

#[test]
fn only_a_longer_lease_needs_consent() {
    let longer = "local_reads = \"400 ms\"";
    assert_eq!(consents(&plan_change("", ON)), ["clients:flags"]);
    assert_eq!(consents(&plan_change(ON, longer)), ["clients:flags"]);

    for plan in [plan_change(longer, ON), plan_change(ON, "")] {
        assert_eq!(plan.steps().count(), 1);
        assert!(plan.consents().is_empty());
    }
    assert!(plan_change(ON, ON).is_empty());
}

#[test]
fn plan_waits_until_the_namespace_has_the_lease() {
    let mut observed = cluster(&file(ON));
    let flags = observed.view.namespaces.iter_mut().find(|namespace| namespace.name == "flags").unwrap();
    flags.local_reads_ms = None;

    let plan = plan(&system(&file(ON)), &observed).unwrap();

    let actions: Vec<&Action> = plan.steps().map(|step| &step.action).collect();
    assert_eq!(actions, [&Action::Await("flags is turning local reads on".into())]);
}

#[test]
fn scope_and_local_reads_replace_each_other_in_one_plan() {
    let scope = "txn_scope = \"shop\"";
    let actions = |plan: Plan| -> Vec<Action> { plan.steps().map(|step| step.action.clone()).collect() };
    assert!(matches!(actions(plan_change(scope, ON))[..], [Action::SetTxnScope(None), Action::Configure(_)]));
    assert!(matches!(actions(plan_change(ON, scope))[..], [Action::Configure(_), Action::SetTxnScope(Some(_))]));

    let mut leaving = cluster(&file(""));
    let flags = leaving.view.namespaces.iter_mut().find(|namespace| namespace.name == "flags").unwrap();
    flags.is_txn_scope_pending = true;
    assert!(matches!(actions(plan(&system(&file(ON)), &leaving).unwrap())[..], [Action::Await(_), Action::Configure(_)]));
}

#[test]
fn prediction_adds_the_wait_to_the_writes() {
    let prediction = system(&file(ON)).predict();

    let flags = &prediction.namespaces["flags"];
    assert_eq!(milliseconds(flags.latencies.iter().map(|latency| &latency.usual)), [443, 511, 591]);
    assert_eq!(milliseconds(flags.strong_reads.values()), [0, 0, 0]);
    assert!(prediction.notes.iter().any(|note| note.contains("adds 375 ms")), "{:?}", prediction.notes);
}
