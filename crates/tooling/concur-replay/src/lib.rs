//! Self-contained HTML pages that replay simulated runs.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! [`Replay`] records any schedule of the simulator and opens a failing one at its violation. [`course`] runs short scripts on the real
//! protocols and writes their captions from the observations. A [`CustomScript`] does the same for a user's own steps, and a
//! [`Playground`] for the actions that a reader takes in a served page.
//!
//! ```
//! use concur_simulator::{Options, Schedule};
//!
//! let options = Options { replicas: Some(3), faults: Vec::new(), ..Options::new(concur_decision::registry()[0]) };
//! let replay = concur_replay::Replay::record(&Schedule::generate(&options, 1));
//! assert!(replay.html.starts_with("<!doctype html>"));
//! ```
//!
//! All pages get the simulator's observations as JSON (`encode`), and one script (`assets/player.js`) renders any moment from them.
//! The code is protocol-independent: message kinds, roles and transitions come from the run, and their reasons from a text file.

mod details;
mod encoding;
mod explanations;
mod format;
mod lessons;
mod page;
mod replay;
mod window;

pub use lessons::{Attempt, CustomScript, Lesson, LessonError, Playback, Playground, Request, Step, course};
pub use replay::{Limits, Replay};
