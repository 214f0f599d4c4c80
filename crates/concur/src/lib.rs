//! One value that describes a replicated system: validate it, run it, embed it.
//!
//! A [`System`] answers four questions: how messages are sent (`network`), who the members are (`peer_management`), how replicas vote
//! (`decision_making`) and when a decision is final (`execution`). The rest (members, regions, namespaces, timeouts, limits) has
//! defaults that work, so a literal says only what matters:
//!
//! ```
//! use concur::{Leadership, Network, System};
//!
//! let system = System { quorum_size: 3, network: Network::InProcess, decision_making: Leadership::Raft.into(), ..System::default() };
//! let report = system.validate()?;
//! assert_eq!(report.prediction.failures_survived, 1);
//! # Ok::<(), concur::Invalid>(())
//! ```
//!
//! [`System::from_toml`] reads the same value from a file. [`Document`] keeps the places in the file, so every error and
//! warning names its line. Each has a code that [`explain()`] says more about.
//!
//! | to run | call |
//! | --- | --- |
//! | all members in this program | [`System::concur`] |
//! | one of them | [`System::node`] |
//! | your own [`StateMachine`] instead of the key-value store | [`System::concur_with`] |
//!
//! A [`Store`] puts, gets, deletes and watches; a [`Handle`] speaks to a state machine of your own. The package's `examples/` show each.
//!
//! A program that runs all members itself, joined by `Network::InProcess`, needs no feature `serve`: `default-features = false` leaves
//! out HTTP, TLS and gRPC, and most of what there is to build.
//!
//! What is not here: simulating a system, and searching for the best one. [`Scenario`] says what that is looked for; `concur-lab` does it.

#[cfg(feature = "serve")]
mod certificates;
mod check;
mod cluster;
mod explain;
mod finding;
mod predict;
mod read;
pub mod regions;
mod round_trips;
mod run;
mod scenario;
mod security;
#[cfg(feature = "serve")]
mod serve;
mod spelling;
mod store;
mod system;
mod write;

pub use check::{REQUEST_BYTES_MAX, Report};
pub use cluster::{Cluster, Running};
pub use concur_core::{ApplyStep, Loader, ReplyNeeds, StateLost, StoredImage};
pub use concur_core::{At, Change, Consistency, Corrupt, Footprint, Frontier, ReplicaId, Span, StateMachine, Strategy};
pub use concur_core::{Freshness, Level, OtherHistory, ReadToken};
pub use concur_core::{parse_duration, parse_size};
pub use concur_decision::{Ballots, Classic, DecisionMaking, Leadership, Optimistic, find, registry};
pub use concur_kv as kv;
pub use concur_kv::{Kv, KvError, Retention};
pub use concur_network::Volume;
pub use concur_server::ETCD_VERSION;
pub use concur_server::handle::{
    Answer, GroupStatus, Handle, Kept, Level as ReadLevel, MemberStatus, ReadOptions, ReconfigureError, Refused, Reply, Session, Stamp,
    TokenRefused,
};
pub use concur_server::node::{NodeError, NodeOptions};
#[cfg(feature = "serve")]
pub use concur_server::{HttpRules, auth::AuthOptions, offline, serve::ServeLimits};
pub use concur_tls::{Rules, TlsError, TlsOptions, Version};
pub use explain::{Explanation, explain, explanations};
pub use finding::{Finding, Invalid, Place, Severity};
pub use predict::{Latency, Prediction};
pub use read::Document;
pub use round_trips::{RoundTrip, RoundTripSource, RoundTrips};
pub use run::RunError;
#[doc(hidden)]
pub use scenario::FailureScenario as Fear;
pub use scenario::{Api, Bandwidth, Candidates, FailureScenario, Feature, NamespaceScenario, Scenario, Workload};
pub use security::Security;
#[cfg(feature = "serve")]
pub use serve::Serving;
pub use store::{Served, Store, StoreError, TokenError};
pub use system::{
    Execution, Goals, Limits, Link, Member, Namespace, Network, Order, PeerManagement, Quorums, Region, System, Timeouts, Transport,
};

/// Who takes part in a group, and how that is changed while clients run: [`Handle::reconfigure`].
pub mod membership {
    pub use concur_peers::{Change, ChangeError, Configuration, Member, Newcomer, Outcome, Role};
}

/// Watches of a store: [`Store::watch`].
pub mod watch {
    pub use crate::store::{Watch, WatchError, Watching};
    pub use concur_server::watch::KeyChange;
}

/// The README's example, which is tested as it stands there.
#[doc = include_str!("../../../README.md")]
#[cfg(doctest)]
pub struct Readme;

/// That of the manual's first page.
#[doc = include_str!("../../../docs/getting-started.md")]
#[cfg(doctest)]
pub struct GettingStarted;
