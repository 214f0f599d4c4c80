//! Golden files: checked-in copies of printed or generated output.
//!
//! `cargo xtask bless` rewrites them. It runs the tests that have `golden` in their path, with `CONCUR_TEST_WRITE=1`.

use std::path::Path;

/// Compares `actual` with the golden file, or rewrites the file under `cargo xtask bless`.
///
/// # Errors
///
/// Describes the first line that differs.
pub fn check(path: &Path, actual: &str) -> Result<(), String> {
    let expected = std::fs::read_to_string(path).unwrap_or_default();
    if expected == actual {
        return Ok(());
    }
    if std::env::var_os("CONCUR_TEST_WRITE").is_some() {
        return std::fs::write(path, actual).map_err(|error| format!("{}: {error}", path.display()));
    }
    let line_index = expected.lines().zip(actual.lines()).take_while(|(expected, actual)| expected == actual).count();
    let [expected, actual] = [&expected[..], actual].map(|text| text.lines().nth(line_index).unwrap_or("(end of file)"));
    Err(format!(
        "{}:{} differs; run `cargo xtask bless` and review the diff\n  expected: {expected}\n  actual:   {actual}",
        path.display(),
        line_index + 1
    ))
}

/// Panics with the errors of several [`check`]s, if there are any.
#[track_caller]
pub fn assert_all(results: impl IntoIterator<Item = Result<(), String>>) {
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}
