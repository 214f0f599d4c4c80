//! The requests and replies of the key-value store, which has the semantics of etcd v3.
//!
//! A [`Store`](crate::Store) writes with [`Put`], [`DeleteRange`] and [`Txn`], and reads with [`RangeQuery`].

// Every name here is a promise to users, so add one only if a public signature or the manual needs it.
// The hidden names keep released programs and Concur's own programs compiling.

pub use concur_kv::{
    Access, Account, Alarm, AlarmKind, Answer, AuthCommand, AuthRevision, AuthStatus, Command, Compare, DeleteRange, DeleteReply, DueLease,
    HashAnswer, KeyValue, KvError, LeaseAnswer, LeaseId, Op, OpReply, Permission, Put, PutReply, Query, RangeAnswer, RangeQuery, Relation,
    Reply, Revision, SortOrder, SortTarget, Status, Target, Txn, TxnReply,
};

#[doc(hidden)]
pub use concur_kv::{
    Asker, Assigned, AssignedToken, Auth, AutoCompaction, Config, Kv, LEASE_TTL_MAX_S, LazyRange, Ordering, Oversized, Portable,
    PortableAuth, PortableEntry, PortableLease, PortableSummary, PortableVersion, QUOTA_BYTES, RESPONSE_BYTES_MAX, ROOT, Record, Retention,
    RevisionBump, RevisionChanges, Role, StoredValue, TXN_OPS_MAX, User, check, check_query, check_range, check_txn, command_as,
    command_with_account, footprint, image_summary, query_as, query_with_account, state_summary, ttl_least_s, ttl_min_s,
    write_successor_state,
};

/// The parts and states of transactions across stores.
pub mod cross_txn {
    pub use concur_kv::cross_txn::{CopyTarget, CrossError, PartResult, StoreId, TxnId, check_part_size};

    #[doc(hidden)]
    pub use concur_kv::cross_txn::{
        Age, Coordinator, CrossCommand, CrossReply, CrossStatus, Cut, CutError, CutStep, DELETED_KEYS_MAX, Decision, FENCE_STATE_KEY,
        Fence, FenceState, Guard, Inquiry, InquiryAnswer, LARGE_PART_LEVEL, PART_ENTRIES_MAX, PartState, PreparedPart, Resolver,
        ResolverAction, ResolverOptions, SHARD_STATE_KEY, SNAPSHOT_LEVEL, STORES_MAX, Step, TURN_WAIT_MAX, TrackedPart, TrackedValue, Turn,
        TxnOutcome, Vote, all_keys, all_keys_exclusively, check_part, is_large_part, is_omitted_from_export,
    };
}

/// The routes and shards of a keyspace.
pub mod keyspace {
    pub use concur_kv::keyspace::WatchCursor;

    #[doc(hidden)]
    pub use concur_kv::keyspace::{
        ForeignKey, KeyspaceMap, RangeMerge, Route, RoutingError, ShardAssignment, ShardRange, hash_tag, shard_index,
    };
}

/// The values of locks and elections.
pub mod lock {
    pub use concur_kv::lock::{Claim, InvalidSequencer, Leader, LockMode, Sequencer, Wakeup};

    #[doc(hidden)]
    pub use concur_kv::lock::{AcquireCall, Acquisition, ClaimSearch, LeaderSearch, Progress};
}

/// Erasures with a deadline, which share a later purge of the history.
#[doc(hidden)]
pub mod purge {
    pub use concur_kv::purge::{
        ErasureCommand, ErasureQueue, ErasureReply, ErasureRequest, PURGE_LEVEL, QueueStatus, QueuedErasure, Selection, queued_revision,
    };
}

/// The parts of a store's size.
#[doc(hidden)]
pub mod usage {
    pub use concur_kv::usage::{SizeScan, leading_segments, lease_bytes, transaction_bytes};
}
