//! Compares a listener with its TLS settings.

use crate::system::node_address::is_loopback_host;
use crate::{Security, System};
use concur_server::ListenerKind;

/// A way in which a listener admits more callers than its settings suggest.
pub(crate) struct ListenerFlaw {
    /// Names the kind of listener and the cause. Data directories store it.
    #[cfg_attr(not(feature = "serve"), expect(dead_code, reason = "only a node with listeners stores it"))]
    pub(crate) id: String,
    pub(crate) what: String,
    pub(crate) why: &'static str,
    pub(crate) fix: String,
}

impl System {
    /// Compares the listener on `address` with its settings. `has_tls_listener` says whether any listener uses those settings.
    pub(crate) fn listener_flaw(&self, kind: ListenerKind, address: &str, has_tls_listener: bool) -> Option<ListenerFlaw> {
        let security = &self.security;
        let (name, options, ca_flag) = match kind {
            ListenerKind::Client => ("client", &security.client, "--trusted-ca-file"),
            ListenerKind::Peer => ("peer", &security.peer, "--peer-trusted-ca-file"),
            ListenerKind::Metrics => ("metrics", &security.client, "--trusted-ca-file"),
            ListenerKind::ZooKeeper => ("ZooKeeper", &security.client, "--trusted-ca-file"),
        };
        let has_ca = !options.trusted_ca_file.as_os_str().is_empty();
        let has_filter = !options.crl_file.as_os_str().is_empty() || !options.allowed_names.is_empty() || !options.allowed_hosts.is_empty();
        let expects_certificates = has_ca || options.client_cert_auth || has_filter;
        let expects_encryption = options.has_certificate() || options.auto;
        let is_meant_to_be_open = kind == ListenerKind::Metrics || (has_tls_listener && self.insecure);
        let is_on_trusted_network = self.insecure || is_loopback_host(address);

        let use_tls = || "begin the address with `https://`".to_owned();
        let set_ca = || format!("set `trusted_ca_file` ({ca_flag}) to your own CA");
        let (cause, accepted, why, fix) = match concur_tls::is_tls(address) {
            false if is_meant_to_be_open => return None,
            false if expects_certificates => {
                let consent = if has_tls_listener { ", or pass --insecure if it is meant to be open" } else { "" };
                let why = "the certificate checks apply only to `https://`";
                ("unchecked", "plaintext connections without a client certificate", why, use_tls() + consent)
            }
            false if expects_encryption && !has_tls_listener => {
                ("plaintext", "plaintext connections", "the certificate is used only for `https://`", use_tls())
            }
            false => return None,
            true if has_ca && kind == ListenerKind::Peer && security.peers_accept_clients() => {
                let fix = "give the peers their own CA, or set `allowed_names` (--peer-cert-allowed-cn)".to_owned();
                ("shared CA", "every client's certificate", "both trust the same CA, and a peer can read all data, and vote", fix)
            }
            true if has_ca => return None,
            true if options.client_cert_auth => {
                ("public CAs", "a certificate from any CA that the operating system trusts", "no CA file is set", set_ca())
            }
            true if has_filter => {
                let why = "allowed names and revocation lists apply only with a CA";
                ("unfiltered", "connections without a client certificate", why, set_ca())
            }
            true if kind == ListenerKind::Peer && !is_on_trusted_network => {
                let why = "anyone who can connect to it can read all data, and vote";
                ("unverified", "connections without a client certificate", why, set_ca() + ", or pass --insecure if the network is trusted")
            }
            true => return None,
        };
        Some(ListenerFlaw {
            id: format!("{name}: {cause}"),
            what: format!("the {name} listener on {address} accepts {accepted}"),
            why,
            fix,
        })
    }
}

impl Security {
    fn peers_accept_clients(&self) -> bool {
        self.peer.trusted_ca_file == self.client.trusted_ca_file && self.peer.allowed_names.is_empty() && self.peer.allowed_hosts.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TlsOptions;

    #[test]
    fn listener_that_ignores_its_settings_has_a_flaw() {
        use ListenerKind::{Client, Metrics, Peer, ZooKeeper};
        const ANONYMOUS: &str = "plaintext connections without a client certificate";
        const UNVERIFIED: &str = "connections without a client certificate";

        let certificate = TlsOptions { auto: true, ..TlsOptions::default() };
        let with_ca = TlsOptions { trusted_ca_file: "ca.pem".into(), ..certificate.clone() };
        let with_names = TlsOptions { allowed_hosts: vec!["app".into()], ..certificate.clone() };
        let with_crl = TlsOptions { crl_file: "crl.pem".into(), ..certificate.clone() };
        let only_flag = TlsOptions { client_cert_auth: true, ..TlsOptions::default() };
        for (options, scheme, kinds, accepted) in [
            (&TlsOptions::default(), "", &[Client, Peer, Metrics, ZooKeeper][..], None),
            (&only_flag, "", &[Client, Peer, ZooKeeper], Some(ANONYMOUS)),
            (&with_ca, "http://", &[Client, Peer, ZooKeeper], Some(ANONYMOUS)),
            (&with_ca, "http://", &[Metrics], None),
            (&certificate, "", &[Client, Peer, ZooKeeper], Some("plaintext connections")),
            (&certificate, "", &[Metrics], None),
            (&with_ca, "https://", &[Client, Peer, Metrics, ZooKeeper], None),
            (&certificate, "https://", &[Client, Metrics, ZooKeeper], None),
            (&certificate, "https://", &[Peer], Some(UNVERIFIED)),
            (&with_names, "https://", &[Client, Peer, Metrics, ZooKeeper], Some(UNVERIFIED)),
            (&with_crl, "https://", &[Client, Peer], Some(UNVERIFIED)),
            (&only_flag, "https://", &[Client, Peer], Some("a certificate from any CA that the operating system trusts")),
        ] {
            for &kind in kinds {
                let mut security = Security::default();
                *(if kind == Peer { &mut security.peer } else { &mut security.client }) = options.clone();
                let system = System { security, ..System::default() };
                let flaw = system.listener_flaw(kind, &format!("{scheme}10.0.0.1:1"), scheme == "https://");
                let found = flaw.as_ref().and_then(|flaw| flaw.what.split_once(" accepts ")).map(|(_, accepted)| accepted);
                assert_eq!(found, accepted, "{kind:?} on {scheme:?} with {options:?}");
            }
        }
    }

    #[test]
    fn peers_that_trust_the_ca_of_clients_need_allowed_names() {
        let options = TlsOptions { trusted_ca_file: "ca.pem".into(), ..TlsOptions::default() };
        let mut system =
            System { security: Security { client: options.clone(), peer: options, ..Security::default() }, ..System::default() };
        let has_flaw = |system: &System| system.listener_flaw(ListenerKind::Peer, "https://10.0.0.1:2380", true).is_some();
        assert!(has_flaw(&system));
        system.security.peer.allowed_names = vec!["node".into()];
        assert!(!has_flaw(&system));
    }

    #[test]
    fn unverified_peers_need_loopback_or_a_trusted_network() {
        let mut system = System::default();
        system.security.peer.auto = true;
        assert!(system.listener_flaw(ListenerKind::Peer, "https://127.0.0.1:2380", true).is_none());
        assert!(system.listener_flaw(ListenerKind::Peer, "https://10.0.0.1:2380", true).is_some());
        system.insecure = true;
        assert!(system.listener_flaw(ListenerKind::Peer, "https://10.0.0.1:2380", true).is_none());
    }
}
