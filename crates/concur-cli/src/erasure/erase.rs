//! `concur erase`: removes keys and their history from the files of every holder, and prints a receipt.

use super::repetition::{RepetitionArgs, RepetitionContext};
use super::within::{erase_within, parse_within};
use crate::audit::evidence::{backups_text, erasure_json, join, timestamp, unreached_backups};
use crate::connection::block_on;
use crate::data::store::{KeyRangeArgs, NamespaceArgs};
use crate::terminal::confirmation::confirm_at_terminal;
use crate::terminal::directory_args::ProgressArgs;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{Table, or_dash};
use clap::Args;
use concur_base::helpers::pluralise;
use concur_client::admin::{Admin, EraseOptions, EraseWithinOptions, Erasure, Goal, ShardResults};
use concur_client::directory::ClusterView;
use concur_directory::shard_names::fold_shard_messages;
use concur_directory::{AuditChain, ErasureReceipt, History, NamespaceHistory};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// Delete keys, and remove them and their history from every holder's files
///
/// In a tree, KEY is a node's path, and --prefix includes its descendants.
///
/// For regular erasures in a store, use --within: they then share the work, and paged reads and lagging watches continue.
#[derive(Debug, Args)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    keys: Option<KeyRangeArgs>,
    #[command(flatten)]
    namespace_args: NamespaceArgs,
    /// Erase in the shards of this keyspace that may have the keys
    #[arg(long, env = "CONCUR_KEYSPACE", conflicts_with = "namespace", value_name = "NAME")]
    keyspace: Option<String>,
    /// Include the other shards of the keys' routes, whose logs may have a key as the bound of a range
    #[arg(long, requires = "keyspace")]
    all_shards: bool,
    /// Delete the keys now, and remove them from the history and the files within this time, such as 24h. Only 0 waits for that
    #[arg(long, env = "CONCUR_WITHIN", value_parser = parse_within, conflicts_with = "cluster_user", value_name = "DURATION")]
    within: Option<Duration>,
    /// Delete no live key, and only remove the history, as after a move
    #[arg(long, requires = "within")]
    history_only: bool,
    #[command(flatten)]
    repetition: RepetitionArgs,
    /// Operator who orders the scrubs, if the cluster does not accept --user for that [default: --user]
    #[arg(long, env = "CONCUR_CLUSTER_USER", hide_env_values = true, value_name = "NAME[:PASSWORD]")]
    cluster_user: Option<String>,
    /// Do not ask for confirmation; needed without a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    progress: ProgressArgs,
}

impl EraseArgs {
    pub(crate) fn run(self) -> CliResult {
        let has_two_logins = self.cluster_user.is_some();
        self.erase().map_err(|failure| if has_two_logins { failure.without_login_hint() } else { failure })
    }

    fn erase(self) -> CliResult {
        if let Some(file) = &self.repetition.from {
            let scope = self.keyspace.clone().or(self.namespace_args.namespace.clone());
            let context = RepetitionContext { scope, within: self.within, is_confirmed: self.yes, request: &self.progress.request };
            return self.repetition.run(file, context);
        }
        let keys = self.keys.as_ref().ok_or_else(|| Failure::new(ExitStatus::UsageError, "name the keys, or pass --from"))?;
        let (key, range_end) = keys.to_explicit_range()?;

        if !self.yes && !self.progress.request.dry_run {
            let subject = self.keyspace.as_deref().or(self.namespace_args.namespace.as_deref()).unwrap_or("the primary namespace");
            let keys = if self.history_only { "the history of the selected keys" } else { "the selected keys and their history" };
            confirm_at_terminal(&format!("This erases {keys} in {subject}"))?;
        }
        if let Some(within) = self.within {
            let mut options = EraseWithinOptions::new(within);
            options.namespace.clone_from(&self.namespace_args.namespace);
            options.history_only = self.history_only;
            options.all_shards = self.all_shards;
            options.dry_run = self.progress.request.dry_run;
            return block_on(erase_within(&key, &range_end, self.keyspace.as_deref(), &options, &self.progress));
        }
        block_on(async {
            let request = &self.progress.request;
            let operator = self.cluster_user.as_ref().map(|user| request.connect_args.with_user(user).admin()).transpose()?;
            let options = EraseOptions {
                namespace: self.namespace_args.namespace.clone(),
                operator,
                dry_run: request.dry_run,
                all_shards: self.all_shards,
            };
            if let Some(name) = &self.keyspace {
                let keyspace = request.admin()?.keyspace_admin(name).await?;
                let results = keyspace.erase(&key, &range_end, &options).await?;
                return self.follow_shards(name, &results, &keyspace.shards_left_out(&results)).await;
            }
            let Erasure { id, namespace: name, key_count, view, admin, .. } = request.admin()?.erase(key, range_end, &options).await?;
            if request.dry_run {
                let nodes = view.erasures.iter().find(|erasure| erasure.id == id).map_or(&[][..], |erasure| &erasure.awaited);
                let text = format!(
                    "dry run; nothing was changed\nit would delete {}, and scrub {}\n",
                    pluralise(key_count as usize, if is_tree(&view, &name) { "node" } else { "key" }),
                    join(nodes)
                );
                return request
                    .output
                    .print(&json!({ "namespace": name, "deleted": key_count, "awaited": nodes, "dry_run": true }), |_| text);
            }
            let outcome = self.progress.follow(&admin, view, Goal::KeysScrubbed(id)).await;
            let is_scrubbed = self.print_receipt(&admin, id).await?;
            outcome?;
            if is_scrubbed || !self.progress.waits() { Ok(()) } else { Err(Failure::without_message(ExitStatus::Unhealthy)) }
        })
    }

    /// Waits for the scrubs of a keyspace's shards, and prints one receipt for each.
    async fn follow_shards(&self, keyspace: &str, results: &ShardResults<Erasure>, left_out: &[String]) -> CliResult {
        let (request, erasures) = (&self.progress.request, &results.succeeded);
        let mut outcome = results.check().map_err(Failure::from);
        if erasures.is_empty() {
            return outcome;
        }
        let key_count: u64 = erasures.values().map(|erasure| erasure.key_count).sum();
        let extent = format!("{} with all versions in {}", pluralise(key_count as usize, "key"), pluralise(erasures.len(), "shard"));
        let mut value = json!({ "keyspace": keyspace, "deleted": key_count, "shards_left_out": left_out, "dry_run": request.dry_run });
        if request.dry_run {
            let planned = erasures.values().filter_map(|erasure| erasure.view.erasures.iter().find(|it| it.id == erasure.id));
            let nodes = BTreeSet::from_iter(planned.flat_map(|erasure| &erasure.awaited));
            value["awaited"] = json!(nodes);
            let text = format!("dry run; nothing was changed\nit would delete {extent}, and scrub {}\n", join(nodes));
            return request.output.print(&value, |_| text).and(outcome);
        }
        for Erasure { id, admin, .. } in erasures.values().rev().filter(|_| self.progress.waits()) {
            if let Err(failure) = async { self.progress.follow(admin, admin.list().await?, Goal::KeysScrubbed(*id)).await }.await {
                outcome = outcome.and(Err(failure));
                break;
            }
        }
        let (mut log, mut receipts, mut rows, mut notes) =
            (None::<ReceiptLog>, Vec::new(), Table::new(&["SHARD", "RECEIPT", "KEYS", "SCRUBBED"]), Vec::new());
        for (shard, Erasure { id, admin, .. }) in erasures {
            // An operator's log has all receipts, but a tenant's has only one shard's.
            let current = match log.take().filter(|log| log.find(*id).is_ok()) {
                Some(log) => log,
                None => ReceiptLog::read(admin).await?,
            };
            let (namespace, receipt) = current.find(*id)?;
            receipts.push(current.receipt_json(namespace, receipt));
            rows.add_row([shard.clone(), format!("{id:x}"), receipt.key_count.to_string(), or_dash(&join(receipt.scrubbed.keys()))]);
            let caveats = caveats(&current, namespace, receipt).into_iter();
            notes.extend(caveats.map(|(label, text)| (shard.as_str(), format!("{label}  {shard}: {text}"))));
            if receipt.completed_ms.is_none() && self.progress.waits() {
                outcome = outcome.and(Err(Failure::without_message(ExitStatus::Unhealthy)));
            }
            log = Some(current);
        }
        value["receipts"] = receipts.into();
        let hash = log.and_then(|log| log.chain).map(|chain| format!("audit hash {} (entry {})", chain.last_hash(), chain.count()));
        let other_logs = (!left_out.is_empty()).then(|| {
            let shards = pluralise(left_out.len(), "other shard");
            format!("NOT REACHED  the logs of {shards}, which have a key's name if it was the bound of a range; add --all-shards")
        });
        let lines = [format!("erased {extent}")].into_iter().chain(fold_shard_messages(notes)).chain(other_logs).chain(hash);
        request.output.print(&value, |_| lines.fold(rows.render(), |text, line| text + &line + "\n")).and(outcome)
    }

    /// Returns whether every holder has scrubbed its files.
    async fn print_receipt(&self, admin: &Admin, id: u64) -> CliResult<bool> {
        let log = ReceiptLog::read(admin).await?;
        let (namespace, receipt) = log.find(id)?;
        let text = receipt_text(&log, namespace, receipt);
        self.progress.request.output.print(&log.receipt_json(namespace, receipt), |_| text)?;
        Ok(receipt.completed_ms.is_some())
    }
}

/// The part of the audit log that a client may read.
struct ReceiptLog {
    history: History,
    view: ClusterView,
    /// `None` for a tenant, which gets only its own entries, whose chain is not the cluster's.
    chain: Option<AuditChain>,
}

impl ReceiptLog {
    async fn read(admin: &Admin) -> CliResult<Self> {
        let ((entries, view), mut chain) = (admin.audit_entries().await?, AuditChain::default());
        let history = History::replay(entries.into_iter().inspect(|entry| drop(chain.write(entry.clone()))));
        Ok(Self { history, chain: view.namespaces.iter().any(|namespace| namespace.is_primary).then_some(chain), view })
    }

    fn find(&self, id: u64) -> CliResult<(&NamespaceHistory, &ErasureReceipt)> {
        let mut receipts = self.history.namespaces.values().flat_map(|ns| ns.erasures.iter().map(move |receipt| (ns, receipt)));
        let not_listed =
            || Failure::new(ExitStatus::Unreachable, "the erasure continues, but its receipt is unavailable; see `concur where`");
        receipts.find(|(_, receipt)| receipt.id == id).ok_or_else(not_listed)
    }

    fn receipt_json(&self, namespace: &NamespaceHistory, receipt: &ErasureReceipt) -> serde_json::Value {
        let mut value = erasure_json(&self.history, namespace, receipt);
        (value["namespace"], value["audit_hash"]) = (namespace.name.as_str().into(), self.chain.as_ref().map(AuditChain::last_hash).into());
        value
    }
}

fn is_tree(view: &ClusterView, name: &str) -> bool {
    view.namespace(name).is_some_and(|namespace| namespace.kind == concur_tree::KIND)
}

fn receipt_text(log: &ReceiptLog, namespace: &NamespaceHistory, receipt: &ErasureReceipt) -> String {
    let (noun, extent) = match receipt.revision {
        zxid if is_tree(&log.view, &namespace.name) => ("node", format!(" up to zxid {zxid:#x}")),
        // A namespace that is ordered per key has no revision.
        0 => ("key", String::new()),
        revision => ("key", format!(" up to revision {revision}")),
    };
    let mut table = Table::default();
    let mut add_row = |label: &str, text: String| table.add_row([label.to_owned(), text]);
    add_row("receipt", format!("{:x}   {}   by {}", receipt.id, timestamp(receipt.time_ms).unwrap_or_default(), receipt.operator));
    add_row("erased", format!("{} of {}, with all versions{extent}", pluralise(receipt.key_count as usize, noun), namespace.name));
    add_row("scrubbed", or_dash(&join(receipt.scrubbed.keys())));
    caveats(log, namespace, receipt).into_iter().for_each(|(label, text)| add_row(label, text));
    if let Some(chain) = &log.chain {
        add_row("audit hash", format!("{} (entry {})", chain.last_hash(), chain.count()));
    }
    table.render()
}

/// The copies that an erasure has not reached, each with a label.
fn caveats(log: &ReceiptLog, namespace: &NamespaceHistory, receipt: &ErasureReceipt) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    let mut add_row = |label, text: String| rows.push((label, text));
    for node in &receipt.awaited {
        let reason = log.view.scrub_obstacle(node).unwrap_or_else(|| format!("{node} has not finished"));
        add_row("NOT YET", format!("{reason}; its order stays until it has scrubbed, or is removed"));
    }
    if receipt.is_undone {
        add_row("UNDONE", "a recovery or a restore may have brought the keys back; erase them again".into());
    }
    if !receipt.lost.is_empty() {
        add_row("NOT REACHED", format!("disks that left the cluster without a scrub: {}", join(&receipt.lost)));
    }
    let backups = Vec::from_iter(unreached_backups(&log.history, namespace, receipt).into_iter().cloned());
    if !backups.is_empty() {
        add_row("NOT REACHED", format!("earlier backups: {}, and copies restored from them", backups_text(&backups)));
    }
    if namespace.origin != concur_directory::Origin::Created {
        add_row(
            "unknown",
            format!("holders and backups from before its first audit entry, on {}", crate::audit::evidence::date(namespace.added_ms)),
        );
    }
    rows
}
