//! `concur bundle`: writes the nodes' bundles on the operator's machine, and installs one on its node's.

use super::install::InstallArgs;
use super::rollout::LockArgs;
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, records_table};
use clap::{Args, Subcommand};
use concur_deploy::{BundleKind, Deployment};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Write a node's bundle, and install it on its machine
///
/// A bundle is one file with a node's configuration, certificate and key. `concur init` writes the first ones.
#[derive(Debug, Subcommand)]
pub(crate) enum BundleCommand {
    Create(CreateArgs),
    Install(InstallArgs),
    List(ListArgs),
    #[command(hide = true)]
    Lock(LockArgs),
}

/// Write new bundles from a deployment's system file
///
/// `concur rollout` needs no bundle files. Write them to restore a backup, or to install them by other means; `-o wide` prints a command for
/// each. The bundles can only join a running cluster, unless you pass --new-cluster or --restore. A node that has left the file retires once
/// it restarts with a new bundle.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Directory from `concur init`
    directory: PathBuf,
    /// Names of the nodes [default: all members]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Directory with your own NAME.pem and NAME.key, for the named nodes or else for the new ones
    #[arg(long, env = "CONCUR_CERTS", value_name = "DIRECTORY")]
    certs: Option<PathBuf>,
    /// Include root's password, so that the nodes found an empty cluster if none has data
    #[arg(long, conflicts_with_all = ["nodes", "restore"])]
    new_cluster: bool,
    /// Include root's password, so that the nodes found a cluster from these backups if none has data; give the paths on the nodes
    #[arg(long, value_name = "BACKUP,…", value_delimiter = ',', conflicts_with = "nodes")]
    restore: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// List a deployment's bundles, and whether each has today's system file and CAs
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Directory from `concur init`
    directory: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

impl BundleCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Create(command) => command.run(),
            Self::Install(command) => command.run(),
            Self::List(command) => command.run(),
            Self::Lock(command) => command.run(),
        }
    }
}

impl CreateArgs {
    fn run(self) -> CliResult {
        let kind = if self.new_cluster {
            BundleKind::NewCluster
        } else if self.restore.is_empty() {
            BundleKind::Join
        } else {
            BundleKind::Restore(self.restore)
        };
        let deployment = open_for_change(&self.directory)?;
        print_warnings(&deployment);
        for warning in deployment.region_warnings() {
            print_message(MessageKind::Warning, &warning);
        }
        let names = deployment.write_bundles(&self.nodes, &kind, self.certs.as_deref())?;
        let retiring = if self.nodes.is_empty() && kind == BundleKind::Join { deployment.write_retiring_bundles()? } else { Vec::new() };
        let retiring_commands = install_commands(&deployment, &retiring);

        let commands = [install_commands(&deployment, &names), deployment.apply_commands(kind != BundleKind::Join).into()].concat();
        let effect = match kind {
            BundleKind::Join => "They can only join. If the cluster has never run, repeat this command with --new-cluster.",
            BundleKind::Restore(_) => "If no node has data, they restore the backup, which must be on every machine first.",
            _ => "If no node has data, they found an empty cluster.",
        };
        let is_restore = matches!(kind, BundleKind::Restore(_));
        let has_services = names.iter().all(|name| deployment.service_host(name).is_some());
        let condition = if has_services { "" } else { " Stop a node that runs from a directory before its line." };

        let paths = Vec::from_iter(names.iter().map(|name| deployment.bundle_path(name).display().to_string()));
        let value = json!({ "kind": kind.name(), "bundles": paths, "commands": commands, "retiring_commands": retiring_commands });
        self.output.print(&value, |is_wide| {
            let mut text = format!("Wrote bundles for {}. {effect}\n", names.join(", "));
            if is_restore {
                text += concur_backup::EFFECT_ON_APPLICATIONS;
            }

            // A rollout neither restores a backup nor limits itself to some nodes.
            let rollout = deployment.rollout_command(self.new_cluster).filter(|_| !is_wide && !is_restore && self.nodes.is_empty());
            text += &retirement_instructions(&deployment, &retiring, rollout.is_some());
            match rollout {
                Some(command) => text + &rollout_instructions(&command),
                None => text + &format!("Install the members' bundles one at a time.{condition}\n{}", chained_command_lines(&commands)),
            }
        })
    }
}

impl ListArgs {
    fn run(self) -> CliResult {
        let mut records = Vec::new();
        for bundle in Deployment::open(&self.directory)?.bundles()? {
            let kind = bundle.kind.as_ref().map(BundleKind::name);
            let state = match kind {
                None => "missing",
                Some(_) if bundle.is_current => "current",
                Some(_) => "outdated",
            };
            records.push(json!({ "node": bundle.node, "kind": kind, "state": state, "file": bundle.path.display().to_string() }));
        }
        self.output.print(&json!(records), |_| records_table(&records, &["node", "kind", "state", "file"]))
    }
}

/// The commands that install these nodes' bundles and start them.
pub(crate) fn install_commands(deployment: &Deployment, nodes: &[String]) -> Vec<String> {
    nodes.iter().map(|node| deployment.install_command(node, true)).collect()
}

/// Opens a deployment directory for a command that writes to it, and repairs an outdated `ca.pem`.
pub(crate) fn open_for_change(directory: &Path) -> CliResult<Deployment> {
    let deployment = Deployment::open(directory)?;
    let _lock = deployment.certificates().lock()?;
    if let Some(warning) = deployment.restore_ca_file()? {
        print_message(MessageKind::Warning, &warning);
    }
    Ok(deployment)
}

/// Prints the system file's validation warnings.
pub(crate) fn print_warnings(deployment: &Deployment) {
    for warning in deployment.warnings() {
        print_message(MessageKind::Note, &warning);
    }
}

pub(crate) fn rollout_instructions(command: &str) -> String {
    format!("Bring the machines in line:\n  {command}\n")
}

/// Tells the operator how these nodes retire: by a rollout, or else by their retiring bundles.
pub(crate) fn retirement_instructions(deployment: &Deployment, nodes: &[String], has_rollout: bool) -> String {
    let mut text = String::new();
    for node in nodes {
        if has_rollout {
            text += &format!("{node} has left the file. If it is still in the cluster, the rollout retires it.\n");
            continue;
        }

        let command = deployment.install_command(node, true);
        let certificate = deployment.directory().join(format!("secrets/nodes/{node}.pem"));
        text += &format!("{node} has left the file. If it still runs, retire it first, and stop it once it is ready:\n  {command}\n");
        text += &format!("Once it has left the cluster, delete {}.\n", certificate.display());
    }
    text
}

/// Indents commands, without a prompt, so that they can be pasted together.
pub(crate) fn command_lines(commands: &[String]) -> String {
    commands.iter().map(|command| format!("  {command}\n")).collect()
}

/// Like [`command_lines`], but a failed command skips the rest, so that one fault does not stop every node.
pub(crate) fn chained_command_lines(commands: &[String]) -> String {
    // A command that runs in the background has no result to wait for.
    if commands.is_empty() || commands.iter().any(|command| command.ends_with('&')) {
        return command_lines(commands);
    }
    format!("  {}\n", commands.join(" &&\n  "))
}
