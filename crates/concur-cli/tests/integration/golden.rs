//! Golden tests. Each file in `tests/golden` lists commands with their output and exit codes. Output shown in the documentation is checked
//! too.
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

/// The marker before a documentation block that shows a command's output. It continues with the command's arguments.
const OUTPUT_MARKER: &str = "<!-- printed by: concur ";

fn command_output(arguments: &str) -> String {
    let transcript = run_transcript(&format!("concur {arguments}"), Path::new(env!("CARGO_MANIFEST_DIR")));
    let lines: Vec<&str> =
        transcript.lines().filter_map(|line| line.strip_prefix('>')).map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
    lines.join("\n")
}

/// Returns the page with every marked block regenerated, and the number of those blocks.
fn refresh_page(page: &str) -> (String, usize) {
    let (mut updated_page, mut rest, mut block_count) = (String::new(), page, 0);
    while let Some(marker_offset) = rest.find(OUTPUT_MARKER) {
        let command = rest[marker_offset + OUTPUT_MARKER.len()..].lines().next().unwrap().trim_end_matches(" -->");
        let block_start =
            marker_offset + rest[marker_offset..].find("```text\n").expect("a text block follows the marker") + "```text\n".len();
        let block_end = block_start + rest[block_start..].find("\n```").expect("the block is closed");
        updated_page.push_str(&rest[..block_start]);
        updated_page.push_str(&command_output(command));
        rest = &rest[block_end..];
        block_count += 1;
    }
    (updated_page + rest, block_count)
}

#[test]
fn documented_output_is_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let docs = std::fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let (mut block_count, mut results) = (0, Vec::new());
    for path in docs.chain([root.join("README.md")]) {
        let page = std::fs::read_to_string(&path).unwrap();
        let (updated_page, page_block_count) = refresh_page(&page);
        block_count += page_block_count;
        results.push(golden::check(&path, &updated_page));
    }
    assert!(block_count >= 2, "expected at least 2 marked output blocks, found {block_count}");
    golden::assert_all(results);
}
