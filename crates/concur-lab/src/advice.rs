//! Says what would lower a running cluster's latency, from its own measurements.
//!
//! `concur_client::admin::Admin::measure` returns the [`ClusterMeasurements`], and [`advise`] turns them into [`Advice`]. Nothing here
//! contacts the cluster or changes it.
//!
//! ```
//! use concur_lab::advice::{Scope, advise};
//!
//! # let measurements = concur_lab::advice::ClusterMeasurements::default();
//! for advice in advise(&measurements, Scope::default()).namespaces {
//!     // orders: move the leader to n0: 300 ms becomes 80 ms, a gain of 220 ± 1 ms
//!     println!("{}: {}", advice.namespace, advice.summary);
//!     if let Some(change) = advice.recommendation() {
//!         // concur namespace set orders --lead n0
//!         println!("{}", change.commands.join("\n"));
//!     }
//! }
//! ```
//!
//! Latencies are the means of writes and strong reads, as clients see them. Every [`Alternative`] keeps the order, the number of voters
//! and the allowed regions, and survives as many failures. An [`Autopilot`] decides over successive windows when to move leaders.
//! [`Advice::write_into`] writes the recommendations into a configuration file.

mod advisor;
mod alternatives;
mod autopilot;
mod baseline;
mod endpoints;
mod file;
mod findings;
mod model;
mod profile;
mod report;
mod result;
mod steps;
mod topology;
mod transition;

pub use advisor::{Scope, advise};
pub use alternatives::ChangeKind;
pub use autopilot::{Autopilot, Decision};
pub use concur_measure::ClusterMeasurements;
pub use file::AdvisedFile;
pub use findings::Finding;
pub use result::{Advice, Alternative, ClientLatency, NamespaceAdvice, Verdict};
pub use steps::{Setup, Step};
