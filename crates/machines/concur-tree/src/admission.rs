//! The limits that a member checks before it proposes an operation. A logged command is applied whether or not it meets them.

use crate::{Identity, NodeKind, Operation, SessionId, Tree, TreeError, Write, acl};

/// The limit on the entries of an expanded ACL. Every access to the node, and every event for each watcher, checks them.
const ACL_ENTRIES_MAX: usize = 4096;
/// The limit on all expanded ACLs of one operation, counting [`ACL_ENTRY_OVERHEAD_BYTES`] for each entry.
const OPERATION_ACL_BYTES_MAX: usize = 16 << 20;
const ACL_ENTRY_OVERHEAD_BYTES: usize = 64;
/// The limit on a session's ephemeral nodes, which are deleted in one step.
const SESSION_EPHEMERALS_MAX: usize = 250_000;
/// The quota does not count a node's fixed memory. So a tree has at most one node for this much of its quota, or [`NODE_LIMIT_MIN`].
const QUOTA_BYTES_PER_NODE: u64 = 64;
const NODE_LIMIT_MIN: u64 = 1 << 16;

impl Tree {
    /// Checks that an operation may be proposed. It expands nothing.
    ///
    /// # Errors
    ///
    /// [`TreeError::InvalidAcl`] if its ACLs are too large, and [`TreeError::QuotaExceeded`] if the tree or the session would have too
    /// many nodes.
    pub fn check_limits(&self, operation: &Operation, identities: &[Identity], session: Option<SessionId>) -> Result<(), TreeError> {
        let writes = match operation {
            Operation::Write(write) => std::slice::from_ref(write),
            Operation::Multi(writes) => writes,
            Operation::Read(_) | Operation::Sync | Operation::CloseSession => return Ok(()),
        };
        let mut total_bytes = 0;
        for write in writes {
            let (Write::Create { acl, .. } | Write::SetAcl { acl, .. }) = write else { continue };
            let (entry_count, bytes) = acl::expanded_size(acl, identities);
            total_bytes += bytes + entry_count * ACL_ENTRY_OVERHEAD_BYTES;
            if entry_count > ACL_ENTRIES_MAX || total_bytes > OPERATION_ACL_BYTES_MAX {
                return Err(TreeError::InvalidAcl);
            }
        }
        let create_count = writes.iter().filter(|write| matches!(write, Write::Create { .. })).count();
        let nodes_max = (self.settings().quota_bytes / QUOTA_BYTES_PER_NODE).max(NODE_LIMIT_MIN);
        if create_count > 0 && (self.nodes.len() + create_count) as u64 > nodes_max {
            return Err(TreeError::QuotaExceeded);
        }
        let new_count = writes.iter().filter(|write| matches!(write, Write::Create { kind: NodeKind::Ephemeral, .. })).count();
        match session.filter(|_| new_count > 0).and_then(|id| self.sessions.by_id.get(&id)) {
            Some(session) if session.ephemerals.len() + new_count > SESSION_EPHEMERALS_MAX => Err(TreeError::QuotaExceeded),
            _ => Ok(()),
        }
    }
}
