//! Golden tests. Each file in `tests/golden` lists commands with their output and exit codes.
//!
//! `$` is a command, optionally preceded by variables; `>` is a line of standard output, `!` a line of standard error, and `=` the exit
//! code. `{closed}` stands for the address of a closed port. `cargo xtask bless` regenerates the files.

use concur_testkit::{free_address, golden};
use std::fmt::Write;
use std::path::Path;
use std::process::Stdio;

/// Splits a command line at spaces outside double quotes.
fn split_words(line: &str) -> Vec<String> {
    let (mut words, mut is_quoted) = (vec![String::new()], false);
    for character in line.chars() {
        match character {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(String::new()),
            other => words.last_mut().unwrap().push(other),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

fn run_transcript(line: &str, directory: &Path) -> String {
    let closed_address = free_address();
    let words = split_words(&line.replace("{closed}", &closed_address));
    let binary_index = words.iter().position(|word| word == "concur").expect("every command runs concur");
    let mut command = crate::concur();
    for variable in &words[..binary_index] {
        let (name, value) = variable.split_once('=').expect("only variables precede the command");
        command.env(name, value);
    }
    let output = command.args(&words[binary_index + 1..]).current_dir(directory).stdin(Stdio::null()).output().unwrap();
    let mut transcript = format!("$ {line}\n");
    for (prefix, text) in [('>', output.stdout), ('!', output.stderr)] {
        for line in String::from_utf8(text).unwrap().replace(&closed_address, "{closed}").lines() {
            writeln!(transcript, "{}", format!("{prefix} {line}").trim_end()).unwrap();
        }
    }
    writeln!(transcript, "= {}", output.status.code().unwrap()).unwrap();
    transcript
}

#[test]
fn command_output_matches_golden_files() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let (mut command_count, mut results) = (0, Vec::new());
    for entry in std::fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "txt") {
            continue;
        }
        let expected = std::fs::read_to_string(&path).unwrap();
        let commands: Vec<&str> = expected.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
        command_count += commands.len();
        let actual = commands.iter().map(|line| run_transcript(line, &directory)).collect::<Vec<_>>().join("\n");
        results.push(golden::check(&path, &actual));
    }
    assert!(command_count >= 20, "expected at least 20 commands, found {command_count}");
    golden::assert_all(results);
}
