//! In a protected cluster, a new store begins with auth enabled, and its `root` has the password of the operator `root`.
//!
//! In place of a hash, the store holds a *reference*, which frontends resolve at each login. Until every node can do that, a new store gets
//! a copy of the hash.

use crate::{StoreHandle, StoreRequestError};
use bytes::Bytes;
use concur_base::Wire;
use concur_kv::{Auth, AuthCommand, AuthRevision, Command, Kv};
use concur_node::RootHash;
use concur_node::handle::Level;
use std::time::Instant;

/// The name of the user and of the role that administer a store.
pub const ROOT: &str = "root";
/// The stored password of a `root` that refers to the operator's. No password matches it as a hash.
pub const ROOT_REFERENCE: &[u8] = b"$concur$operator";
/// The length of a bcrypt hash.
pub const PASSWORD_HASH_BYTES: usize = 60;

/// The commands that give a new store a `root` by reference, and enable its auth.
pub fn reference_commands() -> Vec<Bytes> {
    commands_for(Bytes::from_static(ROOT_REFERENCE), false)
}

/// Describes the password hash of a store's `root`, if it has one.
pub fn root_hash(auth: &Auth) -> Option<RootHash> {
    let root = auth.user(ROOT).filter(|root| root.password.len() == PASSWORD_HASH_BYTES)?;
    // A token from just after the first command would have ended with any change of the password.
    Some(RootHash::new(&root.password, auth.is_token_valid(ROOT, AuthRevision(AuthRevision::FIRST.0 + 1))))
}

impl StoreHandle {
    /// The commands that give a new store a copy of this one's `root` and enable its auth; none if auth is disabled here.
    ///
    /// # Errors
    ///
    /// Fails if this store cannot be read linearizably before `deadline`.
    pub async fn protection_commands(&self, deadline: Instant) -> Result<Vec<Bytes>, StoreRequestError> {
        let copy_root = |kv: &Kv| {
            let root = kv.auth().user(ROOT).filter(|_| kv.auth().is_enabled());
            root.map(|root| commands_for(root.password.clone(), root.no_password)).unwrap_or_default()
        };
        self.read(Level::Strong, self.metadata_footprint(), deadline, copy_root).await
    }
}

/// The commands carry no user, so a repetition fails once auth is enabled.
fn commands_for(password: Bytes, no_password: bool) -> Vec<Bytes> {
    let commands = [
        AuthCommand::UserAdd { name: ROOT.into(), password, no_password },
        AuthCommand::RoleAdd { name: ROOT.into() },
        AuthCommand::UserGrantRole { name: ROOT.into(), role: ROOT.into() },
        AuthCommand::Enable,
    ];
    commands.map(|command| Command::Auth(command).to_bytes()).into()
}
