//! Validates the log filter, `CONCUR_LOG`, before a node starts.
//!
//! `EnvFilter` treats any unknown word as a target, so `CONCUR_LOG=debgu` would otherwise silence all logs.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use tracing_subscriber::EnvFilter;

const FILTER_VARIABLE: &str = "CONCUR_LOG";
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Dependencies that also log. A bare target name enables all of that target's levels.
const LOGGING_DEPENDENCIES: [&str; 8] = ["h2", "hyper", "hyper_util", "mio", "rustls", "tokio", "tonic", "tower"];
/// The subtargets of the log target `concur_server`, each with a crate that implements it.
const SERVER_SUBTARGETS: [(&str, &str); 8] = [
    ("node", "concur_node"),
    ("serve", "concur_http"),
    ("watch", "concur_kv_service"),
    ("etcd", "concur_access"),
    ("etcd", "concur_kv_grpc"),
    ("etcd", "concur_etcd_api"),
    ("native", "concur_native_api"),
    ("offline", "concur_backup"),
];

/// Rejects a filter that is almost certainly a mistake.
pub(crate) fn validate_filter() -> CliResult {
    let Some(filter) = std::env::var_os(FILTER_VARIABLE) else { return Ok(()) };
    filter_error(&filter.to_string_lossy()).map_or(Ok(()), |reason| {
        let hint = "Expected a comma-separated list of levels (off, error, warn, info, debug, trace) or TARGET=LEVEL";
        Err(Failure::new(ExitStatus::InvalidInput, format!("{FILTER_VARIABLE}={}: {reason}. {hint}", filter.to_string_lossy())))
    })
}

/// Builds the filter. A bare level applies only to the node, because at `debug` its dependencies log every frame of every connection. The
/// node logs nothing at `trace`, and release builds compile out the dependencies' `trace` events.
pub(crate) fn build_filter() -> EnvFilter {
    let requested_filter = std::env::var(FILTER_VARIABLE).ok().filter(|filter| !filter.trim().is_empty()).unwrap_or_else(|| "info".into());
    let dependency_directives = LOGGING_DEPENDENCIES.map(|library| format!(",{library}=info")).concat();
    let is_verbose = ["debug", "trace"].contains(&requested_filter.trim().to_lowercase().as_str());
    EnvFilter::new(if is_verbose { format!("debug{dependency_directives}") } else { expand_server_targets(&requested_filter) })
}

/// Extends each directive for `concur_server`, or for one of its subtargets, to the crates that implement it.
fn expand_server_targets(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let (target, level) = directive.trim().split_at(directive.trim().find(['=', '[']).unwrap_or(directive.trim().len()));
        let is_selected = |subtarget: &str| target == "concur_server" || target.strip_prefix("concur_server::") == Some(subtarget);
        directives
            .extend(SERVER_SUBTARGETS.iter().filter(|(subtarget, _)| is_selected(subtarget)).map(|(_, name)| format!("{name}{level}")));
    }
    // Of two directives with the same target the later wins, so the user's own come last.
    directives.push(filter.to_owned());
    directives.join(",")
}

/// Returns the problem with a filter, if any.
fn filter_error(filter: &str) -> Option<String> {
    if let Err(error) = EnvFilter::builder().parse(filter) {
        return Some(error.to_string());
    }
    let is_target = |word: &str| {
        let crate_name = word.split("::").next().unwrap_or_default();
        crate_name.starts_with("concur") || LOGGING_DEPENDENCIES.contains(&crate_name) || word.contains(['=', '[', ']', '{', '}'])
    };
    let is_level = |word: &str| LEVELS.contains(&word.to_lowercase().as_str()) || word.parse::<u8>().is_ok_and(|level| level <= 5);
    let mut words = filter.split(',').map(str::trim).filter(|word| !word.is_empty());
    words.find(|word| !is_level(word) && !is_target(word)).map(|word| format!("`{word}` is not a level"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_target_selects_the_crates_of_the_server() {
        let filter = expand_server_targets("warn,concur_server=debug,concur_http=info");
        assert!(
            SERVER_SUBTARGETS.iter().all(|(_, name)| filter.contains(&format!("{name}=debug,"))) && filter.ends_with("concur_http=info")
        );
        assert_eq!(expand_server_targets("info,concur_server::node"), "concur_node,info,concur_server::node");
        assert_eq!(expand_server_targets("concur_store=debug"), "concur_store=debug");
    }

    #[test]
    fn filters_that_silence_everything_are_rejected() {
        for valid_filter in ["", "debug", "INFO", "info,concur_server=debug", "concur_server", "hyper=warn,info", "warn,h2", "3"] {
            assert_eq!(filter_error(valid_filter), None, "{valid_filter}");
        }
        for invalid_filter in ["debgu", "warning", "info,verbose", "concur=loud"] {
            assert!(filter_error(invalid_filter).is_some(), "{invalid_filter}");
        }
    }
}
