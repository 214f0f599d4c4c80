//! Every scenario in `crates/tooling/concur-simulator/scenarios/` passes, and sends the messages that `scenario_traces.txt` records.

use concur_simulator::scenario::{play, trace};
use std::collections::BTreeMap;
use std::fs;

/// The text of each scenario, by file name.
fn scenarios() -> BTreeMap<String, String> {
    let entries =
        fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/tooling/concur-simulator/scenarios")).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap())).collect()
}

#[test]
fn every_scenario_passes() {
    let failures: Vec<_> = scenarios().iter().filter_map(|(name, text)| Some(format!("{name}: {}", play(text).err()?))).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn messages_match_the_golden_traces() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/scenario_traces.txt");
    let traces: String = scenarios().iter().map(|(name, text)| format!("# {name}\n{}", trace(text).expect(name))).collect();
    if std::env::var_os("CONCUR_TEST_WRITE").is_some() {
        fs::write(path, &traces).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == traces, "{path} differs; run `cargo xtask bless` and review the diff");
}
