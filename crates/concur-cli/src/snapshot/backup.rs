//! `concur backup`: saves one snapshot per namespace and a manifest into a directory, and restores a member from them.

use super::destination::{Destination, SaveError};
use super::save::{save_snapshot, serving_namespaces, sync_parent, write_durably};
use super::source::{Staleness, save_from_any_member};
use super::{BumpRevisionArgs, NewMemberArgs, RESTORE_NEXT_STEPS, RuleOverrideArgs, io_failure, manifest};
use crate::connection::{ConnectArgs, Connection, block_on};
use crate::directory::DirectorySession;
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::{OutputArgs, Table};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use concur_client::directory::{ClusterView, NamespaceView, RegionRule};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const AUDIT_FILE_NAME: &str = "audit.jsonl";

/// Save and restore all namespaces of a cluster
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save a snapshot of every namespace, the audit log and a manifest
    ///
    /// The snapshots are taken one after another, so they are not one point in time across namespaces.
    Save(BackupSaveArgs),
    /// Create a new cluster member's data directory from a backup
    ///
    /// Restore every member of the new cluster from the same backup, each with its own name and directory, then start them with `concur
    /// serve` and the same member list. Regions and placements are kept where the new members can satisfy them. A namespace with a
    /// residency rule is written only on members in its regions, and the other members do not need its file.
    Restore(BackupRestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct BackupSaveArgs {
    /// Output directory, which must be empty or absent
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Region in which the backup is stored; namespaces that may not be there are skipped [default: skip all with a residency rule]
    #[arg(long, env = "CONCUR_BACKUP_REGION", value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    region: Option<String>,
    /// Also save namespaces without a quorum, which may lack acknowledged writes
    #[arg(long, env = "CONCUR_ALLOW_STALE")]
    allow_stale: bool,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BackupRestoreArgs {
    /// Directory that `concur backup save` wrote
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    new_member: NewMemberArgs,
    #[command(flatten)]
    bump_args: BumpRevisionArgs,
    #[command(flatten)]
    rule_args: RuleOverrideArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A namespace to save, with the flags that reach its voters.
type Source = (NamespaceView, ConnectArgs);

/// The manifest's entries of the saved namespaces, and the reason for each skipped one.
#[derive(Default)]
struct Contents {
    entries: Vec<Value>,
    skipped: BTreeMap<String, String>,
}

impl BackupCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Save(save) => block_on(save.run()),
            Self::Restore(restore) => restore.run(),
        }
    }
}

impl BackupSaveArgs {
    async fn run(self) -> CliResult {
        let (cluster, session, sources) = self.list_namespaces().await?;
        if let Some(region) = &self.region
            && cluster.has_directory
            && cluster.regions.iter().all(|known| known.name != *region)
        {
            let message = format!("there is no region `{region}`; add it with `concur region add {region}`");
            return Err(Failure::new(ExitStatus::InvalidInput, message));
        }
        create_empty_directory(&self.directory)?;
        let Contents { entries, skipped } = self.save_all(&session, &cluster, &sources).await.inspect_err(|_| {
            // Leave the directory empty, so that the command can be repeated.
            let snapshots = sources.keys().enumerate().map(|(index, name)| file_name(index, name));
            snapshots.chain([AUDIT_FILE_NAME.into()]).for_each(|name| drop(std::fs::remove_file(self.directory.join(name))));
        })?;
        let (directory, skipped_names) = (self.directory.display(), skipped.keys().map(String::as_str).collect::<Vec<_>>().join(", "));
        let value = json!({ "directory": directory.to_string(), "region": self.region, "namespaces": entries, "skipped": skipped });
        self.output.print(&value, |_| {
            let mut table = Table::new(&["NAMESPACE", "STRATEGY", "ORDER", "REVISION", "BYTES"]);
            for entry in &entries {
                let cell = |key: &str| entry[key].as_str().map_or_else(|| entry[key].to_string(), str::to_owned);
                table.add_row(["name", "strategy", "order", "revision", "bytes"].map(cell));
            }
            let reasons: String = skipped.iter().map(|(name, reason)| format!("skipped {name}: {reason}\n")).collect();
            let exception = if skipped.is_empty() { String::new() } else { format!(", except for {skipped_names}") };
            format!("{}{reasons}{directory} is complete{exception}\n", table.render())
        })?;
        if self.region.is_none() && !skipped.is_empty() {
            let message = format!("the backup lacks the namespaces with a residency rule ({skipped_names}): pass --region to save them");
            return Err(Failure::new(ExitStatus::Failure, message));
        }
        Ok(())
    }

    /// The most recent view of the cluster, the session that gave it, and the namespaces of the whole cluster, by name.
    async fn list_namespaces(&self) -> CliResult<(ClusterView, DirectorySession, BTreeMap<String, Source>)> {
        let list = async |connect_args: &ConnectArgs| {
            let session = DirectorySession::open(connect_args).await?;
            CliResult::Ok((session.list().await?, session))
        };
        let (mut cluster, mut session) = list(&self.connect_args).await?;
        let mut sources = BTreeMap::new();
        add_sources(&mut sources, &cluster, &self.connect_args);
        // Without a directory, each node knows only its own namespaces. A node that is cut off may have an old directory, or none.
        let node_addresses = cluster.nodes.iter().map(|node| concur_tls::address(&node.client));
        for endpoint in self.connect_args.preferring(node_addresses).endpoints {
            if cluster.has_directory && !cluster.is_stale {
                break;
            }
            let mut at_node = self.connect_args.clone();
            at_node.endpoints = vec![endpoint.clone()];
            let node_first = self.connect_args.preferring(at_node.endpoints().into_iter());
            match list(&at_node).await {
                Ok((view, node_session)) if view.has_directory && !(view.is_stale && cluster.has_directory) => {
                    (cluster, session, sources) = (view, node_session, BTreeMap::new());
                    add_sources(&mut sources, &cluster, &node_first);
                }
                _ if cluster.has_directory => {}
                Ok((view, _)) => add_sources(&mut sources, &view, &node_first),
                Err(failure) => {
                    let context = format!("the backup lacks any namespace that only {endpoint} knows");
                    print_message(MessageKind::Warning, &failure.with_context(&context).into_message());
                }
            }
        }
        if cluster.is_stale {
            if !self.allow_stale {
                return Err(Failure::from(SaveError::Stale).with_context("no backup was made, because the directory was not read"));
            }
            print_message(MessageKind::Warning, "the directory has no quorum, so the backup may lack the newest namespaces");
        }
        Ok((cluster, session, sources))
    }

    /// Writes the snapshots, the audit log that records them, and then the manifest.
    async fn save_all(&self, session: &DirectorySession, cluster: &ClusterView, sources: &BTreeMap<String, Source>) -> CliResult<Contents> {
        let mut contents = Contents::default();
        for (index, (name, source)) in sources.iter().enumerate() {
            match self.save_namespace(cluster, source, &file_name(index, name)).await {
                Ok(entry) => contents.entries.push(entry),
                Err(SaveError::Refused(reason)) => drop(contents.skipped.insert(name.clone(), reason)),
                Err(error) => {
                    return Err(Failure::from(error).with_context(&format!("no backup was made, because {name} was not saved")));
                }
            }
        }
        if let Some(reason) = contents.skipped.values().next().filter(|_| contents.entries.is_empty()) {
            return Err(Failure::new(ExitStatus::Failure, format!("no backup was made, because every namespace was skipped: {reason}")));
        }
        if cluster.has_directory {
            let context = "no backup was made, because the audit log was not saved";
            let lines = session.audit_log().await.map_err(|failure| failure.with_context(context))?;
            let text: String = lines.iter().flat_map(|line| [line.trim_end(), "\n"]).collect();
            write_durably(&self.directory.join(AUDIT_FILE_NAME), text.as_bytes())?;
        }
        manifest::write(&self.directory, cluster, self.region.as_deref(), &contents.entries, &contents.skipped)?;
        Ok(contents)
    }

    /// Writes one snapshot, and returns its entry in the manifest.
    async fn save_namespace(&self, cluster: &ClusterView, (namespace, connect_args): &Source, file_name: &str) -> Result<Value, SaveError> {
        let (name, rule) = (&namespace.name, &namespace.spec.regions);
        // The serving node decides. Checking here too means that a skipped namespace need not be reachable.
        let region = cluster.regions.iter().find(|region| Some(&region.name) == self.region.as_ref());
        if *rule != RegionRule::Anywhere && !region.is_some_and(|region| rule.allows(&region.name, &region.jurisdictions)) {
            return Err(SaveError::Refused(format!("it must stay in {rule}")));
        }
        let destination = self.region.as_deref().map_or(Destination::UnrestrictedOnly, Destination::Region);
        let (file, fallback) = (self.directory.join(file_name), if self.allow_stale { Staleness::Allowed } else { Staleness::Rejected });
        let save = async |connection: &Connection, staleness| save_snapshot(connection, name, destination, staleness, &file).await;
        let ((summary, size_bytes), endpoint) = save_from_any_member(connect_args, name, fallback, save).await?;
        if summary.group != namespace.id {
            let reason = format!("{endpoint} serves another namespace of that name; repeat the command");
            return Err(Failure::new(ExitStatus::Failure, reason).into());
        }
        Ok(manifest::entry(cluster, namespace, file_name, &summary, size_bytes))
    }
}

impl BackupRestoreArgs {
    fn run(self) -> CliResult {
        let mut backup = manifest::read(&self.directory)?;
        backup.rule_overrides = self.rule_args.to_overrides();
        let file_options = self.bump_args.file_options();
        let member = self.new_member.restore_with(|system, name, data_dir| {
            let restored = system.restore_backup(name, data_dir, &backup, file_options)?;
            restored.warnings.iter().for_each(|warning| print_message(MessageKind::Warning, warning));
            Ok(restored.namespaces)
        })?;
        for restored in member.namespaces.iter().filter(|restored| restored.from.is_none()) {
            let message = format!("the backup has no namespace {}, so it starts empty and with auth disabled", restored.namespace);
            print_message(MessageKind::Warning, &message);
        }
        self.output.print(&member.to_json(), |_| member.to_text() + RESTORE_NEXT_STEPS)
    }
}

fn add_sources(sources: &mut BTreeMap<String, Source>, view: &ClusterView, connect_args: &ConnectArgs) {
    for namespace in serving_namespaces(view) {
        let addresses = namespace.voters.iter().filter_map(|name| view.node(name)).map(|node| concur_tls::address(&node.client));
        sources.entry(namespace.name.clone()).or_insert_with(|| (namespace.clone(), connect_args.preferring(addresses)));
    }
}

/// The name of a namespace's snapshot. The number keeps names distinct on file systems that ignore case.
fn file_name(index: usize, namespace: &str) -> String {
    format!("{index:04}-{}.snapshot", namespace.replace('/', "_"))
}

fn create_empty_directory(path: &Path) -> CliResult {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| io_failure("create", path, &error))?;
    let mut entries = std::fs::read_dir(path).map_err(|error| io_failure("read", path, &error))?;
    if entries.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == "lost+found")) {
        return Err(Failure::new(
            ExitStatus::InvalidInput,
            format!("{} is not empty: choose a new directory for each backup", path.display()),
        ));
    }
    sync_parent(path)
}
