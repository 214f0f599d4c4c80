//! `concur import zookeeper`: creates a server's data from the snapshot and logs of a stopped ZooKeeper.

mod directory;

use crate::backup::snapshot::offline_failure;
use crate::start::serve::NodeSpec;
use crate::start::zookeeper::data_files::{VERSION_DIRECTORY, io_failure};
use crate::start::zookeeper::import_record::{ImportRecord, reject_newer_data};
use crate::start::zookeeper::{TREE_NAMESPACE, ZooConfigArgs};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::Args;
use concur_backup::files::StagingArea;
use concur_backup::{FileOptions, RuleOverrides, write_tree_snapshot};
use concur_zookeeper::import::DigestCheck;
use directory::{ServerData, ServerDirectories, invalid};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct ImportZookeeperArgs {
    #[command(flatten)]
    config: ZooConfigArgs,
    /// A stopped server's dataDir, and its dataLogDir if that differs; repeat it for a majority of an ensemble [default: those of ZOO_CFG]
    #[arg(long, value_name = "DATA_DIR[,LOG_DIR]", value_parser = ServerDirectories::parse)]
    from: Vec<ServerDirectories>,
    /// Import even if acknowledged writes may be missing: without a majority, without a log, with a torn last record or a wrong digest
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl ImportZookeeperArgs {
    pub(super) fn run(self) -> CliResult {
        let (node, [log_dir, data_dir]) = self.config.node_spec()?;
        if node.options.joins {
            return Err(invalid("an observer copies the tree from the voters; move its version-2 directories away, and start it"));
        }
        let target = node.options.data_dir.clone().unwrap_or_else(|| node.system.data_dir_of(&node.name));
        let own_directories = [&log_dir, &data_dir].map(|directory| directory.join(VERSION_DIRECTORY));
        // The restore refuses any existing data, but does not say that it is out of date.
        reject_newer_data(&target, &own_directories)?;
        let own = [ServerDirectories { data_dir: data_dir.clone(), log_dir }];
        let sources = if self.from.is_empty() { &own[..] } else { &self.from[..] };
        self.check_majority(sources, &node)?;
        let record = self.record_sources(sources, &own_directories)?;
        let (source, ServerData { imported, .. }) = self.read_latest(sources)?;
        let (statistics, zxid) = (imported.tree.statistics(), imported.tree.zxid().0);
        let timeout_ms = imported.tree.sessions().map(|(_, session)| session.timeout_ms).max().unwrap_or(0);
        for scheme in &imported.unknown_schemes {
            note(&format!("the ACL scheme {scheme:?} is not supported: its entries are kept, but match no client"));
        }
        if statistics.used_bytes > node.system.limits.quota_bytes {
            note(&format!("the tree has {} bytes, so it cannot grow until you raise concur.quotaBytes", statistics.used_bytes));
        }
        create_data_directory(&node, imported.tree, &data_dir, &target)?;
        record.write(&target)?;

        let is_verified = imported.digest == DigestCheck::Matches;
        let value = json!({
            "name": node.name,
            "data_dir": target.display().to_string(),
            "zookeeper": {
                "taken": source.data_dir.display().to_string(),
                "zxid": format!("{zxid:#x}"),
                "transactions": imported.transaction_count,
                "digest_verified": is_verified,
                "nodes": statistics.node_count,
                "ephemeral_nodes": statistics.ephemeral_count,
            },
        });
        let mut text = format!(
            "imported {} nodes up to zxid {zxid:#x} from {} into {}{}\n",
            statistics.node_count,
            source.data_dir.display(),
            target.display(),
            if is_verified { "; they match ZooKeeper's digest" } else { "" }
        );
        text += "sessions: all have expired, and clients must open new ones\n";
        if statistics.ephemeral_count > 0 {
            let (count, seconds) = (statistics.ephemeral_count, timeout_ms.div_ceil(1000));
            text += &format!("ephemeral nodes: {count}, deleted one session timeout after the start (at most {seconds} s)\n");
        }
        let others = if node.system.members.len() > 1 { "run this command on every other voter, with the same --from; then " } else { "" };
        text += &format!("next: {others}start `concur zookeeper {}`\n", self.config.file.display());
        self.output.print(&value, |_| text.clone() + "Do not start ZooKeeper on its old directories again: the two trees would diverge\n")
    }

    /// An acknowledged write is on a majority of the voters, so it is on one of any majority.
    fn check_majority(&self, sources: &[ServerDirectories], node: &NodeSpec) -> CliResult {
        let mut servers = BTreeSet::new();
        for source in sources {
            if !servers.insert(source.server_identity()?) {
                return Err(invalid(format!("{} is from the same server as an earlier --from", source.data_dir.display())));
            }
        }
        servers.retain(|id| node.options.observers.iter().all(|observer| observer.name != *id));
        let voter_count = node.system.members.len();
        if 2 * servers.len() > voter_count || self.accept_loss {
            return Ok(());
        }
        Err(invalid(format!(
            "the ensemble has {voter_count} voters, and the data of {} may lack acknowledged writes. Copy the directories of at least {} \
             voters to this machine and name each with --from, or pass --accept-loss",
            servers.len(),
            voter_count / 2 + 1
        )))
    }

    /// Records where the sources end. This precedes reading them, so that the record covers no write that the import has missed.
    fn record_sources(&self, sources: &[ServerDirectories], own_directories: &[PathBuf]) -> CliResult<ImportRecord> {
        let mut record = ImportRecord::default();
        for source in sources {
            BTreeSet::from(source.version_directories()?).iter().try_for_each(|directory| record.include(directory).map(drop))?;
        }
        for directory in own_directories.iter().filter(|_| !self.from.is_empty()) {
            if record.include(directory)? && !self.accept_loss {
                return Err(invalid(format!(
                    "{} has later transactions than every --from, so the copies may be out of date. Stop ZooKeeper and copy the dataDir \
                     and dataLogDir of the servers again, including this one's, or pass --accept-loss",
                    directory.display()
                )));
            }
        }
        Ok(record)
    }

    /// Reads every source, and keeps the one that ZooKeeper would elect.
    fn read_latest<'a>(&self, sources: &'a [ServerDirectories]) -> CliResult<(&'a ServerDirectories, ServerData)> {
        let mut latest: Option<(&ServerDirectories, ServerData)> = None;
        for source in sources {
            let data = source.read(self.accept_loss)?;
            if sources.len() > 1 {
                let (epoch, zxid) = data.rank();
                note(&format!("{}: epoch {epoch}, last zxid {zxid:#x}", source.data_dir.display()));
            }
            if latest.as_ref().is_none_or(|(_, latest)| data.rank() > latest.rank()) {
                latest = Some((source, data));
            }
        }
        latest.ok_or_else(|| invalid("no directory is given"))
    }
}

/// Restores from a temporary snapshot. It is written beside the target, because the system's temporary directory may be small.
fn create_data_directory(node: &NodeSpec, tree: concur_tree::Tree, parent: &Path, target: &Path) -> CliResult {
    std::fs::create_dir_all(parent).map_err(|error| io_failure(parent, &error))?;
    let staging = StagingArea::new_in(parent).map_err(|error| io_failure(parent, &error))?;
    write_tree_snapshot(tree, TREE_NAMESPACE, &staging.path()).map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))?;
    let snapshots = [staging.path()];
    node.system
        .restore_snapshots(&node.name, Some(target.to_owned()), &snapshots, FileOptions::default(), &RuleOverrides::default())
        .map_err(offline_failure)?;
    Ok(())
}

fn note(message: &str) {
    print_message(MessageKind::Note, message);
}
