//! The error of an operation on a deployment.

use concur_client::admin;
use std::path::Path;

/// Why an operation failed. The message says what to do next.
#[derive(Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
    evidence: Evidence,
}

concur_base::debug_as_display!(Error);

/// The kind of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument, or the contents of a file, are invalid.
    InvalidInput,
    /// No node of the cluster responded, a machine is unreachable, or a wait has timed out.
    Unreachable,
    /// A file cannot be read or written, or the state of the deployment does not allow the operation.
    Failed,
    /// The cluster answers, but a namespace does not serve, or a step has taken a node out of service.
    Unhealthy,
}

/// What a failed call shows about the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    Unknown,
    /// No node has answered this machine. The cluster may be serving others.
    NoAnswer,
    /// A node has said that it cannot serve.
    Outage,
}

impl Error {
    /// Its kind.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), evidence: Evidence::Unknown }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidInput, message)
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Failed, message)
    }

    pub(crate) fn unreachable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unreachable, message)
    }

    pub(crate) fn evidence(&self) -> Evidence {
        self.evidence
    }

    pub(crate) fn with_evidence(self, evidence: Evidence) -> Self {
        Self { evidence, ..self }
    }

    /// All values, or else one error that has each different message, and the kind of the first.
    pub(crate) fn collect<T>(results: Vec<Result<T, Self>>) -> Result<Vec<T>, Self> {
        let mut messages = Vec::new();
        for error in results.iter().filter_map(|result| result.as_ref().err()) {
            if !messages.contains(&error.message) {
                messages.push(error.message.clone());
            }
        }
        results.into_iter().collect::<Result<_, _>>().map_err(|first| Self { message: messages.join("\n"), ..first })
    }

    /// This error, with `context` before its message.
    pub(crate) fn with_context(self, context: &str) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    /// `action` is a verb, such as `read`.
    pub(crate) fn io(action: &str, path: &Path, error: std::io::Error) -> Self {
        Self::failed(format!("cannot {action} {}: {error}", path.display()))
    }

    /// This error, with a sentence after its message.
    pub(crate) fn with_advice(self, advice: &str) -> Self {
        Self { message: format!("{}. {advice}", self.message.trim_end_matches('.')), ..self }
    }
}

impl From<admin::Error> for Error {
    fn from(error: admin::Error) -> Self {
        let kind = match error.kind() {
            admin::ErrorKind::Unreachable => ErrorKind::Unreachable,
            admin::ErrorKind::InvalidInput | admin::ErrorKind::MissingInput => ErrorKind::InvalidInput,
            _ => ErrorKind::Failed,
        };
        Self::new(kind, error.to_string())
    }
}
