//! The strategies of the first release. The list is fixed: a new protocol is added only to the registry.

/// The strategies that every release knows. A member that met any other in a configuration would stop.
pub const FIRST_STRATEGIES: [&str; 6] = ["raft", "multipaxos", "paxos", "mencius", "fastpaxos", "epaxos"];

/// The feature level from which a group may switch to any other strategy.
pub(crate) const LATER_STRATEGY_LEVEL: u32 = 4;

/// The strategy of the directory's group. Its founders derive the first configuration independently, so this never changes.
pub(crate) const DIRECTORY_STRATEGY: &str = "raft";
