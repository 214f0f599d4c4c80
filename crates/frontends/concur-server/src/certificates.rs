//! Builds a node's TLS listeners and dialer from the files that [`ListenerSecurity`] names.

use crate::plan::ListenerKind;
use concur_http::Listeners;
use concur_node::NodeError;
use concur_tls::{Dialer, ServerTls, TlsError, TlsOptions, TlsPolicy, host_port, is_tls, self_signed, unix_path};
use std::path::Path;
use std::sync::Arc;

/// The TLS settings of a node's listeners and dialer.
#[derive(Debug, Clone, Copy)]
pub struct ListenerSecurity<'a> {
    /// The settings for client connections.
    pub client: &'a TlsOptions,
    /// The settings for peer connections.
    pub peer: &'a TlsOptions,
    /// The allowed TLS versions and cipher suites.
    pub rules: &'a TlsPolicy,
    /// The validity period of self-signed certificates, in years.
    pub self_signed_years: u32,
}

/// The TLS state of a node's listeners and outgoing connections.
pub(crate) struct NodeTls {
    pub(crate) client: Option<Arc<ServerTls>>,
    peer: Option<Arc<ServerTls>>,
    pub(crate) dialer: Dialer,
}

impl ListenerSecurity<'_> {
    /// Loads the certificate files, and generates any self-signed certificates in `directory`. No file is needed if no address uses TLS.
    pub(crate) fn load_tls(
        &self,
        directory: &Path,
        client_addresses: &[String],
        peer_addresses: &[String],
        member_addresses: &[String],
    ) -> Result<NodeTls, TlsError> {
        let mut peer_options = self.peer.clone();
        let peer_addresses = self.listener_tls(&mut peer_options, "peers", "peer-", peer_addresses, directory)?;
        let mut client_options = self.client.clone();
        let client_addresses = self.listener_tls(&mut client_options, "clients", "", client_addresses, directory)?;
        let needs_dialer = peer_addresses.is_some() || member_addresses.iter().any(|address| is_tls(address));
        // A member's address can change to https while this node runs.
        let may_dial = peer_options != TlsOptions::default();
        let dialer = match (needs_dialer || may_dial).then(|| Dialer::new(peer_options, self.rules.clone(), false)).transpose() {
            Err(error) if !needs_dialer => {
                tracing::warn!("this node cannot connect to peers that switch to TLS: {error}");
                Dialer::default()
            }
            dialer => dialer?.unwrap_or_default(),
        };
        Ok(NodeTls { client: client_addresses, peer: peer_addresses, dialer })
    }

    fn listener_tls(
        &self,
        options: &mut TlsOptions,
        listener_kind: &'static str,
        flag_prefix: &'static str,
        addresses: &[String],
        directory: &Path,
    ) -> Result<Option<Arc<ServerTls>>, TlsError> {
        let Some(first_tls_address) = addresses.iter().find(|address| is_tls(address)) else { return Ok(None) };
        if !options.has_certificate() {
            if !options.auto {
                return Err(TlsError::NoCertificate { address: first_tls_address.clone(), whom: listener_kind, prefix: flag_prefix });
            }
            let hosts = certificate_hosts(addresses);
            (options.cert_file, options.key_file) =
                self_signed(&directory.join("tls").join(listener_kind), &hosts, self.self_signed_years)?;
        }
        ServerTls::new(options.clone(), self.rules.clone()).map(Arc::new).map(Some)
    }
}

impl NodeTls {
    pub(crate) fn bind_clients(&self, addresses: &[String]) -> Result<Listeners, NodeError> {
        self.bind(ListenerKind::Client, addresses)
    }

    pub(crate) fn bind_peers(&self, addresses: &[String]) -> Result<Listeners, NodeError> {
        self.bind(ListenerKind::Peer, addresses)
    }

    pub(crate) fn bind(&self, kind: ListenerKind, addresses: &[String]) -> Result<Listeners, NodeError> {
        let tls = if kind == ListenerKind::Peer { &self.peer } else { &self.client };
        Ok(Listeners::bind(addresses.iter().map(String::as_str), tls.as_ref())?)
    }
}

/// Returns the hosts of `addresses` and the loopback names, sorted and deduplicated.
fn certificate_hosts(addresses: &[String]) -> Vec<String> {
    let host = |address: &String| host_port(address).rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']).to_owned());
    let loopback_names = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut hosts: Vec<String> =
        addresses.iter().filter(|address| unix_path(address).is_none()).filter_map(host).chain(loopback_names).collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn self_signed_certificate_covers_listen_addresses() {
        let hosts = certificate_hosts(&["https://[::1]:1".into(), "https://n1.test:2".into(), "127.0.0.1:3".into()]);
        assert_eq!(hosts, ["127.0.0.1", "::1", "localhost", "n1.test"]);
    }
}
