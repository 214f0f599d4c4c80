//! The requests and replies of the key-value store, which has the semantics of etcd v3.
//!
//! A [`Store`](crate::Store) writes with [`Put`], [`DeleteRange`] and [`Txn`], and reads with [`RangeQuery`].

// Every name here is a promise to users, so add one only if a public signature or the manual needs it.

pub use concur_kv::{
    Access, Account, Alarm, AlarmKind, Answer, AuthCommand, AuthRevision, AuthStatus, Command, Compare, DeleteRange, DeleteReply, DueLease,
    HashAnswer, KeyValue, KvError, LeaseAnswer, LeaseId, Op, OpReply, Permission, Put, PutReply, Query, RangeAnswer, RangeQuery, Relation,
    Reply, Revision, SortOrder, SortTarget, Status, Target, Txn, TxnReply,
};

/// The parts and states of transactions across stores.
pub mod cross_txn {
    pub use concur_kv::cross_txn::{CopyTarget, CrossError, PartResult, StoreId, TxnId, check_part_size};
}

/// The routes and shards of a keyspace.
pub mod keyspace {
    pub use concur_kv::keyspace::WatchCursor;
}

/// The values of locks and elections.
pub mod lock {
    pub use concur_kv::lock::{Claim, InvalidSequencer, Leader, LockMode, Sequencer, Wakeup};
}
