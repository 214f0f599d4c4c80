//! Creates the credentials that the directory stores for operators.

use super::{AuthError, TokenSigner};
use bytes::Bytes;
use concur_directory::{Credential, Secret};

/// A credential with this password hash, and a new signing key.
///
/// # Errors
///
/// Fails if the operating system's random number generator does.
pub fn new_credential(password_hash: Bytes) -> Result<Credential, AuthError> {
    Ok(Credential { password_hash: Secret(password_hash), signing_key: Secret(TokenSigner::generate_key()?) })
}
