//! `concur keyspace copy`.

use crate::connection::{ConnectArgs, parse_timeout};
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::Args;
use concur_client::admin::CopyOptions;
use serde_json::json;
use std::ffi::OsString;
use std::time::Duration;

/// Copy a live keyspace to one with more shards, and verify it; repeat the command to resume
#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// Keyspace to copy
    from: String,
    /// Keyspace with empty routes of the same prefixes; it is read-only until --finish
    to: String,
    /// Copy only this route
    #[arg(long, value_name = "PREFIX")]
    route: Option<OsString>,
    /// Then make the source read-only, copy its last changes, and make the target writable
    #[arg(long)]
    finish: bool,
    /// Make the source writable again, and fail, if its last changes take longer than this
    #[arg(long, env = "CONCUR_PAUSE_MAX", value_parser = parse_timeout, default_value = "10s", value_name = "DURATION")]
    pause_max: Duration,
    /// Finish even if keys have leases; such keys are never copied, unlike those with a TTL
    #[arg(long)]
    skip_leased: bool,
    /// Stop an unfinished copy, and make its source writable
    #[arg(long, conflicts_with = "finish")]
    cancel: bool,
    /// Only check the target's routes and regions, and that it has no keys of its own
    #[arg(long, conflicts_with = "cancel")]
    dry_run: bool,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl CopyArgs {
    pub(crate) async fn run(self) -> CliResult {
        let Self { from, to, finish, pause_max, skip_leased, dry_run, .. } = self;
        let scope = self.route.as_ref().map(|prefix| format!("route `{}`: ", prefix.display())).unwrap_or_default();
        let (admin, route) = (self.connect_args.admin()?, self.route.map(|prefix| prefix.into_encoded_bytes().into()));
        if self.cancel {
            admin.cancel_keyspace_copy(&from, &to, route).await?;
            return self.output.print(&json!({ "from": from, "to": to, "cancelled": true }), |_| format!("{scope}the copy is cancelled\n"));
        }
        let report = admin.copy_keyspace(&from, &to, &CopyOptions { route, finish, pause_max, skip_leased, dry_run }).await?;
        if dry_run {
            return self
                .output
                .print(&json!({ "from": from, "to": to, "dry_run": true }), |_| format!("{scope}{from} can be copied to {to}\n"));
        }
        if report.leased_count > 0 {
            print_message(MessageKind::Warning, &format!("keys with leases were not copied: {}", report.leased_count));
        }
        let pause_ms = report.pause.map(|pause| pause.as_millis() as u64);
        let value = json!({
            "from": from, "to": to, "keys": report.key_count, "writes": report.write_count, "leased": report.leased_count,
            "finished": report.is_finished, "pause_ms": pause_ms,
        });
        self.output.print(&value, |_| {
            let state = if report.is_finished {
                format!("accepts writes; {from} is read-only")
            } else {
                "is read-only until you repeat this with --finish".into()
            };
            let pause = pause_ms.map(|pause_ms| format!("writes were paused for {pause_ms} ms\n")).unwrap_or_default();
            format!("{pause}{scope}{to} has {} keys, and {state}\n", report.key_count)
        })
    }
}
