//! The errors of operations on a tree.

/// The reason why an operation failed. Each has one of ZooKeeper's error codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TreeError {
    #[error("not attempted, because an earlier operation of the transaction failed")]
    RuntimeInconsistency,
    #[error("the request is malformed")]
    Marshalling,
    #[error("the operation is not supported or not enabled")]
    Unimplemented,
    #[error("the path or another argument is invalid")]
    BadArguments,
    #[error("the node or its parent does not exist")]
    NoNode,
    #[error("the node's ACL does not permit the operation")]
    NoAuth,
    #[error("the node has another version")]
    BadVersion,
    #[error("an ephemeral node cannot have children")]
    NoChildrenForEphemerals,
    #[error("the node already exists")]
    NodeExists,
    #[error("the node has children")]
    NotEmpty,
    #[error("the session has expired")]
    SessionExpired,
    #[error("the ACL is invalid or too large")]
    InvalidAcl,
    #[error("the session has moved to another connection")]
    SessionMoved,
    #[error("a quota is exceeded")]
    QuotaExceeded,
    /// The frontend closes the connection, so its code is that of a lost connection.
    #[error("an earlier command of the connection was not applied")]
    OutOfOrder,
    /// It has the code of `Marshalling`.
    #[error("the reply would exceed 64 MiB; read fewer nodes at once, or list them in pages")]
    ReplyTooLarge,
}

/// Each error with its ZooKeeper code. The position is the error's tag in the encoding, so new rows go last.
pub(crate) const ERROR_CODES: [(TreeError, i32); 16] = [
    (TreeError::RuntimeInconsistency, -2),
    (TreeError::Marshalling, -5),
    (TreeError::Unimplemented, -6),
    (TreeError::BadArguments, -8),
    (TreeError::NoNode, -101),
    (TreeError::NoAuth, -102),
    (TreeError::BadVersion, -103),
    (TreeError::NoChildrenForEphemerals, -108),
    (TreeError::NodeExists, -110),
    (TreeError::NotEmpty, -111),
    (TreeError::SessionExpired, -112),
    (TreeError::InvalidAcl, -114),
    (TreeError::SessionMoved, -118),
    (TreeError::QuotaExceeded, -125),
    (TreeError::OutOfOrder, -4),
    (TreeError::ReplyTooLarge, -5),
];

impl TreeError {
    /// ZooKeeper's error code.
    pub fn code(self) -> i32 {
        ERROR_CODES[self as usize].1
    }

    /// The error with this ZooKeeper code, if a tree can return it.
    pub fn from_code(code: i32) -> Option<Self> {
        ERROR_CODES.iter().find(|row| row.1 == code).map(|row| row.0)
    }
}
