//! Pictures of what consensus costs, and the report page they stand on.
//!
//! A picture is plain data. Out come the question it answers, the answer as a sentence computed from the data, and a drawing:
//!
//! ```
//! use concur_viz::{Picture, Row, WhoPays};
//!
//! let picture = WhoPays {
//!     regions: vec!["virginia".into(), "tokyo".into()],
//!     rows: vec![Row::new("epaxos", [72.0, 152.0]), Row::new("multipaxos", [72.0, 225.0])],
//! };
//! assert_eq!(picture.question(), "Who pays?");
//! println!("{}", picture.answer());
//! std::fs::write(std::env::temp_dir().join("pays.svg"), concur_viz::svg(&picture))?;
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! | picture | its question |
//! | --- | --- |
//! | [`Map`] | where the clients, the replicas and their quorums are |
//! | [`Inputs`], [`RoundTripTable`] | how the scenario was understood |
//! | [`Front`] | which candidates are worth considering: mean latency when healthy and after a failure, and cost |
//! | [`Crossovers`] | when another strategy becomes the better one |
//! | [`WhoPays`] | how long the clients of each region wait |
//! | [`Tail`] | how slow the slowest operations are |
//! | [`Fault`] | what clients notice when something fails |
//! | [`Knee`] | how much load is carried before clients wait for it |
//! | [`Lanes`] | what one write waits for |
//! | [`ValidationCurve`] | what a setting changes |
//! | [`Losses`] | which losses stop reads or writes |
//! | [`Levels`] | what weaker reads save in each region, and what they miss |
//!
//! **The first of a list is the recommended one.** This holds for candidates, lines, rows and strategies: the sentences speak about the first and compare
//! the others with it. A name is drawn in one colour and one dash on the whole [`Page`].
//!
//! Any numbers and any text may come in. What is not finite, or missing, is left out or named; text stays text. The same data gives the same bytes.
//! The pages and files need no script, no network and no font of their own.
//!
//! What is not here: simulating, measuring and ranking, reading files, and pictures that move.

mod annotated;
mod chart;
mod crossovers;
mod draw;
mod fault;
mod front;
mod grid;
mod inputs;
mod knee;
mod lanes;
mod levels;
mod losses;
mod map;
mod page;
mod palette;
mod picture;
mod scale;
mod style;
mod tail;
mod text;
mod unit;
mod validation_curve;
mod who_pays;

#[cfg(test)]
mod tests;

pub use annotated::Annotated;
pub use crossovers::{ConfirmedCrossovers, Crossing, Crossovers};
pub use fault::{Fault, Span};
pub use front::{Candidate, Front};
pub use inputs::{Inputs, RoundTripTable};
pub use knee::Knee;
pub use lanes::{Lanes, Message};
pub use levels::{Levels, RegionReads};
pub use losses::{Loss, Losses, Outcome};
pub use map::{Map, Site};
pub use page::{Page, Section, html, svg};
pub use palette::Palette;
pub use picture::{Line, Picture, Row};
pub use tail::Tail;
pub use unit::{Axis, Unit};
pub use validation_curve::ValidationCurve;
pub use who_pays::WhoPays;

#[doc(hidden)]
pub use {crossovers::Crossovers as Flip, palette::Palette as Pens, validation_curve::ValidationCurve as Knob};
