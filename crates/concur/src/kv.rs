//! The commands, queries and replies of the key-value store, which has the semantics of etcd v3.
//!
//! [`Kv`] is the store's state machine. It applies a [`Command`] and returns a [`Reply`], and it serves a [`Query`] with an [`Answer`].
//! A program reaches a running store through [`Store`](crate::Store).

// Every name here is a promise to users, so add one only if a public signature or the manual needs it.
// The hidden names keep released programs and Concur's own programs compiling.

pub use concur_kv::{
    Access, Account, Alarm, AlarmKind, Answer, AssignedToken, Auth, AuthCommand, AuthRevision, AuthStatus, Command, Compare, Config,
    DeleteRange, DeleteReply, DueLease, HashAnswer, KeyValue, Kv, KvError, LazyRange, LeaseAnswer, LeaseId, Op, OpReply, Ordering,
    Oversized, Permission, Put, PutReply, Query, RangeAnswer, RangeQuery, Record, Relation, Reply, Retention, Revision, RevisionChanges,
    Role, SortOrder, SortTarget, Status, StoredValue, Target, Txn, TxnReply, User,
};

#[doc(hidden)]
pub use concur_kv::{
    Asker, Assigned, AutoCompaction, LEASE_TTL_MAX_S, Portable, PortableAuth, PortableEntry, PortableLease, PortableSummary,
    PortableVersion, QUOTA_BYTES, RESPONSE_BYTES_MAX, ROOT, RevisionBump, TXN_OPS_MAX, check, check_query, check_range, check_txn,
    command_as, command_with_account, footprint, image_summary, query_as, query_with_account, state_summary, ttl_least_s, ttl_min_s,
    write_successor_state,
};

/// The parts and states of transactions across stores.
pub mod cross_txn {
    pub use concur_kv::cross_txn::{
        Age, CopyTarget, CrossError, CrossStatus, Fence, FenceState, PartState, PreparedPart, StoreId, TxnId, Vote,
    };

    #[doc(hidden)]
    pub use concur_kv::cross_txn::{
        Coordinator, CrossCommand, CrossReply, Cut, CutError, CutStep, DELETED_KEYS_MAX, Decision, FENCE_STATE_KEY, Guard, Inquiry,
        InquiryAnswer, LARGE_PART_LEVEL, PART_ENTRIES_MAX, PartResult, Resolver, ResolverAction, ResolverOptions, SHARD_STATE_KEY,
        SNAPSHOT_LEVEL, STORES_MAX, Step, TURN_WAIT_MAX, TrackedPart, TrackedValue, Turn, TxnOutcome, all_keys, all_keys_exclusively,
        check_part, check_part_size, is_large_part, is_omitted_from_export,
    };
}

/// The routes and shards of a keyspace.
pub mod keyspace {
    pub use concur_kv::keyspace::{ForeignKey, ShardAssignment};

    #[doc(hidden)]
    pub use concur_kv::keyspace::{KeyspaceMap, RangeMerge, Route, RoutingError, ShardRange, WatchCursor, hash_tag, shard_index};
}

/// The values of locks and elections.
#[doc(hidden)]
pub mod lock {
    pub use concur_kv::lock::{
        AcquireCall, Acquisition, Claim, ClaimSearch, InvalidSequencer, Leader, LeaderSearch, LockMode, Progress, Sequencer, Wakeup,
    };
}

/// Erasures with a deadline, which share a later purge of the history.
pub mod purge {
    pub use concur_kv::purge::{ErasureQueue, ErasureRequest, QueueStatus, QueuedErasure, Selection};

    #[doc(hidden)]
    pub use concur_kv::purge::{ErasureCommand, ErasureReply, PURGE_LEVEL, queued_revision};
}

/// The parts of a store's size.
#[doc(hidden)]
pub mod usage {
    pub use concur_kv::usage::{SizeScan, leading_segments, lease_bytes, transaction_bytes};
}
