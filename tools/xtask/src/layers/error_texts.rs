//! Checks that the client and the command line decide by an error's text only in the client's `error/texts.rs`.

use super::code_without_comments;
use crate::shell::{repository_root, rust_files};

/// Expressions for an error's text, and the ways to match one.
const TEXTS: [&str; 6] = ["message()", "message", "reason()", "reason", "error.to_string()", "failure.to_string()"];
const MATCHERS: [&str; 8] =
    [".contains(", ".starts_with(", ".ends_with(", ".strip_prefix(", ".strip_suffix(", ".split_once(", ".replace(", "==\""];

/// The files and functions that may read a text.
const EXCEPTIONS: [(&str, &str); 1] = [
    // It omits the label `error:` if the message begins with its own.
    ("concur-cli/src/terminal/exit.rs", "format_message"),
];

/// The names of the functions that read an error's text.
fn find_text_readers(code: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for function in code.split("fn ").skip(1) {
        let compact = function.replace(char::is_whitespace, "");
        let matches_text = TEXTS.iter().any(|text| MATCHERS.iter().any(|matcher| compact.contains(&format!("{text}{matcher}"))));
        if matches_text {
            names.extend(function.split(['(', '<']).next());
        }
    }
    names
}

#[test]
fn only_the_text_module_reads_error_texts() {
    let crates = repository_root().join("crates");
    let mut readers = Vec::new();
    for src in ["concur-client/src", "concur-cli/src", "machines/concur-kv-api/src"] {
        for file in rust_files(&crates.join(src)).unwrap() {
            let path = file.strip_prefix(&crates).unwrap().to_str().unwrap();
            if path == "concur-client/src/error/texts.rs" || path.ends_with("tests.rs") {
                continue;
            }
            let code = code_without_comments(&file);
            for function in find_text_readers(&code) {
                if !EXCEPTIONS.contains(&(path, function)) {
                    readers.push(format!("{path}: {function}"));
                }
            }
        }
    }
    assert!(
        readers.is_empty(),
        "these functions decide by an error's text; use its typed cause, or move them to error/texts.rs: {readers:#?}"
    );
}

#[test]
fn decision_by_an_error_text_is_detected() {
    let code = r#"
        fn rewrites(message: &str) -> String { message.replace("n1", "the leader") }
        fn searches(status: &Status) -> bool { status.message()
            .contains("no leader") }
        fn compares<E>(error: E) -> bool { error.to_string() == "no leader" }
        fn is_typed(status: &Status) -> bool { Cause::of(status) == Cause::NoLeader }
    "#;
    assert_eq!(find_text_readers(code), ["rewrites", "searches", "compares"]);
}
