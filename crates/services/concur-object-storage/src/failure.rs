//! [`Failure`] is a failed request with its cause, which decides the retry and the message.

use crate::transport::{TransientResponse, is_transient};
use http::StatusCode;
use object_store::client::HttpError;
use rustls::CertificateError;
use std::error::Error;
use std::fmt;
use std::io::{self, ErrorKind};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The connection failed, broke or stalled.
    NoResponse,
    /// The server asks for a retry.
    Unavailable,
    NotFound,
    Denied,
    /// A retention policy or a hold protects the object.
    Locked,
    Archived,
    ClockSkew,
    UnknownCa,
    /// The server's own certificate is marked as a CA, as a self-signed one is by OpenSSL's default.
    CaAsServerCertificate,
    /// The response of a bucket with Object Lock to an upload without a checksum. S3 gives other mistakes the same code.
    InvalidRequest,
    Other,
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) cause: Cause,
    pub(crate) details: String,
}

impl From<object_store::Error> for Failure {
    /// Quotes only the code and the message of a provider's response, because the rest may repeat a session token.
    fn from(error: object_store::Error) -> Self {
        let text = error.to_string().replace(char::is_control, " ");
        let root_cause = error_chain(&error).last().map(|cause| cause.to_string().replace(char::is_control, " ")).unwrap_or_default();

        let details = if let Some(code) = xml_element(&text, "Code") {
            format!("{code}: {}", xml_element(&text, "Message").unwrap_or_default().trim_end_matches('.'))
        } else if let Some(response) = find_in_chain::<TransientResponse>(&error) {
            format!("the server responds with {}", response.status)
        } else if text.contains(&root_cause) {
            format!("{text:.400}")
        } else {
            let url = text.split([' ', '?']).find(|word| word.contains("://")).unwrap_or("the endpoint");
            format!("{url}: {root_cause}")
        };

        let cause = transport_cause(&error).or_else(|| response_cause(&text)).or_else(|| batch_cause(&text)).unwrap_or(match error {
            object_store::Error::NotFound { .. } => Cause::NotFound,
            object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => Cause::Denied,
            _ => Cause::Other,
        });
        Self { cause, details }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let details = &self.details;
        match self.cause {
            Cause::Denied => write!(f, "the credentials are wrong or lack permission: {details}"),
            Cause::Locked => write!(f, "the bucket protects it from deletion: {details}"),
            Cause::Archived => write!(f, "it is archived, so ask the provider to restore it first ({details})"),
            Cause::ClockSkew => write!(f, "this machine's clock differs too much from the server's, so correct it ({details})"),
            Cause::UnknownCa => write!(
                f,
                "{details}. For a private CA, name its file in AWS_CA_BUNDLE, or in SSL_CERT_FILE for gs:// and az://. For a public one, \
                 install the package `ca-certificates`"
            ),
            Cause::CaAsServerCertificate => write!(
                f,
                "{details}. The server's certificate is marked as a CA: issue it again with `basicConstraints=CA:FALSE`, and name it or its \
                 CA in AWS_CA_BUNDLE, or in SSL_CERT_FILE for gs:// and az://"
            ),
            _ => f.write_str(details),
        }
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        let kind = match failure.cause {
            Cause::NotFound => ErrorKind::NotFound,
            Cause::Denied | Cause::Locked => ErrorKind::PermissionDenied,
            Cause::NoResponse | Cause::Unavailable => ErrorKind::TimedOut,
            Cause::Archived => ErrorKind::Unsupported,
            _ => ErrorKind::Other,
        };
        Self::new(kind, failure.to_string())
    }
}

fn transport_cause(error: &object_store::Error) -> Option<Cause> {
    if find_in_chain::<TransientResponse>(error).is_some() {
        return Some(Cause::Unavailable);
    }
    match find_in_chain::<rustls::Error>(error) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Some(Cause::UnknownCa),
        // `rustls` passes this error of its verifier on without a type of its own.
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(error))) if error.to_string() == "CaUsedAsEndEntity" => {
            Some(Cause::CaAsServerCertificate)
        }
        Some(rustls::Error::InvalidCertificate(_)) => Some(Cause::Other),
        _ => find_in_chain::<HttpError>(error).map(|_| Cause::NoResponse),
    }
}

/// Reads the provider's error code. One status has several causes, and `object_store` passes the response on only as text.
fn response_cause(text: &str) -> Option<Cause> {
    let is_azure_clock_skew =
        xml_element(text, "AuthenticationErrorDetail").is_some_and(|detail| detail.starts_with("Request date header"));
    if is_azure_clock_skew {
        return Some(Cause::ClockSkew);
    }

    match xml_element(text, "Code")? {
        // S3 sends the first two even with the status 200. The last two are its 409 for a write that overlaps another.
        "InternalError" | "SlowDown" | "RequestTimeout" | "ConditionalRequestConflict" | "OperationAborted" => Some(Cause::Unavailable),
        "AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch" => Some(Cause::Denied),
        "RetentionPolicyNotMet" | "ObjectUnderActiveHold" => Some(Cause::Locked),
        "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated" => Some(Cause::Archived),
        "RequestTimeTooSkewed" => Some(Cause::ClockSkew),
        "InvalidRequest" | "MissingContentMD5" => Some(Cause::InvalidRequest),
        _ => None,
    }
}

/// Azure's client deletes only in batches. Of the response for one object, it passes on the status and its phrase, as text.
fn batch_cause(text: &str) -> Option<Cause> {
    let status: StatusCode = text.rsplit_once("(code: ")?.1.strip_suffix(')')?.parse().ok()?;
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Some(Cause::Denied),
        // The blob has an immutability policy, a legal hold, snapshots or a lease.
        StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => Some(Cause::Locked),
        _ => is_transient(status).then_some(Cause::Unavailable),
    }
}

fn xml_element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.split_once(&format!("<{name}>"))?.1.split('<').next()
}

fn find_in_chain<T: Error + 'static>(error: &object_store::Error) -> Option<&T> {
    error_chain(error).find_map(|cause| cause.downcast_ref())
}

/// The error and its sources. The `source` of an I/O error skips the error that it wraps, which is where TLS puts its own.
fn error_chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped as &(dyn Error + 'static)),
        None => error.source(),
    })
}
