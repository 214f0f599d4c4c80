//! Charts of consensus performance, and the HTML report that contains them.
//!
//! A *picture* is one figure of a report: a plain data structure that implements [`Picture`]. It provides a question, a one-sentence answer
//! computed from the data, and a drawing:
//!
//! ```
//! use concur_viz::{Picture, RegionLatencies, Row};
//!
//! let picture = RegionLatencies {
//!     regions: vec!["virginia".into(), "tokyo".into()],
//!     rows: vec![Row::new("epaxos", [72.0, 152.0]), Row::new("multipaxos", [72.0, 225.0])],
//! };
//! assert_eq!(picture.question(), "What latency does each region see?");
//! println!("{}", picture.answer());
//! assert!(concur_viz::svg(&picture).contains("<svg"));
//! ```
//!
//! | picture | shows |
//! | --- | --- |
//! | [`Map`] | the locations of clients, replicas and quorums |
//! | [`NamespaceMaps`] | the same for each namespace, with the latency of its clients |
//! | [`TextTable`] | a verdict, with a row for each namespace |
//! | [`SystemTable`] | a few systems side by side |
//! | [`LatencyBars`] | the clients who gain and lose against another system |
//! | [`Inputs`], [`RoundTripTable`] | the resolved scenario and round-trip times |
//! | [`Listing`] | commands to copy |
//! | [`ParetoFront`] | candidates by mean latency when healthy, mean latency after a failure, and cost |
//! | [`Crossovers`] | where another strategy becomes the best |
//! | [`RegionLatencies`] | latency by client region |
//! | [`TailLatency`] | the tail of the latency distribution |
//! | [`FaultTimeline`] | throughput during a fault |
//! | [`LoadCurve`] | latency against throughput |
//! | [`SequenceDiagram`] | the messages and critical path of one write |
//! | [`ValidationCurve`] | the effect of one setting |
//! | [`LossMatrix`] | which region failures stop reads or writes |
//! | [`ReadLevels`] | the latency and staleness of weaker reads in each region |
//! | [`Residency`] | the regions in which a namespace is or has been stored |
//!
//! **The first item of a list is the recommended one.** This holds for candidates, lines, rows and strategies: an answer describes the
//! first and compares the others with it. A name has one colour and one dash pattern throughout a [`Page`], and the
//! first name has the solid line.
//!
//! Any numbers and any text are accepted. Missing and non-finite values are omitted or labelled, and text is escaped. The output is
//! deterministic and needs no scripts, network access or bundled fonts.
//!
//! Simulation, measurement, ranking, file input and animation are out of scope.

mod annotated;
mod canvas;
mod chart;
mod cluster_map;
#[doc(hidden)]
pub mod console;
mod crossovers;
mod fault_timeline;
mod inputs;
mod latency_bars;
mod latency_history;
mod listing;
mod load_curve;
mod loss_matrix;
mod map;
mod namespace_maps;
mod page;
mod palette;
mod pareto_front;
mod picture;
mod projection;
mod read_levels;
mod region_latencies;
mod residency;
mod scale;
mod sequence_diagram;
mod stylesheet;
mod system_table;
mod table;
mod tail_latency;
mod text;
mod text_table;
mod unit;
mod validation_curve;

#[cfg(test)]
mod tests;

pub use annotated::Annotated;
pub use crossovers::{ConfirmedCrossovers, Crossing, Crossovers};
pub use fault_timeline::{FaultTimeline, Span};
pub use inputs::{Inputs, RoundTripTable};
pub use latency_bars::LatencyBars;
pub use listing::Listing;
pub use load_curve::LoadCurve;
pub use loss_matrix::{Loss, LossMatrix, Outcome};
pub use map::{Map, Site};
pub use namespace_maps::{NamespaceMap, NamespaceMaps};
pub use page::{Page, Section, html, svg, untitled_svg};
pub use palette::{Palette, message_colours};
pub use pareto_front::{Candidate, ParetoFront};
pub use picture::{Line, Picture, Row};
pub use read_levels::{ReadLevels, RegionReads};
pub use region_latencies::RegionLatencies;
pub use residency::{Presence, Residency, ResidencySite};
pub use sequence_diagram::{Message, SequenceDiagram};
pub use system_table::SystemTable;
pub use tail_latency::TailLatency;
pub use text_table::TextTable;
pub use unit::{Axis, Unit};
pub use validation_curve::ValidationCurve;
