//! Charts of consensus performance, and the HTML report that contains them.
//!
//! This crate is internal: only the items that `concur-viz` re-exports are stable. That crate's first page lists its pictures, and the rules
//! that every [`Picture`] follows. These pictures are only for the lab and the command line:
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
//! | [`Residency`] | the regions in which a namespace is or has been stored |
//!
//! Simulation, measurement, ranking, file input and animation are out of scope.

mod canvas;
mod chart;
mod cluster_map;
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

pub use crossovers::{Crossing, Crossovers};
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
