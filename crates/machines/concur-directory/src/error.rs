//! The errors of directory requests.

use concur_core::wire_enum;

/// Why the directory rejected a request. A rejected request has no effect.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// A name or a setting is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The namespace, node or region does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The name or the address is in use.
    #[error("{0}")]
    AlreadyExists(String),
    /// No set of nodes satisfies the placement, or a limit is reached.
    #[error("{0}")]
    Impossible(String),
    /// The cluster is not in a state that allows the request.
    #[error("{0}")]
    NotReady(String),
    /// The directory changed since the command was prepared. Prepare it again.
    #[error("the directory was changed concurrently; retry")]
    Conflict,
    /// The request has a risk that its sender has not [allowed](crate::DirectoryRequest::allow).
    #[error("{0}")]
    MissingConsent(String),
}

concur_core::debug_as_display!(DirectoryError);

wire_enum!(DirectoryError {
    0 => Invalid(message),
    1 => NotFound(message),
    2 => AlreadyExists(message),
    3 => Impossible(message),
    4 => NotReady(message),
    5 => Conflict,
    6 => MissingConsent(message),
});
