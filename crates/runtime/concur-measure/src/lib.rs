//! What a node measures about its clients, its disk and its links, and the form in which the `Measure` call returns it.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.
//!
//! - A [`History`] keeps fifteen minutes of a value, in intervals that are merged as they age.
//! - A [`Recorder`] counts one namespace's requests on one member, as [`Traffic`], and decides which of them are sampled.
//! - A [`Survey`] holds the [`NodeMeasurements`] of all nodes, and [`ClusterMeasurements`] adds the rules of the namespaces.
//!
//! No measurement contains a key, a value, or a hash of either. Time is an argument, so the crate is deterministic.
//!
//! # Memory
//!
//! A namespace without requests in the last fifteen minutes allocates nothing. A busy one keeps at most [`INTERVALS_MAX`] intervals, each
//! with one row of about 0.6 KiB for each of at most [`REGIONS_MAX`] client regions. That is about 35 KiB with clients in one region, and at
//! most 128 MiB for 512 namespaces.

mod cluster;
mod history;
mod latencies;
mod recorder;
mod survey;
mod traffic;

pub use cluster::{ClusterMeasurements, NamespaceRules, describe_alarm};
pub use history::{History, INTERVALS_MAX, Merge, WINDOW_MAX, Window};
pub use latencies::Latencies;
pub use recorder::{LARGE_VALUE_BYTES, Read, Recorder, SampleBudget, Write, WriteSample};
pub use survey::{MemberView, NamespaceMeasurements, NodeMeasurements, RoundTrip, SURVEY_FORMAT, Survey, UnreachableNode};
pub use traffic::{REGION_HEADER, REGIONS_MAX, RegionTraffic, Traffic, WorkloadCounters, is_region_label};
