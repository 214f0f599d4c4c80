//! Every scenario in `scenarios/` passes.

use concur_sim::scenario::play;
use std::path::Path;

#[test]
fn every_scenario_passes() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .expect("the scenario directory exists")
        .map(|entry| entry.expect("the directory is readable").path())
        .collect();
    files.sort();
    let mut failed = Vec::new();
    for file in &files {
        let name = file.file_name().expect("the path has a file name").to_string_lossy().into_owned();
        if let Err(error) = play(&std::fs::read_to_string(file).expect("the scenario is UTF-8")) {
            failed.push(format!("{name}: {error}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    println!("{} scenarios", files.len());
}
