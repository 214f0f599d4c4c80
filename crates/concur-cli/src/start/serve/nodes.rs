//! `concur serve` for a node of a list, which comes from `--nodes` or from a file with `node_list = true`.

use super::{ServeArgs, local_cluster, parse_strategy, system_with_overrides};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use clap::Args;
use concur::{NodeList, RunError, ServeOptions, System};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(super) struct NodeListArgs {
    /// All nodes, each as HOST, HOST:PEER-PORT or NAME=URL; they bootstrap, join, rebuild and retire by themselves
    #[arg(long, env = "CONCUR_NODES", value_name = "HOST,…", value_delimiter = ',', conflicts_with_all = ["initial_cluster", "initial_advertise_peer_urls"])]
    nodes: Vec<String>,
    /// If the nodes bootstrap a cluster, enable authentication first, with this file's first line as the password of root
    #[arg(long, env = "CONCUR_ROOT_PASSWORD_FILE", value_name = "FILE")]
    root_password_file: Option<PathBuf>,
    /// If the nodes bootstrap a protected cluster, how long a node serves without a quorum of the directory, such as 5min [default: 24h]
    #[arg(long, env = "CONCUR_STRICT_ACCESS", value_parser = crate::access::auth::parse_grace, value_name = "DURATION")]
    strict_access: Option<std::time::Duration>,
    /// If no listed node has data, create the cluster from these backups
    #[arg(long, env = "CONCUR_RESTORE", value_name = "BACKUP,…", value_delimiter = ',')]
    restore: Vec<PathBuf>,
    /// With --restore, accept snapshots from different cuts, which may have partial transactions or make both keyspaces of a copy writable
    #[arg(long, env = "CONCUR_ALLOW_MIXED_CUTS")]
    allow_mixed_cuts: bool,
    /// With --restore, a later audit log in which to look for erasures that it undoes; pass the same one to every node
    #[arg(long, env = "CONCUR_AUDIT_LOG", value_name = "FILE")]
    audit_log: Option<PathBuf>,
    /// With --restore, let these namespaces or keyspaces get keys back that were erased after the backup
    #[arg(long, env = "CONCUR_REVIVE_ERASED", value_delimiter = ',', value_name = "NAME,…")]
    revive_erased: Vec<String>,
}

impl NodeListArgs {
    /// The first flag that is set, and that takes effect only when a list of nodes bootstraps.
    pub(super) fn bootstrap_flag(&self) -> Option<&'static str> {
        let flags = [
            ("--root-password-file", self.root_password_file.is_some()),
            ("--strict-access", self.strict_access.is_some()),
            ("--restore", !self.restore.is_empty()),
        ];
        flags.into_iter().find(|(_, is_set)| *is_set).map(|(flag, _)| flag)
    }

    pub(super) fn has_nodes(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub(super) fn to_list(&self, system: &System) -> CliResult<NodeList> {
        let nodes = NodeList::parse_nodes(&self.nodes, &system.security.peer);
        Ok(NodeList {
            nodes: nodes.map_err(|error| Failure::new(ExitStatus::UsageError, error.to_string()))?,
            root_password_file: self.root_password_file.clone(),
            strict_access: self.strict_access,
            backups: self.restore.clone(),
            allow_mixed_cuts: self.allow_mixed_cuts,
            audit_log: self.audit_log.clone(),
            revive_erased: self.revive_erased.iter().cloned().collect(),
        })
    }
}

impl ServeArgs {
    /// Returns the system and this node's name under `--nodes`, and adds the list to `options`.
    ///
    /// Unless the file has `node_list = true`, the system's only member is this node, and `options` gets its listen addresses.
    pub(super) fn resolve_node_list(&self, options: &mut ServeOptions) -> CliResult<(System, Option<String>)> {
        let (mut lead, mut name) = (Vec::new(), String::new());
        let mut complete = |system: &mut System| -> CliResult {
            self.apply_flags(system)?;
            if !system.node_list {
                name = self.add_own_member(system, options)?;
                // It may name other nodes, which validation would reject.
                lead = std::mem::take(&mut system.lead);
            }
            Ok(())
        };
        let system = if let Some(file) = &self.config {
            system_with_overrides(file, complete)?
        } else {
            let mut system =
                System { decision_making: parse_strategy(self.strategy.as_deref())?, data_dir: PathBuf::new(), ..System::default() };
            complete(&mut system)?;
            system
        };

        if system.node_list {
            return self.resolve_listed_file(system, options);
        }
        Ok((System { lead, ..system }, Some(name)))
    }

    /// Finds this node in a system with `node_list = true`. There is no name if this process runs all nodes.
    pub(super) fn resolve_listed_file(&self, system: System, options: &mut ServeOptions) -> CliResult<(System, Option<String>)> {
        let is_single_node = self.name.is_some() || self.has_per_node_flags() || self.node_list.has_nodes();
        if !is_single_node && local_cluster::can_run(&system) {
            if let Some(flag) = self.node_list.bootstrap_flag() {
                return Err(Failure::new(ExitStatus::UsageError, format!("{flag} needs a process for each node: specify one with --name")));
            }
            return Ok((system, None));
        }

        options.node_list = Some(self.node_list.to_list(&system)?);
        let source = if self.node_list.has_nodes() { "--nodes" } else { "--config" };
        let name = system.find_listed_node(self.name.as_deref(), options).map_err(|error| list_failure(source, error))?;
        Ok((system, Some(name)))
    }

    fn add_own_member(&self, system: &mut System, options: &mut ServeOptions) -> CliResult<String> {
        let list = self.node_list.to_list(system)?;
        let member = list.own_member(system, self.name.as_deref(), options).map_err(|error| list_failure("--nodes", error))?;
        let name = member.name.clone();
        system.members.push(member);
        system.quorum_size = 1;

        list.check(system, options).map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))?;
        options.node_list = Some(list);
        Ok(name)
    }
}

/// `source` is the flag that gave the list.
pub(super) fn list_failure(source: &str, error: RunError) -> Failure {
    match error {
        RunError::NoSuchMember { name, members } => Failure::new(
            ExitStatus::UsageError,
            format!("{source}: {name:?} has no data, and is not one of {members}; list it, or choose one of them with --name"),
        ),
        RunError::Node { error, .. } => {
            let is_refusal = matches!(&error, concur::NodeError::Io { source, .. } if source.kind() == std::io::ErrorKind::InvalidInput);
            Failure::new(if is_refusal { ExitStatus::InvalidInput } else { ExitStatus::Failure }, error.to_string())
        }
        error => super::run_failure(error),
    }
}
