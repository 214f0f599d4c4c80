//! `concur auth`, and the flags that it shares with `concur user` and `concur role`. All three act on one namespace or keyspace.

mod reset_root;
mod role;
mod strict;
mod user;

pub(crate) use role::RoleCommand;
pub(crate) use strict::parse_grace;
pub(crate) use user::UserCommand;

use crate::connection::{ConnectArgs, block_on};
use crate::data::store::NamespaceArgs;
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, listed_line};
use clap::{Args, Subcommand};
use concur_base::helpers::pluralise;
use concur_client::admin::{AuthReport, AuthUpdate, Users};
use concur_directory::shard_names::join_namespaces;
use serde_json::{Value, json};

/// Enable or disable authentication in a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    #[command(flatten)]
    Switch(Box<SwitchCommand>),
    /// Show or set how long a cut-off node of a protected cluster serves data
    ///
    /// Without a quorum of the directory, all namespaces stop after the grace period. `on` also ends the exemptions of an upgrade: every
    /// namespace that is not set to be open then needs a login, and a tenant's certificate needs the name USER@NAMESPACE.
    Strict(Box<strict::StrictArgs>),
    /// Replace a lost password of the cluster's `root`, on a voter's machine
    ResetRoot(reset_root::ResetRootArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum SwitchCommand {
    /// Require credentials, and in the primary namespace close all others; needs a user `root` with the role `root`
    Enable(TargetArgs),
    /// Give all clients full access
    Disable(TargetArgs),
    /// Show whether authentication is enabled
    Status(TargetArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    #[command(flatten)]
    namespace_args: NamespaceArgs,
    /// Act on every shard of this keyspace, and report differences between them
    #[arg(long, env = "CONCUR_KEYSPACE", conflicts_with = "namespace", value_name = "NAME")]
    keyspace: Option<String>,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl TargetArgs {
    async fn users(&self) -> CliResult<Users> {
        let admin = self.connect_args.admin()?;
        match &self.keyspace {
            Some(keyspace) => Ok(admin.keyspace_users(keyspace).await?),
            None => Ok(admin.users(self.namespace_args.namespace.as_deref())),
        }
    }

    fn print_update(&self, update: &AuthUpdate, mut value: Value, text: &str) -> CliResult {
        if update.is_pending {
            let message = "the change is pending: nodes outside the primary namespace keep the former operators and passwords until the \
                           directory has recorded it. See `concur status`";
            print_message(MessageKind::Warning, message);
            value["pending"] = true.into();
        }
        let Some(shards) = &update.shards else {
            return self.output.print(&value, |_| format!("{text}\n"));
        };

        if !shards.unchanged.is_empty() {
            let names = join_namespaces(shards.unchanged.iter().map(String::as_str));
            print_message(MessageKind::Note, &format!("the shards differed: {names} had this change already"));
        }
        value["shards"] = shards.shard_count.into();
        self.output.print(&value, |_| format!("{text} in {}\n", pluralise(shards.shard_count, "shard")))
    }

    /// Prints the result of an addition with `--exist-ok`, which has no update if the entry existed.
    fn print_addition(&self, update: Option<AuthUpdate>, mut value: Value, text: &str, unchanged_text: &str) -> CliResult {
        value["changed"] = update.is_some().into();
        match update {
            Some(update) => self.print_update(&update, value, text),
            None => self.output.print(&value, |_| format!("{unchanged_text}\n")),
        }
    }

    /// Whether the command acts on the primary namespace, as far as its flags show.
    fn is_primary(&self) -> bool {
        self.keyspace.is_none() && self.namespace_args.namespace.as_deref().is_none_or(|name| name == "default")
    }

    /// Prints one name per line.
    fn print_names(&self, field: &str, names: &[String]) -> CliResult {
        self.output.print(&json!({ field: names }), |_| names.iter().map(|name| listed_line(name)).collect())
    }

    fn print_auth_status(&self, report: &AuthReport<bool>) -> CliResult {
        let state = match (report.value, report.check()) {
            (true, _) => "enabled",
            (false, Ok(())) => "disabled",
            (false, Err(_)) => "disabled in some or all shards",
        };
        let mut value = json!({ "enabled": report.value });
        if self.keyspace.is_some() {
            value["differences"] = json!(report.differences);
        }
        self.output.print(&value, |_| format!("authentication is {state}\n"))
    }
}

impl AuthCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Switch(command) => command.run(),
            Self::Strict(command) => command.run(),
            Self::ResetRoot(command) => command.run(),
        }
    }
}

impl SwitchCommand {
    fn run(self) -> CliResult {
        let (Self::Enable(target) | Self::Disable(target) | Self::Status(target)) = &self;
        block_on(async {
            let users = target.users().await?;
            match self {
                Self::Enable(_) => {
                    target.print_update(&users.enable_auth().await?, json!({ "enabled": true }), "authentication is enabled")
                }
                Self::Disable(_) => {
                    target.print_update(&users.disable_auth().await?, json!({ "enabled": false }), "authentication is disabled")
                }
                Self::Status(_) => {
                    let report = users.is_auth_enabled().await?;
                    target.print_auth_status(&report)?;
                    Ok(report.check()?)
                }
            }
        })
    }
}
