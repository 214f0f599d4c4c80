//! The state of a command that is [applied in slices](crate::incremental_apply).

use crate::LeaseId;
use crate::command::{Command, DeleteRange, DueLease, Op, Txn};
use crate::erasure::Removal;
use crate::reply::{DeleteReply, OpReply};
use std::collections::{VecDeque, btree_set};

/// A partially applied command.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) command: Command,
    /// The branches that a transaction takes.
    pub(crate) branch_path: Vec<bool>,
    pub(crate) steps: VecDeque<Step>,
    /// The replies of the finished operations, without their nesting.
    pub(crate) replies: Vec<OpReply>,
    pub(crate) expired_lease_ids: Vec<LeaseId>,
}

#[derive(Debug)]
pub(crate) enum Step {
    /// The transactions whose branches are not chosen yet, with their remaining compares. The last comes first.
    ChooseBranches(Vec<Txn>),
    /// Checks the operations on the chosen path, and adds a step for each.
    PlanOps,
    Op(Op),
    /// The remainder of a range, and the reply so far.
    DeleteRange(DeleteRange, DeleteReply),
    /// Revokes a lease if it is due at this logged time.
    ExpireLease(DueLease, u64),
    /// The remaining keys of a revoked lease.
    DeleteLeaseKeys(btree_set::IntoIter<Box<[u8]>>),
    /// Closes the revision of an erasure's deletes, and begins to remove the history of its keys.
    BeginErasure,
    /// Removes the versions of the erased keys.
    RemoveVersions(Removal),
    /// Removes the compacted versions.
    FinishCompaction,
    /// With per-key ordering, removes the tombstones from this key on.
    PurgeTombstones(Vec<u8>),
}
