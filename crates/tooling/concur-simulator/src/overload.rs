//! Runs with floods, slow links, slow disks, CPU quotas and a follower that is cut off from its leader.
//!
//! [`run`](run()) describes their phases.

mod analysis;
mod clients;
mod cut_link;
mod generator;
pub(crate) mod measurements;
mod phases;
mod run;
pub(crate) mod schedule;

pub use measurements::Measurements;
pub use run::{record, run, trace};
pub use schedule::{ClosedLoop, Degradation, Flood, OverloadSchedule, Scope};
