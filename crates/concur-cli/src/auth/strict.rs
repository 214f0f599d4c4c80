//! `concur auth strict`.

use crate::connection::{ConnectArgs, block_on, parse_seconds};
use crate::exit::CliResult;
use crate::output::OutputArgs;
use clap::{Args, ValueEnum};
use serde_json::json;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct StrictArgs {
    /// New state; omit it to show the current one
    state: Option<State>,
    /// How long a node serves data without a quorum of the directory
    #[arg(long, env = "CONCUR_STRICT_GRACE", default_value = "5min", value_parser = parse_grace, value_name = "DURATION")]
    grace: Duration,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum State {
    On,
    Off,
}

impl StrictArgs {
    pub(super) fn run(self) -> CliResult {
        block_on(async {
            let admin = self.connect_args.admin()?;
            let grace = match self.state.map(|state| (state == State::On).then_some(self.grace)) {
                Some(grace) => admin.set_strict_access(grace).await.map(|()| grace)?,
                None => admin.strict_access().await?,
            };

            let grace_s = grace.map(|grace| grace.as_secs());
            self.output.print(&json!({ "strict": grace.is_some(), "grace_seconds": grace_s }), |_| match grace_s {
                Some(grace_s) => format!("strict access is on, with a grace period of {grace_s} s\n"),
                None => "strict access is off\n".into(),
            })
        })
    }
}

pub(crate) fn parse_grace(text: &str) -> Result<Duration, String> {
    parse_seconds(text).ok_or_else(|| "expected seconds or a duration with a unit: 30, 5min".into())
}
