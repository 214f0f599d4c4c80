//! Describe a replicated system as one value. Then compare its protocols, run it, and change it while it serves.
//!
//! ```
//! use concur::{DecisionMaking, System};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let system = System::in_regions(["ireland", "tokyo", "virginia"]);
//!     println!("{}", system.compare([DecisionMaking::RAFT, DecisionMaking::EPAXOS])?);
//!     let cluster = system.concur().await?;
//!     cluster.store_at("tokyo")?.put("hello", "world").await?;
//!     cluster.switch(DecisionMaking::EPAXOS).await?;
//!     Ok(())
//! }
//! ```
//!
//! # Where to start
//!
//! Most programs need only these items. Each has an example.
//!
//! | to | use |
//! | --- | --- |
//! | describe a system | [`System`], from [`System::in_regions`] or [`System::from_toml`] |
//! | add stores and trees with their own protocols | [`Namespace`] |
//! | find mistakes | [`System::validate`] |
//! | predict the latency of each protocol | [`System::compare`] |
//! | run all members in this process | [`System::concur`], which returns a [`Cluster`] |
//! | put, get, delete and watch | [`Store`], from [`Cluster::store_at`] |
//! | change the protocol | [`Cluster::switch`] |
//! | change namespaces, voters, quorums and settings | [`Cluster::apply`] |
//! | review such a change without a cluster | [`plan`] |
//! | replicate your own state machine | [`typed::Machine`] |
//! | start it, or one member for each process | [`Builder`] |
//! | follow a member's leader and role | [`RunningMember`] |
//!
//! The other items are the fields of these, their errors, and lower levels such as the byte-level [`StateMachine`] and its [`Handle`].
//! An error that `main` returns prints as text. A mistake in a system has a code, which [`explain()`] describes.
//!
//! # Other crates and features
//!
//! `concur-client` connects to a cluster, and adds retries, leases, locks and transactions. `concur-sim` checks a state machine or a
//! protocol in a simulator. `concur-lab` searches for the best system for a [`Scenario`].
//!
//! An application that runs all members over `Network::InProcess` does not need the `serve` feature. `default-features = false` omits HTTP,
//! TLS and gRPC, which account for most of the build.

mod aliases;
pub mod apply;
mod builder;
mod byte_machine;
mod cluster;
mod cluster_changes;
mod cluster_error;
mod comparison;
pub mod directory;
mod explanations;
mod finding;
mod group_observer;
mod group_spec;
mod keyspace;
mod known_strategies;
mod launch;
mod member_lookup;
mod need;
mod node_address;
#[cfg(feature = "serve")]
mod node_list;
mod node_options;
mod node_settings;
#[cfg(feature = "serve")]
pub mod offline;
mod partial_readiness;
mod placement;
pub mod places;
mod prediction;
mod prices;
#[cfg(feature = "serve")]
mod referral_policy;
pub mod regions;
mod registry;
mod regulation;
mod round_trips;
mod run_error;
mod scenario;
mod schema;
mod security;
mod serialize;
#[cfg(feature = "serve")]
mod serve_options;
mod server_plan;
mod settings;
mod spelling;
#[cfg(feature = "serve")]
mod standalone;
mod store;
mod system;
mod toml_reader;
mod toml_writer;
pub mod tree;
pub mod typed;
mod validation;
mod workload_sample;

pub use aliases::*;
pub use apply::{Observed, Plan, plan};
#[cfg(feature = "serve")]
pub use builder::OneMember;
pub use builder::{AllMembers, Builder};
pub use byte_machine::{MachineContext, PrivateDirectory};
pub use cluster::{Cluster, RunningMember, StopReason};
pub use cluster_error::ClusterError;
pub use comparison::Comparison;
pub use concur_core::{ApplyContext, Change, Consistency, Corrupt, Footprint, Frontier, ReplicaId, Span, StateMachine, Strategy};
pub use concur_core::{ApplyStep, EpochContext, Loader, ReplyNeeds, StateLost, StoredState};
pub use concur_core::{Confirmation, Freshness, HistoryMismatch, Level, ReadToken};
pub use concur_core::{parse_duration, parse_size};
pub use concur_decision::{Ballots, Classic, DecisionMaking, Leadership, Optimistic};
#[cfg(feature = "serve")]
pub use concur_http::{HttpRules, ServeLimits};
pub use concur_kv as kv;
pub use concur_kv::{Kv, KvError, Retention};
pub use concur_kv_service::ETCD_VERSION;
#[cfg(feature = "serve")]
pub use concur_kv_service::auth::AuthOptions;
pub use concur_network::Fanout;
pub use concur_node::handle::{
    Answer, ClientId, GroupStatus, Handle, Level as ReadLevel, MemberState, MemberStatus, ReadOptions, ReconfigureError, Refused, Reply,
    Session, SnapshotSource, Stamp, TokenRefused,
};
pub use concur_node::{GroupView, NodeError};

#[doc(hidden)]
pub use concur_directory::shard_names;
#[cfg(feature = "serve")]
pub use concur_tls::InProcessEndpoint;
pub use concur_tls::{TlsError, TlsOptions, TlsPolicy, Version};
pub use explanations::{Explanation, explain, explanations};
pub use finding::{Finding, Location, Severity, ValidationError};
pub use group_observer::GroupObserver;
pub use keyspace::{Keyspace, Route};
pub use known_strategies::{all_strategies, find, strategies};
pub use need::{Need, WriteMethod};
#[cfg(feature = "serve")]
pub use node_list::NodeList;
pub use node_options::NodeOptions;
pub use prediction::{FailureOutcomes, Latency, Prediction};
pub use prices::Prices;
pub use registry::Registry;
pub use regulation::Regulation;
pub use round_trips::{RoundTrip, RoundTripSource, RoundTrips};
pub use run_error::RunError;
pub use scenario::{
    Api, Bandwidth, Candidates, Design, FailureDomain, FailureScenario, Feature, NamespaceScenario, Objective, Scenario, Workload,
};
pub use security::Security;
#[cfg(feature = "serve")]
pub use serve_options::ServeOptions;
pub use settings::Setting;
pub use store::{ReadResponse, Store, StoreError, TokenError};
pub use system::{
    Execution, Goals, Limits, Link, Member, Namespace, NamespaceKind, Network, Order, PeerManagement, Quorums, Region, System, Timeouts,
    Transport,
};
pub use toml_reader::Document;
pub use validation::{REQUEST_BYTES_MAX, Report};

/// Group membership and online reconfiguration; see [`Handle::reconfigure`].
pub mod membership {
    pub use concur_peers::{Change, ChangeError, Configuration, Member, Newcomer, Outcome, Role};
}

#[cfg(feature = "serve")]
#[doc(hidden)]
pub use concur_node::{log_loss, restart_risk};
#[cfg(feature = "serve")]
pub use concur_server::{RootResetError, reset_root_password};

#[cfg(feature = "serve")]
#[doc(hidden)]
pub mod saved_files {
    pub use concur_backup::files::{Access, PendingDirectory, PendingFile, StagingArea, write_report};
}

/// The options with which a member serves trees to ZooKeeper's clients.
pub mod zookeeper {
    pub use concur_tree::Settings;
    pub use concur_tree_service::{EnsembleServer, TreeOptions};
    pub use concur_zookeeper::{SaslUsers, ServerConfig};
}

/// Watches on a store; see [`Store::watch`].
pub mod watch {
    #[doc(hidden)]
    pub use crate::store::WatchStream as Watching;
    pub use crate::store::{Watch, WatchError, WatchStream};
    pub use concur_kv_service::watch::KeyChange;
}

/// Runs the README's example as a doctest.
#[doc = include_str!("../../../README.md")]
#[cfg(doctest)]
pub struct Readme;

/// Runs the example of the embedding guide as a doctest.
#[doc = include_str!("../../../docs/build/embedding.md")]
#[cfg(doctest)]
pub struct Embedding;
