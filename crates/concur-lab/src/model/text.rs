//! Formats numbers and lists for sentences, and builds the findings that reject a scenario.

use concur::{Finding, Severity, ValidationError};
use concur_charts::Unit;
use std::time::Duration;

pub(crate) fn to_ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// A latency, rounded as in the figures.
pub(crate) fn format_latency(latency_ms: f64) -> String {
    if latency_ms.is_finite() { Unit::Milliseconds.text(latency_ms) } else { "longer than the simulation".into() }
}

pub(crate) fn format_dollars(dollars: f64) -> String {
    // A price or a sum may be a negative zero.
    format!("${:.0}", dollars.abs())
}

pub(crate) fn format_percent(share: f64) -> String {
    Unit::Share.text(share)
}

/// A number to two significant digits.
pub(crate) fn format_approximate(number: f64) -> String {
    Unit::Count.text(round_approximately(number))
}

pub(crate) fn round_approximately(number: f64) -> f64 {
    let unit = 10f64.powf(number.max(1.0).log10().floor() - 1.0);
    if number < 10.0 { number } else { (number / unit).round() * unit }
}

/// Joins items as "a", "a and b" or "a, b and c", with the given conjunction.
pub(crate) fn join_list(items: impl IntoIterator<Item = impl Into<String>>, conjunction: &str) -> String {
    match &items.into_iter().map(Into::into).collect::<Vec<String>>()[..] {
        [leading @ .., last] if !leading.is_empty() => format!("{} {conjunction} {last}", leading.join(", ")),
        items => items.concat(),
    }
}

pub(crate) fn capitalise(text: &str) -> String {
    text.char_indices().map(|(index, character)| if index == 0 { character.to_ascii_uppercase() } else { character }).collect()
}

pub(crate) fn error_finding(code: &'static str, field: &str, problem: String, reason: &str, fix: String) -> Finding {
    Finding { code, severity: Severity::Error, field: field.into(), place: None, what: problem, why: reason.into(), fix }
}

/// The error for a scenario whose constraints no candidate meets.
pub(crate) fn infeasible_error(field: &str, problem: String, fix: impl Into<String>) -> ValidationError {
    let reason = "the lab recommends only a system that meets every constraint of the file";
    ValidationError { findings: vec![error_finding("C082", field, problem, reason, fix.into())] }
}

/// The error for a scenario that exceeds a limit of the lab.
pub(crate) fn limit_error(field: &str, problem: String, fix: impl Into<String>) -> ValidationError {
    let reason = "the lab finishes within about a minute and 1 GB";
    ValidationError { findings: vec![error_finding("C083", field, problem, reason, fix.into())] }
}
