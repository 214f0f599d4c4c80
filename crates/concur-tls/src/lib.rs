//! TLS for listeners and callers: certificates from files that may change, and what is verified.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! [`TlsOptions`] names files, as etcd's flags do. [`ServerTls`] is a listener's side of them, and [`Dialer`] the side of whoever
//! connects. Both look at their files at each handshake, in a thread for what may block. A certificate, key, list of authorities or of
//! revoked certificates that was replaced counts from the next connection on, and open connections go on. If the files cannot be
//! used (half of a pair was replaced, say), the log says so once and the last good ones stay.
//!
//! A listener that names authorities accepts only callers whose certificate one of them signed, or that is itself among them, that is not
//! revoked, and whose names are allowed: what etcd accepts, by the rules of Go's TLS (`trust`). [`ServerTls::accept`] returns the verified
//! common name ([`ClientName`]) if the listener is told to authenticate by it. A caller verifies the name that it dialled.
//! [`self_signed`] makes a certificate that encrypts and proves nothing.
//!
//! It speaks TLS 1.2 and 1.3, by rustls on ring, with keys on P-521 besides. A handshake has a time limit, and refused callers are logged
//! with their address, a few a second.
//!
//! What is not here: whether TLS is used (the addresses say so), HTTP, and what a user may do.

#[cfg(feature = "connections")]
mod chain;
#[cfg(feature = "connections")]
mod crypto;
#[cfg(feature = "connections")]
mod dial;
mod error;
#[cfg(feature = "connections")]
mod files;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "connections")]
mod inspect;
#[cfg(feature = "connections")]
mod listen;
#[cfg(feature = "connections")]
mod pem;
#[cfg(all(test, feature = "connections"))]
mod reconnect_tests;
#[cfg(feature = "connections")]
mod restate;
#[cfg(feature = "connections")]
mod revoked;
mod rules;
#[cfg(feature = "connections")]
mod signed;
#[cfg(feature = "connections")]
mod stream;
#[cfg(feature = "connections")]
mod suites;
#[cfg(feature = "connections")]
mod trust;
#[cfg(feature = "connections")]
mod verify;
#[cfg(feature = "connections")]
mod x509;

use std::path::PathBuf;

#[cfg(feature = "connections")]
pub use dial::{Connector, Dialer};
pub use error::TlsError;
#[cfg(feature = "connections")]
pub use listen::ServerTls;
#[cfg(feature = "connections")]
pub use pem::{private_key, public_key};
pub use rules::{Rules, Version};
#[cfg(feature = "connections")]
pub use signed::self_signed;
#[cfg(feature = "connections")]
pub use stream::Stream;

/// The scheme of an address that is reached by TLS.
pub const HTTPS: &str = "https://";

/// The common name of a client's certificate, which an authority signed; empty if it has none. In the extensions of each of its requests,
/// where the listener authenticates clients by their certificates.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClientName(pub std::sync::Arc<str>);

/// The files of one kind of connection, clients' or peers'. An empty path is no file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TlsOptions {
    /// The certificate that listeners show, with what signed it behind it; PEM.
    pub cert_file: PathBuf,
    /// Its key; PEM.
    pub key_file: PathBuf,
    /// The certificate that is shown when dialling; empty: the listeners'.
    pub client_cert_file: PathBuf,
    /// Its key.
    pub client_key_file: PathBuf,
    /// The authorities that others' certificates are to be signed by; PEM. Empty: the operating system's. A listener that is given
    /// some takes nobody without a certificate.
    pub trusted_ca_file: PathBuf,
    /// Whether callers must show a certificate, and are who it says they are.
    pub client_cert_auth: bool,
    /// Certificates that count no more; PEM or DER.
    pub crl_file: PathBuf,
    /// Whether listeners without a certificate make one themselves, and those who dial do not verify.
    pub auto: bool,
    /// The common names to accept, from clients and from dialled servers. Empty: all.
    pub allowed_names: Vec<String>,
    /// The host names to accept in the certificates of clients and of dialled servers. Empty: all.
    pub allowed_hosts: Vec<String>,
}

impl TlsOptions {
    /// Whether there is something to show.
    pub fn has_certificate(&self) -> bool {
        !self.cert_file.as_os_str().is_empty() || !self.key_file.as_os_str().is_empty()
    }
}

/// Whether an address is reached by TLS.
pub fn is_tls(address: &str) -> bool {
    address.starts_with(HTTPS)
}

/// `host:port` of an address, with or without a scheme.
pub fn host_port(address: &str) -> &str {
    let bare = address.strip_prefix(HTTPS).or_else(|| address.strip_prefix("http://")).unwrap_or(address);
    bare.trim_end_matches('/')
}

/// The path of a Unix socket's address, which is `unix:PATH`, with `https://` before it for TLS.
pub fn unix_path(address: &str) -> Option<&str> {
    // A host may be called `unix`.
    host_port(address).strip_prefix("unix:").filter(|path| path.parse::<u16>().is_err())
}

/// The URL of an address.
pub fn url(address: &str) -> String {
    match (unix_path(address), is_tls(address)) {
        (Some(path), true) => format!("unixs://{path}"),
        (Some(path), false) => format!("unix://{path}"),
        (None, true) => address.to_owned(),
        (None, false) => format!("http://{}", host_port(address)),
    }
}

/// The address that a URL names: `host:port` or `unix:PATH`, or with `https://` before it.
pub fn address(url: &str) -> String {
    match url.split_once("://") {
        Some(("unix", path)) => format!("unix:{path}"),
        Some(("unixs", path)) => format!("{HTTPS}unix:{path}"),
        _ if is_tls(url) => format!("{HTTPS}{}", host_port(url)),
        _ => host_port(url).to_owned(),
    }
}
