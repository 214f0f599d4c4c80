//! Validates the requests that add regions, and that add and remove nodes.

use super::{Environment, NAME_CHARS_MAX, REGIONS_MAX, check_name};
use crate::DirectoryError::{self, AlreadyExists, Impossible, Invalid, NotFound, NotReady};
use crate::{Command, Directory, NODES_MAX, Namespace, Node, NodeState, Placement};
use concur_base::Remedy;
use concur_peers::Newcomer;
use std::collections::BTreeSet;
use std::net::SocketAddr;

const NODE_NAME_CHARS_MAX: usize = 253;

impl Directory {
    pub(crate) fn require_node(&self, name: &str) -> Result<&Node, DirectoryError> {
        self.nodes
            .get(name)
            .ok_or_else(|| NotFound(Remedy::ListNodes.with(format!("there is no node `{name}`; {}", self.suggest_node(name)))))
    }

    /// A node keeps the spelling of its first start, which may differ from the one in other nodes' lists.
    pub(crate) fn suggest_node(&self, unknown_name: &str) -> String {
        match self.nodes.keys().find(|name| name.eq_ignore_ascii_case(unknown_name)) {
            Some(name) => format!("did you mean `{name}`?"),
            None => "`concur node list` lists the nodes".into(),
        }
    }

    pub(super) fn require_region(&self, name: &str) -> Result<(), DirectoryError> {
        let unknown_region =
            || NotFound(Remedy::AddRegion.with(format!("there is no region `{name}`; add it with `concur region add {name}`")));
        self.regions.get(name).map(drop).ok_or_else(unknown_region)
    }

    pub(super) fn prepare_region(&self, name: String, jurisdictions: &[String]) -> Result<Option<Command>, DirectoryError> {
        check_name("region", &name, NAME_CHARS_MAX)?;
        jurisdictions.iter().try_for_each(|jurisdiction| check_name("jurisdiction", jurisdiction, NAME_CHARS_MAX))?;
        let jurisdictions: BTreeSet<String> = jurisdictions.iter().map(|jurisdiction| jurisdiction.to_lowercase()).collect();
        if jurisdictions.len() > REGIONS_MAX || (self.regions.len() >= REGIONS_MAX && !self.regions.contains_key(&name)) {
            return Err(Impossible(format!("a cluster has at most {REGIONS_MAX} regions, and a region as many jurisdictions").into()));
        }
        let current = self.regions.get(&name).map(|region| &region.jurisdictions);
        if current.is_some_and(|current| jurisdictions.is_empty() || *current == jurisdictions) {
            return Ok(None);
        }
        // A region's first jurisdictions may widen a rule. A later change must neither widen one nor strand a holder.
        let is_affected = |namespace: &&Namespace| {
            let rule = &namespace.spec.regions;
            let has_holder_there = || namespace.holders.keys().any(|node| self.nodes.get(node).is_some_and(|node| node.region == name));
            current.filter(|current| !current.is_empty()).is_some_and(|current| {
                match (rule.allows(&name, current), rule.allows(&name, &jurisdictions)) {
                    (false, true) => true,
                    (true, false) => has_holder_there(),
                    _ => false,
                }
            })
        };
        if let Some(namespace) = self.live_namespaces().map(|(_, namespace)| namespace).find(is_affected) {
            return Err(NotReady(Remedy::UpdateNamespace.with(format!(
                "the namespace `{}` relies on the present jurisdictions of {name}; move it first, or give it a rule with --regions",
                namespace.name
            ))));
        }
        Ok(Some(Command::SetRegion { name, jurisdictions }))
    }

    pub(super) fn prepare_node(&self, newcomer: Newcomer, environment: &Environment) -> Result<Option<Command>, DirectoryError> {
        let Newcomer { name, peer, client, region } = &newcomer;
        if !self.nodes.contains_key(name) {
            check_name("node", name, NODE_NAME_CHARS_MAX)?;
        }
        if [peer, client].iter().any(|address| address.len() > 1024 || address.chars().any(|c| !c.is_ascii_graphic())) || peer.is_empty() {
            return Err(Invalid("a node needs a peer address such as 10.0.0.7:2380".into()));
        }
        if !region.is_empty() {
            self.require_region(region)?;
        }
        // A node that has started reports its own addresses.
        if self.nodes.get(name).is_none_or(|node| node.incarnation == 0) {
            self.check_addresses(&newcomer)?;
        }
        match self.nodes.get(name) {
            Some(node) if node.state == NodeState::Leaving && self.namespaces_on(name).next().is_none() => Err(NotReady(
                Remedy::ListNodes
                    .with(format!("{name} is still leaving the cluster; add it again once `concur node list` no longer shows it")),
            )),
            Some(node) if !node.peer.eq_ignore_ascii_case(peer) => {
                Err(AlreadyExists(format!("a node named {name} already exists, with another address; choose another name").into()))
            }
            Some(node) if !region.is_empty() && node.region.is_empty() => Err(AlreadyExists(
                format!("a node named {name} already exists, without a region; restart it with --region {region}").into(),
            )),
            Some(node) if !region.is_empty() && node.region != *region => Err(AlreadyExists(Remedy::DrainNode.with(format!(
                "a node named {name} already exists, and its region cannot change. Run `concur node drain {name}` and `concur node remove \
                 {name}`, move its data directory away, and add it again with --region {region}"
            )))),
            None if self.nodes.len() >= NODES_MAX => {
                Err(Impossible(format!("the cluster has reached its limit of {NODES_MAX} nodes").into()))
            }
            Some(node) if node.state == NodeState::Leaving => self.prepare_node_withdrawal(newcomer.name, environment),
            _ => Ok(Some(Command::AddNode(newcomer))),
        }
    }

    pub(crate) fn check_addresses(&self, Newcomer { name, peer, client, .. }: &Newcomer) -> Result<(), DirectoryError> {
        if without_scheme(peer) == without_scheme(client) {
            return Err(Invalid(format!("{peer} cannot be both the peer address and the client address").into()));
        }
        for (kind, address) in [("peer", peer), ("client", client)].into_iter().filter(|(_, address)| !address.is_empty()) {
            let host_port = without_scheme(address);
            if host_port.parse::<SocketAddr>().is_ok_and(|socket| socket.ip().is_unspecified() || socket.port() == 0) {
                return Err(Invalid(
                    format!("other machines cannot dial the {kind} address {address}; name the node's own host and port").into(),
                ));
            }
            let uses_address =
                |node: &Node| [&node.peer, &node.client].into_iter().any(|used| without_scheme(used).eq_ignore_ascii_case(host_port));
            if let Some((other, _)) = self.nodes.iter().find(|(other, node)| *other != name && uses_address(node)) {
                return Err(AlreadyExists(
                    format!("the {kind} address {address} is already used by {other}; each node needs its own address").into(),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn prepare_node_removal(&self, name: String, force: bool) -> Result<Command, DirectoryError> {
        self.require_node(&name)?;
        if self.nodes.iter().all(|(other, node)| *other == name || node.state == NodeState::Leaving) {
            return Err(NotReady(format!("{name} is the last node of the cluster").into()));
        }
        if let Some(namespace) = self.dependent_on_third_site(&name) {
            return Err(NotReady(format!(
                "{name} is the only third site of `{}`, which survives either region only with one; first add another node outside its two \
                 regions, or change its `survive`",
                namespace.name
            ).into()));
        }
        // A removal that has begun may be repeated without --force.
        let force = force || self.nodes[&name].state == NodeState::Leaving;
        let is_on_every_node = |namespace: &Namespace| self.namespace(&namespace.name).is_some_and(|(id, _)| self.is_on_every_node(id));
        let blocks = |namespace: &&Namespace| !force || (namespace.spec.placement == Placement::Pinned && !is_on_every_node(namespace));
        let names: Vec<&str> = self.namespaces_naming(&name).filter(blocks).map(|namespace| namespace.name.as_str()).collect();
        let (remedy, advice) = match force {
            true => (
                Remedy::UpdateNamespace,
                "their members are pinned: change them with `concur namespace set --members` or `concur member`".to_owned(),
            ),
            false => (Remedy::DrainNode, format!("run `concur node drain {name}` first, or add --force if the node is lost")),
        };
        match names.is_empty() {
            true => Ok(Command::SetNodeState { name, state: NodeState::Leaving }),
            false => Err(NotReady(remedy.with(format!("{name} is a member of {}; {advice}", names.join(", "))))),
        }
    }
}

fn without_scheme(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, host_port)| host_port)
}
