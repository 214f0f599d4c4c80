//! Finds the consensus protocol, placement, quorums and leader that serve a workload best, and the crossovers at which the recommendation
//! changes.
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
//! # Where to start
//!
//! Each item in this table has an example.
//!
//! | to | use |
//! | --- | --- |
//! | search for the best system | [`Search::run`] |
//! | draw its runs, or write the report | [`Comparison`] |
//! | read the recommendation as owned data, which implements `Serialize` | [`SearchResult`] |
//! | improve a running cluster, from its measurements | [`advice`] |
//!
//! # How a search works
//!
//! 1. **Closed forms** ([`rank_candidates`]) evaluate every placement, strategy, quorum and leader from network latency alone. A
//!    search first adds the most useful other regions of the provider.
//! 2. **The simulator** runs the real protocols for the best candidates of each protocol family: healthy, and under their worst configured
//!    fault. In successive halving, the top half is rerun with more seeds. Thrifty fan-out is tried last. Each other namespace is then
//!    placed in the same way.
//! 3. **Curves** ([`Curve`]) vary one parameter. A [`Crossover`], where two lines cross, is reported only if runs at half and at twice its value confirm it.
//!
//! Candidates are ranked by the [`score()`] of the scenario's [objective](concur::Objective). Each [`Departure`] from Raft with three voters
//! and majorities must gain noticeably over the best system without it, and any change over today's system. Its rivals are reported as
//! [`RankedSystem`]s, and the simplest, the fastest and the cheapest system as [`Pick`]s. The same seed gives the same results.
//!
//! A namespace keeps the execution, the volume and the quorums that the scenario states, and its candidates are ranked with them.
//!
//! Out of scope: rendering (`concur-viz`), the catalog of regions and running the chosen system ([`concur`]).

pub mod advice;
mod model;
mod output;
mod search;

pub use model::areas::area_finding;
pub use model::candidate::Candidate;
pub use model::cost::MonthlyCost;
pub use model::demonstration::{Demonstration, Transcript, demonstrate};
pub use model::distribution::Sample;
pub use model::fault::Fault;
pub use model::objective::objective_value;
pub use model::parallel::Progress;
pub use model::placements::{RankedCandidate, rank_candidates};
pub use model::region_table::{REGIONS_MAX, RegionTable, normalize_site_name};
pub use model::search_space::{SearchSpace, score};
pub use model::trial::{Conditions, Trial, build_load, run_trial};
pub use output::commands::{ClusterCommands, NamespaceCommands};
pub use output::file_edit::EditError;
pub use output::report::{FIGURES, needs_figure};
pub use output::requirements::Requirements;
pub use output::search_result::{RankedSystem, SearchResult, VerdictTable};
pub use search::candidate_result::CandidateResult;
pub use search::choice::DepartureKind;
pub use search::comparison::Comparison;
pub use search::curve::{Axis, Crossover, Curve, Metric};
pub use search::departures::Departure;
pub use search::evaluation::Evaluation;
pub use search::layout::SizedKeyspace;
pub use search::picks::{Pick, PickLabel};
pub use search::result::{Answer, BaselineGain, LatencySummary, Recommendation, RecommendedTimeouts, RegionLatency, ResultRow};
pub use search::spread::Spread;
pub use search::steps::Search;
pub use search::successive_halving::SearchError;
pub use search::topology::add_topology;

/// An example scenario: five regions, and the loss of the largest.
pub const EXAMPLE: &str = include_str!("example.toml");
