//! `concur backup cut`: makes a consistent cut of a transaction scope.

use crate::connection::{ConnectArgs, parse_timeout};
use crate::exit::{CliResult, MessageKind, print_message};
use crate::output::OutputArgs;
use clap::Args;
use serde_json::json;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct BackupCutArgs {
    /// Transaction scope [default: the cluster's only one]
    #[arg(long, env = "CONCUR_CUT_SCOPE", value_name = "NAME")]
    scope: Option<String>,
    /// How long the members keep the cut, up to one hour; their files grow by the amount written meanwhile
    #[arg(long, env = "CONCUR_CUT_TTL", value_parser = parse_timeout, default_value = "10min", value_name = "DURATION")]
    ttl: Duration,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl BackupCutArgs {
    pub(super) async fn run(self) -> CliResult {
        let ((id, names), ttl_s) = (self.connect_args.admin()?.cut_backup(self.scope.as_deref(), self.ttl).await?, self.ttl.as_secs());
        print_message(
            MessageKind::Note,
            &format!("save {} within {ttl_s} s: `concur backup save DIR --region REGION --cut {id}`", names.join(", ")),
        );
        self.output.print(&json!({ "cut": id.to_string(), "scope": id.scope, "namespaces": names, "ttl_s": ttl_s }), |_| format!("{id}\n"))
    }
}
