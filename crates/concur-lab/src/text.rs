//! Formats numbers and lists for sentences, and builds the findings that reject a scenario.

use concur::{Finding, Severity, ValidationError};
use concur_viz::Unit;
use std::time::Duration;

pub(crate) fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// A latency, rounded as in the pictures.
pub(crate) fn time(ms: f64) -> String {
    if ms.is_finite() { Unit::Milliseconds.text(ms) } else { "longer than the simulation".into() }
}

/// A difference of latencies, with its sign.
pub(crate) fn time_difference(ms: f64) -> String {
    format!("{}{}", if ms <= -0.5 { "−" } else { "+" }, time(ms.abs().round()))
}

pub(crate) fn percent(share: f64) -> String {
    Unit::Share.text(share)
}

/// A number to two significant digits.
pub(crate) fn approximate(number: f64) -> String {
    let unit = 10f64.powf(number.max(1.0).log10().floor() - 1.0);
    Unit::Count.text(if number < 10.0 { number } else { (number / unit).round() * unit })
}

/// "a", "a and b", "a, b and c", or the same with another conjunction.
pub(crate) fn list(items: impl IntoIterator<Item = impl Into<String>>, conjunction: &str) -> String {
    match &items.into_iter().map(Into::into).collect::<Vec<String>>()[..] {
        [most @ .., last] if !most.is_empty() => format!("{} {conjunction} {last}", most.join(", ")),
        items => items.concat(),
    }
}

pub(crate) fn capitalized(text: &str) -> String {
    text.char_indices().map(|(index, character)| if index == 0 { character.to_ascii_uppercase() } else { character }).collect()
}

/// "1 replica", "3 replicas".
pub(crate) fn counted(count: usize, plural: &str) -> String {
    Unit::Of(plural.into()).text(count as f64)
}

pub(crate) fn finding(code: &'static str, field: &str, what: String, why: &str, fix: String) -> Finding {
    Finding { code, severity: Severity::Error, field: field.into(), place: None, what, why: why.into(), fix }
}

/// No candidate meets the constraints.
pub(crate) fn infeasible(field: &str, what: String, fix: impl Into<String>) -> ValidationError {
    let why = "the lab recommends only a system that meets every constraint of the file";
    ValidationError { findings: vec![finding("C082", field, what, why, fix.into())] }
}

/// The scenario exceeds a limit of the lab.
pub(crate) fn over_limit(field: &str, what: String, fix: impl Into<String>) -> ValidationError {
    let why = "the lab answers within about a minute and 1 GB";
    ValidationError { findings: vec![finding("C083", field, what, why, fix.into())] }
}
