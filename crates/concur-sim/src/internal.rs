//! The parts of the simulator on which `tools/simulations` builds its runs. They are not part of the public API.

pub use crate::check::{CheckRequest, CheckTask, print_first_violation, print_report};
pub use crate::checkers::chains::{ApplyRecord, ChainHistory, MachineRecords};
pub use crate::checkers::decisions::Decisions;
pub use crate::checkers::instrumented_machine::{InstrumentedMachine, is_chain_key};
pub use crate::cluster::event_loop::Pending;
pub use crate::cluster::events::{InflightMessage, MachineEvent, ModeEvent};
pub use crate::cluster::local_group::{LocalGroup, StateEntries, group_id, group_index};
pub use crate::cluster::node::{Node, initial_incarnation, node_index, node_name};
pub use crate::cluster::recorder::Recorder;
pub use crate::cluster::trace::describe_epoch;
pub use crate::cluster::{ActiveEpisode, Cluster, Mode, START_TIME};
pub use crate::diagnosis::Diagnosis;
pub use crate::hash::{mix, mix_u64};
pub use crate::load::node::PendingInput;
pub use crate::panic_guard::catch_panic;
pub use crate::report::{Explanation, TRACE_LINES_MAX, option_flags, write_coverage, write_totals};
pub use crate::schedule::{accepts_custom_quorums, seed_has_local_reads};
pub use crate::shrink::Shrinker;
pub use crate::store::{new_store, put_all};
pub use crate::sweep::sweep_with;
