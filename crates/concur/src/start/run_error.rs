//! [`RunError`] says why a system or one of its members cannot run.

#[cfg(feature = "serve")]
use concur_backup::OfflineError;
use concur_base::Remedy;
use concur_base::helpers::with_remedy;
use concur_node::NodeError;

/// The error for a system that cannot start, or a member that failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The system failed validation.
    #[error(transparent)]
    Invalid(#[from] crate::ValidationError),
    /// No member has the requested name.
    #[error("error[C062]: unknown member `{name}`: the members are {members}")]
    NoSuchMember {
        /// The requested name.
        name: String,
        /// The names of the members.
        members: String,
    },
    /// A standalone member has no peer address.
    #[error("error[C006]: the member `{name}` has no peer address, so the other members cannot reach it: set `peer`")]
    NoAddress {
        /// The member's name.
        name: String,
    },
    /// A node failed to start, or failed while running.
    #[error("{}", with_remedy(self.message(), self.remedy()))]
    Node {
        /// The member's name.
        name: String,
        /// The cause.
        error: NodeError,
    },
    /// A data directory cannot be created.
    #[cfg(feature = "serve")]
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// An I/O operation failed.
    #[error("{}", with_remedy(self.message(), self.remedy()))]
    Io {
        /// The operation that failed.
        what: String,
        /// The underlying error.
        source: std::io::Error,
    },
}

concur_base::debug_as_display!(RunError);

impl RunError {
    /// The remedy that its message suggests.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Invalid(error) => error.remedy(),
            Self::Node { error, .. } => error.remedy(),
            #[cfg(feature = "serve")]
            Self::Offline(error) => error.remedy(),
            Self::Io { source, .. } => Remedy::of_io_error(source),
            Self::NoSuchMember { .. } | Self::NoAddress { .. } => None,
        }
    }

    /// Its text without the remedy in Rust, as the command line prints it.
    pub fn message(&self) -> String {
        match self {
            Self::Invalid(error) => error.message(),
            Self::Node { name, error } => format!("{name}: {error}"),
            #[cfg(feature = "serve")]
            Self::Offline(error) => error.message(),
            Self::Io { what, source } => format!("{what}: {source}"),
            Self::NoSuchMember { .. } | Self::NoAddress { .. } => self.to_string(),
        }
    }
}
