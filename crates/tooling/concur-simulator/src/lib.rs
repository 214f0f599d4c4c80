//! A deterministic simulator for consensus protocols: virtual time, network, disks, faults, clients and checkers.
//!
//! This crate is internal: only the items that `concur-sim` re-exports are stable.
//!
//! [`Schedule::generate`] derives a run from a seed, and [`run`](run()) executes it in virtual time. It drives each
//! [`concur_replica::Replica`] as the real node does, with the real log codec on an in-memory disk. The first page of `concur-sim` lists
//! the invariants that it checks.
//!
//! Meanwhile a simulated operator changes the membership and the strategy ([`PlannedChange`]).
//!
//! Each machine hosts [`Options::groups`] groups, as a node hosts namespaces. The groups share its log, syncs, CPU, engine and links. Each
//! group has its own members, operator, clients and checkers, and may use its own strategy and ordering. Faults affect machines, and so
//! every group on them. A disk is lost only while all groups can tolerate it. In most runs with several groups only one changes its
//! membership at a time; otherwise no disk loss could ever be tolerated.
//!
//! [`sweep`](sweep()) runs many seeds on all cores and reports their coverage. [`shrink`](shrink()) minimises a failing run. [`latency`]
//! measures commit latencies, which must equal closed forms. [`check_strategy!`] combines these with simulations of the protocol cores
//! alone into a conformance suite ([`examination`]) that any crate can run on its protocol. [`search`] visits every schedule of a small
//! group.
//!
//! [`overload`] adds floods, slow links and slow disks to a schedule, and checks goodput, leases and recovery.
//!
//! These functions run the key-value store. A [`Simulator`] runs any other state machine, given its workload and checker as a [`kind`].
//! [`check_state_machine`] needs only a generator of commands, and [`check_upgrade`] compares two releases of a typed machine.
//!
//! [`record`] reports a run as structured [`Observation`]s, and a [`ScriptedRun`] takes its requests and faults from the caller.
//!
//! `cluster` has the machines, links, faults and event loop of all these runs. `schedule` and `fault` describe a run. `world`
//! holds the state of an ordinary run, on which `nodes`, `injection`, `operator`, `clients` and `checkers` act. `store` is the key-value
//! store's kind. `core_cluster` runs bare protocols, `adversary` aims faults at them, and `diagnosis` explains a failure on one screen.
//! `tools/simulations` builds on the [`Cluster`] to simulate namespaces, trees and transactions.
//!
//! A seed gives the same trace on any machine: a run never iterates a hash map, reads a real clock or shares state with another run.
//!
//! Sockets, real time and the real engine's internals are not simulated. The simulated engine commits atomically after a delay, and is
//! assumed to detect corruption when it opens; the real engine's tests cover that. An incompatible version is modelled as a node whose
//! messages cannot be read in either direction. Groups exist for the whole run.

mod adversary;
mod check;
mod checkers;
mod clients;
#[allow(missing_docs, reason = "its public items are for `tools/simulations`")]
mod cluster;
mod core_cluster;
mod coverage;
mod diagnosis;
pub mod examination;
mod fault;
mod hash;
mod injection;
pub mod kind;
pub mod latency;
pub mod literature;
pub mod load;
mod machine_check;
mod nodes;
mod observation;
mod operator;
mod outcome;
pub mod overload;
mod panic_guard;
mod plan;
mod recording;
mod report;
pub mod round_trips;
mod run;
pub mod scenario;
mod schedule;
mod scripted_run;
pub mod search;
mod shrink;
mod simulator;
mod store;
mod sweep;
mod world;

pub use check::{CheckRequest, CheckTask, check, print_first_violation, print_report};
pub use checkers::chains::{ApplyRecord, ChainHistory, MachineRecords};
pub use checkers::decisions::Decisions;
pub use checkers::instrumented_machine::{InstrumentedMachine, is_chain_key};
pub use checkers::ledger::{Violation, chain_divergence};
pub use cluster::bad_link::Impairment;
pub use cluster::event_loop::Pending;
pub use cluster::events::{InflightMessage, MachineEvent, ModeEvent};
pub use cluster::local_group::{LocalGroup, StateEntries, group_id, group_index};
pub use cluster::node::{Node, initial_incarnation, node_index, node_name};
pub use cluster::recorder::Recorder;
pub use cluster::trace::{Trace, describe_epoch};
pub use cluster::{ActiveEpisode, Cluster, Mode, START_TIME};
pub use concur_base::Rng;
pub use coverage::Coverage;
pub use diagnosis::Diagnosis;
pub use fault::{Episode, Fault};
pub use hash::{mix, mix_u64};
pub use load::node::PendingInput;
pub use machine_check::{MachineCheck, MachineFailure, check_state_machine, check_upgrade};
pub use observation::{EntryView, MachineStatus, Observation, ObservationKind, RecordedOutcome, RecordedRun, ReplicaDetails, ReplicaView};
pub use outcome::{Outcome, Verdict};
pub use panic_guard::catch_panic;
pub use plan::{ChangeKind, ChangeRecipient, PlannedChange};
pub use recording::record;
pub use report::{
    Explanation, Report, TRACE_LINES_MAX, conclude_report, option_flags, report_failure, report_replayed_failure, write_coverage,
    write_totals,
};
pub use run::{run, run_traced};
pub use schedule::{
    Client, Group, Network, Operation, OperationKind, Options, Schedule, Tuning, accepts_custom_quorums, seed_has_local_reads,
};
pub use scripted_run::ScriptedRun;
pub use shrink::{ShrinkBudget, ShrinkResult, Shrinker, shrink};
pub use simulator::Simulator;
pub use store::{new_store, put_all};
pub use sweep::{Failure, Progress, Sweep, SweepConfig, sweep, sweep_with};
