//! Exhaustive search over protocols: every schedule of a small cluster, within limits.
//!
//! Each protocol defines its own cases: which messages can be omitted, which replicas propose, and which faults may occur.

mod checks;
mod epaxos;
mod fastpaxos;
mod mencius;
mod multipaxos;
mod paxos;
mod raft;
mod shortcuts;
mod zab;
