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
    let (mut words, mut quoted) = (vec![String::new()], false);
    for character in line.chars() {
        match character {
            '"' => quoted = !quoted,
            ' ' if !quoted => words.push(String::new()),
            other => words.last_mut().unwrap().push(other),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

fn run(line: &str, directory: &Path) -> String {
    let closed = free_address();
    let words = split_words(&line.replace("{closed}", &closed));
    let program = words.iter().position(|word| word == "concur").expect("every command runs concur");
    let mut command = crate::concur();
    for variable in &words[..program] {
        let (name, value) = variable.split_once('=').expect("only variables precede the command");
        command.env(name, value);
    }
    let output = command.args(&words[program + 1..]).current_dir(directory).stdin(Stdio::null()).output().unwrap();
    let mut transcript = format!("$ {line}\n");
    for (mark, text) in [('>', output.stdout), ('!', output.stderr)] {
        for line in String::from_utf8(text).unwrap().replace(&closed, "{closed}").lines() {
            writeln!(transcript, "{}", format!("{mark} {line}").trim_end()).unwrap();
        }
    }
    writeln!(transcript, "= {}", output.status.code().unwrap()).unwrap();
    transcript
}

#[test]
fn command_output_matches_golden_files() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let (mut seen, mut results) = (0, Vec::new());
    for entry in std::fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "txt") {
            continue;
        }
        let expected = std::fs::read_to_string(&path).unwrap();
        let commands: Vec<&str> = expected.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
        seen += commands.len();
        let actual = commands.iter().map(|line| run(line, &directory)).collect::<Vec<_>>().join("\n");
        results.push(golden::check(&path, &actual));
    }
    assert!(seen >= 20, "only {seen} commands");
    golden::assert_all(results);
}

/// The marker before a documentation block that shows a command's output. It continues with the command's arguments.
const OUTPUT_MARKER: &str = "<!-- printed by: concur ";

fn command_output(arguments: &str) -> String {
    let transcript = run(&format!("concur {arguments}"), Path::new(env!("CARGO_MANIFEST_DIR")));
    let lines: Vec<&str> =
        transcript.lines().filter_map(|line| line.strip_prefix('>')).map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
    lines.join("\n")
}

/// Returns the page with every marked block regenerated, and the number of those blocks.
fn refresh_page(page: &str) -> (String, usize) {
    let (mut new, mut rest, mut blocks) = (String::new(), page, 0);
    while let Some(at) = rest.find(OUTPUT_MARKER) {
        let command = rest[at + OUTPUT_MARKER.len()..].lines().next().unwrap().trim_end_matches(" -->");
        let begin = at + rest[at..].find("```text\n").expect("a text block follows the marker") + "```text\n".len();
        let end = begin + rest[begin..].find("\n```").expect("the block is closed");
        new.push_str(&rest[..begin]);
        new.push_str(&command_output(command));
        rest = &rest[end..];
        blocks += 1;
    }
    (new + rest, blocks)
}

#[test]
fn documented_output_is_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let docs = std::fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let (mut blocks, mut results) = (0, Vec::new());
    for path in docs.chain([root.join("README.md")]) {
        let page = std::fs::read_to_string(&path).unwrap();
        let (new, found) = refresh_page(&page);
        blocks += found;
        results.push(golden::check(&path, &new));
    }
    assert!(blocks >= 2, "only {blocks} blocks");
    golden::assert_all(results);
}
