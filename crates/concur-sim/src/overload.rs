//! Runs with floods, slow links, slow disks, CPU quotas and a follower that is cut off from its leader.
//!
//! An [`OverloadSchedule`] adds limited resources and open-loop clients to an ordinary [`Schedule`](crate::Schedule), with the timeouts
//! and limits of a real node. All safety checkers of an ordinary run apply. Every run has the same phases:
//!
//! | time | phase |
//! | --- | --- |
//! | 3 s | a lease is granted, and is renewed from then on. A few *planned writes* measure the cost of a write without overload |
//! | 6 s | the *disturbance*: any of a [`Flood`], a [`ClosedLoop`] and a [`Degradation`] |
//! | afterwards | recovery: the run continues until every member has served at normal latency for two seconds |
//!
//! Each member has a *quiet client*, which writes and reads five times per second. [`Measurements`] lists the limits that a run must meet.
//!
//! ```no_run
//! use concur_sim::overload::{self, OverloadSchedule};
//! use concur_sim::{Options, Verdict};
//!
//! let options = Options::new(concur_decision::registry()[0]);
//! let (outcome, measurements) = overload::run(&OverloadSchedule::generate(&options, 7));
//! assert_eq!(outcome.verdict, Verdict::Valid, "{measurements}");
//! ```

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
