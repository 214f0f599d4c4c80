//! The durations of flags in which a bare number means seconds.

use std::time::Duration;

/// Parses a duration with a unit, or a number of seconds.
pub(crate) fn parse_seconds(text: &str) -> Option<Duration> {
    let has_unit = text.contains(char::is_alphabetic);
    if has_unit { concur_base::parse_duration(text) } else { concur_base::parse_duration(&format!("{text}s")) }
}
