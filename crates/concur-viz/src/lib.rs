//! Charts of consensus performance, and the HTML report that contains them.
//!
//! # Where to start
//!
//! Each of these has an example.
//!
//! 1. A [`Picture`] is one figure: plain data that provides a question, an answer that is read off the data, and a drawing. [`svg`]
//!    and [`html`] render it alone.
//! 2. A [`Page`] renders several pictures as one self-contained report.
//! 3. A [`Unit`] formats the values of an [`Axis`].
//!
//! # The pictures
//!
//! `examples/report.rs` draws each of them. Most of the other items are their fields.
//!
//! | picture | shows |
//! | --- | --- |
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
//!
//! **The first item of a list is the recommended one.** This holds for candidates, lines, rows and strategies: an answer gives values of
//! the first, and leaves comparisons to the drawing. A name has one colour and one dash pattern throughout a [`Page`], and the
//! first name has the solid line.
//!
//! Any numbers and any text are accepted. Missing and non-finite values are omitted or labelled, and text is escaped. The output is
//! deterministic and needs no scripts, network access or bundled fonts.
//!
//! Simulation, measurement, ranking, file input and animation are out of scope.

pub use concur_charts::{Axis, Line, Page, Palette, Picture, Row, Section, Unit, html, svg};
pub use concur_charts::{Candidate, Crossing, Crossovers, LoadCurve, ParetoFront, RegionLatencies, TailLatency, ValidationCurve};
pub use concur_charts::{FaultTimeline, Loss, LossMatrix, Message, Outcome, ReadLevels, RegionReads, SequenceDiagram, Span};
