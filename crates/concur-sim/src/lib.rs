//! The deterministic world: clock, network, disks, faults, clients, checkers.
//!
//! A seed is one run. [`Schedule::draw`] makes from it a system of 3 to 7 replicas, clients with at least 200 operations, and at
//! least three kinds of [`Fault`] that strike while they work. [`run`] plays it in virtual time. It drives each
//! [`concur_replica::Replica`] as the real node does, over the real log's codec on a disk in memory, and checks every promise:
//!
//! - agreement, and one order of conflicting commands
//! - nothing acknowledged is lost, and nothing is applied twice
//! - linearizability, and refusals instead of wrong answers
//! - what was durable never goes back; one leader a term
//! - bounded queues; watches without gap, duplicate or reordering
//! - progress once everything is healed
//!
//! Meanwhile an operator changes the members and the strategy ([`Wish`]).
//!
//! Machines carry as many groups as [`Options::groups`] says, as a node carries namespaces. One log, one sync, one processor, one engine and
//! one set of links serve a replica of each group. A group has its own members, operator, clients and checkers, and may use another strategy
//! and another order than the others. Faults strike machines, and so every group on them. A disk is lost only while all groups can spare it.
//! In most runs with several groups only one changes its members at a time; otherwise no disk could ever be spared.
//!
//! [`sweep`](sweep()) runs many seeds on all cores and reports what they covered. [`shrink`](shrink()) makes a failing run smaller.
//! [`latency`] measures commit latencies, which must equal closed forms. [`check_strategy!`] combines all this with small worlds of
//! a protocol alone into a conformance suite ([`examination`]) that any crate can run on its protocol.
//!
//! [`record`] reports a run as structured [`Observation`]s, and a [`ScriptedRun`] takes its requests and faults from the caller.
//!
//! `schedule` (drawn from the seed) and `fault` say what happens; `world` is the state of a run, with its queue. `nodes` (which drive the
//! replicas), `faults`, `operator`, `clients` and `checkers` work on that state. `run` takes one event after the other off the queue.
//!
//! The same seed gives the same bytes on any machine: nothing here iterates a hash map, reads a clock or shares anything between
//! runs.
//!
//! What is not here: sockets, real time, and details of the real engine (here its commits are atomic and take time). That the engine notices
//! damage when it opens is assumed here and tested there. A program of another version is a node that cannot read this version's messages,
//! and whose messages this version cannot read. Groups exist from the beginning to the end of a run.

mod check;
mod checkers;
mod clients;
mod coverage;
pub mod examination;
mod fault;
mod faults;
mod guard;
pub mod latency;
pub mod literature;
pub mod load;
mod nodes;
mod observation;
mod operator;
mod outcome;
mod plan;
mod recording;
mod report;
mod requests;
mod run;
pub mod scenario;
mod schedule;
mod script;
mod shrink;
mod sweep;
mod tracing;
mod world;

pub use check::check;
pub use checkers::ledger::Violation;
pub use coverage::Coverage;
pub use fault::{Episode, Fault};
pub use observation::{MachineStatus, Observation, ObservationKind, ReplicaView};
pub use outcome::{Outcome, Verdict};
pub use plan::{Asked, Kind, Wish};
pub use recording::{RecordedOutcome, record};
pub use report::Report;
pub use run::{run, run_traced};
pub use schedule::{Act, Client, Group, Network, Operation, Options, Schedule, Tuning};
pub use script::ScriptedRun;
pub use shrink::{Shrunk, shrink};
pub use sweep::{Failure, Progress, Sweep, Sweeping, sweep};
pub use world::trace::Trace;
