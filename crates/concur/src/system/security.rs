//! TLS settings of a system.
//!
//! Addresses that start with `https://` are served and dialled over TLS; other addresses use plaintext, and the two can be mixed. Clients
//! and peers have separate files, so that a certificate from the client CA cannot be used to vote.

use concur_tls::{TlsOptions, TlsPolicy};

/// The TLS settings for client and peer connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Security {
    /// The settings for client connections.
    pub client: TlsOptions,
    /// The settings for peer connections.
    pub peer: TlsOptions,
    /// The allowed TLS versions and cipher suites.
    pub rules: TlsPolicy,
    /// The validity period of self-signed certificates, in years.
    pub self_signed_years: u32,
    /// Further host names and IP addresses for every node's certificate, such as a load balancer's. They apply to the certificates in the
    /// bundles of a deployment.
    pub certificate_names: Vec<String>,
}

impl Default for Security {
    fn default() -> Self {
        Self {
            client: TlsOptions::default(),
            peer: TlsOptions::default(),
            rules: TlsPolicy::default(),
            self_signed_years: 1,
            certificate_names: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Document, System, Version};
    use std::path::Path;

    const SYSTEM_TOML: &str = "
[security]
tls_version_min = \"TLS1.3\"
self_signed_years = 2

[security.client]
cert_file = \"c.pem\"
key_file = \"c.key\"
trusted_ca_file = \"ca.pem\"
client_cert_auth = true

[security.peer]
auto = true
allowed_names = [\"peer\"]

[[members]]
name = \"n1\"
peer = \"https://10.0.0.1:2380\"
client = \"https://10.0.0.1:2379\"
";

    #[test]
    fn security_tables_are_parsed_and_validated() {
        let security = System::from_toml(SYSTEM_TOML).expect("non-loopback addresses are allowed with TLS").security;
        assert_eq!((security.rules.version_min, security.self_signed_years), (Version::V13, 2));
        assert!(security.client.client_cert_auth && security.peer.auto);
        assert_eq!(
            (security.client.trusted_ca_file.as_path(), &security.peer.allowed_names[..]),
            (Path::new("ca.pem"), &["peer".to_owned()][..])
        );
        let codes = |text: &str| Document::read(text).findings().iter().map(|finding| finding.code).collect::<Vec<_>>();
        assert!(codes(&SYSTEM_TOML.replace("key_file = \"c.key\"\n", "")).contains(&"C064"), "certificate without a key");
        assert!(codes(&SYSTEM_TOML.replace("auto = true\n", "")).contains(&"C064"), "no certificate for peers");
        assert!(codes(&SYSTEM_TOML.replace("[security.client]", "cipher_suites = [\"RC4\"]\n[security.client]")).contains(&"C069"));
        assert!(codes(&SYSTEM_TOML.replace("https://10.0.0.1:2379", "10.0.0.1:2379")).contains(&"C060"), "plaintext listener");
        let document = Document::read(&SYSTEM_TOML.replace("https://10.0.0.1:2379", "127.0.0.1:2379"));
        assert!(document.findings().iter().any(|finding| (finding.code, &*finding.field) == ("C072", "members[0].client")));
        assert!(!document.is_invalid(), "the file of a running node stays valid");
    }
}
