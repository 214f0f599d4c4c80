//! Finds the [ineffective security settings](IneffectiveSetting) of a member that is about to start.

use crate::{ServeOptions, System};
use concur_node::{IneffectiveSetting, NodeError};
use concur_server::{ListenAddresses, ListenerKind};
use std::path::Path;

impl System {
    /// Returns the ineffective settings with which the member starts, and which its status reports.
    ///
    /// # Errors
    ///
    /// Fails if one of them is new since the last start from `data_dir`.
    pub(crate) fn check_security_settings(
        &self,
        addresses: &ListenAddresses,
        options: &ServeOptions,
        data_dir: &Path,
    ) -> Result<Vec<IneffectiveSetting>, NodeError> {
        let mut settings = Vec::new();
        for (kind, address, setting) in self.ineffective_listener_settings(addresses) {
            // While a cluster switches to TLS, its members need their certificates to dial those that have switched.
            let prepares_for_tls = kind == ListenerKind::Peer && self.insecure && !concur_tls::is_tls(address);
            if !options.command_line.accepts_ineffective_settings && !prepares_for_tls {
                setting.refuse_if_new(data_dir)?;
            }
            settings.push(setting);
        }

        for variable in &options.command_line.unused_password_variables {
            let setting = IneffectiveSetting {
                id: variable.clone(),
                message: format!("{variable} is set, but a node does not read it"),
                advice: "unset it. A new cluster takes the password of root from --root-password-file".into(),
            };
            setting.refuse_if_new(data_dir)?;
            settings.push(setting);
        }

        for IneffectiveSetting { message, advice, .. } in &settings {
            tracing::warn!("warning[C072]: {message}; {advice}");
        }
        if options.command_line.accepts_ineffective_settings {
            settings.clear();
        }
        Ok(settings)
    }

    fn ineffective_listener_settings<'a>(&self, addresses: &'a ListenAddresses) -> Vec<(ListenerKind, &'a str, IneffectiveSetting)> {
        let peers = [(ListenerKind::Peer, &addresses.peers)];
        let clients = [
            (ListenerKind::Client, &addresses.clients),
            (ListenerKind::Metrics, &addresses.metrics),
            (ListenerKind::ZooKeeper, &addresses.trees),
        ];

        let mut settings = Vec::new();
        for side in [&peers[..], &clients[..]] {
            let listeners = side.iter().flat_map(|&(kind, addresses)| addresses.iter().map(move |address| (kind, address.as_str())));
            let has_tls_listener = listeners.clone().any(|(_, address)| concur_tls::is_tls(address));
            for (kind, address) in listeners {
                if let Some(flaw) = self.listener_flaw(kind, address, has_tls_listener) {
                    let message = format!("{}: {}", flaw.what, flaw.why);
                    settings.push((kind, address, IneffectiveSetting { id: flaw.id, message, advice: flaw.fix }));
                }
            }
        }
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TlsOptions;

    /// Whether an empty node with these listeners starts, and how many errors it then reports.
    fn start(system: &System, options: &ServeOptions, peer: &str, clients: &[&str]) -> Option<usize> {
        let addresses = ListenAddresses {
            peers: vec![peer.into()],
            clients: clients.iter().map(|&address| address.into()).collect(),
            metrics: vec!["0.0.0.0:4".into()],
            trees: Vec::new(),
        };
        system.check_security_settings(&addresses, options, Path::new("/nonexistent")).ok().map(|settings| settings.len())
    }

    fn with_ca() -> TlsOptions {
        TlsOptions { auto: true, trusted_ca_file: "ca.pem".into(), ..TlsOptions::default() }
    }

    #[test]
    fn plaintext_clients_evade_certificates_only_beside_tls_and_on_request() {
        let options = ServeOptions::default();
        let mut system = System::default();
        system.security.client = with_ca();
        let mixed = ["https://127.0.0.1:2", "127.0.0.1:3"];
        assert_eq!(start(&system, &options, "127.0.0.1:1", &mixed[..1]), Some(0), "the metrics port is exempt");
        assert_eq!(start(&system, &options, "127.0.0.1:1", &mixed), None);

        system.insecure = true;
        assert_eq!(start(&system, &options, "127.0.0.1:1", &mixed), Some(0));
        assert_eq!(start(&system, &options, "127.0.0.1:1", &mixed[1..]), None, "no listener uses the CA");

        let command_line = concur_server::CommandLineOptions { accepts_ineffective_settings: true, ..Default::default() };
        let as_in_etcd = ServeOptions { command_line, ..options };
        assert_eq!(start(&system, &as_in_etcd, "127.0.0.1:1", &mixed[1..]), Some(0));
    }

    #[test]
    fn plaintext_peers_of_a_trusted_network_may_prepare_for_tls() {
        let mut system = System::default();
        system.security.peer = with_ca();
        assert_eq!(start(&system, &ServeOptions::default(), "127.0.0.1:1", &[]), None);

        system.insecure = true;
        assert_eq!(start(&system, &ServeOptions::default(), "10.0.0.1:1", &[]), Some(1));
    }
}
