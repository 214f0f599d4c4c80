//! The TLS flags, named as in etcd.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use clap::{Args, ValueEnum};
use concur::{Security, TlsOptions, Version};
use std::path::PathBuf;

/// TLS for clients and peers; a listener uses TLS if its URL starts with https://
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "TLS")]
pub(crate) struct TlsArgs {
    /// Server certificate for client connections, followed by its intermediates
    #[arg(long, env = "CONCUR_CERT_FILE", value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key for --cert-file
    #[arg(long, env = "CONCUR_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Require client certificates, and authenticate clients by their common name
    #[arg(long, env = "CONCUR_CLIENT_CERT_AUTH")]
    client_cert_auth: bool,
    /// CA certificates for verifying clients
    #[arg(long, env = "CONCUR_TRUSTED_CA_FILE", value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Certificate revocation list for clients
    #[arg(long, env = "CONCUR_CLIENT_CRL_FILE", value_name = "FILE")]
    client_crl_file: Option<PathBuf>,
    /// Allowed host names in client certificates
    #[arg(long, env = "CONCUR_CLIENT_CERT_ALLOWED_HOSTNAME", value_name = "HOST,…", value_delimiter = ',')]
    client_cert_allowed_hostname: Vec<String>,
    /// Use a self-signed certificate for client connections; it encrypts but does not authenticate
    #[arg(long, env = "CONCUR_AUTO_TLS")]
    auto_tls: bool,
    /// Certificate for peer connections
    #[arg(long, env = "CONCUR_PEER_CERT_FILE", value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file
    #[arg(long, env = "CONCUR_PEER_KEY_FILE", value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// Separate client certificate for outgoing peer connections
    #[arg(long, env = "CONCUR_PEER_CLIENT_CERT_FILE", value_name = "FILE")]
    peer_client_cert_file: Option<PathBuf>,
    /// Private key for --peer-client-cert-file
    #[arg(long, env = "CONCUR_PEER_CLIENT_KEY_FILE", value_name = "FILE")]
    peer_client_key_file: Option<PathBuf>,
    /// Require certificates from peers
    #[arg(long, env = "CONCUR_PEER_CLIENT_CERT_AUTH")]
    peer_client_cert_auth: bool,
    /// CA certificates for verifying peers
    #[arg(long, env = "CONCUR_PEER_TRUSTED_CA_FILE", value_name = "FILE")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Certificate revocation list for peers
    #[arg(long, env = "CONCUR_PEER_CRL_FILE", value_name = "FILE")]
    peer_crl_file: Option<PathBuf>,
    /// Allowed common names in peer certificates
    #[arg(long, env = "CONCUR_PEER_CERT_ALLOWED_CN", value_name = "NAME,…", value_delimiter = ',')]
    peer_cert_allowed_cn: Vec<String>,
    /// Allowed host names in peer certificates
    #[arg(long, env = "CONCUR_PEER_CERT_ALLOWED_HOSTNAME", value_name = "HOST,…", value_delimiter = ',')]
    peer_cert_allowed_hostname: Vec<String>,
    /// Use a self-signed certificate for peer connections, and do not verify peers
    #[arg(long, env = "CONCUR_PEER_AUTO_TLS")]
    peer_auto_tls: bool,
    /// Validity of self-signed certificates, in years [default: 1]
    #[arg(long, env = "CONCUR_SELF_SIGNED_CERT_VALIDITY", value_name = "YEARS")]
    self_signed_cert_validity: Option<u32>,
    /// Allowed cipher suites [default: all supported suites]
    #[arg(long, env = "CONCUR_CIPHER_SUITES", value_name = "NAME,…", value_delimiter = ',')]
    cipher_suites: Vec<String>,
    /// Minimum TLS version [default: TLS1.2]
    #[arg(long, env = "CONCUR_TLS_MIN_VERSION", value_enum, value_name = "VERSION")]
    tls_min_version: Option<TlsVersion>,
    /// Maximum TLS version [default: TLS1.3]
    #[arg(long, env = "CONCUR_TLS_MAX_VERSION", value_enum, value_name = "VERSION")]
    tls_max_version: Option<TlsVersion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TlsVersion {
    #[value(name = "TLS1.2")]
    V12,
    #[value(name = "TLS1.3")]
    V13,
}

impl TlsVersion {
    fn version(self) -> Version {
        match self {
            Self::V12 => Version::V12,
            Self::V13 => Version::V13,
        }
    }
}

impl TlsArgs {
    /// Overrides the file's settings with the flags.
    pub(crate) fn apply(&self, security: &mut Security) -> CliResult {
        self.apply_client_flags(&mut security.client);
        self.apply_peer_flags(&mut security.peer);
        security.self_signed_years = self.self_signed_cert_validity.unwrap_or(security.self_signed_years);
        let policy = &mut security.rules;
        override_list(&mut policy.cipher_suites, &self.cipher_suites);
        policy.version_min = self.tls_min_version.map_or(policy.version_min, TlsVersion::version);
        policy.version_max = self.tls_max_version.map_or(policy.version_max, TlsVersion::version);
        policy.check().map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))
    }

    fn apply_client_flags(&self, tls: &mut TlsOptions) {
        override_path(&mut tls.cert_file, self.cert_file.as_ref());
        override_path(&mut tls.key_file, self.key_file.as_ref());
        override_path(&mut tls.trusted_ca_file, self.trusted_ca_file.as_ref());
        override_path(&mut tls.crl_file, self.client_crl_file.as_ref());
        tls.client_cert_auth |= self.client_cert_auth;
        tls.auto |= self.auto_tls;
        override_list(&mut tls.allowed_hosts, &self.client_cert_allowed_hostname);
    }

    fn apply_peer_flags(&self, tls: &mut TlsOptions) {
        override_path(&mut tls.cert_file, self.peer_cert_file.as_ref());
        override_path(&mut tls.key_file, self.peer_key_file.as_ref());
        override_path(&mut tls.client_cert_file, self.peer_client_cert_file.as_ref());
        override_path(&mut tls.client_key_file, self.peer_client_key_file.as_ref());
        override_path(&mut tls.trusted_ca_file, self.peer_trusted_ca_file.as_ref());
        override_path(&mut tls.crl_file, self.peer_crl_file.as_ref());
        tls.client_cert_auth |= self.peer_client_cert_auth;
        tls.auto |= self.peer_auto_tls;
        override_list(&mut tls.allowed_names, &self.peer_cert_allowed_cn);
        override_list(&mut tls.allowed_hosts, &self.peer_cert_allowed_hostname);
    }
}

fn override_path(path: &mut PathBuf, flag: Option<&PathBuf>) {
    if let Some(flag) = flag {
        path.clone_from(flag);
    }
}

fn override_list(list: &mut Vec<String>, flag: &[String]) {
    if !flag.is_empty() {
        *list = flag.to_vec();
    }
}
