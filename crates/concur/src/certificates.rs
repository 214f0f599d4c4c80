//! What listeners and those who dial need of the files that [`Security`] names.

use crate::Security;
use concur_server::node::{Listeners, NodeError};
use concur_tls::{Dialer, ServerTls, TlsError, TlsOptions, host_port, is_tls, self_signed, unix_path};
use std::path::Path;
use std::sync::Arc;

/// What a node's listeners and connections need.
pub(crate) struct Tls {
    client: Option<Arc<ServerTls>>,
    peer: Option<Arc<ServerTls>>,
    pub(crate) dialer: Dialer,
}

impl Security {
    /// Reads the files, and makes what is to be made in `directory`. Where nothing asks for TLS, no file is needed.
    pub(crate) fn open(&self, directory: &Path, client: &[String], peer: &[String], members: &[String]) -> Result<Tls, TlsError> {
        let mut peers = self.peer.clone();
        let peer = self.listener(&mut peers, "peers", "peer-", peer, directory)?;
        let mut clients = self.client.clone();
        let client = self.listener(&mut clients, "clients", "", client, directory)?;
        let dials = peer.is_some() || members.iter().any(|address| is_tls(address));
        // A member's address can change to https while this node runs.
        let may_dial = peers != TlsOptions::default();
        let dialer = match (dials || may_dial).then(|| Dialer::new(peers, self.rules.clone(), false)).transpose() {
            Err(error) if !dials => {
                tracing::warn!("this node cannot reach peers that change to TLS: {error}");
                Dialer::default()
            }
            dialer => dialer?.unwrap_or_default(),
        };
        if peer.is_some() && self.peer.trusted_ca_file.as_os_str().is_empty() && !self.peer.client_cert_auth {
            tracing::warn!(
                "the peer listener accepts callers without a certificate: require one with --peer-client-cert-auth and --peer-trusted-ca-file"
            );
        }
        Ok(Tls { client, peer, dialer })
    }

    fn listener(
        &self,
        options: &mut TlsOptions,
        whom: &'static str,
        prefix: &'static str,
        addresses: &[String],
        directory: &Path,
    ) -> Result<Option<Arc<ServerTls>>, TlsError> {
        let Some(first) = addresses.iter().find(|address| is_tls(address)) else { return Ok(None) };
        if !options.has_certificate() {
            if !options.auto {
                return Err(TlsError::NoCertificate { address: first.clone(), whom, prefix });
            }
            let hosts = hosts(addresses);
            (options.cert_file, options.key_file) = self_signed(&directory.join("tls").join(whom), &hosts, self.self_signed_years)?;
        }
        ServerTls::new(options.clone(), self.rules.clone()).map(Arc::new).map(Some)
    }
}

impl Tls {
    pub(crate) fn bind_clients(&self, addresses: &[String]) -> Result<Listeners, NodeError> {
        Listeners::bind(addresses.iter().map(String::as_str), self.client.as_ref())
    }

    pub(crate) fn bind_peers(&self, addresses: &[String]) -> Result<Listeners, NodeError> {
        Listeners::bind(addresses.iter().map(String::as_str), self.peer.as_ref())
    }
}

/// The hosts of addresses, and this machine as it calls itself.
fn hosts(addresses: &[String]) -> Vec<String> {
    let host = |address: &String| host_port(address).rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']).to_owned());
    let own = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut hosts: Vec<String> = addresses.iter().filter(|address| unix_path(address).is_none()).filter_map(host).chain(own).collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_that_are_made_are_for_where_a_node_listens() {
        let hosts = hosts(&["https://[::1]:1".into(), "https://n1.test:2".into(), "127.0.0.1:3".into()]);
        assert_eq!(hosts, ["127.0.0.1", "::1", "localhost", "n1.test"]);
    }
}
