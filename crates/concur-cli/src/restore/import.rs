//! `concur import …`: creates a cluster from the data directories of another, stopped store.

mod zookeeper;

use crate::backup::snapshot::{BumpRevisionArgs, NewMemberArgs, RestoredMember};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::{Args, Subcommand};
use concur_backup::{EtcdChoice, EtcdDirectoryError, EtcdImportError, EtcdLogError, EtcdMember, FileOptions, choose_etcd};
use serde_json::json;
use std::path::PathBuf;

/// Import data from another system
#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Create a new cluster member's data directory from the data directories of a stopped etcd cluster
    ///
    /// Stop etcd with SIGTERM first. For a multi-member cluster, copy the data directories of a majority of the members to this machine and
    /// pass them all. The import compares them, uses the one with the highest applied index, and modifies none of them. Then start the new
    /// member with `concur serve`, using the same name, members and data directory.
    Etcd(ImportEtcdArgs),
    /// Create a server's data for `concur zookeeper` from the snapshot and logs of a stopped ZooKeeper
    ///
    /// The nodes keep their data, ACLs, zxids and counters. Sessions expire, and their ephemeral nodes are deleted one session timeout
    /// after the start. ZooKeeper's files are not modified. For an ensemble, copy the directories of a majority of the voters to every
    /// voter, and run this command on each with the same --from. It uses the data that ZooKeeper would elect.
    Zookeeper(zookeeper::ImportZookeeperArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ImportEtcdArgs {
    /// etcd data directories (etcd's --data-dir)
    #[arg(required = true, value_name = "DATA_DIR")]
    directories: Vec<PathBuf>,
    /// Import even if acknowledged writes may be missing, because other members are lost or the log cannot be applied
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    new_member: NewMemberArgs,
    #[command(flatten)]
    bump_args: BumpRevisionArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl ImportCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Etcd(etcd) => etcd.run(),
            Self::Zookeeper(zookeeper) => zookeeper.run(),
        }
    }
}

impl ImportEtcdArgs {
    fn run(self) -> CliResult {
        let choice =
            choose_etcd(&self.directories, self.accept_loss).map_err(|error| Failure::new(exit_status_for(&error), error.to_string()))?;
        if choice.lost > 0 {
            print_message(
                MessageKind::Note,
                &format!("the import omits {} entries of etcd's log, which may have been acknowledged to clients", choice.lost),
            );
        }
        // A database in a data directory has no trailing hash.
        let file_options = FileOptions { skip_hash: true, ..self.bump_args.file_options() };
        let member = self.new_member.restore(std::slice::from_ref(&choice.database), file_options)?;
        let mut value = member.to_json();
        value["etcd"] = json!({
            "taken": choice.directory.display().to_string(),
            "voters": choice.voters,
            "entries_lost": choice.lost,
            "compared": choice.compared.iter().map(|candidate| json!({
                "directory": candidate.directory.display().to_string(),
                "name": candidate.name,
                "term": candidate.term,
                "index": candidate.index,
                "applied": candidate.applied,
            })).collect::<Vec<_>>(),
        });
        self.output.print(&value, |_| choice_text(&choice) + &member.to_text() + &next_steps_text(&member))
    }
}

/// Describes the compared directories, and names the imported one.
fn choice_text(choice: &EtcdChoice) -> String {
    let mut text = String::new();
    if choice.compared.len() > 1 {
        for EtcdMember { directory, name, term, index, applied } in &choice.compared {
            text += &format!("{}: {name}, last log entry {index} of term {term}, applied up to {applied}\n", directory.display());
        }
    }
    let reason = match (choice.voters, choice.compared.len()) {
        (1, _) => "the only voting member",
        (_, 1) => "the only directory given for a multi-member cluster",
        _ => "highest applied index",
    };
    text + &format!("imported: {} ({reason})\n", choice.directory.display())
}

fn next_steps_text(member: &RestoredMember) -> String {
    let other_members_step = match member.member_count {
        1 => "add more members with `concur member add`, each with an empty data directory",
        _ => "before that, run this command for every other member, with the same etcd directories and the member's --name and --data-dir",
    };
    format!(
        "next: start {} with `concur serve --data-dir {}` and the same members as here; {other_members_step}.\n\
         Do not start etcd on its old directories again: the two stores would diverge\n",
        member.name,
        member.data_dir.display()
    )
}

fn exit_status_for(error: &EtcdImportError) -> ExitStatus {
    match error {
        EtcdImportError::Directory(EtcdDirectoryError::Io { .. } | EtcdDirectoryError::Log(EtcdLogError::Io { .. })) => ExitStatus::Failure,
        _ => ExitStatus::InvalidInput,
    }
}
