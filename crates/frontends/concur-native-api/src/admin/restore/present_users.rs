//! A [`UserSource`] reads the users that a restore keeps, from this node's copy of the store that is replaced.

use concur_kv_service::{PresentUsers, StoreHandle};
use concur_node::handle::Level;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How long a read may take. After that, a linearizable one gives way to this member's own state.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

const UNREADABLE: &str =
    "this node cannot read the present users; recover the namespace first, or bring back the saved users with --revive-users";

/// This node's replica of the replaced store, if it runs one. The methods block, so they need a blocking thread of the runtime.
pub(super) struct UserSource(pub(super) Option<StoreHandle>);

impl UserSource {
    /// The present users. A quorum confirms them, if the store has one.
    pub(super) fn read(&self) -> Result<PresentUsers, &'static str> {
        self.read_at(Level::Strong).or_else(|_| self.read_at(Level::Eventual))
    }

    /// Fails if the users differ from an earlier read, so that a long upload does not undo a removal.
    pub(super) fn check_unchanged(&self, earlier: &PresentUsers) -> Result<(), &'static str> {
        let current = if earlier.is_confirmed { self.read()? } else { self.read_at(Level::Eventual)? };
        if current.entries == earlier.entries { Ok(()) } else { Err("users or roles have changed during the upload; repeat the restore") }
    }

    fn read_at(&self, level: Level) -> Result<PresentUsers, &'static str> {
        let store = self.0.as_ref().ok_or(UNREADABLE)?;
        let deadline = Instant::now() + READ_TIMEOUT;
        let read = store.read(level, store.metadata_footprint(), deadline, |kv| kv.auth().state_entries().collect());
        let entries = Handle::current().block_on(read).map_err(|_| UNREADABLE)?;
        Ok(PresentUsers { entries, is_confirmed: level == Level::Strong })
    }
}
