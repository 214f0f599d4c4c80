//! `concur keyspace copy --cancel`, for the copies that earlier releases began.

use crate::connection::ConnectArgs;
use crate::terminal::exit::CliResult;
use crate::terminal::output::OutputArgs;
use clap::Args;
use serde_json::json;
use std::ffi::OsString;

/// The answer to the command without `--cancel`.
pub(crate) const WITHDRAWAL_MESSAGE: &str = "\
`concur keyspace copy` no longer copies keyspaces, and only takes --cancel
  To add shards, raise the route's `shards` in your file, and run `concur apply`. The keyspace keeps its name and its clients.
  To shrink or rename a keyspace, stop its writers, and copy the keys:
    concur get '' --prefix --keyspace OLD -o json | concur put --from - --keyspace NEW
  To end a copy that an earlier release began, run `concur keyspace copy FROM TO --cancel`.
";

/// Cancel a copy that release 0.1.2 or earlier began, and make its source writable
#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// Keyspace that was copied
    from: String,
    /// Target of the copy
    to: String,
    /// The route, if the copy had only one
    #[arg(long, value_name = "PREFIX")]
    route: Option<OsString>,
    /// Cancel the copy; this command does nothing else
    #[arg(long, required = true)]
    cancel: bool,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl CopyArgs {
    pub(crate) async fn run(self) -> CliResult {
        let Self { from, to, cancel, .. } = self;
        let scope = self.route.as_ref().map(|prefix| format!("route `{}`: ", prefix.display())).unwrap_or_default();
        let route = self.route.map(|prefix| prefix.into_encoded_bytes().into());

        self.connect_args.admin()?.cancel_keyspace_copy(&from, &to, route).await?;
        self.output.print(&json!({ "from": from, "to": to, "cancelled": cancel }), |_| format!("{scope}the copy is cancelled\n"))
    }
}
