//! `concur export zookeeper`: converts a tree's snapshot into a data directory of ZooKeeper.

use crate::exit::{CliResult, ExitStatus, Failure};
use crate::output::OutputArgs;
use crate::snapshot::offline_failure;
use crate::zookeeper::data_files::{VERSION_DIRECTORY, io_failure};
use clap::{Args, Subcommand};
use concur::offline::{FileOptions, SnapshotInfo, inspect_file, read_tree_snapshot};
use concur_tree::{NodeKind, Tree};
use concur_zookeeper::codec::FRAME_BYTES_MAX;
use concur_zookeeper::export::{snapshot_zxid, write_snapshot};
use serde_json::json;
use std::fs::File;
use std::io::{self, BufWriter, Write};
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
        if directory.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            let reason = format!("{} is not empty, and ZooKeeper would mix its files with the export; move it away", directory.display());
            return Err(Failure::new(ExitStatus::InvalidInput, reason));
        }
        let tree = read_tree(&snapshot)?;
        let file = directory.join(format!("snapshot.{:x}", snapshot_zxid(&tree).0));
        write_file(&tree, &out, &file).map_err(|error| io_failure(&file, &error))?;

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

/// The file gets its name only once it is complete and durable.
fn write_file(tree: &Tree, data_dir: &Path, path: &Path) -> io::Result<()> {
    let directory = data_dir.join(VERSION_DIRECTORY);
    std::fs::create_dir_all(&directory)?;
    let mut writer = BufWriter::new(tempfile::NamedTempFile::with_prefix_in("concur-export-", &directory)?);
    write_snapshot(tree, &mut writer)?;
    writer.flush()?;
    writer.get_ref().as_file().sync_all()?;
    writer.into_inner()?.persist(path)?;
    [directory.as_path(), data_dir].into_iter().try_for_each(|directory| File::open(directory)?.sync_all())
}

/// By default, ZooKeeper takes TTL nodes for ephemeral ones, and cannot serve a large node.
fn required_properties(tree: &Tree) -> Vec<String> {
    let has_ttl_nodes = tree.export_nodes().any(|(_, node)| matches!(node.kind, NodeKind::Ttl { .. }));
    let node_bytes_max = tree.export_nodes().map(|(path, node)| path.len() + node.data.map_or(0, <[u8]>::len)).max().unwrap_or(0);
    let buffer = (node_bytes_max > FRAME_BYTES_MAX).then(|| format!("-Djute.maxbuffer={}", node_bytes_max + 1024));
    has_ttl_nodes.then(|| "-Dzookeeper.extendedTypesEnabled=true".to_owned()).into_iter().chain(buffer).collect()
}
