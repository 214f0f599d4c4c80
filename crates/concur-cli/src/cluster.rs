//! `concur member list` and `concur status`: the membership, and the status of each member.

use crate::connection::{ConnectArgs, block_on};
use crate::directory::namespaces_text;
use crate::exit::{CliResult, ExitStatus, Failure};
use crate::output::{OutputArgs, Table};
use clap::Args;
use concur_client::GroupStatus;
use concur_client::admin::{ListedMember, MemberList, NodeStatus};
use concur_core::MemberState;
use concur_proto::etcdserverpb as pb;
use serde_json::{Value, json};
use std::collections::BTreeSet;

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

/// Show the status of each member: role, epoch, lag, disk usage and alarms
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl StatusArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let status = self.connect_args.admin()?.status().await?;
            self.output.print(&status.nodes.iter().map(|node| status_json(node, &status.nodes)).collect(), |is_wide| {
                let namespaces = status.directory.as_ref().map(|cluster| format!("\n{}", namespaces_text(cluster, is_wide)));
                status_text(&status.nodes, is_wide) + &namespaces.unwrap_or_default()
            })?;
            status.check_namespaces()?;
            let is_healthy = status.nodes.iter().all(|node| node.errors().is_empty());
            if is_healthy { Ok(()) } else { Err(Failure::without_message(ExitStatus::Unhealthy)) }
        })
    }
}

fn role_name(report: &NodeStatus) -> &str {
    let Some(status) = report.primary_status() else { return if report.is_reachable() { "node" } else { "-" } };
    // A server that reports no strategy is etcd, which has a leader.
    let strategy = report.primary_group().and_then(|group| concur::find(&group.strategy));
    match report.primary_group() {
        Some(GroupStatus { role, .. }) if !role.is_empty() && MemberState::from_name(role) != Some(MemberState::Voter) => role,
        _ if status.is_learner => "observer",
        _ if status.leader == report.id && strategy.is_none_or(|strategy| strategy.traits.has_leader) => "leader",
        _ => "voter",
    }
}

fn pending_change(report: &NodeStatus) -> Option<&str> {
    report.primary_group().map(|group| group.change.as_str()).filter(|change| !change.is_empty())
}

fn leader_transfer_blocker(report: &NodeStatus) -> Option<&str> {
    report.primary_group().map(|group| group.lead_waits.as_str()).filter(|blocker| !blocker.is_empty())
}

fn status_json(report: &NodeStatus, reports: &[NodeStatus]) -> Value {
    let status = report.primary_status();
    json!({
        "name": report.name,
        "id": format!("{:x}", report.id),
        "endpoint": report.endpoint,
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

fn status_text(reports: &[NodeStatus], is_wide: bool) -> String {
    let mut table = Table::new(&["NAME", "ENDPOINT", "ROLE", "EPOCH", "TERM", "REVISION", "APPLIED", "LAG", "DISK", "STRATEGY", "ALARMS"]);
    for report in reports {
        let errors = report.errors();
        let alarms = if errors.is_empty() { "-".to_owned() } else { errors.join("; ") };
        let cell = |f: &dyn Fn(&pb::StatusResponse) -> String| report.primary_status().map_or("-".to_owned(), f);
        table.add_row([
            report.name.clone(),
            report.endpoint.clone(),
            role_name(report).into(),
            cell(&|_| report.epoch().to_string()),
            cell(&|status| status.raft_term.to_string()),
            cell(&|status| status.header.as_ref().map_or(0, |header| header.revision).to_string()),
            cell(&|_| report.applied_count().to_string()),
            cell(&|_| report.lag(reports).map_or("earlier epoch".into(), |lag| lag.to_string())),
            cell(&|status| format_size(status.db_size)),
            report.primary_group().map_or("-", |group| &group.strategy).to_owned(),
            alarms,
        ]);
    }
    let mut text = table.render();
    for (report, change) in reports.iter().filter_map(|report| Some((report, pending_change(report)?))) {
        text += &format!("in progress at {}: {change}\n", report.name);
    }
    let groups = reports.iter().flat_map(NodeStatus::groups);
    let warnings: BTreeSet<_> = groups.flat_map(|group| group.warnings.iter().map(|warning| (&group.namespace, warning))).collect();
    for (namespace, warning) in warnings {
        text += &format!("warning in namespace {namespace}: {warning}\n");
    }
    for (report, blocker) in reports.iter().filter_map(|report| Some((report, leader_transfer_blocker(report)?))) {
        text += &format!("{} remains the leader: {blocker}\n", report.name);
    }
    text + &if is_wide { groups_text(reports) } else { String::new() }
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

fn format_size(bytes: i64) -> String {
    let bytes = bytes as f64;
    for (unit, name) in [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")] {
        if bytes >= f64::from(unit) {
            return format!("{:.1} {name}", bytes / f64::from(unit));
        }
    }
    format!("{bytes} B")
}
