//! Every scenario in `scenarios/` passes.

use concur_sim::scenario::play;
use std::path::Path;

#[test]
fn every_scenario_passes() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let mut files: Vec<_> = std::fs::read_dir(directory)
        .expect("the scenario directory exists")
        .map(|entry| entry.expect("the directory is readable").path())
        .collect();
    files.sort();
    let mut failures = Vec::new();
    for file in &files {
        let name = file.file_name().expect("the path has a file name").to_string_lossy().into_owned();
        if let Err(error) = play(&std::fs::read_to_string(file).expect("the scenario is UTF-8")) {
            failures.push(format!("{name}: {error}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    println!("{} scenarios", files.len());
}
