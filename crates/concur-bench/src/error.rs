//! Why a measurement ended without a result.

use crate::Endpoint;

/// Why a measurement has no result.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The request makes no sense or names something that is not there.
    #[error("{0}")]
    Invalid(String),
    /// A server could not be reached.
    #[error("{0} cannot be reached: is a server of etcd's API listening there without TLS?")]
    Unreachable(Endpoint),
    /// A node that was started for a comparison ended by itself.
    #[error("node {node} ended by itself ({status}); its last messages:\n{messages}")]
    NodeEnded {
        /// Its name.
        node: String,
        /// How it ended.
        status: String,
        /// The last lines it wrote.
        messages: String,
    },
    /// The measurement failed on the way.
    #[error("{0}")]
    Failed(String),
}

impl BenchError {
    /// The program's exit code for it.
    pub fn exit_code(&self) -> i32 {
        match self {
            BenchError::Invalid(_) => 3,
            BenchError::Unreachable(_) => 2,
            BenchError::NodeEnded { .. } | BenchError::Failed(_) => 1,
        }
    }
}
