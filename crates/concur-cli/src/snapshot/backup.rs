//! `concur backup`: saves one snapshot per namespace and a manifest into a directory, and restores a member from them.

use super::save::{save_snapshot, serving_namespaces, sync_parent};
use super::{BumpRevisionArgs, NewMemberArgs, RESTORE_NEXT_STEPS, io_failure, manifest};
use crate::connection::{ConnectArgs, block_on};
use crate::directory::DirectorySession;
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::{OutputArgs, Table};
use clap::{Args, Subcommand};
use concur::offline::FileOptions;
use concur_client::directory::{ClusterView, NamespaceView};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Save and restore all namespaces of a cluster
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save a snapshot of every namespace, and a manifest
    ///
    /// The snapshots are taken one after another, so they are not one point in time across namespaces.
    Save(BackupSaveArgs),
    /// Create a new cluster member's data directory from a backup
    ///
    /// Restore every member of the new cluster from the same backup, each with its own name and directory, then start them with `concur
    /// serve` and the same member list. Regions and placements are kept where the new members can satisfy them.
    Restore(BackupRestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct BackupSaveArgs {
    /// Output directory, which must be empty or absent
    #[arg(value_name = "DIR")]
    directory: PathBuf,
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
    output: OutputArgs,
}

/// A namespace to save, with the flags that reach its voters.
type Source = (NamespaceView, ConnectArgs);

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
        let cluster = DirectorySession::open(&self.connect_args).await?.list().await?;
        let sources = self.list_namespaces(&cluster).await;
        create_empty_directory(&self.directory)?;
        let entries = self.save_all(&cluster, &sources).await.inspect_err(|_| {
            // Leave the directory empty, so that the command can be repeated.
            for (index, name) in sources.keys().enumerate() {
                drop(std::fs::remove_file(self.directory.join(file_name(index, name))));
            }
        })?;
        self.output.print(&json!({ "directory": self.directory.display().to_string(), "namespaces": entries }), |_| {
            let mut table = Table::new(&["NAMESPACE", "STRATEGY", "ORDER", "REVISION", "BYTES"]);
            for entry in &entries {
                let cell = |key: &str| entry[key].as_str().map_or_else(|| entry[key].to_string(), str::to_owned);
                table.add_row(["name", "strategy", "order", "revision", "bytes"].map(cell));
            }
            format!("{}{} is complete\n", table.render(), self.directory.display())
        })
    }

    /// The namespaces of the whole cluster, by name.
    async fn list_namespaces(&self, view: &ClusterView) -> BTreeMap<String, Source> {
        if view.is_stale {
            print_message(MessageKind::Warning, "the directory has no quorum, so the backup may lack the newest namespaces");
        }
        let mut sources = BTreeMap::new();
        add_sources(&mut sources, view, &self.connect_args);
        if view.has_directory {
            return sources;
        }
        // Without a directory, each node knows only its own namespaces.
        let node_addresses = view.nodes.iter().map(|node| concur_tls::address(&node.client));
        for endpoint in self.connect_args.preferring(node_addresses).endpoints {
            let mut at_node = self.connect_args.clone();
            at_node.endpoints = vec![endpoint.clone()];
            match async { DirectorySession::open(&at_node).await?.list().await }.await {
                Ok(view) => add_sources(&mut sources, &view, &self.connect_args.preferring(at_node.endpoints().into_iter())),
                Err(failure) => {
                    let context = format!("the backup lacks any namespace that only {endpoint} knows");
                    print_message(MessageKind::Warning, &failure.with_context(&context).into_message());
                }
            }
        }
        sources
    }

    /// Writes the snapshots and then the manifest. Returns the manifest's entries.
    async fn save_all(&self, cluster: &ClusterView, sources: &BTreeMap<String, Source>) -> CliResult<Vec<Value>> {
        let mut entries = Vec::new();
        for (index, (name, (namespace, connect_args))) in sources.iter().enumerate() {
            let file_name = file_name(index, name);
            let save = async {
                let connection = connect_args.connect_for_snapshot(name).await?;
                let (summary, size_bytes) = save_snapshot(&connection, name, &self.directory.join(&file_name)).await?;
                if summary.group != namespace.id {
                    let reason = format!("{} serves another namespace of that name; repeat the command", connection.endpoint);
                    return Err(Failure::new(ExitStatus::Failure, reason));
                }
                Ok(manifest::entry(cluster, namespace, &file_name, &summary, size_bytes))
            };
            entries.push(save.await.map_err(|failure| failure.with_context(&format!("no backup was made, because {name} was not saved")))?);
        }
        manifest::write(&self.directory, cluster, &entries)?;
        Ok(entries)
    }
}

impl BackupRestoreArgs {
    fn run(self) -> CliResult {
        let backup = manifest::read(&self.directory)?;
        let file_options = FileOptions { raise: self.bump_args.bump_revision, ..FileOptions::default() };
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
