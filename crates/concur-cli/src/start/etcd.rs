//! The `etcd` binary: starts one node from etcd's command line.
//!
//! It accepts etcd's flags in Go's syntax (`-name n1`, `--name=n1`), its `ETCD_*` variables and its YAML file (`--config-file`, which
//! overrides both), applies etcd's defaults, and starts the same node as `concur serve`. Supported flags behave as in etcd, inapplicable
//! ones are ignored with a warning, and unknown ones are rejected (`flags`). Flags that cannot be ignored safely, such as discovery through
//! another etcd, are rejected with an alternative.
//!
//! `--strategy`, `--peer-transport`, `--private-metrics` and `--audit-log` are Concur extensions, which `CONCUR_*` variables can also set. Logs are JSON lines in etcd's format
//! (`logs`). As in etcd, a non-loopback listener without TLS causes only a warning.
//!
//! `etcd gateway` and `etcd grpc-proxy` are not implemented.

mod args;
mod config_file;
mod discovery;
mod flags;
mod logs;
mod node;

use crate::start::serve;
use args::Invocation;
use flags::Settings;
use std::process::ExitCode;

const USAGE: &str = "Usage:

  etcd [flags]
    Start an etcd server.

  etcd --version
    Show the version of etcd.

  etcd -h | --help
    Show the help information about etcd.

  etcd --config-file
    Path to the server configuration file. If it is given, other flags and variables are ignored.
";

/// Runs the `etcd` binary.
pub(crate) fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
    let print = |text: String| crate::terminal::output::write_stdout(text).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    match args::parse(&arguments) {
        Ok(Invocation::Help) => print(format!("{USAGE}\n{}\n", flags::help_text())),
        Ok(Invocation::Version) => print(version_text()),
        Ok(Invocation::Flags(flags)) => run(flags),
        Err(error) => {
            eprintln!("{error}\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// Returns the version lines that scripts expect from etcd, followed by Concur's version.
fn version_text() -> String {
    let (os, arch) = (std::env::consts::OS, if cfg!(target_arch = "x86_64") { "amd64" } else { std::env::consts::ARCH });
    format!(
        "etcd Version: {}\nGit SHA: {}\nGo Version: none\nGo OS/Arch: {os}/{arch}\nConcur Version: {}\n",
        concur_kv_service::ETCD_VERSION,
        crate::version::COMMIT,
        env!("CARGO_PKG_VERSION")
    )
}

fn run(flags: Vec<(String, String)>) -> ExitCode {
    match env_variables().and_then(|variables| Settings::merge(flags, variables)).and_then(|settings| start_node(&settings)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if tracing::dispatcher::has_been_set() {
                // The queue may have no room for this line yet.
                crate::start::log_writer::flush();
                tracing::error!("{error}");
            } else {
                eprintln!("{error}");
            }
            ExitCode::FAILURE
        }
    }
}

/// Returns the environment variables that configure this binary. Only these must be valid UTF-8.
fn env_variables() -> Result<Vec<(String, String)>, String> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| flags::is_config_variable(name)) else { continue };
        let value = value.into_string().map_err(|value| format!("invalid value {value:?} for {name}: not valid UTF-8"))?;
        variables.push((name.to_owned(), value));
    }
    Ok(variables)
}

fn start_node(settings: &Settings) -> Result<(), String> {
    logs::init(settings)?;
    for warning in settings.warnings() {
        tracing::warn!("{warning}");
    }
    let spec = node::node_spec(settings)?;
    serve::run_node(&spec).map_err(|error| error.message())
}

#[cfg(test)]
mod tests {
    #[test]
    fn version_output_matches_etcd_format() {
        let version = super::version_text();
        let first_line = version.lines().next().unwrap();
        let number = first_line.strip_prefix("etcd Version: ").unwrap();
        assert!(number.starts_with("3.7.") && number.split('.').count() == 3, "{number}");
        for line in ["Git SHA: ", "Go Version: ", "Go OS/Arch: "] {
            assert!(version.contains(line), "{line}");
        }
    }
}
