//! Validates the log filter, `CONCUR_LOG`, before a node starts.
//!
//! `EnvFilter` treats any unknown word as a target, so `CONCUR_LOG=debgu` would otherwise silence all logs.

use crate::exit::{Exit, Failure, Outcome};
use tracing_subscriber::EnvFilter;

const VARIABLE: &str = "CONCUR_LOG";
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Dependencies that also log. A bare target name enables all of that target's levels.
const LIBRARIES: [&str; 8] = ["h2", "hyper", "hyper_util", "mio", "rustls", "tokio", "tonic", "tower"];

/// Rejects a filter that is almost certainly a mistake.
pub(crate) fn check() -> Outcome {
    let Some(filter) = std::env::var_os(VARIABLE) else { return Ok(()) };
    filter_error(&filter.to_string_lossy()).map_or(Ok(()), |reason| {
        let hint = "Expected a comma-separated list of levels (off, error, warn, info, debug, trace) or TARGET=LEVEL";
        Err(Failure::new(Exit::Invalid, format!("{VARIABLE}={}: {reason}. {hint}", filter.to_string_lossy())))
    })
}

/// Builds the filter. A bare level applies only to the node, because at `debug` its dependencies log every frame of every connection. The
/// node logs nothing at `trace`, and release builds compile out the dependencies' `trace` events.
pub(crate) fn filter() -> EnvFilter {
    let requested = std::env::var(VARIABLE).ok().filter(|filter| !filter.trim().is_empty()).unwrap_or_else(|| "info".into());
    let libraries = LIBRARIES.map(|library| format!(",{library}=info")).concat();
    let is_verbose = ["debug", "trace"].contains(&requested.trim().to_lowercase().as_str());
    EnvFilter::new(if is_verbose { format!("debug{libraries}") } else { requested })
}

/// Returns the problem with a filter, if any.
fn filter_error(filter: &str) -> Option<String> {
    if let Err(error) = EnvFilter::builder().parse(filter) {
        return Some(error.to_string());
    }
    let is_target = |word: &str| {
        let first = word.split("::").next().unwrap_or_default();
        first.starts_with("concur") || LIBRARIES.contains(&first) || word.contains(['=', '[', ']', '{', '}'])
    };
    let is_level = |word: &str| LEVELS.contains(&word.to_lowercase().as_str()) || word.parse::<u8>().is_ok_and(|level| level <= 5);
    let mut words = filter.split(',').map(str::trim).filter(|word| !word.is_empty());
    words.find(|word| !is_level(word) && !is_target(word)).map(|word| format!("`{word}` is not a level"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_that_silence_everything_are_rejected() {
        for good in ["", "debug", "INFO", "info,concur_server=debug", "concur_server", "hyper=warn,info", "warn,h2", "3"] {
            assert_eq!(filter_error(good), None, "{good}");
        }
        for bad in ["debgu", "warning", "info,verbose", "concur=loud"] {
            assert!(filter_error(bad).is_some(), "{bad}");
        }
    }
}
