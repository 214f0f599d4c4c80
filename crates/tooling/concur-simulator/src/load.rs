//! A performance simulator: it measures the latency and throughput of a workload under a given strategy, placement, quorums and leader.
//!
//! [`run`] describes the model.

mod clients;
mod connections;
mod fitted_cost;
mod machine;
mod model;
pub(crate) mod node;
mod requests;
mod simulation;
mod steps;
mod store;
mod validation;

pub use fitted_cost::{Bench, FittedCost};
pub use model::{Answer, Clients, Cost, Keys, Load, LoadError, LoadFault, LoadResult, MessageRecord, REPLICAS_MAX};

/// Simulates a load.
///
/// It drives the real replicas with the real log codec in virtual time, and measures every client's latency. Replicas and clients are
/// located at *places*, and a [`Load`] gives the round trips between them. A [`Cost`] adds processing time:
///
/// - A replica has one thread. Each step handles all input that arrived since the last one, takes the corresponding CPU time, and then
///   releases its output. Batches therefore form naturally, and a busy replica saturates.
/// - A replica waits for its disk, which performs one sync at a time. Input that arrives meanwhile forms the next batch.
/// - A network card sends one message at a time.
/// - On a link of limited bandwidth, messages wait in the node's real send queue, and the replica adapts to their delay.
///
/// ```
/// # use concur_simulator as concur_sim;
/// # use concur_decision::raft::Raft as MyProtocol;
/// # use concur_base as concur_core;
/// use concur_core::Strategy;
/// use concur_sim::load::{Load, run};
/// use std::time::Duration;
///
/// let ms = Duration::from_millis;
/// let round_trips = vec![vec![ms(0), ms(80), ms(90)], vec![ms(80), ms(0), ms(20)], vec![ms(90), ms(20), ms(0)]];
/// // Each place has a replica, and a client that writes all the time. The second replica leads.
/// let load = Load { leader: Some(1), ..Load::new(Strategy::of::<MyProtocol>(), round_trips) };
/// let measured = run(&load)?;
/// let longest = measured.answers.iter().max_by_key(|answer| answer.took).ok_or("nothing was answered")?;
/// assert_eq!((longest.place, longest.took), (0, ms(80 + 20)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// It does not check correctness; [`sweep`](crate::sweep()) does that, with the same replicas under faults. The membership is
/// fixed, links lose nothing unless a [`LoadFault`] cuts them, and the engine takes no time. The state machine is always the key-value
/// store.
///
/// # Errors
///
/// Fails if the load is invalid, or if operations take no time at all, so that virtual time cannot advance.
pub fn run(load: &Load) -> Result<LoadResult, LoadError> {
    simulation::Simulation::new(load)?.run()
}
