//! The errors of directory requests.

use concur_base::{ErrorMessage, Remedy, wire_enum};

/// Why the directory rejected a request. The variant is the cause. A rejected request has no effect.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// A name or a setting is invalid.
    #[error("{0}")]
    Invalid(ErrorMessage),
    /// The namespace, node or region does not exist.
    #[error("{0}")]
    NotFound(ErrorMessage),
    /// The name or the address is in use.
    #[error("{0}")]
    AlreadyExists(ErrorMessage),
    /// No set of nodes satisfies the placement, or a limit is reached.
    #[error("{0}")]
    Impossible(ErrorMessage),
    /// The cluster is not in a state that allows the request.
    #[error("{0}")]
    NotReady(ErrorMessage),
    /// The directory changed since the command was prepared. Prepare it again.
    #[error("the directory was changed concurrently; retry")]
    Conflict,
    /// The request has a risk that its sender has not [allowed](crate::DirectoryRequest::allow).
    #[error("{0}")]
    MissingConsent(ErrorMessage),
}

concur_base::debug_as_display!(DirectoryError);

impl DirectoryError {
    /// The remedy that its message suggests. An error from the directory's log, or from a node of an earlier release, has none.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Invalid(message)
            | Self::NotFound(message)
            | Self::AlreadyExists(message)
            | Self::Impossible(message)
            | Self::NotReady(message)
            | Self::MissingConsent(message) => message.remedy,
            Self::Conflict => None,
        }
    }
}

wire_enum!(DirectoryError {
    0 => Invalid(message),
    1 => NotFound(message),
    2 => AlreadyExists(message),
    3 => Impossible(message),
    4 => NotReady(message),
    5 => Conflict,
    6 => MissingConsent(message),
});
