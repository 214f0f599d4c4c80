//! `concur auth`, and the flags that it shares with `concur user` and `concur role`. All three act on one namespace or keyspace.

mod reset_root;
mod role;
mod strict;
mod user;

pub(crate) use role::RoleCommand;
pub(crate) use strict::parse_grace;
pub(crate) use user::UserCommand;

use crate::connection::{ConnectArgs, block_on};
use crate::exit::{CliResult, MessageKind, print_message};
use crate::output::{OutputArgs, listed_line};
use crate::store::NamespaceArgs;
use clap::{Args, Subcommand};
use concur::shard_names::join_namespaces;
use concur_client::admin::etcd::{Connection, RequestKind, Target};
use concur_client::admin::{self, KeyspaceAdmin};
use concur_client::kv::AuthCommand as Change;
use concur_core::internal::pluralise;
use concur_proto::etcdserverpb as pb;
use serde_json::{Value, json};

/// The metadata of a response to a change of operators that the directory does not have yet.
const PENDING_HEADER: &str = "concur-operators";

/// Sends one request to the Auth service. A read returns the response, and a write whether it is pending in the directory.
macro_rules! call_auth {
    ($connection:expr, Read, $method:ident($request:expr)) => {
        call_auth!(@send $connection, Read, $method($request)).map(tonic::Response::into_inner)
    };
    ($connection:expr, Write, $method:ident($request:expr)) => {
        call_auth!(@send $connection, Write, $method($request)).map(|response| response.metadata().contains_key($crate::auth::PENDING_HEADER))
    };
    (@send $connection:expr, $kind:ident, $method:ident($request:expr)) => {{
        use concur_proto::etcdserverpb::auth_client::AuthClient;
        $connection.call_with_metadata(RequestKind::$kind, $crate::connection::client!(AuthClient, $connection).$method($request)).await
    }};
}
use call_auth;

/// Enable or disable authentication in a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    #[command(flatten)]
    Switch(Box<SwitchCommand>),
    /// Require a login in every namespace, end revoked users' watches, and stop cut-off nodes
    ///
    /// A tree's clients must then be users of the primary namespace that may write the key TREE/connect, and a certificate counts in a
    /// tenant's store only if its name is USER@NAMESPACE. Without a quorum of the directory, all namespaces stop after the grace period.
    Strict(Box<strict::StrictArgs>),
    /// Replace a lost password of the cluster's `root`, on a voter's machine
    ResetRoot(reset_root::ResetRootArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum SwitchCommand {
    /// Require credentials; needs a user `root` with the role `root`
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
    async fn connect(&self) -> CliResult<Connection> {
        let target = self.namespace_args.namespace.as_deref().map_or(Target::Primary, Target::NamespaceAsRoot);
        Ok(self.connect_args.admin()?.connect(target).await?)
    }

    async fn open_keyspace(&self) -> CliResult<Option<KeyspaceAdmin>> {
        let Some(name) = &self.keyspace else { return Ok(None) };
        Ok(Some(self.connect_args.admin()?.keyspace_admin(name).await?))
    }

    async fn change_shards(&self, keyspace: &KeyspaceAdmin, change: Change, mut value: Value, text: &str) -> CliResult {
        let result = keyspace.change_auth(&change).await?;
        if !result.unchanged.is_empty() {
            let names = join_namespaces(result.unchanged.iter().map(String::as_str));
            print_message(MessageKind::Note, &format!("the shards differed: {names} had this change already"));
        }
        value["shards"] = result.shard_count.into();
        self.print_change(value, &format!("{text} in {}", pluralise(result.shard_count, "shard")), false)
    }

    fn print_change(&self, mut value: Value, text: &str, is_pending: bool) -> CliResult {
        if is_pending {
            let message = "the change is pending: nodes outside the primary namespace keep the former operators and passwords until the \
                           directory has recorded it. See `concur status`";
            print_message(MessageKind::Warning, message);
            value["pending"] = true.into();
        }
        self.output.print(&value, |_| format!("{text}\n"))
    }

    /// Prints one name per line.
    fn print_names(&self, field: &str, names: &[String]) -> CliResult {
        self.output.print(&json!({ field: names }), |_| names.iter().map(|name| listed_line(name)).collect())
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
            if let Some(keyspace) = target.open_keyspace().await? {
                return self.run_on_shards(target, &keyspace).await;
            }
            let connection = match (&self, &target.namespace_args.namespace) {
                (Self::Enable(_), None) => target.connect_args.admin()?.connect(Target::PrimaryAsAnyRoot).await?,
                _ => target.connect().await?,
            };
            let (is_enabled, is_pending) = match self {
                Self::Enable(_) => {
                    call_auth!(connection, Write, auth_enable(pb::AuthEnableRequest {})).map(|is_pending| (true, is_pending))
                }
                Self::Disable(_) => {
                    call_auth!(connection, Write, auth_disable(pb::AuthDisableRequest {})).map(|is_pending| (false, is_pending))
                }
                Self::Status(_) => is_enabled(&connection).await.map(|is_enabled| (is_enabled, false)),
            }?;
            let state = if is_enabled { "enabled" } else { "disabled" };
            target.print_change(json!({ "enabled": is_enabled }), &format!("authentication is {state}"), is_pending)
        })
    }

    async fn run_on_shards(&self, target: &TargetArgs, keyspace: &KeyspaceAdmin) -> CliResult {
        match self {
            Self::Enable(_) => {
                target.change_shards(keyspace, Change::Enable, json!({ "enabled": true }), "authentication is enabled").await
            }
            Self::Disable(_) => {
                target.change_shards(keyspace, Change::Disable, json!({ "enabled": false }), "authentication is disabled").await
            }
            Self::Status(_) => {
                let users = keyspace.users().await?;
                let state = match (users.is_enabled(), users.check()) {
                    (true, _) => "enabled",
                    (false, Ok(())) => "disabled",
                    (false, Err(_)) => "disabled in some or all shards",
                };
                let value = json!({ "enabled": users.is_enabled(), "differences": users.differences() });
                target.print_change(value, &format!("authentication is {state}"), false)?;
                Ok(users.check()?)
            }
        }
    }
}

pub(crate) async fn is_enabled(connection: &Connection) -> admin::Result<bool> {
    Ok(call_auth!(connection, Read, auth_status(pb::AuthStatusRequest {}))?.enabled)
}
