//! The errors of authentication.

use crate::handle::StoreRequestError;

/// Why a user could not be identified, or a token or password hash could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The token is malformed, unknown or expired.
    #[error("invalid auth token")]
    InvalidToken,
    /// The password is longer than bcrypt accepts.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// This node has only the public key of its JWTs.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnlyKey,
    /// The queue of passwords to hash or verify is full.
    #[error("too many passwords are waiting to be hashed; retry later")]
    TooManyPasswords,
    /// A queue is full, the node is stopping, or the store could not be read.
    #[error(transparent)]
    Unavailable(#[from] StoreRequestError),
    /// A cryptographic operation failed.
    #[error("{0}")]
    Internal(String),
}
