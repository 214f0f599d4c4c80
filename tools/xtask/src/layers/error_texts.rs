//! Checks that the client and the command line decide by an error's text only in the client's `error/texts.rs`.

use super::code_without_comments;
use crate::shell::{repository_root, rust_files};

/// The functions of `error/texts.rs` that find a cause in a text.
const TEXT_PARSERS: [&str; 2] = ["of_message", "quoted_in"];
/// Expressions for an error's text, and the ways to match one.
const TEXTS: [&str; 6] = ["message()", "message", "reason()", "reason", "error.to_string()", "failure.to_string()"];
const MATCHERS: [&str; 7] = [".contains(", ".starts_with(", ".ends_with(", ".strip_prefix(", ".strip_suffix(", ".split_once(", "==\""];

/// The files and functions that may read a text.
const EXCEPTIONS: [(&str, &str); 8] = [
    // The released errors hold only a text, so their accessors parse it.
    ("concur-client/src/error.rs", "error_cause"),
    ("concur-client/src/error.rs", "is_read_only"),
    ("concur-client/src/error.rs", "quotes"),
    ("concur-client/src/error.rs", "was_applied"),
    ("concur-client/src/admin/error.rs", "error_cause"),
    // Its poll of a member keeps only the text of an error.
    ("concur-client/src/etcd_fallback/status.rs", "fetch_report"),
    // It omits its advice about a flag if the message already names that flag.
    ("concur-cli/src/terminal/exit.rs", "from"),
    // It omits the label `error:` if the message begins with its own.
    ("concur-cli/src/terminal/exit.rs", "format_message"),
];

/// The names of the functions that read an error's text.
fn find_text_readers(code: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for function in code.split("fn ").skip(1) {
        let compact = function.replace(char::is_whitespace, "");
        let calls_parser = TEXT_PARSERS.iter().any(|parser| compact.contains(parser));
        let matches_text = TEXTS.iter().any(|text| MATCHERS.iter().any(|matcher| compact.contains(&format!("{text}{matcher}"))));
        if calls_parser || matches_text {
            names.extend(function.split(['(', '<']).next());
        }
    }
    names
}

#[test]
fn only_the_text_module_and_released_accessors_read_error_texts() {
    let crates = repository_root().join("crates");
    let mut readers = Vec::new();
    for src in ["concur-client/src", "concur-cli/src"] {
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
        fn parses(text: &str) -> bool { Cause::of_message(text).needs_login() }
        fn searches(status: &Status) -> bool { status.message()
            .contains("no leader") }
        fn compares<E>(error: E) -> bool { error.to_string() == "no leader" }
        fn is_typed(status: &Status) -> bool { Cause::of(status) == Cause::NoLeader }
    "#;
    assert_eq!(find_text_readers(code), ["parses", "searches", "compares"]);
}
