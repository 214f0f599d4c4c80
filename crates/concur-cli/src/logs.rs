//! The filter of a node's logs, `CONCUR_LOG`, looked at before the node starts.
//!
//! The library that applies it takes any word for a part of the program, so that `CONCUR_LOG=debgu` would silence everything.

use crate::exit::{Exit, Failure, Outcome};
use tracing_subscriber::EnvFilter;

const VARIABLE: &str = "CONCUR_LOG";
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Libraries that log too. One's name alone asks for everything that it says.
const LIBRARIES: [&str; 8] = ["h2", "hyper", "hyper_util", "mio", "rustls", "tokio", "tonic", "tower"];

/// Refuses a filter that cannot be meant so.
pub(crate) fn check() -> Outcome {
    let Some(filter) = std::env::var_os(VARIABLE) else { return Ok(()) };
    wrong(&filter.to_string_lossy()).map_or(Ok(()), |why| {
        let next = "Write a level (off, error, warn, info, debug, trace), or TARGET=LEVEL, separated by commas";
        Err(Failure::new(Exit::Invalid, format!("{VARIABLE}={}: {why}. {next}", filter.to_string_lossy())))
    })
}

/// The filter. A level alone is the node's: at `debug` its libraries would tell of every frame of every connection. The node says
/// nothing at `trace`, and a release build leaves out what libraries say there.
pub(crate) fn filter() -> EnvFilter {
    let asked = std::env::var(VARIABLE).ok().filter(|filter| !filter.trim().is_empty()).unwrap_or_else(|| "info".into());
    let libraries = LIBRARIES.map(|library| format!(",{library}=info")).concat();
    let is_verbose = ["debug", "trace"].contains(&asked.trim().to_lowercase().as_str());
    EnvFilter::new(if is_verbose { format!("debug{libraries}") } else { asked })
}

/// What is wrong with a filter.
fn wrong(filter: &str) -> Option<String> {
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
    fn log_filters_that_silence_everything_are_refused() {
        for good in ["", "debug", "INFO", "info,concur_server=debug", "concur_server", "hyper=warn,info", "warn,h2", "3"] {
            assert_eq!(wrong(good), None, "{good}");
        }
        for bad in ["debgu", "warning", "info,verbose", "concur=loud"] {
            assert!(wrong(bad).is_some(), "{bad}");
        }
    }
}
