//! The benchmark's error type and its exit codes.

use crate::Endpoint;

/// An error that prevents a measurement from producing a result.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The arguments are invalid or name something that does not exist.
    #[error("{0}")]
    InvalidArgument(String),
    /// A server could not be reached.
    #[error("cannot connect to {0}: check that an etcd-compatible server listens there without TLS")]
    ServerUnreachable(Endpoint),
    /// A server opened no ZooKeeper session.
    #[error(
        "cannot open a session at {endpoint}: {reason}; check that it serves ZooKeeper's protocol without TLS, and that maxClientCnxns allows all clients"
    )]
    SessionRefused {
        /// The server.
        endpoint: Endpoint,
        /// The failure.
        reason: String,
    },
    /// A node that the benchmark started exited unexpectedly.
    #[error("node {node} exited unexpectedly ({status}); last log lines:\n{log_tail}")]
    NodeExited {
        /// The node's name.
        node: String,
        /// Its exit status.
        status: String,
        /// The last lines of its log.
        log_tail: String,
    },
    /// The measurement failed while running.
    #[error("{0}")]
    MeasurementFailed(String),
}

impl BenchError {
    /// Returns the process exit code for this error.
    pub fn exit_code(&self) -> i32 {
        match self {
            BenchError::InvalidArgument(_) => 3,
            BenchError::ServerUnreachable(_) | BenchError::SessionRefused { .. } => 2,
            BenchError::NodeExited { .. } | BenchError::MeasurementFailed(_) => 1,
        }
    }
}
