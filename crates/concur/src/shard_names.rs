//! Short messages about a keyspace's shards, for Concur's own programs.

pub use concur_directory::shard_names::{fold_shard_messages, join_namespaces, keyspace_of_shard};
