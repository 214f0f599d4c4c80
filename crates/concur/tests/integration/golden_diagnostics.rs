//! Golden tests of diagnostics. Each `.toml` file in `files/` describes a system, and the `.txt` file of the same name holds the expected
//! findings.
//!
//! `cargo xtask bless` regenerates the expected output.

use concur_testkit::golden;
use std::fmt::Write;
use std::path::Path;

fn render_diagnostics(text: &str) -> String {
    let document = concur::Document::read(text);
    let mut out = String::new();
    for finding in document.findings() {
        writeln!(out, "{finding}").unwrap();
    }
    match document.prediction() {
        None => writeln!(out, "invalid").unwrap(),
        Some(prediction) => {
            writeln!(
                out,
                "valid: {} voters, quorum size {}, tolerated failures {}",
                prediction.voters, prediction.quorum, prediction.failures_survived
            )
            .unwrap();
            prediction.notes.iter().for_each(|note| writeln!(out, "  note: {note}").unwrap());
            for outcome in prediction.partly_survived {
                writeln!(out, "  survives {} of {} losses of {}", outcome.survived, outcome.combinations, outcome.failures).unwrap();
            }
            for latency in prediction.latencies {
                writeln!(out, "  {} writes in {:?}, or {:?} with conflicts", latency.member, latency.usual, latency.collided).unwrap();
            }
        }
    }
    out
}

#[test]
fn diagnostics_match_golden_files() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files");
    let mut file_count = 0;
    let mut results = Vec::new();
    for entry in std::fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|e| e != "toml") {
            continue;
        }
        file_count += 1;
        let actual = render_diagnostics(&std::fs::read_to_string(&path).unwrap());
        results.push(golden::check(&path.with_extension("txt"), &actual));
    }
    assert!(file_count >= 16, "expected at least 16 configuration files, found {file_count}");
    golden::assert_all(results);
}

#[test]
fn each_code_has_one_explanation() {
    let mut codes: Vec<_> = concur::explanations().iter().map(|e| e.code).collect();
    codes.sort_unstable();
    codes.dedup();
    assert_eq!(codes.len(), concur::explanations().len());
    assert!(concur::explain("c020").is_some());
    assert!(concur::explain("C999").is_none());
}
