//! A [`Kind`] describes one kind of state machine to the simulator: how to create it, what clients send to it, and how to check its
//! replies.
//!
//! [`Simulator`](crate::Simulator) runs any kind. [`run`](crate::run()), [`sweep`](crate::sweep()) and the other free functions run
//! [`StoreKind`], the key-value store. The test `tests/simulator/counters.rs` is a complete kind to copy from.
//!
//! The simulator checks these invariants for every kind:
//!
//! - replicas agree, apply conflicting commands in one order with equal replies, and have equal states at equal positions
//! - a command is applied at most once, and an acknowledged command was applied, with the reply that its client received
//! - durable state never regresses, and each term has at most one leader
//! - clients make progress and replicas converge once all faults are healed
//!
//! The kind's [`Checker`] checks everything else, including that replies are correct and that reads are fresh enough for their level.
//!
//! Kinds are called through trait objects, so the simulator and its replica are compiled once, however many kinds exist.

pub(crate) mod checker;
pub(crate) mod history;
pub(crate) mod machine;
pub(crate) mod workload;

pub use crate::checkers::chains::ChainId;
pub use crate::checkers::ledger::AppliedCommand;
pub use crate::store::{Ordering, StoreKind};
pub use checker::Checker;
pub use history::{ClientHistory, History, HistoryEntry};
pub use machine::Machine;
pub use workload::{GeneratedOperation, OpId, OperationMix, ReadQuery, Workload};

use crate::schedule::Group;
use bytes::Bytes;
use concur_base::Rng;

/// A kind of state machine, with its workload and its checker.
///
/// Every method must be deterministic: a run is a function of its schedule and its kind.
pub trait Kind: Sync {
    /// The kind's name in the instructions for replaying a failure. The name `store` is reserved.
    fn name(&self) -> &'static str;

    /// Creates an empty state machine for one replica of a group.
    fn machine(&self, group: &Group) -> Box<dyn Machine>;

    /// The name that the machine's footprints use for key `number`, which is at most [`Group::keys`].
    ///
    /// With [`Ordering::PerKey`], the simulator orders commands by the keys that their footprints write, so each command must write at
    /// least one of these keys. A machine whose footprints are all [`Everything`](concur_base::Footprint::Everything) can keep the default.
    fn key(&self, number: u8) -> Bytes {
        Bytes::copy_from_slice(&[number])
    }

    /// Generates one operation of a schedule.
    fn generate_operation(&self, rng: &mut Rng, mix: &OperationMix) -> GeneratedOperation;

    /// Creates the workload of one client of a group.
    fn workload(&self, group: &Group) -> Box<dyn Workload>;

    /// Creates the checker of a group, for one run.
    fn checker(&self, group: &Group) -> Box<dyn Checker>;
}
