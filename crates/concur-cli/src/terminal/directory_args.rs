//! The flags that the directory's commands share.

use crate::connection::{ConnectArgs, parse_timeout};
use crate::terminal::exit::CliResult;
use crate::terminal::output::{OutputArgs, Table, or_dash};
use clap::Args;
use concur::apply::Consent;
use concur_client::admin::{Admin, Goal};
use concur_client::directory::{ClusterView, DirectoryRequest};
use concur_directory::PlannedMove;
use serde_json::{Value, json};
use std::time::Duration;

/// The flags of a command that lists something.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) connect_args: ConnectArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// The flags of a command that changes the directory.
#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    /// Show the result and the planner's moves, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) connect_args: ConnectArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// The flags of a command whose change takes time.
#[derive(Debug, Args)]
pub(crate) struct ProgressArgs {
    /// Wait until the nodes have carried out the change
    #[arg(long, env = "CONCUR_WAIT", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    wait: bool,
    /// Maximum time to wait, in seconds or with a unit
    #[arg(long, env = "CONCUR_WAIT_TIME", value_parser = parse_timeout, default_value = "10min", value_name = "DURATION")]
    pub(crate) wait_time: Duration,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

/// The flag of a command whose change may be risky.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConsentArgs {
    /// Consent to a risk that the command names: residency:NAME=REGION, tolerance:NAME, clients:NAME or open:NAME. It may be repeated
    #[arg(long, value_name = "CONSENT")]
    pub(crate) allow: Vec<Consent>,
}

impl ListArgs {
    pub(crate) async fn fetch(&self) -> CliResult<ClusterView> {
        Ok(self.connect_args.admin()?.list().await?)
    }
}

impl RequestArgs {
    pub(crate) fn admin(&self) -> CliResult<Admin> {
        self.connect_args.admin()
    }

    pub(crate) fn prepare(&self, request: DirectoryRequest) -> DirectoryRequest {
        if self.dry_run { request.dry_run() } else { request }
    }

    /// Prints the result of a request. A dry run adds the planner's plan.
    pub(crate) fn print(&self, view: &ClusterView, mut value: Value, text: &str) -> CliResult {
        let blocked = || view.namespaces.iter().filter_map(|namespace| Some((&namespace.name, namespace.blocked.as_ref()?)));
        value["dry_run"] = self.dry_run.into();
        if !self.dry_run {
            return self.output.print(&value, |_| format!("{text}\n"));
        }
        value["moves"] = view.moves.iter().map(move_json).collect();
        value["blocked"] = blocked().map(|(name, reason)| json!({ "namespace": name, "reason": reason })).collect();
        self.output.print(&value, |_| {
            let mut table = Table::new(&["NAMESPACE", "FROM", "TO", "REASON"]);
            for PlannedMove { namespace, from, to, reason, .. } in &view.moves {
                let [from, to] = [from, to].map(|node| or_dash(node.as_deref().unwrap_or_default()));
                table.add_row([namespace.clone(), from, to, reason.clone()]);
            }
            let moves = if view.moves.is_empty() { "the planner would move nothing\n".into() } else { table.render() };
            let blocked: String = blocked().map(|(name, reason)| format!("{name} cannot move: {reason}\n")).collect();
            format!("dry run; nothing was changed\n{text}\n{moves}{blocked}")
        })
    }
}

impl ProgressArgs {
    pub(crate) fn waits(&self) -> bool {
        self.wait && !self.request.dry_run
    }

    /// Waits for an operation, unless the flags say not to.
    pub(crate) async fn follow(&self, admin: &Admin, view: ClusterView, goal: Goal<'_>) -> CliResult<ClusterView> {
        if self.waits() { Ok(admin.wait_for(goal, view, Some(self.wait_time)).await?) } else { Ok(view) }
    }
}

fn move_json(planned_move: &PlannedMove) -> Value {
    json!({ "namespace": planned_move.namespace, "from": planned_move.from, "to": planned_move.to, "reason": planned_move.reason })
}
