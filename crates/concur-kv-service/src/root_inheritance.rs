//! In a protected cluster, a new store begins with auth enabled and with the `root` password of the primary one.

use crate::{StoreHandle, StoreRequestError};
use bytes::Bytes;
use concur_core::Wire;
use concur_kv::{AuthCommand, Command, Kv};
use concur_node::handle::Level;
use std::time::Instant;

/// The name of the user and of the role that administer a store.
const ROOT: &str = "root";

impl StoreHandle {
    /// The commands that give a new store this one's `root` and enable its auth; none if auth is disabled here. They carry no user, so a
    /// repetition fails once auth is enabled.
    ///
    /// # Errors
    ///
    /// Fails if this store cannot be read linearizably before `deadline`.
    pub async fn protection_commands(&self, deadline: Instant) -> Result<Vec<Bytes>, StoreRequestError> {
        let read_root =
            |kv: &Kv| kv.auth().user(ROOT).filter(|_| kv.auth().is_enabled()).map(|root| (root.password.clone(), root.no_password));
        let Some((password, no_password)) = self.read(Level::Strong, self.metadata_footprint(), deadline, read_root).await? else {
            return Ok(Vec::new());
        };
        let commands = [
            AuthCommand::UserAdd { name: ROOT.into(), password, no_password },
            AuthCommand::RoleAdd { name: ROOT.into() },
            AuthCommand::UserGrantRole { name: ROOT.into(), role: ROOT.into() },
            AuthCommand::Enable,
        ];
        Ok(commands.map(|command| Command::Auth(command).to_bytes()).into())
    }
}
