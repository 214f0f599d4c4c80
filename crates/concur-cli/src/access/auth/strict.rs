//! `concur auth strict`.

use crate::connection::{ConnectArgs, block_on};
use crate::terminal::confirmation::confirm_at_terminal;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::flag_sources::FlagSources;
use crate::terminal::output::OutputArgs;
use crate::terminal::seconds::parse_seconds;
use clap::{Args, ValueEnum};
use concur_client::admin::Admin;
use concur_directory::health::Cause;
use concur_directory::shard_names::join_namespaces;
use concur_directory::{DEFAULT_GRACE, tenant_name};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct StrictArgs {
    #[command(flatten)]
    sources: FlagSources,
    /// `on` sets the grace period; omit it to show the current one
    state: Option<State>,
    /// How long a node serves data without a quorum of the directory [default: as before, or 24h]
    #[arg(long, env = "CONCUR_STRICT_GRACE", value_parser = parse_grace, value_name = "DURATION")]
    grace: Option<Duration>,
    /// Do not ask before open namespaces begin to need a login; needed without a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum State {
    On,
    /// Only the nodes of release 0.1.2 accept it.
    #[value(hide = true)]
    Off,
}

impl StrictArgs {
    pub(super) fn run(self) -> CliResult {
        if self.state != Some(State::On) && self.sources.is_from_command_line("grace") {
            return Err(Failure::new(ExitStatus::UsageError, "--grace needs `on`"));
        }
        block_on(async {
            let admin = self.connect_args.admin()?;
            let mut grace = admin.strict_access().await?;
            if let Some(state) = self.state {
                if state == State::On && !self.yes {
                    confirm_lockouts(&admin).await?;
                }
                grace = (state == State::On).then_some(self.grace.or(grace).unwrap_or(DEFAULT_GRACE));
                admin.set_strict_access(grace).await?;
            }

            let grace_s = grace.map(|grace| grace.as_secs());
            self.output.print(&json!({ "strict": grace.is_some(), "grace_seconds": grace_s }), |_| match grace_s {
                Some(grace_s) => format!("the grace period is {grace_s} s\n"),
                None => "the cluster has no grace period\n".into(),
            })
        })
    }
}

/// Names the namespaces whose clients have needed no login so far, or no certificate for that namespace.
async fn confirm_lockouts(admin: &Admin) -> CliResult {
    let exemptions = admin.operators().await?.exemptions;
    // Until every node is upgraded, all namespaces are exempt.
    let is_exempt = |name: &String| {
        exemptions.as_ref().is_none_or(|exempt| {
            exempt.open_namespaces.contains(name) || exempt.certificate_tenants.iter().any(|tenant| tenant == tenant_name(name))
        })
    };
    if exemptions.as_ref().is_some_and(|exempt| *exempt == Default::default()) {
        return Ok(());
    }

    let findings = admin.health().await?.findings;
    let open = findings.iter().filter(|finding| finding.cause == Cause::Open.as_str() && is_exempt(&finding.namespace));
    let names: BTreeSet<&str> = open.map(|finding| finding.namespace.as_str()).collect();
    match join_namespaces(names).as_str() {
        "" => Ok(()),
        names => {
            confirm_at_terminal(&format!("The clients of {names} are refused from now on, unless they log in as `concur status` describes"))
        }
    }
}

pub(crate) fn parse_grace(text: &str) -> Result<Duration, String> {
    parse_seconds(text).ok_or_else(|| "expected seconds or a duration with a unit: 30, 5min".into())
}
