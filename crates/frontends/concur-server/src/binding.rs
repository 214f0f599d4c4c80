//! Binds the addresses of a member.

use crate::certificates::ListenerSecurity;
use crate::plan::{ListenerKind, NodeListeners};
use concur_http::Listeners;
use concur_node::etcd_guard::reject_etcd_directory;
use concur_node::{InProcessTransport, NodeConfig, NodeError, NodeMember, PeerTransport, StreamProtocol};
use std::path::Path;

/// The listen addresses of a member whose peers run elsewhere.
#[derive(Debug)]
pub struct ListenAddresses {
    /// The addresses for peers.
    pub peers: Vec<String>,
    /// The addresses that serve all APIs.
    pub clients: Vec<String>,
    /// The addresses that serve only metrics and health.
    pub metrics: Vec<String>,
    /// The addresses of the trees. Their frontend binds them, but the certificate must cover them.
    pub trees: Vec<String>,
}

/// How the members of one process reach each other.
#[derive(Debug)]
pub enum LocalTransport {
    /// By channels.
    Channels(InProcessTransport),
    /// By streams of this protocol.
    Streams(StreamProtocol),
}

/// Binds the listeners of a member whose peers run elsewhere. It dials them with `protocol`.
///
/// # Errors
///
/// Fails if the data directory is etcd's, if a certificate is missing or unusable, or if an address cannot be bound.
pub fn bind_member(
    security: ListenerSecurity<'_>,
    config: &NodeConfig,
    addresses: &ListenAddresses,
    protocol: StreamProtocol,
) -> Result<NodeListeners, NodeError> {
    // Self-signed certificates are written to the data directory, so check first that it is not etcd's.
    reject_etcd_directory(&config.data_dir)?;
    let client_addresses = [&addresses.clients[..], &addresses.metrics[..], &addresses.trees[..]].concat();
    let member_addresses = Vec::from_iter(config.members.iter().map(|member| member.peer.clone()));
    let tls = security.load_tls(&config.data_dir, &client_addresses, &addresses.peers, &member_addresses)?;

    let peers = PeerTransport::Streams(tls.bind_peers(&addresses.peers)?, protocol);
    let clients = tls.bind_clients(&addresses.clients)?;
    let metrics = tls.bind(ListenerKind::Metrics, &addresses.metrics)?;
    Ok(NodeListeners { peers, clients, metrics, tree_tls: tls.client, dialer: tls.dialer })
}

/// Binds the listeners of `members[index]`, whose peers run in this process, and writes the bound addresses back. Missing addresses get
/// free ports, unless the transport needs none. All members share the self-signed certificates in `directory`.
///
/// # Errors
///
/// The same as for [`bind_member`].
pub fn bind_local_member(
    security: ListenerSecurity<'_>,
    directory: &Path,
    members: &mut [NodeMember],
    index: usize,
    transport: LocalTransport,
) -> Result<NodeListeners, NodeError> {
    reject_etcd_directory(directory)?;
    let client_addresses = Vec::from_iter(members.iter().map(|member| member.client.clone()));
    let peer_addresses = Vec::from_iter(members.iter().map(|member| member.peer.clone()));
    let tls = security.load_tls(directory, &client_addresses, &peer_addresses, &[])?;

    let member = &mut members[index];
    let serves_clients = matches!(transport, LocalTransport::Streams(_)) || !member.client.is_empty();
    let peers = match transport {
        LocalTransport::Channels(network) => PeerTransport::InProcess(network),
        LocalTransport::Streams(protocol) => {
            PeerTransport::Streams(bind_and_update_address(&mut member.peer, |peer| tls.bind_peers(peer))?, protocol)
        }
    };
    let clients =
        if serves_clients { bind_and_update_address(&mut member.client, |client| tls.bind_clients(client))? } else { Listeners::default() };
    Ok(NodeListeners { peers, clients, metrics: Listeners::default(), tree_tls: None, dialer: tls.dialer })
}

/// Binds `address`, or a free port if it is empty, and writes the bound address back.
fn bind_and_update_address(address: &mut String, bind: impl Fn(&[String]) -> Result<Listeners, NodeError>) -> Result<Listeners, NodeError> {
    let requested_addresses = if address.is_empty() { "127.0.0.1:0" } else { address.as_str() };
    let listeners = bind(&[requested_addresses.to_owned()])?;
    if let Some(bound_address) = listeners.addresses().first() {
        // Take only the port from the socket: certificates may name the requested host rather than the bound IP address.
        let host = concur_tls::host_port(requested_addresses).rsplit_once(':').map_or(requested_addresses, |(host, _)| host);
        let scheme = if concur_tls::is_tls(requested_addresses) { concur_tls::HTTPS } else { "" };
        *address = format!("{scheme}{host}:{}", bound_address.port());
    }
    Ok(listeners)
}
