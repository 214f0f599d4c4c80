//! Tests a consensus protocol or a state machine in a deterministic simulator, with virtual time, networks, disks and faults.
//!
//! # Where to start
//!
//! Each item in this table has an example.
//!
//! | to | use |
//! | --- | --- |
//! | test your state machine | [`check_state_machine`] |
//! | test your protocol with the conformance suite | [`check_strategy!`] |
//! | run it under the faults of one seed | [`run()`] |
//! | run it under many seeds, on all cores | [`sweep()`] |
//! | visit every schedule of a small group | [`search::search`] |
//! | run it under floods, and with slow links and disks | [`overload::run`] |
//! | measure its latency and throughput | [`load::run`] |
//!
//! [`check_upgrade`] compares two releases of a typed machine, and [`check()`] is the command `concur check` for your own program.
//!
//! # What a run checks
//!
//! A seed determines one run, and gives the same trace on any machine. [`Schedule::generate`] derives from it a system of 3 to 7 replicas,
//! clients with at least 200 operations, and at least three kinds of [`Fault`]. A simulated operator changes the membership and the
//! strategy meanwhile. The replicas and the encoding of their logs are those of a real node. The run checks these invariants:
//!
//! - replicas agree, and apply conflicting commands in one order
//! - no acknowledged write is lost, and no command is applied twice
//! - histories are linearizable, and a replica rejects a request instead of answering it wrongly
//! - durable state never regresses, and each term has at most one leader
//! - queues are bounded, and watches have no gaps, duplicates or reordering
//! - every member and every client makes progress once all faults are healed
//!
//! Sockets, real time and the internals of the storage engine are not simulated.

pub use concur_simulator::kind::Ordering;
pub use concur_simulator::{Failure, Progress, Report, ShrinkBudget, Sweep, SweepConfig, check, sweep};
pub use concur_simulator::{Fault, Options, Outcome, Schedule, Tuning, Verdict, Violation, check_strategy, run};
pub use concur_simulator::{MachineCheck, MachineFailure, Rng, check_state_machine, check_upgrade};

/// The conformance suite that [`check_strategy!`] runs, and its settings.
pub mod examination {
    pub use concur_simulator::examination::{ConformanceSuite, LoneWrite};
}

/// Round trips between sites.
pub mod latency {
    pub use concur_simulator::latency::{PUBLISHED_TOPOLOGIES, Topology};
}

/// The latency and throughput of a workload, with a cost model of a machine. Start at [`run`](load::run).
pub mod load {
    pub use concur_simulator::load::{Answer, Bench, Clients, Cost, FittedCost, Keys, Load, LoadError, LoadFault, LoadResult, run};
}

/// Runs with floods, slow links, slow disks and CPU quotas. Start at [`run`](overload::run).
pub mod overload {
    pub use concur_simulator::overload::{ClosedLoop, Degradation, Flood, Measurements, OverloadSchedule, Scope, run};
}

/// Exhaustive search over the schedules of a small group. Start at [`search`](search::search).
pub mod search {
    pub use concur_simulator::search::{Counterexample, SearchCase, SearchReport, search, write_submission};
}
