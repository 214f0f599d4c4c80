//! `concur bench`: generates load on a running cluster.

use crate::terminal::exit::{CliResult, ExitStatus, Failure, from_exit_code};
use crate::terminal::flag_sources::FlagSources;
use clap::Args;
use concur_bench::LoadArgs;

const TARGET_VARIABLES: [&str; 4] = ["CONCUR_ENDPOINTS", "CONCUR_CLIENT_PROFILE", "CONCUR_NAMESPACE", "CONCUR_KEYSPACE"];

#[derive(Debug, Args)]
pub(crate) struct BenchCommand {
    #[command(flatten)]
    sources: FlagSources,
    #[command(flatten)]
    args: LoadArgs,
}

impl BenchCommand {
    pub(crate) fn run(self) -> CliResult {
        let Self { sources, args } = self;
        let has_endpoints =
            sources.is_from_command_line("endpoints") || sources.is_from_environment("endpoints") || args.client_profile.is_some();
        // These often name a production cluster, which must not get this load by accident. Nor must another one, at the default address.
        let is_set = |variable: &&str| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
        if !has_endpoints && let Some(variable) = TARGET_VARIABLES.into_iter().find(is_set) {
            let message = format!("{variable} is set, but `bench` does not read it; name the servers with --endpoints or --client-profile");
            return Err(Failure::new(ExitStatus::UsageError, message));
        }
        from_exit_code(concur_bench::run(&args))
    }
}
