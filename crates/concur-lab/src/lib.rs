//! Finds the consensus protocol, placement, quorums and leader that serve a workload best, and the crossovers at which the answer changes.
//!
//! ```no_run
//! use concur::Scenario;
//! use concur_lab::Search;
//!
//! let scenario = Scenario::from_toml("[clients]\nvirginia = 3\nireland = 2\ntokyo = 1\n")?;
//! let result = Search::new(&scenario)?.replicas([3, 5]).run()?.result();
//! println!("{}", result.verdict.join("\n"));
//! std::fs::write("system.toml", &result.system_toml)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A [`Search`] returns a [`Comparison`] with every run and the pictures; its [`SearchResult`] is owned and implements `Serialize`.
//!
//! 1. **Closed forms** ([`ranked`]) evaluate every placement, strategy, quorum and leader as if only distance took time.
//! 2. **The simulator** runs the real protocols for the best candidates of each kind: healthy, and under their worst configured fault.
//!    The better half continues with more seeds. Each other namespace then gets a strategy and voters among the chosen members.
//! 3. **Curves** ([`Curve`]) vary one parameter. A [`Crossover`] is reported only if runs at half and at twice its value confirm it.
//!
//! Candidates are ranked by their [`score()`]. Within a standard error, the least complex is recommended: fewer replicas, the strategy's
//! own quorums, a leader. The same seed gives the same results.
//!
//! Not here: drawing ([`concur_viz`]), the catalog of regions and running the chosen system ([`concur`]).

mod aliases;
mod candidate;
mod closed_forms;
mod comparison;
mod curve;
mod deployment;
mod distribution;
mod downscale;
mod fault;
mod namespaces;
mod parallel;
mod placements;
mod places;
mod report;
mod result;
mod search;
mod setting;
mod standing;
mod successive_halving;
mod text;
mod trial;
mod verdict;
mod warnings;

pub use aliases::*;
pub use candidate::Candidate;
pub use comparison::Comparison;
pub use curve::{Axis, Crossover, Curve, Measure};
pub use distribution::Sample;
pub use fault::Fault;
pub use parallel::Progress;
pub use placements::{Ranked, ranked};
pub use places::{Places, REGIONS_MAX, add_topology};
pub use report::{FIGURES, PICTURES};
pub use result::{LatencySummary, Recommendation, RegionLatency, ResultRow, SearchResult};
pub use search::Search;
pub use setting::{Setting, score};
pub use standing::Standing;
pub use successive_halving::SearchError;
pub use trial::{Conditions, Trial, load, trial};

/// A scenario to begin with: five regions, and the loss of the largest.
pub const EXAMPLE: &str = include_str!("example.toml");
