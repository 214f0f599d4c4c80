//! `concur auth`, and the flags that it shares with `concur user` and `concur role`. All three act on one namespace.

mod role;
mod user;

pub(crate) use role::RoleCommand;
pub(crate) use user::UserCommand;

use crate::connection::{ConnectArgs, block_on};
use crate::exit::CliResult;
use crate::output::OutputArgs;
use crate::store::NamespaceArgs;
use clap::{Args, Subcommand};
use concur_client::admin::etcd::{Connection, RequestKind, Target};
use concur_proto::etcdserverpb as pb;
use serde_json::json;

/// Sends one request to the Auth service.
macro_rules! call_auth {
    ($connection:expr, $kind:ident, $method:ident($request:expr)) => {{
        use concur_proto::etcdserverpb::auth_client::AuthClient;
        $connection.call(RequestKind::$kind, $crate::connection::client!(AuthClient, $connection).$method($request)).await
    }};
}
use call_auth;

/// Enable or disable authentication in a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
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
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl TargetArgs {
    async fn connect(&self) -> CliResult<Connection> {
        let target = self.namespace_args.namespace.as_deref().map_or(Target::Primary, Target::Namespace);
        Ok(self.connect_args.admin()?.connect(target).await?)
    }

    /// Prints one name per line.
    fn print_names(&self, field: &str, names: &[String]) -> CliResult {
        self.output.print(&json!({ field: names }), |_| names.iter().map(|name| format!("{name}\n")).collect())
    }
}

impl AuthCommand {
    pub(crate) fn run(self) -> CliResult {
        let (Self::Enable(target) | Self::Disable(target) | Self::Status(target)) = &self;
        block_on(async {
            let connection = match (&self, &target.namespace_args.namespace) {
                (Self::Enable(_), None) => target.connect_args.admin()?.connect(Target::PrimaryAsAnyRoot).await?,
                _ => target.connect().await?,
            };
            let is_enabled = match self {
                Self::Enable(_) => call_auth!(connection, Write, auth_enable(pb::AuthEnableRequest {})).map(|_| true),
                Self::Disable(_) => call_auth!(connection, Write, auth_disable(pb::AuthDisableRequest {})).map(|_| false),
                Self::Status(_) => call_auth!(connection, Read, auth_status(pb::AuthStatusRequest {})).map(|status| status.enabled),
            }?;
            let state = if is_enabled { "enabled" } else { "disabled" };
            target.output.print(&json!({ "enabled": is_enabled }), |_| format!("authentication is {state}\n"))
        })
    }
}
