//! A [`ConnectFailure`] says why a server gave no usable connection. That often shows whether the server is running.

use crate::path_validation::format_date;
use concur_base::ErrorCause;
use rustls::{AlertDescription, CertificateError};
use std::error::Error;
use std::io::{self, ErrorKind};

/// A failed connection.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConnectFailure {
    /// What programs decide by.
    pub cause: ConnectCause,
    /// The cause that a server has given, if one has responded.
    pub server_cause: ErrorCause,
    message: String,
}

/// A `main` that returns an error prints this form.
impl std::fmt::Debug for ConnectFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

/// The kind of a [`ConnectFailure`], ordered by how much it tells about the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectCause {
    /// The connection was closed, or failed in another way.
    Other,
    /// Nothing responded in time.
    Timeout,
    /// Nothing listens at the address.
    Refused,
    /// The host's name did not resolve.
    Dns,
    /// The server belongs to another cluster.
    OtherCluster,
    /// The server says that it is starting.
    Starting,
    /// The server responds in plaintext to a TLS handshake.
    LacksTls,
    /// The server uses TLS, and the caller does not.
    NeedsTls,
    /// The server has sent a TLS alert, usually about the caller's certificate.
    Alert,
    /// No trusted CA has issued the server's certificate.
    UntrustedCertificate,
    /// The server's certificate is for other hosts.
    WrongName,
    /// The server's certificate has expired, or is otherwise unusable.
    InvalidCertificate,
}

impl ConnectCause {
    /// Whether the two sides disagree about TLS or a certificate. The server is then running, and a retry does not help.
    pub fn is_tls(self) -> bool {
        self >= Self::LacksTls
    }

    /// Whether the server has presented a certificate, or sent a TLS alert.
    pub fn is_from_tls_server(self) -> bool {
        self > Self::LacksTls
    }
}

impl ConnectFailure {
    /// A failure with this description.
    pub fn new(cause: ConnectCause, message: impl Into<String>) -> Self {
        Self { cause, server_cause: ErrorCause::Other, message: message.into() }
    }

    /// Classifies an error by its innermost cause.
    pub fn of(error: &(dyn Error + 'static)) -> Self {
        if let Some(failure) = error.downcast_ref::<Self>() {
            return failure.clone();
        }
        if let Some(error) = error.downcast_ref() {
            return Self::of_tls(error);
        }

        // The source of an I/O error skips the error that it wraps.
        let io_error = error.downcast_ref::<io::Error>();
        if let Some(wrapped) = io_error.and_then(io::Error::get_ref) {
            return Self::of(wrapped);
        }
        let cause = match io_error.map(io::Error::kind) {
            Some(ErrorKind::ConnectionRefused) => ConnectCause::Refused,
            Some(ErrorKind::TimedOut) => ConnectCause::Timeout,
            _ => ConnectCause::Other,
        };
        error.source().map_or_else(|| Self::new(cause, error.to_string()), Self::of)
    }

    fn of_tls(error: &rustls::Error) -> Self {
        use AlertDescription::{CertificateExpired, CertificateRequired, UnknownCA};
        use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
        match error {
            InvalidCertificate(error) => Self::of_certificate(error),
            InvalidMessage(_) => Self::new(ConnectCause::LacksTls, "the port does not use TLS"),
            AlertReceived(CertificateRequired) => Self::new(ConnectCause::Alert, "it requires a certificate of the caller"),
            AlertReceived(CertificateExpired) => Self::new(ConnectCause::Alert, "it rejects the caller's certificate as expired"),
            AlertReceived(UnknownCA) => Self::new(ConnectCause::Alert, "it does not trust the CA of the caller's certificate"),
            other => Self::new(ConnectCause::Alert, format!("it rejects the caller's certificate or TLS settings ({other})")),
        }
    }

    fn of_certificate(error: &CertificateError) -> Self {
        let invalid = |fault: String| Self::new(ConnectCause::InvalidCertificate, format!("its certificate {fault}"));
        match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                Self::new(ConnectCause::UntrustedCertificate, "its certificate is not from a trusted CA")
            }
            CertificateError::NotValidForNameContext { .. } => Self::new(ConnectCause::WrongName, error.to_string()),
            CertificateError::ExpiredContext { not_after, .. } => invalid(format!("expired on {}", format_date(not_after.as_secs()))),
            CertificateError::NotValidYetContext { not_before, .. } => {
                invalid(format!("is valid only from {}", format_date(not_before.as_secs())))
            }
            CertificateError::Other(reason) => invalid(format!("is invalid: {reason}")),
            other => invalid(format!("is invalid: {other}")),
        }
    }
}

impl From<ConnectFailure> for io::Error {
    fn from(failure: ConnectFailure) -> Self {
        let kind = match failure.cause {
            ConnectCause::Refused => ErrorKind::ConnectionRefused,
            ConnectCause::Timeout => ErrorKind::TimedOut,
            cause if cause.is_tls() => ErrorKind::InvalidData,
            _ => ErrorKind::Other,
        };
        Self::new(kind, failure)
    }
}
