//! The addition of a node: its addresses, and the command that starts it.

use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::connection::address::is_same_address;
use crate::directory::{ClusterView, DirectoryRequest, NewNode, NodeState, NodeView};
use concur_directory::finding::quote_for_shell;
use concur_tls::is_loopback;

/// The number of other nodes that a new node's command lists. With the node itself, they make an odd number, which draws no warning.
const CONTACTS_MAX: usize = 2;

impl Admin {
    /// Adds a node, and returns the cluster's state and the shell command that starts the node. An address without a scheme uses TLS if
    /// other nodes do. An empty client address is the peer address with the port before. A dry run changes nothing.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send), and [`ErrorKind::MissingInput`] if no client address can be derived.
    pub async fn add_node(&self, mut node: NewNode, dry_run: bool) -> Result<(ClusterView, String)> {
        parse_address(&node.peer)?;
        parse_optional_address(&node.client)?;
        if node.client.is_empty() {
            node.client = default_client_address(concur_tls::host_port(&concur_tls::address(&node.peer)))?;
        }
        let nodes = self.send(DirectoryRequest::list()).await?.nodes;
        let clients = nodes.iter().map(|node| if node.client.is_empty() { &node.peer } else { &node.client });
        node.client = with_cluster_scheme(&node.client, clients);
        node.peer = with_cluster_scheme(&node.peer, nodes.iter().map(|node| &node.peer));
        let request = DirectoryRequest::add_node(node.clone());
        let view = self.send(if dry_run { request.dry_run() } else { request }).await?;
        let command = start_command(&view, &node);
        Ok((view, command))
    }
}

/// The address of a URL, as the cluster stores it. Members accept any text, and compare addresses literally.
pub(crate) fn parse_address(url: &str) -> Result<String> {
    let invalid = || Error::invalid(format!("`{url}` is not an address: expected HOST:PORT, http://HOST:PORT or https://HOST:PORT"));
    concur_directory::proto::address_of(url).ok_or_else(invalid)
}

pub(crate) fn parse_optional_address(url: &str) -> Result<String> {
    if url.is_empty() { Ok(String::new()) } else { parse_address(url) }
}

/// The address of a URL. One without a scheme keeps the scheme under which the cluster knows it, or else uses TLS if any of `known` does.
fn with_cluster_scheme<'a>(url: &str, mut known: impl Iterator<Item = &'a String> + Clone) -> String {
    let address = concur_tls::address(url);
    match known.clone().find(|known| is_same_address(concur_tls::host_port(known), &address)) {
        _ if url.contains("://") => address,
        Some(known) => known.clone(),
        None if known.any(|known| concur_tls::is_tls(known)) => format!("https://{address}"),
        None => address,
    }
}

/// The client address that goes with a peer address, as 2379 goes with 2380.
pub(crate) fn default_client_address(peer: &str) -> Result<String> {
    let previous_port = |port: &str| port.parse::<u16>().ok()?.checked_sub(1).filter(|port| *port > 0);
    let address = peer.rsplit_once(':').and_then(|(host, port)| Some(format!("{host}:{}", previous_port(port)?)));
    address.ok_or_else(|| Error::new(ErrorKind::MissingInput, format!("cannot derive a client address from {peer}: pass --client-url")))
}

/// The command that starts a new node.
pub(crate) fn start_command(view: &ClusterView, NewNode { name, peer, client, region, .. }: &NewNode) -> String {
    let mut contacts: Vec<&NodeView> = view.nodes.iter().filter(|node| node.name != *name && node.has_joined).collect();
    contacts.sort_by_key(|node| (!node.is_reachable, node.state != NodeState::Active, !node.is_directory_voter));
    let members: Vec<_> = contacts.iter().take(CONTACTS_MAX).map(|node| (&node.name, &node.peer)).chain([(name, peer)]).collect();
    let initial_cluster: Vec<String> = members.iter().map(|(name, peer)| format!("{name}={}", concur_tls::url(peer))).collect();
    let is_exposed = |address: &String| !concur_tls::is_tls(address) && !is_loopback(address);
    let insecure = if members.iter().map(|(_, peer)| *peer).chain([client]).any(is_exposed) { " --insecure" } else { "" };
    let [name, client_url, initial_cluster] =
        [name, &concur_tls::url(client), &initial_cluster.join(",")].map(|word| quote_for_shell(word));
    let region = if region.is_empty() { String::new() } else { format!(" --region {}", quote_for_shell(region)) };
    format!(
        "concur serve --name {name}{region} --listen-client-urls {client_url} --initial-cluster {initial_cluster} \
         --initial-cluster-state existing{insecure}"
    )
}
