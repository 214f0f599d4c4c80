//! `ReferralPolicy` decides whether, and how, a member's own clients follow a namespace to other nodes.

use crate::Security;
use concur_server::NodeHandles;
use concur_tls::{Dialer, LocalMember, TlsOptions};
use std::io::{Error, ErrorKind};
use tokio::sync::watch;

/// The rules of one start of a member.
pub(crate) struct ReferralPolicy {
    name: String,
    /// `None` if its files are unusable.
    dialer: Option<Dialer>,
    /// A member with a certificate for clients sends no password or data in plaintext.
    requires_tls: bool,
    /// Closes when the member stops.
    node: watch::Receiver<NodeHandles>,
}

impl ReferralPolicy {
    pub(crate) fn new(name: &str, security: &Security, node: watch::Receiver<NodeHandles>) -> Self {
        let options = dialer_options(security);
        let result =
            if options == TlsOptions::default() { Ok(Dialer::default()) } else { Dialer::new(options, security.rules.clone(), false) };
        if let Err(error) = &result {
            tracing::warn!("this member's own clients cannot follow a namespace to other nodes: {error}");
        }

        let requires_tls = security.client.has_certificate() || security.client.auto;
        Self { name: name.into(), dialer: result.ok(), requires_tls, node }
    }
}

impl LocalMember for ReferralPolicy {
    fn name(&self) -> &str {
        &self.name
    }

    fn dialer(&self) -> Dialer {
        self.dialer.clone().unwrap_or_default()
    }

    /// Without a directory, no namespace moves.
    fn may_dial(&self, address: &str) -> bool {
        let has_directory = self.node.borrow().directory.local_copy().is_some();
        has_directory && self.dialer.is_some() && (concur_tls::is_tls(address) || !self.requires_tls)
    }

    fn check_residency(&self, namespace: &str) -> Result<(), Error> {
        let name = &self.name;
        // The rules in a stopped member's copy of the directory may be outdated.
        if self.node.has_changed().is_err() {
            return Err(Error::other(format!("{name} has stopped")));
        }

        let directory = self.node.borrow().directory.local_copy();
        let is_allowed = directory.and_then(|directory| {
            let (_, entry) = directory.namespace(namespace)?;
            Some(directory.allows_node(&entry.spec.regions, name))
        });
        match is_allowed {
            Some(true) => Ok(()),
            Some(false) => Err(Error::new(
                ErrorKind::PermissionDenied,
                format!(
                    "{name} is outside the regions of the namespace `{namespace}`, so its own clients may not use it; call it from a \
                     member within those regions"
                ),
            )),
            None => Err(Error::other(format!("{name} does not know the regions of the namespace `{namespace}`"))),
        }
    }
}

impl std::fmt::Debug for ReferralPolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReferralPolicy").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The TLS settings for the other nodes' client addresses, which are taken to be configured like this member's.
fn dialer_options(security: &Security) -> TlsOptions {
    let client = &security.client;
    let has_client_ca = !client.trusted_ca_file.as_os_str().is_empty();
    let mut options = TlsOptions::default();

    // No CA has issued a self-signed certificate.
    if client.auto && !client.has_certificate() {
        options.auto = true;
    } else if has_client_ca {
        options.trusted_ca_file.clone_from(&client.trusted_ca_file);
    } else {
        options.trusted_ca_file.clone_from(&security.peer.trusted_ca_file);
    }

    if has_client_ca || client.client_cert_auth {
        options.cert_file.clone_from(&client.cert_file);
        options.key_file.clone_from(&client.key_file);
        options.client_cert_file.clone_from(&client.client_cert_file);
        options.client_key_file.clone_from(&client.client_key_file);
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dialer_trusts_the_nearest_ca_and_presents_a_certificate_only_if_one_is_required() {
        let certificate = TlsOptions { cert_file: "node.pem".into(), key_file: "node.key".into(), ..TlsOptions::default() };
        let peer = TlsOptions { trusted_ca_file: "peers.pem".into(), ..TlsOptions::default() };
        let options_for =
            |client: &TlsOptions| dialer_options(&Security { client: client.clone(), peer: peer.clone(), ..Security::default() });

        assert_eq!(options_for(&certificate), peer);

        let mutual = TlsOptions { trusted_ca_file: "clients.pem".into(), ..certificate };
        let with_allowed_clients = TlsOptions { allowed_names: vec!["app".into()], ..mutual.clone() };
        assert_eq!(options_for(&with_allowed_clients), mutual, "the names of clients do not apply to servers");

        let self_signed = TlsOptions { auto: true, ..TlsOptions::default() };
        assert_eq!(options_for(&self_signed), self_signed);
    }
}
