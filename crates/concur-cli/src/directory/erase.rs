//! `concur erase`: removes keys and their history from the files of every holder, and prints a receipt.
//!
//! The namespace erases the keys from its state, and the directory then orders the scrubs. The directory must not learn the keys, so these
//! are two requests. If the command is interrupted between them, it has printed no receipt, and repeating it does both again.

use super::evidence::{backups_text, count, erasure_json, join, timestamp};
use super::{DirectorySession, Progress, ProgressArgs, scrub_obstacle};
use crate::connection::block_on;
use crate::exit::{CliResult, ExitStatus, Failure};
use crate::output::Table;
use crate::store::{KeyRangeArgs, NamespaceArgs, NativeStore};
use clap::Args;
use concur_client::directory::{AuditChain, ClusterView, DirectoryRequest, ErasureReceipt, History, NamespaceHistory};
use serde_json::json;
use std::hash::{BuildHasher, RandomState};

/// Delete keys, and remove them and the namespace's whole history from every holder's files
#[derive(Debug, Args)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    keys: KeyRangeArgs,
    #[command(flatten)]
    namespace_args: NamespaceArgs,
    /// `root` of the primary namespace, if its password differs from this namespace's [default: --user]
    #[arg(long, env = "CONCUR_CLUSTER_USER", hide_env_values = true, value_name = "NAME:PASSWORD")]
    cluster_user: Option<String>,
    #[command(flatten)]
    progress: ProgressArgs,
}

impl EraseArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            // With the highest bit set, every id has 16 digits.
            let (request, id) = (&self.progress.request, RandomState::new().hash_one(std::time::SystemTime::now()) | 1 << 63);
            let mut cluster_args = request.connect_args.clone();
            cluster_args.user = self.cluster_user.clone().or(cluster_args.user);
            let session = DirectorySession::open(&cluster_args).await;
            let session = session
                .map_err(|failure| failure.with_context("cannot log in to the primary namespace (--cluster-user, or else --user)"))?;
            let name = match &self.namespace_args.namespace {
                Some(name) => name.clone(),
                None => session.list().await?.namespaces.into_iter().find(|ns| ns.is_primary).map_or("default".into(), |ns| ns.name),
            };
            // Nothing is deleted unless the directory exists, and would accept the erasure.
            let preview = session.send(DirectoryRequest::scrub_erased_keys(id, &name, 0, 0, 0).dry_run()).await?;
            let store = NativeStore::open(&request.connect_args, &name).await;
            let store = store.map_err(|failure| failure.with_context(&format!("cannot log in to the namespace {name} (--user)")))?;
            let (key, range_end) = self.keys.to_etcd_range();
            if request.dry_run {
                let (key_count, nodes) = (store.count(key, range_end).await?, awaited_nodes(&preview, id));
                let text =
                    format!("dry run; nothing was changed\nit would delete {}, and scrub {}\n", count(key_count, "key"), join(nodes));
                return request
                    .output
                    .print(&json!({ "namespace": name, "deleted": key_count, "awaited": nodes, "dry_run": true }), |_| text);
            }
            if !preview.has_directory {
                session.send(DirectoryRequest::found()).await?;
            }
            let erased = store.erase(key, range_end).await?;
            let order = DirectoryRequest::scrub_erased_keys(id, &name, erased.epoch, erased.deleted, erased.revision.0.unsigned_abs());
            let unscrubbed =
                |failure: Failure| failure.with_context("the keys are deleted, but may still be in the files; repeat the command");
            let view = session.send(order).await.map_err(unscrubbed)?;
            let outcome = self.progress.follow(&session, view, |view| progress_of(view, id)).await;
            let is_complete = self.print_receipt(&session, id).await?;
            outcome?;
            if is_complete || !self.progress.waits() { Ok(()) } else { Err(Failure::without_message(ExitStatus::Unhealthy)) }
        })
    }

    /// Returns whether the erasure is complete.
    async fn print_receipt(&self, session: &DirectorySession, id: u64) -> CliResult<bool> {
        let ((entries, view), mut chain) = (session.audit_entries().await?, AuditChain::default());
        let history = History::replay(entries.into_iter().inspect(|entry| drop(chain.write(entry.clone()))));
        let mut receipts = history.namespaces.values().flat_map(|ns| ns.erasures.iter().map(move |receipt| (ns, receipt)));
        let not_listed =
            || Failure::new(ExitStatus::Unreachable, "the erasure continues, but its receipt is unavailable; see `concur where`");
        let (namespace, receipt) = receipts.find(|(_, receipt)| receipt.id == id).ok_or_else(not_listed)?;
        let mut value = erasure_json(receipt);
        (value["namespace"], value["audit_hash"]) = (namespace.name.as_str().into(), chain.last_hash().into());
        self.progress.request.output.print(&value, |_| receipt_text(namespace, receipt, &view, &chain))?;
        Ok(receipt.completed_ms.is_some())
    }
}

fn awaited_nodes(view: &ClusterView, id: u64) -> &[String] {
    view.erasures.iter().find(|erasure| erasure.id == id).map_or(&[], |erasure| &erasure.awaited)
}

/// The command waits only for the nodes that can scrub. The others keep their orders.
fn progress_of(view: &ClusterView, id: u64) -> Progress {
    let Some(erasure) = view.erasures.iter().find(|erasure| erasure.id == id) else { return Progress::Done };
    let scrubbing: Vec<&String> = erasure.awaited.iter().filter(|node| scrub_obstacle(view, node).is_none()).collect();
    match view.namespace(&erasure.namespace).and_then(|namespace| namespace.outage.as_ref()) {
        Some(outage) => Progress::Pending(outage.message.clone()),
        None if erasure.awaited.is_empty() => Progress::Pending("waiting for the leader's report".into()),
        None if scrubbing.is_empty() => Progress::Done,
        None => Progress::Pending(format!("scrubbing the files of {}", join(scrubbing))),
    }
}

fn receipt_text(namespace: &NamespaceHistory, receipt: &ErasureReceipt, view: &ClusterView, chain: &AuditChain) -> String {
    // A namespace that is ordered per key has no revision.
    let extent = if receipt.revision == 0 { String::new() } else { format!(" up to revision {}", receipt.revision) };
    let mut table = Table::default();
    let mut add_row = |label: &str, text: String| table.add_row([label.to_owned(), text]);
    add_row("receipt", format!("{:x}   {}   by {}", receipt.id, timestamp(receipt.time_ms).unwrap_or_default(), receipt.operator));
    add_row("erased", format!("{} of {}, and all history{extent}", count(receipt.key_count, "key"), namespace.name));
    add_row("scrubbed", super::or_dash(&join(receipt.scrubbed.keys())));
    for node in &receipt.awaited {
        let reason = scrub_obstacle(view, node).unwrap_or_else(|| format!("{node} has not finished"));
        add_row("NOT YET", format!("{reason}; its order stays until it has scrubbed, or is removed"));
    }
    if !receipt.lost.is_empty() {
        add_row("NOT REACHED", format!("disks that left the cluster without a scrub: {}", join(&receipt.lost)));
    }
    if let Some(backups) = namespace.backups.get(..receipt.earlier_backup_count).filter(|backups| !backups.is_empty()) {
        add_row("NOT REACHED", format!("earlier backups: {}", backups_text(backups)));
    }
    if namespace.origin != concur_client::directory::Origin::Created {
        add_row(
            "unknown",
            format!("holders and backups from before the audit log, which began on {}", super::evidence::date(namespace.added_ms)),
        );
    }
    add_row("audit hash", format!("{} (entry {})", chain.last_hash(), chain.count()));
    table.render()
}
