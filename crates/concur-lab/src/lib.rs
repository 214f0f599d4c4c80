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
//! 3. **Curves** ([`Curve`]) vary one parameter. A [`Crossover`] is reported only if runs at half and at twice its value confirm it.
//!
//! Candidates are ranked by the [`score()`] of the scenario's [objective](concur::Objective). Each [`Departure`] from Raft with three voters
//! and majorities must gain noticeably over the best system without it, and any change over today's system. The simplest, the fastest and
//! the cheapest system are reported too, as [`Pick`]s. The same seed gives the same results.
//!
//! A namespace keeps the execution, the volume and the quorums that the scenario states, and its candidates are ranked with them.
//!
//! Out of scope: rendering (`concur-viz`), the catalog of regions and running the chosen system ([`concur`]).

pub mod advice;
mod areas;
mod baseline;
mod candidate;
mod candidate_result;
mod captioned;
mod choice;
mod client_places;
mod closed_forms;
mod cluster_kind;
mod commands;
mod comparison;
mod cost;
mod curve;
mod demonstration;
mod departures;
mod deployment;
mod design;
mod distribution;
mod downscale;
mod evaluation;
mod fault;
mod file_edit;
mod layout;
mod namespaces;
mod neighbours;
mod node_list;
mod objective;
mod observers;
mod own_formula;
mod parallel;
mod picks;
mod placements;
mod probes;
mod quorum_choices;
mod region_names;
mod region_table;
mod report;
mod requirements;
mod result;
mod search;
mod search_result;
mod search_space;
mod spread;
mod successive_halving;
mod survival;
mod text;
mod timeouts;
mod trial;
mod verdict;
mod volume;
mod volume_choice;
mod warnings;
mod zones;

pub use areas::area_finding;
pub use candidate::Candidate;
pub use candidate_result::CandidateResult;
pub use choice::DepartureKind;
pub use commands::{ClusterCommands, NamespaceCommands};
pub use comparison::Comparison;
pub use cost::MonthlyCost;
pub use curve::{Axis, Crossover, Curve, Metric};
pub use demonstration::{Demonstration, Transcript, demonstrate};
pub use departures::Departure;
pub use distribution::Sample;
pub use evaluation::Evaluation;
pub use fault::Fault;
pub use file_edit::EditError;
pub use layout::SizedKeyspace;
pub use objective::objective_value;
pub use parallel::Progress;
pub use picks::{Pick, PickLabel};
pub use placements::{RankedCandidate, rank_candidates};
pub use region_table::{REGIONS_MAX, RegionTable, add_topology, normalize_site_name};
pub use report::{FIGURES, needs_figure};
pub use requirements::Requirements;
pub use result::{Answer, BaselineGain, LatencySummary, Recommendation, RecommendedTimeouts, RegionLatency, ResultRow};
pub use search::Search;
pub use search_result::{SearchResult, VerdictTable};
pub use search_space::{SearchSpace, score};
pub use spread::Spread;
pub use successive_halving::SearchError;
pub use trial::{Conditions, Trial, build_load, run_trial};

/// An example scenario: five regions, and the loss of the largest.
pub const EXAMPLE: &str = include_str!("example.toml");
