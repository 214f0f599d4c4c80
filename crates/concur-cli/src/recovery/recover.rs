//! `concur recover` prints the plan for a running cluster, and carries it out once the operator has named the lost nodes.

use crate::audit::evidence::undone_erasures_json;
use crate::backup::snapshot::OfflineRecoveryArgs;
use crate::connection::{ConnectArgs, block_on, parse_timeout};
use crate::terminal::confirmation::{is_interactive, read_answer};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::flag_sources::FlagSources;
use crate::terminal::output::{OutputArgs, Table, or_dash};
use clap::Args;
use concur_client::admin::{self, ErrorKind, RecoveryPlan};
use concur_directory::recovery::{NamespaceAction, NamespaceRecovery};
use concur_proto::concur::txn::v1::Part as PreparedPart;
use serde_json::json;
use std::time::Duration;

const OFFLINE_FIELDS: [&str; 8] = [
    "data_dir",
    "audit_log",
    "ignore_quorum",
    "accept_divergence",
    "accept_open",
    "root_password",
    "root_password_stdin",
    "root_password_file",
];

/// Bring a cluster back after it has lost nodes
///
/// Asks every node, and prints a plan. Nothing changes until you name the silent nodes as lost. Acknowledged writes that only they have are
/// then lost too. To go back to a backup, see `concur restore`.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    sources: FlagSources,
    /// The silent nodes, whose data is permanently lost
    #[arg(long, value_delimiter = ',', conflicts_with = "force_new_cluster", value_name = "NODE,…")]
    lost: Vec<String>,
    /// Count these nodes as silent although their addresses answer TLS, because another program has those addresses
    #[arg(long, value_delimiter = ',', conflicts_with = "force_new_cluster", value_name = "NODE,…")]
    ignore_running: Vec<String>,
    /// Confirm that acknowledged writes may be lost
    #[arg(long)]
    yes: bool,
    /// Maximum time to wait for each step, in seconds or with a unit
    #[arg(long, env = "CONCUR_WAIT_TIME", value_parser = parse_timeout, default_value = "10min", value_name = "DURATION")]
    wait_time: Duration,
    #[command(flatten)]
    offline: OfflineRecoveryArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// What the command has found and done.
#[derive(Default)]
struct Report {
    applied: Option<RecoveryPlan>,
    /// What is left to do.
    plan: RecoveryPlan,
    ignored_nodes: Vec<String>,
    in_doubt: Vec<(String, PreparedPart)>,
}

impl RecoverArgs {
    pub(crate) fn run(self) -> CliResult {
        if self.offline.force_new_cluster {
            return self.offline.run(self.yes, &self.output);
        }
        if self.offline.dry_run {
            let message = "nothing was changed: without --force-new-cluster, this command has no dry run, and prints its plan until you \
                           pass --lost. Remove --dry-run";
            return Err(Failure::new(ExitStatus::UsageError, message));
        }
        // A node's own environment may set these.
        if let Some(field) = OFFLINE_FIELDS.into_iter().find(|field| self.sources.is_from_command_line(field)) {
            return Err(Failure::new(ExitStatus::UsageError, format!("--{} needs --force-new-cluster", field.replace('_', "-"))));
        }
        block_on(self.recover())
    }

    async fn recover(mut self) -> CliResult {
        let admin = self.connect_args.admin()?.ignoring_running_nodes(self.ignore_running.clone());
        let mut report = match admin.plan_recovery().await {
            Ok(plan) => Report { plan, ignored_nodes: self.ignore_running.clone(), ..Report::default() },
            Err(error) => return self.explain_missing_plan(error),
        };

        let asks = !self.yes && !report.plan.steps.is_empty() && is_interactive();
        if asks {
            self.ask(&report.plan);
        }
        self.warn_of_unknown_nodes(&report.plan);
        let is_confirmed = report.plan.confirm_lost(&self.lost) && self.yes;
        if is_confirmed && !report.plan.steps.is_empty() {
            let rest = admin.apply_recovery(&report.plan, Some(self.wait_time)).await;
            let rest = rest.inspect_err(|_| drop(self.output.print(&report.to_json(), |_| report.to_text(asks))))?;
            report.applied = Some(std::mem::replace(&mut report.plan, rest));
        }

        let is_serving = report.conclusion().is_ok();
        let parts = if is_serving { admin.parts_in_doubt().await } else { Ok(Vec::new()) };
        let listing = parts.map(|parts| report.in_doubt = parts);
        self.output.print(&report.to_json(), |_| report.to_text(asks))?;
        listing.map_err(|error| Failure::from(error).with_context("every namespace has a quorum, but transactions may be in doubt"))?;
        report.conclusion()
    }

    fn ask(&mut self, plan: &RecoveryPlan) {
        let text = plan_text(plan);
        if plan.silent_nodes.is_empty() {
            self.yes = ["y", "yes"].contains(&read_answer(&format!("{text}Continue? [y/N] ")).to_lowercase().as_str());
        } else {
            let answer = read_answer(&format!("{text}First try to start the silent nodes. If their data is lost, type their names: "));
            (self.lost, self.yes) = (answer.split([',', ' ']).map(String::from).collect(), true);
        }
    }

    /// An unknown name is no error, because an interrupted run may have removed that node.
    fn warn_of_unknown_nodes(&self, plan: &RecoveryPlan) {
        for name in self.lost.iter().filter(|name| !name.is_empty()) {
            if plan.find_node(name).is_none() {
                print_message(MessageKind::Warning, &format!("the cluster has no node {name:?}"));
            }
        }
    }

    fn explain_missing_plan(&self, error: admin::Error) -> CliResult {
        let (condition, command) = match error.kind() {
            ErrorKind::Unreachable if !error.has_found_tls_fault() => {
                ("If every disk is lost, start an empty cluster", "concur restore --all --from BACKUP --yes")
            }
            // Only a cluster without a directory needs a quorum for a correct login.
            ErrorKind::NoQuorum => (
                "Only if the password is right and the quorum is lost, stop a survivor",
                "concur recover --force-new-cluster --data-dir DATA_DIR --yes",
            ),
            _ => return Err(error.into()),
        };

        let mut report = Report::default();
        report.plan.command = Some(command.split(' ').map(String::from).collect());
        self.output.print(&report.to_json(), |_| String::new())?;
        let message = format!("{error}\n{condition}, and run `{command}`");
        Err(Failure::from(error).with_message(message))
    }
}

impl Report {
    fn next_command(&self) -> Option<Vec<String>> {
        let line = match (&self.plan.silent_nodes[..], self.in_doubt.first()) {
            (_, Some((_, part))) => format!("concur txn resolve {}", part.id),
            _ if self.plan.steps.is_empty() => return self.plan.command.clone(),
            ([], None) => "concur recover --yes".into(),
            (nodes, None) if self.ignored_nodes.is_empty() => format!("concur recover --lost {} --yes", nodes.join(",")),
            (nodes, None) => format!("concur recover --lost {} --ignore-running {} --yes", nodes.join(","), self.ignored_nodes.join(",")),
        };
        Some(line.split(' ').map(String::from).collect())
    }

    /// Succeeds only if no command is left to run.
    fn conclusion(&self) -> CliResult {
        let state = if self.applied.is_some() { "the recovery is incomplete" } else { "nothing was changed" };
        if let Some(refusal) = &self.plan.refusal {
            return Err(Failure::new(ExitStatus::Failure, format!("{state}: {refusal}")));
        }
        let Some(command) = self.next_command() else { return Ok(()) };

        let offline = self.plan.namespaces.iter().find(|namespace| namespace.action == NamespaceAction::RecoverOffline);
        let (status, reason) = if !self.in_doubt.is_empty() {
            (ExitStatus::Unhealthy, "transactions are in doubt, and keep their keys locked. For the first,".into())
        } else if !self.plan.steps.is_empty() {
            let advice = if self.plan.silent_nodes.is_empty() { "" } else { ": first try to start any silent node" };
            (ExitStatus::UsageError, format!("{state}{advice}. To confirm this plan,"))
        } else if let Some(survivor) = offline.and_then(|namespace| namespace.survivor.as_ref()) {
            (ExitStatus::NoQuorum, format!("this cluster has no directory. If the silent nodes are lost, stop {survivor}, and there"))
        } else {
            // No remaining node may be allowed to hold it.
            let nodes = self.plan.awaited_nodes.join(", ");
            let start = if nodes.is_empty() { String::new() } else { format!(" start {nodes} with empty data directories, and then") };
            (ExitStatus::NoQuorum, format!("a namespace has no surviving copy. To go back to a backup, without the later writes,{start}"))
        };
        Err(Failure::new(status, format!("{reason} run `{}`", command.join(" "))))
    }

    fn to_json(&self) -> serde_json::Value {
        // A confirmation must come with the plan that it confirms.
        let applied = self.applied.as_ref().filter(|_| self.plan.steps.is_empty() && self.plan.refusal.is_none());
        let shown = applied.unwrap_or(&self.plan);
        let namespaces = shown.namespaces.iter().map(|NamespaceRecovery { name, action, survivor, revision, .. }| {
            json!({ "name": name, "action": action.as_str(), "survivor": survivor, "revision": revision })
        });
        json!({
            "silent_nodes": shown.silent_nodes,
            "sightings": shown.sightings,
            "namespaces": Vec::from_iter(namespaces),
            "steps": Vec::from_iter(shown.steps.iter().map(|step| json!({ "description": step.to_string() }))),
            "removed_nodes": Vec::from_iter(shown.removed_nodes()),
            "torn_scopes": shown.torn_scopes,
            "lost_tie_breaks": shown.lost_tie_breaks,
            "undone_erasures": undone_erasures_json(&shown.undone_erasures),
            "awaited_nodes": self.plan.awaited_nodes,
            "in_doubt": Vec::from_iter(self.in_doubt.iter().map(|(namespace, part)| json!({ "namespace": namespace, "id": part.id }))),
            "refusal": self.plan.refusal,
            "command": self.next_command(),
            "is_applied": applied.is_some(),
        })
    }

    fn to_text(&self, has_shown_plan: bool) -> String {
        let mut text = match &self.applied {
            _ if has_shown_plan => String::new(),
            // Each step was printed when it began.
            Some(applied) => namespaces_text(applied) + &warnings_text(applied),
            None => plan_text(&self.plan),
        };
        if self.applied.is_some() && !self.plan.steps.is_empty() {
            text += &format!("the plan has changed\n\n{}", plan_text(&self.plan));
        }
        for (namespace, part) in &self.in_doubt {
            text += &format!("transaction {} is in doubt in {namespace}\n", part.id);
        }

        if self.conclusion().is_ok() {
            text += if self.applied.is_some() { "recovered: every namespace has a quorum\n" } else { "nothing to recover\n" };
        }
        // Applications do not notice a recovery of the directory alone.
        let is_replaced = |it: &NamespaceRecovery| it.action == NamespaceAction::Recover && it.name != "@directory";
        if self.applied.as_ref().is_some_and(|applied| applied.namespaces.iter().any(is_replaced)) {
            text += concur_backup::EFFECT_ON_APPLICATIONS;
        }
        if self.plan.steps.is_empty() && !self.plan.awaited_nodes.is_empty() {
            let nodes = self.plan.awaited_nodes.join(", ");
            text += &format!("next: start {nodes} with empty data directories; until then, the cluster survives fewer failures\n");
            text += "a node that starts with etcd's flags or a file of members also needs --initial-cluster-state existing\n";
        }
        text
    }
}

fn plan_text(plan: &RecoveryPlan) -> String {
    let mut text = format!("silent nodes: {}\n", or_dash(&plan.silent_nodes.join(", ")));
    for (node, sighting) in plan.sightings.iter().filter(|(node, sighting)| plan.silent_nodes.contains(node) && !sighting.is_empty()) {
        text += &format!("  {node} at {sighting}\n");
    }

    text += &format!("\n{}", namespaces_text(plan));
    for (number, step) in (1..).zip(&plan.steps) {
        text += &format!("{number}. {step}\n");
    }
    text + &warnings_text(plan)
}

fn namespaces_text(plan: &RecoveryPlan) -> String {
    let mut table = Table::new(&["NAMESPACE", "ACTION", "SURVIVOR", "REVISION"]);
    for NamespaceRecovery { name, action, survivor, revision, .. } in &plan.namespaces {
        let revision = match revision {
            // A store that is ordered per key has no revision.
            Some(0) => or_dash(""),
            Some(revision) => revision.to_string(),
            None if survivor.is_some() && name != "@directory" => "unknown: a stopped copy, which may be older than a backup".into(),
            None => or_dash(""),
        };
        table.add_row([name.clone(), action.as_str().into(), or_dash(survivor.as_deref().unwrap_or_default()), revision]);
    }

    table.render() + "\n"
}

fn warnings_text(plan: &RecoveryPlan) -> String {
    let warning = |scope| format!("warning: in the scope {scope}, a transaction that one namespace loses stays applied in the others\n");
    let erasure_warnings = plan.undone_erasures.iter().flat_map(|(name, erasures)| erasures.warnings(name));
    let other_warnings = tie_break_warning(plan).into_iter().chain(erasure_warnings);
    plan.torn_scopes.iter().map(warning).chain(other_warnings.map(|warning| format!("warning: {warning}\n"))).collect()
}

fn tie_break_warning(plan: &RecoveryPlan) -> Option<String> {
    let subject = match plan.lost_tie_breaks.len() {
        0 => return None,
        1..=3 => Vec::from_iter(plan.lost_tie_breaks.iter().cloned()).join(", "),
        count => format!("{count} namespaces"),
    };
    Some(format!("after a tie-break, {subject} continued on nodes that are now silent, so acknowledged writes may be lost"))
}
