//! The new password of `root` in an offline restore or recovery, and the refusals without one. [`UserPolicy`](concur_kv_service::UserPolicy)
//! decides which stores get it.

use super::OfflineError;
use bytes::Bytes;
use concur_base::{ErrorMessage, Remedy};
use concur_kv_service::auth::reproducible_hash;
use std::fmt;
use std::io::{self, BufRead};

/// How much of a password's line is read. A longer line is too long in any case.
const LINE_BYTES_MAX: u64 = 1024;

/// The new password of every `root` that has the operator's password by reference.
#[derive(Clone, PartialEq, Eq)]
pub struct RootPassword(String);

impl RootPassword {
    /// Wraps a password of 1 to 72 bytes, so that debug output omits it.
    pub fn new(password: impl Into<String>) -> Self {
        Self(password.into())
    }

    /// Members that are restored separately need the same hash, so its salt comes from `seed`.
    pub(crate) fn hash(&self, seed: u64) -> Result<Bytes, OfflineError> {
        let hash = reproducible_hash(&self.0, seed).filter(|_| !self.0.is_empty());
        hash.ok_or_else(|| refusal("the password of `root` must have 1 to 72 bytes".into()))
    }
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootPassword(..)")
    }
}

/// Reads a password: the first line, without its byte-order mark. CR and LF both end it, and spaces belong to it.
pub fn read_password_line(input: impl BufRead) -> io::Result<String> {
    let mut text = String::new();
    input.take(LINE_BYTES_MAX).read_line(&mut text)?;
    if text.contains('\0') {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it contains a NUL byte; pass it as UTF-8"));
    }
    Ok(text.trim_start_matches('\u{feff}').split(['\r', '\n']).next().unwrap_or_default().to_owned())
}

/// Fails unless no namespace needs a new password.
pub(crate) fn check_no_references(namespaces: &[String], advice: &str) -> Result<(), OfflineError> {
    if namespaces.is_empty() {
        return Ok(());
    }
    Err(refusal(Remedy::SetRootPassword.with(format!(
        "`root` of {} has the operator's password by reference, but the new cluster would have no protected primary namespace with that \
         password. {advice}",
        namespaces.join(", ")
    ))))
}

pub(super) fn open_cluster_error() -> OfflineError {
    let reason = "the cluster was protected, but its primary namespace has no snapshot, so anybody could administer the new one. Restore \
                  every member with the same new password for the operator `root`, in --root-password or --root-password-stdin";
    refusal(Remedy::SetRootPassword.with(reason))
}

pub(crate) fn refusal(reason: ErrorMessage) -> OfflineError {
    concur_node::io("nothing was changed")(std::io::Error::new(std::io::ErrorKind::InvalidInput, reason)).into()
}
