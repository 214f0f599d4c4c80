//! The errors that prevent a node from starting, or stop it.

use concur_base::{Corrupt, ErrorMessage, Remedy};
use concur_store::dir::DirError;
use concur_store::engine::EngineError;
use concur_store::log::LogError;
use concur_tls::TlsError;
use std::path::PathBuf;

pub(crate) const PERMISSION_ADVICE: &str = "Run Concur as the owner of the data directory, or give that to this user with `chown -R`";

/// An error that prevents a node from starting, or stops it. Each message says what to do.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The node has no data and no peer to get it from, and was not asked to found a cluster.
    #[error(
        "{} has no data. Check its volume and the working directory. Only to create a cluster, pass `--initial-cluster-state new`",
        .path.display()
    )]
    NoData {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirError),
    /// The log cannot be used, or failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The engine cannot be opened.
    #[error("{0}. The state in the data directory cannot be read; if the disk is healthy, report this as a bug")]
    Engine(#[from] EngineError),
    /// The recovered data is inconsistent.
    #[error(
        "group `{group}`: {error}. If a program with its own state machine wrote this data, start that program \
         instead, and undo any recent change of its version or configuration. Only if the other nodes have a quorum without this one, move \
         the data directory away and let the node rejoin with an empty one"
    )]
    Corrupt {
        /// The namespace.
        group: String,
        /// The inconsistency.
        error: Corrupt,
    },
    /// The data directory was written with different members, strategies or voters.
    #[error(
        "error[C061]: the data in {} was written by another system: {difference}. Votes cast under one description are invalid under \
        another. Start with the original configuration, and change the running cluster with `concur member` or `concur strategy switch`. \
        A new cluster needs new data directories",
        path.display()
    )]
    OtherSystem {
        /// The data directory.
        path: PathBuf,
        /// The difference between the stored and the configured cluster description.
        difference: String,
    },
    /// The node cannot listen on an address.
    #[error("cannot listen on {address}: {source}. Choose another address, or stop the process that uses this one")]
    Listen {
        /// The address.
        address: String,
        /// The I/O error.
        source: std::io::Error,
    },
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The password or token options are invalid.
    #[cfg(feature = "serve")]
    #[error("error[C070]: {0}")]
    Auth(#[from] AuthSetupError),
    /// A security setting would not have its apparent effect.
    #[error("error[C072]: {why}")]
    IneffectiveSetting {
        /// The setting, and how to correct it.
        why: String,
    },
    /// The cluster rejected this node's request to join.
    #[error("error[C063]: this node cannot join: {why}")]
    Join {
        /// The reason.
        why: ErrorMessage,
    },
    /// Another operating system call failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The I/O error.
        source: std::io::Error,
    },
}

concur_base::debug_as_display!(NodeError);

impl NodeError {
    /// The remedy that its message suggests.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::NoData { .. } => Some(Remedy::CreateCluster),
            Self::OtherSystem { .. } => Some(Remedy::ChangeRunningCluster),
            Self::Io { .. } if self.is_etcd_directory() => Some(Remedy::ImportEtcd),
            Self::Io { source, .. } => Remedy::of_io_error(source),
            Self::Join { why } => why.remedy,
            _ => None,
        }
    }
}

/// A frontend's reason for rejecting its authentication options.
#[cfg(feature = "serve")]
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct AuthSetupError(#[from] Box<dyn std::error::Error + Send + Sync>);

#[cfg(feature = "serve")]
impl From<concur_http::ListenError> for NodeError {
    fn from(error: concur_http::ListenError) -> Self {
        match error {
            concur_http::ListenError::Tls(error) => Self::Tls(error),
            concur_http::ListenError::Bind { address, source } => Self::Listen { address, source },
        }
    }
}

/// Returns a function that wraps an I/O error of `operation`.
pub fn io(operation: impl Into<String>) -> impl FnOnce(std::io::Error) -> NodeError {
    let operation = operation.into();
    move |source| NodeError::Io { what: operation, source }
}
