//! `concur export zookeeper`: converts a tree's snapshot into a data directory of ZooKeeper.

use crate::backup::files::remove_temporary_files_on_signal;
use crate::backup::snapshot::offline_failure;
use crate::start::zookeeper::data_files::{VERSION_DIRECTORY, io_failure};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::OutputArgs;
use clap::{Args, Subcommand};
use concur_backup::files::{Access, PendingDirectory, PendingFile};
use concur_backup::{FileOptions, SnapshotInfo, inspect_file, read_tree_snapshot};
use concur_tree::Tree;
use concur_zookeeper::export::{required_properties, snapshot_zxid, write_snapshot};
use serde_json::json;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

/// Export data to another system
#[derive(Debug, Subcommand)]
pub(crate) enum ExportCommand {
    /// Create ZooKeeper's data directory from the snapshot of a tree
    ///
    /// The nodes keep their data, ACLs, zxids and counters. Sessions expire, and their ephemeral nodes are deleted one session timeout
    /// after the start. For etcd, use `concur snapshot save --format etcd`.
    Zookeeper(ExportZookeeperArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ExportZookeeperArgs {
    /// A tree's file from `concur snapshot save` or `concur backup save`
    snapshot: PathBuf,
    /// ZooKeeper's dataDir, in which to write version-2
    #[arg(long, env = "CONCUR_EXPORT_OUT", value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

impl ExportCommand {
    pub(crate) fn run(self) -> CliResult {
        let Self::Zookeeper(ExportZookeeperArgs { snapshot, out, output }) = self;
        let directory = out.join(VERSION_DIRECTORY);
        let tree = read_tree(&snapshot)?;
        let file_name = format!("snapshot.{:x}", snapshot_zxid(&tree).0);
        let file = directory.join(&file_name);

        remove_temporary_files_on_signal();
        write_directory(&tree, &directory, &file_name).map_err(|error| {
            if error.kind() != io::ErrorKind::DirectoryNotEmpty {
                return io_failure(&file, &error);
            }
            let reason = format!("{} is not empty, and ZooKeeper would mix its files with the export; move it away", directory.display());
            Failure::new(ExitStatus::InvalidInput, reason)
        })?;

        let (statistics, zxid, properties) = (tree.statistics(), format!("{:#x}", tree.zxid().0), required_properties(&tree));
        let mut text = format!("exported {} nodes up to zxid {zxid} into {}\n", statistics.node_count, file.display());
        if !properties.is_empty() {
            text += &format!("ZooKeeper needs these system properties for the nodes: {}\n", properties.join(" "));
        }
        text += "next: stop Concur. Give every server of ZooKeeper a copy of this version-2 and an empty dataLogDir, and start them\n";
        let value = json!({
            "file": file.display().to_string(),
            "zxid": zxid,
            "nodes": statistics.node_count,
            "ephemeral_nodes": statistics.ephemeral_count,
            "required_properties": properties,
        });
        output.print(&value, |_| text)
    }
}

fn read_tree(snapshot: &Path) -> CliResult<Tree> {
    let info = inspect_file(snapshot, FileOptions::default()).map_err(|error| offline_failure(error.into()))?;
    let kind = if let SnapshotInfo::Concur(summary) = &info { summary.kind() } else { "store" };
    if kind != concur_tree::KIND {
        let remedy = "save one with `concur snapshot save FILE -n zookeeper`";
        let reason = format!("{} holds a namespace of the kind `{kind}`, not a tree; {remedy}", snapshot.display());
        return Err(Failure::new(ExitStatus::InvalidInput, reason));
    }
    read_tree_snapshot(snapshot).map_err(|error| offline_failure(error.into()))
}

fn write_directory(tree: &Tree, path: &Path, file_name: &str) -> io::Result<()> {
    let directory = PendingDirectory::create(path, Access::Server)?;
    let snapshot = PendingFile::create(&directory.temporary_path().join(file_name), Access::Server)?;
    let mut writer = BufWriter::new(snapshot.file());
    write_snapshot(tree, &mut writer)?;
    writer.into_inner()?;

    snapshot.commit()?;
    directory.commit(&[file_name])
}
