//! Runs a node that is given a list of hosts instead of a cluster's members.

mod initial_backup;
mod listed_node;
mod own_node;

use crate::{Member, PeerManagement, Quorums, ServeOptions, System};
use concur_base::{ErrorMessage, Remedy};
use concur_node::start::{EnrolmentRecord, EnrolmentSecurity};
use concur_node::{NodeConfig, NodeError, io};
use concur_server::EnrolmentPlan;
use initial_backup::InitialBackup;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The hosts of a cluster whose nodes bootstrap, join, rebuild a lost disk and retire by themselves; see [`ServeOptions::node_list`].
#[derive(Debug, Clone, Default)]
pub struct NodeList {
    /// The peer address of each node, by name. A node with data that is missing here retires. It must be empty if the
    /// system is a [node list](System::node_list) that has members.
    pub nodes: BTreeMap<String, String>,
    /// A new cluster starts with authentication on, and with this file's first line as the password of `root`. Read only at a bootstrap.
    pub root_password_file: Option<PathBuf>,
    /// How long the nodes of a new, protected cluster serve without a quorum of the directory; 24 hours if `None`. Read only at a bootstrap.
    pub strict_access: Option<Duration>,
    /// The backups from which a new cluster starts. Read only at a bootstrap.
    pub backups: Vec<PathBuf>,
    /// Whether the snapshots of a transaction scope in those backups may be from different cuts.
    pub allow_mixed_cuts: bool,
    /// A later audit log, in which to look for the erasures that those backups lack. All nodes need the same one.
    pub audit_log: Option<PathBuf>,
    /// The namespaces and keyspaces that may get keys back from those backups which were erased later.
    pub revive_erased: BTreeSet<String>,
}

impl NodeList {
    /// The maximum length of a list.
    pub const NODES_MAX: usize = crate::system::LISTED_NODES_MAX;

    /// The name and the addresses with which a data directory was last started from a list.
    ///
    /// # Errors
    ///
    /// Fails if the directory is damaged or cannot be read.
    pub(crate) fn stored_member(data_dir: &Path) -> Result<Option<Member>, NodeError> {
        Ok(EnrolmentRecord::read(data_dir)?.map(|record| record.applicant.node).map(|node| Member::new(node.name, node.peer, node.client)))
    }

    /// Like [`System::data_dir_of`], but prefers an existing directory whose name differs only in case, as host names may.
    pub(crate) fn default_data_dir(system: &System, name: &str) -> PathBuf {
        let path = system.data_dir_of(name);
        let Some(file_name) = path.file_name().filter(|_| !path.exists()) else { return path };

        let siblings = std::fs::read_dir(Path::new(".").join(&system.data_dir)).into_iter().flatten().flatten();
        let other_spelling = siblings.map(|entry| entry.file_name()).filter(|other| other.eq_ignore_ascii_case(file_name)).min();
        other_spelling.map(|other| path.with_file_name(other)).unwrap_or(path)
    }

    /// Checks that a node may run with this list, as [`System::serve`] does.
    ///
    /// # Errors
    ///
    /// Fails if the list is invalid, if the system fixes its voters, or if anybody on the network could join.
    pub fn check(&self, system: &System, options: &ServeOptions) -> Result<(), NodeError> {
        let grace_s = self.strict_access.map(concur_directory::checked_grace_s).transpose();
        grace_s.map_err(|error| refusal("cannot use --strict-access", error.to_string().into()))?;

        let is_fixed = |namespace: &crate::Namespace| {
            !namespace.members.is_empty()
                || !namespace.jurisdiction.is_empty()
                || namespace.quorums.is_some_and(|it| it != Quorums::Majority)
        };
        let is_open = |address: &&String| !(concur_tls::is_loopback(address) || verifies_peers(system, address));
        let mut peer_addresses = self.nodes.values().chain(system.members.iter().map(|member| &member.peer)).chain(&options.listen_peer);
        let regions = system.members.iter().map(|member| &member.region).chain(&options.region).filter(|region| !region.is_empty());
        let names = self.nodes.keys().map(|name| ("node", name)).chain(regions.map(|region| ("region", region)));
        let name_error = names.map(|(kind, name)| concur_directory::check_listed_name(kind, name)).find_map(Result::err);
        let reason: ErrorMessage = if !(1..=Self::NODES_MAX).contains(&self.nodes.len()) {
            format!("it has {} entries, and must have 1 to {}", self.nodes.len(), Self::NODES_MAX).into()
        } else if let Some(error) = name_error {
            error.to_string().into()
        } else if BTreeSet::from_iter(self.nodes.values().map(|address| concur_tls::host_port(address).to_ascii_lowercase())).len()
            < self.nodes.len()
        {
            "two nodes have the same address".into()
        } else if system.members.len() != 1 || system.quorums != Quorums::Majority || system.peer_management != PeerManagement::Dynamic {
            Remedy::UseNodeList.with(
                "the cluster chooses its voters, so the configuration must not have members, quorums or a static membership. \
             With `node_list = true` under `[system]`, a file's members are the list, and it may have quorums",
            )
        } else if let Some(namespace) = system.namespaces.iter().find(|namespace| is_fixed(namespace)) {
            Remedy::UseNodeList.with(format!(
                "the namespace {} has members, a jurisdiction or quorums: create it with `concur namespace create`, or set \
                 `node_list = true` under `[system]` and run `concur apply`",
                namespace.name
            ))
        } else if let Some(address) = peer_addresses.find(is_open).filter(|_| !system.insecure) {
            Remedy::SecureListeners.with(format!(
                "anybody who reaches {address} could join the cluster. Use TLS with --peer-cert-file, --peer-key-file and \
                 --peer-trusted-ca-file, or pass --insecure if the network is trusted"
            ))
        } else {
            return Ok(());
        };
        Err(refusal("cannot use the list of nodes", reason))
    }

    /// The inputs of this node's search for its cluster.
    pub(crate) fn enrolment_plan<'a>(&'a self, system: &'a System, peer_listeners: &[String]) -> EnrolmentPlan<InitialBackup<'a>> {
        let trusts_peers = system.insecure || peer_listeners.iter().all(|address| verifies_peers(system, address));
        EnrolmentPlan {
            nodes: BTreeMap::from_iter(self.nodes.iter().map(|(name, address)| (name.clone(), concur_tls::address(address)))),
            initial_data: InitialBackup::new(self, system),
            security: EnrolmentSecurity { has_root_password: self.root_password_file.is_some(), trusts_peers, grace: self.strict_access },
        }
    }
}

/// The jurisdictions of the file's regions, and of those that the members have only in their flags.
pub(crate) fn known_jurisdictions(system: &System, config: &NodeConfig) -> BTreeMap<String, BTreeSet<String>> {
    let members = config.members.iter().map(|member| Member { region: member.region.clone(), ..Member::new(&member.name, "", "") });
    System { members: members.collect(), ..system.clone() }.jurisdictions_by_region()
}

/// Whether a peer listener on `address` requires a certificate from the peers' CA.
fn verifies_peers(system: &System, address: &str) -> bool {
    concur_tls::is_tls(address) && !system.security.peer.trusted_ca_file.as_os_str().is_empty()
}

fn refusal(what: &str, reason: ErrorMessage) -> NodeError {
    io(what)(Error::new(ErrorKind::InvalidInput, reason))
}
