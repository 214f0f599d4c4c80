//! The check that keeps clients out of a child of a growth until its parent has opened it.
//!
//! It precedes authentication, because the child has no users yet, and would call a valid password or token wrong. It also precedes the
//! log, because a session would keep the store's refusal as its reply.

use crate::denial::Denial;
use crate::namespaces::Namespaces;
use concur_kv::KvError;
use concur_kv_service::StoreHandle;
use concur_node::GroupEntry;

impl Namespaces {
    /// Checks that this node's replica of a group is no closed child.
    ///
    /// # Errors
    ///
    /// [`KvError::ShardClosed`], after which another member or a later attempt may serve the request.
    pub fn check_open(&self, group: &GroupEntry) -> Result<(), Denial> {
        let Some(state) = group.service::<StoreHandle>().map(StoreHandle::serving_state) else { return Ok(()) };
        if !state.may_be_closed() {
            return Ok(());
        }

        // Before its first import, only the directory knows that a store is a child. An open child is never at the empty revision.
        let is_child = self.directory.local_copy().is_some_and(|directory| directory.is_growth_child(&group.name));
        if is_child || state.growth_phase().is_closed() { Err(KvError::ShardClosed.into()) } else { Ok(()) }
    }
}
