//! The commands, queries and replies of the key-value store, which has the semantics of etcd v3.
//!
//! [`Kv`] is the store's state machine. It applies a [`Command`] and returns a [`Reply`], and it serves a [`Query`] with an [`Answer`].
//! A program reaches a running store through [`Store`](crate::Store).

// Every name here is a promise to users, so add one only if a public signature or the manual needs it.

pub use concur_kv::{
    Access, Account, Alarm, AlarmKind, Answer, AssignedToken, Auth, AuthCommand, AuthRevision, AuthStatus, Command, Compare, Config,
    DeleteRange, DeleteReply, DueLease, HashAnswer, KeyValue, Kv, KvError, LazyRange, LeaseAnswer, LeaseId, Op, OpReply, Ordering,
    Oversized, Permission, Put, PutReply, Query, RangeAnswer, RangeQuery, Record, Relation, Reply, Retention, Revision, RevisionChanges,
    Role, SortOrder, SortTarget, Status, StoredValue, Target, Txn, TxnReply, User,
};

/// The parts and states of transactions across stores.
pub mod cross_txn {
    pub use concur_kv::cross_txn::{
        Age, CopyTarget, CrossError, CrossStatus, Fence, FenceState, PartState, PreparedPart, StoreId, TxnId, Vote,
    };
}

/// The routes and shards of a keyspace.
pub mod keyspace {
    pub use concur_kv::keyspace::{ForeignKey, ShardAssignment};
}

/// Erasures with a deadline, which share a later purge of the history.
pub mod purge {
    pub use concur_kv::purge::{ErasureQueue, ErasureRequest, QueueStatus, QueuedErasure, Selection};
}
