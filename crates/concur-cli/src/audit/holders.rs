//! `concur where`: the present and former holders of each namespace.

use super::evidence::{backup_state, backups_by_region, findings, namespace_json, sorted_namespaces, timestamp};
use crate::connection::{AnyNodeArgs, block_on};
use crate::terminal::directory_args::ListArgs;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{Table, escape_bytes, or_dash};
use clap::Args;
use concur_base::helpers::pluralise;
use concur_client::directory::ClusterView;
use concur_directory::shard_names::keyspace_of_shard;
use concur_directory::{CopyState, History, HoldingPeriod, NamespaceHistory};

/// List every node and backup that holds or has held a namespace
#[derive(Debug, Args)]
pub(crate) struct WhereArgs {
    /// Show only this namespace, and the removed ones of that name [default: all]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    namespace: Option<String>,
    /// Show only the present and former shards of this keyspace
    #[arg(long, env = "CONCUR_KEYSPACE", conflicts_with = "namespace", value_name = "NAME")]
    keyspace: Option<String>,
    #[command(flatten)]
    any_node: AnyNodeArgs,
    #[command(flatten)]
    list: ListArgs,
}

impl WhereArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let admin = self.any_node.admin_for(&self.list.connect_args, self.namespace.as_deref()).await?;
            let (entries, view) = admin.audit_entries().await?;
            if !view.has_directory {
                print_message(
                    MessageKind::Warning,
                    "the cluster has no directory, so these are only the present members that one node knows",
                );
            }
            let history = History::replay(entries);
            let mut namespaces = select_namespaces(&history, self.namespace.as_deref())?;
            if let Some(name) = &self.keyspace {
                namespaces.retain(|(_, namespace)| keyspace_of_shard(&namespace.name) == Some(name));
                if namespaces.is_empty() {
                    return Err(Failure::new(ExitStatus::InvalidInput, format!("the audit log has no shard of `{}`", name.escape_debug())));
                }
            }
            let value = namespaces.iter().map(|(id, namespace)| namespace_json(&history, *id, namespace)).collect();
            self.list.output.print(&value, |_| holders_text(&history, &namespaces, &view))
        })
    }
}

/// The namespaces that have had this name, or all.
pub(crate) fn select_namespaces<'a>(history: &'a History, name: Option<&str>) -> CliResult<Vec<(u64, &'a NamespaceHistory)>> {
    let mut namespaces = sorted_namespaces(history);
    namespaces.retain(|(_, namespace)| name.is_none_or(|name| namespace.name == name));
    match name.filter(|_| namespaces.is_empty()) {
        Some(name) => Err(unknown_namespace(name)),
        None => Ok(namespaces),
    }
}

pub(crate) fn unknown_namespace(name: &str) -> Failure {
    Failure::new(ExitStatus::InvalidInput, format!("the audit log has no namespace `{}`", name.escape_debug()))
}

fn holders_text(history: &History, namespaces: &[(u64, &NamespaceHistory)], view: &ClusterView) -> String {
    let (mut table, mut notes) =
        (Table::new(&["NAMESPACE", "RULE", "HOLDER", "REGION", "JURISDICTIONS", "STATE", "FROM", "UNTIL"]), String::new());
    for (id, namespace) in namespaces {
        let name = match namespace.removed_ms {
            None => namespace.name.clone(),
            Some(_) if history.namespaces.values().any(|later| later.predecessors.contains(id)) => format!("{} (replaced)", namespace.name),
            Some(_) => format!("{} (removed)", namespace.name),
        };
        let mut add_row = |holder: &str, region: &str, state: String, from_ms: u64, until_ms: u64| {
            let jurisdictions = history.regions.get(region).map(|names| names.join(",")).unwrap_or_default();
            let [from, until] = [from_ms, until_ms].map(|time_ms| timestamp(time_ms).unwrap_or_default());
            let cells = [&name, &namespace.rule().to_string(), holder, region, &jurisdictions, &state, &from, &until];
            table.add_row(cells.map(|cell| or_dash(&escape_bytes(cell.as_bytes()))));
        };
        let mut periods: Vec<&HoldingPeriod> = namespace.stays.iter().collect();
        periods.sort_by_key(|period| (period.state, &period.node));
        for period in periods {
            let has_ended = matches!(period.state, CopyState::Scrubbed | CopyState::Lost);
            let is_unreachable = !has_ended && view.node(&period.node).is_some_and(|node| !node.is_reachable);
            let state = format!("{}{}", period.state.as_str(), if is_unreachable { ", unreachable" } else { "" });
            add_row(&period.node, &period.region, state, period.added_ms, if has_ended { period.changed_ms } else { 0 });
        }
        for (region, backups) in backups_by_region(&namespace.backups) {
            for state in ["saved", "unconfirmed", "removed"] {
                let backups = Vec::from_iter(backups.iter().filter(|backup| backup_state(history, backup) == state));
                let Some(first) = backups.first() else { continue };
                let removals = backups.iter().filter_map(|backup| history.removed_backups.get(&backup.id));
                let removed_ms = removals.map(|removal| removal.time_ms).max().unwrap_or(0);
                add_row(&pluralise(backups.len(), "backup"), region, state.into(), first.time_ms, removed_ms);
            }
        }
        notes.extend(findings(history, namespace).iter().map(|finding| format!("{name}: {}\n", finding.text)));
    }
    notes.extend(view.nodes.iter().filter_map(|node| Some(format!("{} cannot scrub: {}\n", node.name, node.scrub_error.as_ref()?))));
    table.render() + &notes
}
