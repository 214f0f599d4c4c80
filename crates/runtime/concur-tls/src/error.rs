//! TLS configuration errors.

use std::path::PathBuf;

/// An error in the TLS configuration. Each message suggests a fix.
#[derive(thiserror::Error)]
pub enum TlsError {
    /// A TLS listener has no certificate.
    #[error(
        "error[C064]: {address} uses TLS, but there is no certificate for {whom}. Set --{prefix}cert-file and --{prefix}key-file, or pass \
         --{prefix}auto-tls for a self-signed certificate, which encrypts but does not authenticate"
    )]
    NoCertificate {
        /// The listener's address.
        address: String,
        /// `clients` or `peers`.
        whom: &'static str,
        /// The prefix of the corresponding flags.
        prefix: &'static str,
    },
    /// Only one of the certificate and the key is set.
    #[error("error[C064]: a certificate and its key must be set together, but only {present} is set")]
    HalfAPair {
        /// The file that is set.
        present: String,
    },
    /// A file cannot be read.
    #[error("error[C065]: cannot read the {what} at {}: {source}. Check the path, and its permissions for this user", path.display())]
    Unreadable {
        /// The expected contents.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// A file does not contain the expected PEM section.
    #[error("error[C066]: there is no {what} in {}{found}. It must be PEM: {expected}", path.display())]
    NotPem {
        /// The expected contents.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// A description of the actual contents, or empty.
        found: String,
        /// The expected PEM header line.
        expected: &'static str,
    },
    /// The key does not match the certificate, or its type is unsupported.
    #[error(
        "error[C067]: the key in {} does not match the certificate in {}: {why}. Use the key that the certificate was issued for",
        key.display(),
        certificate.display()
    )]
    KeyMismatch {
        /// The key file.
        key: PathBuf,
        /// The certificate file.
        certificate: PathBuf,
        /// The cause.
        why: String,
    },
    /// A certificate file or a certificate revocation list is malformed.
    #[error("error[C066]: cannot use the contents of {}: {why}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// No CA is available.
    #[error(
        "error[C064]: no CA file is set, and the system's trust store is empty ({why}): set a CA file ({flag}), or install the system's \
         CA certificates"
    )]
    NoAuthorities {
        /// The flags that set a CA file.
        flag: &'static str,
        /// The reason that the system's CAs are unavailable.
        why: String,
    },
    /// A cipher suite or TLS version is unsupported.
    #[error("error[C069]: {what}; the supported values are {known}")]
    Unknown {
        /// The problem.
        what: String,
        /// The supported values.
        known: String,
    },
    /// Generating or writing a self-signed certificate failed.
    #[error("cannot generate a certificate: {0}")]
    Making(String),
}

/// A `main` that returns an error prints this form.
impl std::fmt::Debug for TlsError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}
