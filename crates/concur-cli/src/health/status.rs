//! `concur member list` and `concur status`: the membership, and the status of each member.

use super::history::StoreHistories;
use crate::connection::{ConnectArgs, OnlyNamespaceArgs, block_on};
use crate::keyspace::tables::print_keyspace_status;
use crate::placement::namespace::namespaces_table;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, Table, format_size, or_dash, problem_json, state_name};
use clap::Args;
use concur_base::MemberState;
use concur_client::admin::{ClusterStatus, ErrorKind, ListedMember, MemberList, NodeStatus, Verdict};
use concur_client::directory::NamespaceView;
use concur_directory::health::ReportedFinding;
use concur_proto::concur::admin::v1::{Finding, NamespaceStatus, NodeHealth, Remedy};
use concur_proto::concur::v1::GroupStatus;
use concur_proto::etcdserverpb as pb;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::IsTerminal;

/// The name under which the status lists the directory.
pub(crate) const DIRECTORY_NAME: &str = "@directory";

const ALARM_BYTES_MAX: usize = 48;

/// List the members with their roles, lag and addresses
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    /// Namespace to list [default: default]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", default_value = "default", hide_default_value = true, value_name = "NAME")]
    namespace: String,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl MembersArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let MemberList { members, change, .. } = self.connect_args.admin()?.members(&self.namespace).await?;
            let change = change.map(|change| format!("\nin progress: {change}\n")).unwrap_or_default();
            self.output.print(&members.iter().map(member_json).collect(), |is_wide| members_text(&members, is_wide) + &change)
        })
    }
}

fn member_json(member: &ListedMember) -> Value {
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "role": member.role.as_str(),
        "weight": member.weight,
        "epoch": member.epoch,
        "lag": member.lag,
        "heard": member.is_connected,
        "region": member.region,
        "region_fault": Some(&member.region_fault).filter(|fault| !fault.is_empty()),
        "peer": member.peer,
        "client": member.client,
    })
}

/// Formats the lag, or the reason that it is unknown.
fn format_lag(member: &ListedMember) -> String {
    match (member.is_connected, member.lag) {
        (Some(false), _) => "no contact".into(),
        (_, Some(lag)) => lag.to_string(),
        (_, None) => "-".into(),
    }
}

fn members_text(rows: &[ListedMember], is_wide: bool) -> String {
    let mut headers = vec!["NAME", "ID", "ROLE", "EPOCH", "LAG", "PEER", "CLIENT"];
    if is_wide {
        headers.extend(["WEIGHT", "REGION"]);
    }
    let mut table = Table::new(&headers);
    let number = |number: Option<u64>| number.map_or("-".into(), |number| number.to_string());
    for member in rows {
        let ListedMember { name, id, role, peer, client, region, .. } = member;
        let mut cells =
            vec![name.clone(), format!("{id:x}"), role.to_string(), number(member.epoch), format_lag(member), peer.clone(), client.clone()];
        if is_wide {
            cells.extend([number(member.weight), region.clone()]);
        }
        table.add_row(cells);
    }
    let faults = rows.iter().filter(|member| !member.region_fault.is_empty()).map(|member| format!("warning: {}\n", member.region_fault));
    table.render() + &faults.collect::<String>()
}

/// Show the health of each node, and the namespaces that need attention
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    only: OnlyNamespaceArgs,
    /// Show only this keyspace
    #[arg(long, env = "CONCUR_ONLY_KEYSPACE", conflicts_with = "namespace", value_name = "NAME")]
    keyspace: Option<String>,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl StatusArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let admin = self.connect_args.admin()?;
            if let Some(name) = &self.keyspace {
                let status = admin.keyspace_status(name).await?;
                print_keyspace_status(&status, &self.output, false)?;
                return Ok(status.check()?);
            }
            let status = match &self.only.namespace {
                Some(name) => admin.namespace_status(name).await?,
                None => admin.status().await?,
            };
            let is_terminal = std::io::stdout().is_terminal();
            let histories = StoreHistories::of(&status.health);
            let value = status.nodes.iter().map(|node| status_json(node, &status, &histories)).collect();
            self.output.print(&value, |is_wide| report_text(&status, is_wide, is_terminal))?;
            match status.check_namespaces() {
                Ok(()) if status.nodes.iter().all(|node| node.errors().is_empty()) => Ok(()),
                // A script may read the errors from either stream, but a person should see them once.
                Err(error) if error.kind() == ErrorKind::NoQuorum && is_terminal && is_stderr_stdout() => {
                    Err(Failure::without_message(ExitStatus::NoQuorum))
                }
                Err(error) if error.kind() != ErrorKind::Unhealthy || !is_stderr_stdout() => Err(error.into()),
                _ => Err(Failure::without_message(ExitStatus::Unhealthy)),
            }
        })
    }
}

/// Whether standard error leads to the same terminal, pipe or file as standard output.
fn is_stderr_stdout() -> bool {
    let identity = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
    rustix::fs::fstat(std::io::stdout()).map(identity) == rustix::fs::fstat(std::io::stderr()).map(identity)
}

fn role_name(report: &NodeStatus) -> &str {
    let Some(status) = report.primary_status() else { return if report.is_reachable() { "node" } else { "-" } };
    // A server that reports no strategy is etcd, which has a leader.
    let strategy = report.primary_group().and_then(|group| concur::find(&group.strategy));
    match report.primary_group() {
        Some(GroupStatus { role, .. }) if !role.is_empty() && MemberState::from_name(role) != Some(MemberState::Voter) => role,
        _ if status.is_learner => "observer",
        _ if status.leader == report.id && report.id != 0 && strategy.is_none_or(|strategy| strategy.traits.has_leader) => "leader",
        _ => "voter",
    }
}

fn pending_change(report: &NodeStatus) -> Option<&str> {
    report.primary_group().map(|group| group.change.as_str()).filter(|change| !change.is_empty())
}

fn leader_transfer_blocker(report: &NodeStatus) -> Option<&str> {
    report.primary_group().map(|group| group.lead_waits.as_str()).filter(|blocker| !blocker.is_empty())
}

fn status_json(report: &NodeStatus, cluster: &ClusterStatus, histories: &StoreHistories<'_>) -> Value {
    let (status, reports) = (report.primary_status(), &cluster.nodes);
    json!({
        "name": report.name,
        "id": format!("{:x}", report.id),
        "endpoint": report.endpoint,
        "region": report.region,
        "health": node_health_name(report.health),
        "reachable": report.is_reachable(),
        "role": role_name(report),
        "leader": status.map(|status| format!("{:x}", status.leader)),
        "term": status.map(|status| status.raft_term),
        "revision": status.and_then(|status| status.header.as_ref()).map(|header| header.revision),
        "executed": status.map(|_| report.applied_count()),
        "strategy": report.primary_group().map(|group| &group.strategy),
        "epoch": status.map(|_| report.epoch()),
        "feature_level": report.primary_group().map(|group| group.feature_level),
        "lag": status.and_then(|_| report.lag(reports)),
        "change": pending_change(report),
        "lead_waits": leader_transfer_blocker(report),
        "disk_bytes": status.map(|status| status.db_size),
        "quota_bytes": status.map(|status| status.db_size_quota),
        "groups": report.groups().iter().map(group_json).collect::<Vec<_>>(),
        "alarms": report.errors(),
        "findings": cluster.findings_of(report).map(finding_json).collect::<Vec<_>>(),
        "namespaces": cluster.namespaces_on(report).map(|namespace| namespace_json(namespace, histories)).collect::<Vec<_>>(),
    })
}

fn namespace_json(namespace: &NamespaceStatus, histories: &StoreHistories<'_>) -> Value {
    json!({
        "name": namespace.name,
        "id": format!("{:x}", namespace.id),
        "health": namespace.health().as_str_name().trim_start_matches("NAMESPACE_HEALTH_").to_lowercase(),
        "problems": namespace.problems.iter().map(problem_json).collect::<Vec<_>>(),
        "history": histories.json(&namespace.name),
    })
}

fn node_health_name(health: NodeHealth) -> String {
    health.as_str_name().trim_start_matches("NODE_HEALTH_").to_lowercase()
}

/// A person gets the verdict first. A script finds the table's header in the first line.
fn report_text(status: &ClusterStatus, is_wide: bool, is_terminal: bool) -> String {
    let mut sections = vec![status_text(status, is_wide, is_terminal) + &namespaces_text(status, is_wide), status.verdict().to_string()];
    if is_terminal {
        sections.reverse();
    }

    if is_wide && !status.health.findings.is_empty() {
        let lines = Vec::from_iter(status.health.findings.iter().map(Verdict::line_of));
        sections.push(format!("all findings:\n{}\n", lines.join("\n")));
    }
    // A note would distract from a fault.
    let shows_notes = is_wide || !status.health.findings.iter().any(ReportedFinding::is_error);
    let histories = StoreHistories::of(&status.health);
    if let Some(summary) = histories.summary().filter(|_| shows_notes) {
        sections.extend(is_wide.then(|| histories.table()));
        sections.push(summary);
    }
    let unapplied = Vec::from_iter(status.health.nodes.iter().filter(|node| node.has_unapplied_file).map(|node| node.name.as_str()));
    if shows_notes && !unapplied.is_empty() {
        let nodes = unapplied.join(", ");
        sections.push(format!(
            "note: the cluster differs from the file with which {nodes} started; `concur diff` with that file shows how. Apply it if it \
             is newer, and otherwise give them the current file, as `concur rollout` does for a cluster from `concur init`\n"
        ));
    }
    if shows_notes && status.health.strict_access == Some(false) {
        let note = "note: until every node is upgraded, watches outlive their users' rights, cut-off nodes accept removed operators, and \
                    namespaces without users need no login\n";
        sections.push(note.into());
    }
    sections.join("\n")
}

/// Formats the directory's namespaces.
fn namespaces_text(status: &ClusterStatus, is_wide: bool) -> String {
    let healths: BTreeMap<_, _> = status.health.namespaces.iter().map(|namespace| (&namespace.name, namespace.health())).collect();
    let state_of = |namespace: &NamespaceView| state_name(namespace.state, healths.get(&namespace.name).copied().unwrap_or_default());
    let text = status.directory.as_ref().map(|view| format!("\n{}", namespaces_table(view, is_wide, state_of))).unwrap_or_default();
    text + &leaders_text(status)
}

fn finding_json(finding: &Finding) -> Value {
    let remedy = finding.remedy.as_ref().map(|Remedy { description, command, condition, is_destructive }| {
        json!({ "description": description, "command": command, "condition": condition, "is_destructive": is_destructive })
    });
    json!({
        "cause": finding.cause,
        "severity": finding.severity_name(),
        "node": finding.node,
        "namespace": finding.namespace,
        "message": finding.message,
        "remedy": remedy,
    })
}

fn group_json(group: &GroupStatus) -> Value {
    json!({
        "namespace": group.namespace,
        "strategy": group.strategy,
        "epoch": group.epoch,
        "role": group.role,
        "change": group.change,
        "lead_waits": group.lead_waits,
        "pause_ms": group.passage_us as f64 / 1e3,
        "leader": format!("{:x}", group.leader),
        "term": group.term,
        "decided": group.decided,
        "executed": group.executed,
        "revision": group.revision,
        "feature_level": group.feature_level,
        "alarms": group.alarms,
        "warnings": group.warnings,
    })
}

/// A node's errors. A long one that the findings below the table explain appears as its cause.
fn alarms_cell(report: &NodeStatus, findings: &[Finding]) -> String {
    let abbreviate = |error: String| {
        let finding = findings.iter().find(|finding| finding.message == error && error.len() > ALARM_BYTES_MAX);
        finding.map_or(error, |finding| finding.cause.clone())
    };
    or_dash(&report.errors().into_iter().map(abbreviate).collect::<Vec<_>>().join("; "))
}

fn status_text(status: &ClusterStatus, is_wide: bool, is_terminal: bool) -> String {
    let reports = &status.nodes;
    let mut table = Table::new(&[
        "NAME", "ENDPOINT", "ROLE", "EPOCH", "TERM", "REVISION", "APPLIED", "LAG", "DISK", "STRATEGY", "REGION", "HEALTH", "ALARMS",
    ]);
    for report in reports {
        let cell = |f: &dyn Fn(&pb::StatusResponse) -> String| report.primary_status().map_or("-".to_owned(), f);
        table.add_row([
            report.name.clone(),
            or_dash(&report.endpoint),
            role_name(report).into(),
            cell(&|_| report.epoch().to_string()),
            cell(&|status| status.raft_term.to_string()),
            cell(&|status| status.header.as_ref().map_or(0, |header| header.revision).to_string()),
            cell(&|_| report.applied_count().to_string()),
            cell(&|_| report.lag(reports).map_or("earlier epoch".into(), |lag| lag.to_string())),
            cell(&|status| format_size(status.db_size as f64)),
            report.primary_group().map_or("-", |group| &group.strategy).to_owned(),
            or_dash(&report.region),
            node_health_name(report.health),
            // The verdict above has the reason.
            if is_terminal && !is_wide && !report.is_reachable() { or_dash("") } else { alarms_cell(report, &status.health.findings) },
        ]);
    }
    let mut text = table.render();
    for (report, change) in reports.iter().filter_map(|report| Some((report, pending_change(report)?))) {
        text += &format!("in progress at {}: {change}\n", report.name);
    }
    for (report, blocker) in reports.iter().filter_map(|report| Some((report, leader_transfer_blocker(report)?))) {
        text += &format!("{} remains the leader: {blocker}\n", report.name);
    }
    text + &if is_wide { groups_text(reports) } else { String::new() }
}

/// Formats the leaders of the namespaces that the nodes' rows do not describe. A directory may list hundreds, so only its trees get a row.
fn leaders_text(status: &ClusterStatus) -> String {
    let primary = status.nodes.iter().find_map(NodeStatus::primary_group).map(|group| &group.namespace);
    let is_shown = |group: &&GroupStatus| {
        let kind = status.directory.as_ref().map(|view| view.namespace(&group.namespace).map_or("", |namespace| &namespace.kind));
        Some(&group.namespace) != primary && kind.is_none_or(|kind| kind == concur_tree::KIND)
    };
    let mut replicas = Vec::from_iter(status.nodes.iter().flat_map(NodeStatus::groups).filter(is_shown));
    if replicas.is_empty() {
        return String::new();
    }
    replicas.sort_by_key(|group| (&group.namespace, std::cmp::Reverse((group.leader != 0, group.epoch, group.term, group.revision))));
    replicas.dedup_by(|first, second| first.namespace == second.namespace);
    let mut table = Table::new(&["NAMESPACE", "LEADER", "STRATEGY", "REVISION"]);
    for GroupStatus { namespace, leader, members, strategy, revision, .. } in replicas {
        let leader = members.iter().find(|member| member.node == *leader).map_or("-", |member| &member.name);
        table.add_row([namespace.clone(), leader.into(), strategy.clone(), revision.to_string()]);
    }
    format!("\n{}", table.render())
}

/// Formats one row per group and node.
fn groups_text(reports: &[NodeStatus]) -> String {
    let mut table =
        Table::new(&["NAME", "NAMESPACE", "STRATEGY", "ROLE", "EPOCH", "TERM", "REVISION", "COMMITTED", "APPLIED", "FEATURE LEVEL"]);
    for report in reports {
        for group in report.groups() {
            let number_cells = [group.epoch, group.term, group.revision, group.decided, group.executed, group.feature_level.into()]
                .map(|number| number.to_string());
            let text_cells = [&report.name, &group.namespace, &group.strategy, &group.role].map(Clone::clone);
            table.add_row(text_cells.into_iter().chain(number_cells));
        }
    }
    format!("\n{}", table.render())
}
