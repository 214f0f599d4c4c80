//! A system under a measured load: what strategies, placements, quorums and leaders cost the clients of a given workload.
//!
//! [`run`] drives the real replicas over the real log's codec, in virtual time, and measures what every client waits. Replicas and clients
//! are at *places*, between which a [`Load`] gives the round trips. Besides distance, a [`Cost`] says what work takes:
//!
//! - A replica has one thread. A step of it handles everything that came meanwhile, takes what that costs, and then its output leaves. So
//!   batches form by themselves, and a busy replica saturates.
//! - A replica waits for its disk, which does one sync at a time. What comes meanwhile is the next batch.
//! - A network card sends one message after the other.
//!
//! ```
//! use concur_sim::load::{Load, run};
//! use std::time::Duration;
//!
//! let raft = concur_decision::find("raft").ok_or("no such strategy")?;
//! let ms = Duration::from_millis;
//! let round_trips = vec![vec![ms(0), ms(80), ms(90)], vec![ms(80), ms(0), ms(20)], vec![ms(90), ms(20), ms(0)]];
//! // A replica and a client that writes all the time at each place; the second replica leads.
//! let load = Load { leader: Some(1), ..Load::new(raft, round_trips) };
//! let measured = run(&load)?;
//! let longest = measured.answers.iter().max_by_key(|answer| answer.took).ok_or("nothing was answered")?;
//! assert_eq!((longest.place, longest.took), (0, ms(80 + 20)));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Nothing is checked here: that the answers are right is the work of [`sweep`](crate::sweep()), which runs the same replicas under faults.
//! Members never change, links lose nothing unless a [`Trouble`] cuts them, and the engine takes no time.

mod check;
mod clients;
mod fitted;
mod machine;
mod model;
mod node;
mod requests;
mod steps;
mod store;
mod system;

pub use fitted::{Bench, FittedCost};
pub use model::{Answer, Clients, Cost, Keys, Load, LoadError, Measured, REPLICAS_MAX, Sent, Trouble};

/// Runs a load. An error says why it is invalid.
pub fn run(load: &Load) -> Result<Measured, LoadError> {
    system::System::new(load)?.run()
}
