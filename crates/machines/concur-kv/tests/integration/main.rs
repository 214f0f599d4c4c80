//! Integration tests of the key-value state machine.

mod auth;
mod coordinator_vectors;
mod cross_txn;
mod erasure;
mod etcd_semantics;
mod growth;
mod history;
mod history_model;
mod keyspace;
mod large_responses;
mod locks;
mod model;
mod paged_lists;
mod per_key;
mod purge;
mod retention;
mod revert;
mod stored_index;
mod stored_state;
mod support;
mod value_cache;
