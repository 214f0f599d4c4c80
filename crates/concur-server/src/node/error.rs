//! Why a node cannot start, or stopped.

#[cfg(feature = "serve")]
use crate::auth::AuthOptionsError;
use concur_core::Corrupt;
use concur_store::dir::DirError;
use concur_store::engine::EngineError;
use concur_store::log::LogError;
use concur_tls::TlsError;
use std::path::PathBuf;

/// Why a node cannot start, or stopped. Each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirError),
    /// The log cannot be used, or failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The engine cannot be opened.
    #[error("{0}. The state in the data directory cannot be read; if its disk is sound, report this")]
    Engine(#[from] EngineError),
    /// What was recovered contradicts itself.
    #[error(
        "group `{group}`: {error}. This node must not vote with what it has: move the data directory away and let the node join again with \
         an empty one"
    )]
    Corrupt {
        /// The namespace.
        group: String,
        /// What is wrong.
        error: Corrupt,
    },
    /// The data directory belongs to another description of the system.
    #[error(
        "error[C061]: the data in {} was written by another system: {difference}. Votes cast under one description mean nothing under \
         another. Correct the configuration, or start with an empty data directory",
        path.display()
    )]
    OtherSystem {
        /// The data directory.
        path: PathBuf,
        /// What differs.
        difference: String,
    },
    /// An address cannot be listened on.
    #[error("cannot listen on {address}: {source}. Choose another address, or stop what uses this one")]
    Listen {
        /// The address.
        address: String,
        /// The I/O error.
        source: std::io::Error,
    },
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The options of passwords and tokens cannot be used.
    #[cfg(feature = "serve")]
    #[error("error[C070]: {0}")]
    Auth(#[from] AuthOptionsError),
    /// The cluster refuses to let this node join.
    #[error("error[C063]: this node cannot join: {why}")]
    Join {
        /// Why.
        why: String,
    },
    /// The operating system refused something else.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// The I/O error.
        source: std::io::Error,
    },
}

pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> NodeError {
    let what = what.into();
    move |source| NodeError::Io { what, source }
}
