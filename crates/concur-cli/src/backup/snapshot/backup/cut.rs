//! `concur backup cut`: makes a consistent cut of a transaction scope.

use crate::connection::{ConnectArgs, parse_timeout};
use crate::keyspace::tables::require_keyspace;
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::Args;
use serde_json::json;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct BackupCutArgs {
    /// Transaction scope [default: the cluster's only one]
    #[arg(long, env = "CONCUR_CUT_SCOPE", value_name = "NAME")]
    scope: Option<String>,
    /// Cut the scope of this keyspace
    #[arg(long, env = "CONCUR_BACKUP_KEYSPACE", conflicts_with = "scope", value_name = "NAME")]
    keyspace: Option<String>,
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
        let (admin, mut scope) = (self.connect_args.admin()?, self.scope);
        if let Some(name) = &self.keyspace {
            scope = Some(require_keyspace(&admin.list().await?, name)?.txn_scope());
        }
        let ((id, names), ttl_s) = (admin.cut_backup(scope.as_deref(), self.ttl).await?, self.ttl.as_secs());
        let subject = concur_directory::shard_names::join_namespaces(names.iter().map(String::as_str));
        print_message(MessageKind::Note, &format!("save {subject} within {ttl_s} s: `concur backup save DIR --region REGION --cut {id}`"));
        self.output.print(&json!({ "cut": id.to_string(), "scope": id.scope, "namespaces": names, "ttl_s": ttl_s }), |_| format!("{id}\n"))
    }
}
